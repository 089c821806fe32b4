//! Tests `named-lock doctor`, which checks a server and reports the result to a monitoring system.

use diesel::connection::SimpleConnection;
use serde_json::Value;
use test_server::Server;

use crate::fixture::*;

/// Asserts that `doctor` exits with `status` and reports `word` as its verdict, both as text and as JSON.
#[track_caller]
fn assert_doctor_reports(server: &Server, status: i32, word: &str) {
    let text = finish(tool_at(server.url(), &["doctor"]));
    assert_eq!((text.status, &*text.stderr), (status, ""), "{}", text.stdout);
    let first = format!("{word}: {} {}\n", server.product(), server.version());
    assert!(text.stdout.starts_with(&first) || server.product().is_mariadb(), "{}", text.stdout);
    assert!(text.stdout.starts_with(&format!("{word}: ")), "{}", text.stdout);

    let json = finish(tool_at(server.url(), &["doctor", "--json"]));
    assert_eq!((json.status, &*json.stderr), (status, ""));
    let json: Value = serde_json::from_str(&json.stdout).expect("JSON");
    assert_eq!(json["status"], word.to_lowercase());
    assert_eq!(json["version"], server.version());
    let findings = json["findings"].as_array().expect("a list");
    assert!(findings.iter().all(|finding| finding["topic"].is_string() && finding["meaning"].is_string()), "{json}");
}

#[test]
fn the_exit_status_reflects_the_most_severe_finding() {
    let server = private_server();
    assert_doctor_reports(&server, 0, "OK");
    connect_to(&server).batch_execute("SET GLOBAL wait_timeout = 60").expect("an account of its own");
    assert_doctor_reports(&server, 1, "WARNING");
    connect_to(&server).batch_execute("SET GLOBAL read_only = ON").expect("an account of its own");
    assert_doctor_reports(&server, 2, "CRITICAL");
}

#[cfg(feature = "migrations")]
#[test]
fn the_mark_of_an_unfinished_migration_is_a_warning_until_it_is_cleared() {
    use std::fs;

    use diesel_migrations::FileBasedMigrations;
    use diesel_named_lock::migration;

    let server = private_server();
    let (mut conn, folder) = (connect_to(&server), tempfile::tempdir().expect("a folder"));
    fs::create_dir(folder.path().join("2_half")).expect("a folder");
    fs::write(folder.path().join("2_half/up.sql"), "CREATE TABLE half (id INT); NONSENSE").expect("a file");
    let source = FileBasedMigrations::from_path(folder.path()).expect("a source");
    let [_, refusal] = [(); 2].map(|()| migration::run_pending(&mut conn, source.clone()).expect_err("a failure"));

    let text = finish(tool_at(server.url(), &["doctor"]));
    assert_eq!(text.status, 1, "{}", text.stdout);
    let refusal = refusal.to_string();
    let (_, time_and_advice) = refusal.split_once("(version 2)").expect(&refusal);
    assert!(time_and_advice.split("; ").all(|part| text.stdout.contains(part)), "{}", text.stdout);

    let (_, clear) = text.stdout.lines().find_map(|line| line.split_once("ends with: ")).expect("a statement");
    conn.batch_execute(clear).expect(clear);
    assert_doctor_reports(&server, 0, "OK");
}

#[test]
fn an_unreachable_server_is_reported_as_unknown() {
    let nowhere = "mysql://nobody@127.0.0.1:1/nowhere";
    let text = finish(tool_at(nowhere, &["doctor"]));
    assert_eq!((text.status, &*text.stderr), (3, ""));
    assert!(text.stdout.starts_with("UNKNOWN: no connection to the server at 127.0.0.1:1: "), "{}", text.stdout);

    let json = finish(tool_at(nowhere, &["doctor", "--json"]));
    assert_eq!(json.status, 3);
    let json: Value = serde_json::from_str(&json.stdout).expect("JSON");
    assert_eq!(json["status"], "unknown");
    assert!(json["error"].as_str().expect("a text").contains("no connection"), "{json}");
}

#[test]
fn the_json_output_has_a_list_error_only_if_the_server_cannot_list_locks() {
    let server = private_server();
    let error = |server: &Server| {
        let json = finish(tool_at(server.url(), &["doctor", "--json"])).stdout;
        serde_json::from_str::<Value>(&json).expect("JSON")["list_error"].clone()
    };
    if server.product().is_mariadb() {
        assert!(error(&server).as_str().expect("a text").contains("INSTALL SONAME"));
    }
    enable_lock_listing(&mut connect_to(&server));
    assert_eq!(error(&server), Value::Null);
}
