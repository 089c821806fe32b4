//! Tests that `named-lock` prints users' text, such as names and arguments, in a form that can't control a terminal or
//! confuse a monitoring system.

use diesel::connection::SimpleConnection;
use serde_json::Value;
use testkit::common::{connect, get_lock, hold_elsewhere, is_mysql, server, unique_name};

use crate::{
    fixture::*,
    login::{ENCODED_PASSWORD, PASSWORD, account, url_of},
    terminal::Terminal,
    top::Top,
};

const TEXT: &str = "שלום锁  \n\u{1b}\u{202e}\u{200f}";
const SHOWN: &str = r"שלום锁  \n\u{1b}\u{202e}\u{200f}";

#[track_caller]
fn assert_escaped(output: &str) {
    assert!(output.contains(SHOWN) && !output.contains(['\u{1b}', '\u{202e}', '\u{200f}']), "{output:?}");
}

#[test]
fn a_name_is_escaped_in_each_output_but_exact_in_json() {
    let (url, name) = (listing_server().url(), unique_name(TEXT));
    assert_escaped(&finish(tool(&["holder", &name])).stdout);
    assert_escaped(&finish(tool(&["break", &name, "--yes"])).stdout);
    let nodes = format!("a={url} b=mysql://127.0.0.1:1 c=mysql://127.0.0.1:1");
    assert_escaped(&finish(tool(&["quorum", &name, "--node", &nodes])).stderr);

    let _elsewhere = hold_elsewhere(&name);
    assert_escaped(&finish(tool(&["run", "-n", &name, "true"])).stderr);
    assert_escaped(&finish(tool(&["list"])).stdout);
    let json: Value = serde_json::from_str(&finish(tool(&["list", "--json"])).stdout).unwrap();
    assert!(json["locks"].as_array().unwrap().iter().any(|lock| lock["name"] == name), "{json}");
}

/// The output is so long that some of its characters are split between two reads of the pipe.
#[test]
fn a_commands_long_non_ascii_output_arrives_unchanged() {
    let text = "锁".repeat(10_000);
    assert!(finish(tool(&["run", &unique_name("output"), "printf", &text])).stdout == text);
}

#[test]
fn top_escapes_the_name_of_a_user() {
    let (url, user) = (listing_server().url(), "t\u{202e}p");
    connect()
        .batch_execute(&format!("CREATE USER '{user}'@localhost; GRANT SELECT ON test.* TO '{user}'@localhost"))
        .unwrap();
    let mut holder = diesel::Connection::establish(&url_of("t%E2%80%AEp", url)).unwrap();
    get_lock::<diesel::MysqlConnection>(&mut holder, &unique_name("0"), 0);
    Top::start_with(tool(&["top"]), 100).wait_for(&[r"t\u{202e}p"]);
}

#[test]
fn a_bad_argument_is_escaped_on_a_terminal() {
    let option = format!("--{TEXT}");
    for arguments in [&["run", "-w", TEXT, "x", "true"][..], &["holder", &option], &[TEXT], &["man", TEXT]] {
        let (_terminal, mut program) = Terminal::start(tool(arguments).env("TERM", "xterm"));
        let refused = program.finish();
        assert_eq!(refused.status, 64);
        assert_escaped(&refused.stdout);
    }
}

#[test]
fn doctor_escapes_what_a_monitor_would_read_as_performance_data_but_not_in_json() {
    let path = format!("/none/|{TEXT}");
    let line = finish(tool(&["doctor", "--env-file", &path])).stdout;
    assert!(line.contains(&format!(r"/none/\u{{7c}}{SHOWN}")) && line.lines().count() == 1, "{line:?}");
    let json: Value = serde_json::from_str(&finish(tool(&["doctor", "--json", "--env-file", &path])).stdout).unwrap();
    assert!(json["error"].as_str().unwrap().contains(&path), "{json}");
}

#[test]
fn a_printed_grant_works_for_an_account_with_a_backslash() {
    let (mut root, user) = (connect(), format!(r"corp\n  '`{}", account("")));
    let quoted = format!("`{}`@`%`", user.replace('`', "``"));
    root.batch_execute(&format!("CREATE USER {quoted} IDENTIFIED BY '{PASSWORD}'; GRANT SELECT ON test.* TO {quoted}"))
        .unwrap();
    let encoded = percent_encoding::utf8_percent_encode(&user, percent_encoding::NON_ALPHANUMERIC);
    let url = url_of(&format!("{encoded}:{ENCODED_PASSWORD}"), listing_server().tcp_url());
    let mut run_grant = |output: &str| {
        let grant = output.lines().find_map(|line| line.split_once("can allow it: ")).expect(output).1;
        root.batch_execute(grant).expect(grant);
    };

    let report = finish(tool_at(&url, &["doctor"])).stdout;
    if is_mysql() || report.contains("GRANT") {
        run_grant(&report);
    }
    let (name, other) =
        (unique_name("granted"), url_of(&format!("{}:{ENCODED_PASSWORD}", account("")), server().url()));
    let mut holder = diesel::Connection::establish(&other).unwrap();
    get_lock::<diesel::MysqlConnection>(&mut holder, &name, 0);
    run_grant(&finish(tool_at(&url, &["break", &name, "--yes"])).stderr);
    assert_eq!(finish(tool_at(&url, &["break", &name, "--yes"])).status, 0);
}
