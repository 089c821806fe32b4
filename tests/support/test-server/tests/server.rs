//! Tests that a test server starts with the documented settings, reports failures to start, and is always cleaned up.

mod process;

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use std::{env, fs, panic};

use diesel::connection::SimpleConnection;
use diesel::prelude::*;
use diesel::sql_types::Text;
use process::{ServerProgram, is_alive, signal, wait_until};
use test_server::{Product, Server};

/// A time limit that leaves enough time to initialize a data folder on a busy machine.
const INIT_LIMIT: Duration = Duration::from_mins(10);

/// How long a killed server may take to end.
const EXIT_LIMIT: Duration = Duration::from_mins(1);

fn start() -> Server {
    Server::start(Product::wanted()).unwrap()
}

/// Returns the server's folder, which contains the socket named in `url`.
fn folder_in(url: &str) -> PathBuf {
    let (_, socket) = url.split_once("unix_socket=").unwrap();
    Path::new(socket).parent().unwrap().to_owned()
}

fn select(url: &str, what: &str) -> String {
    let mut conn = MysqlConnection::establish(url).unwrap();
    diesel::select(diesel::dsl::sql::<Text>(what)).get_result(&mut conn).unwrap()
}

#[test]
fn server_responds_over_the_unix_socket_and_tcp() {
    let server = start();
    for url in [server.url(), server.tcp_url()] {
        assert_eq!(select(url, "VERSION()"), server.version());
        assert_eq!(select(url, "DATABASE()"), "test");
        assert_eq!(select(url, "SUBSTRING_INDEX(USER(), '@', 1)"), "root");
        assert_eq!(select(url, "CAST(@@performance_schema + 0 AS CHAR)"), "1");
        assert_eq!(select(url, "CAST(@@max_connections AS CHAR)"), "500");
    }
    assert_eq!(server.product(), Product::wanted());
    assert_eq!(server.version().contains("MariaDB"), server.product().is_mariadb());
}

#[test]
fn caller_option_overrides_the_default() {
    let server = Server::start_with(Product::wanted(), &["--max-connections=77".into()]).unwrap();
    assert_eq!(select(server.url(), "CAST(@@max_connections AS CHAR)"), "77");
}

#[test]
fn external_server_is_usable_and_keeps_running_after_drop() {
    let server = start();
    let external = Server::at(server.url()).unwrap();
    assert_eq!((external.url(), external.tcp_url()), (server.url(), server.url()));
    assert_eq!(
        (external.product().is_mariadb(), external.version()),
        (server.product().is_mariadb(), server.version())
    );
    assert_eq!(external.pid(), None);
    drop(external);
    assert_eq!(select(server.url(), "DATABASE()"), "test");
}

#[test]
fn two_servers_have_different_addresses_folders_and_uuids() {
    let (one, other) = (start(), start());
    assert_ne!(one.url(), other.url());
    assert_ne!(one.tcp_url(), other.tcp_url());
    for folder in ["@@datadir", "@@tmpdir"] {
        assert_ne!(select(one.url(), folder), select(other.url(), folder));
    }
    if !one.product().is_mariadb() {
        assert_ne!(select(one.url(), "@@server_uuid"), select(other.url(), "@@server_uuid"));
    }
}

#[test]
fn drop_kills_the_server_and_removes_its_folder() {
    let server = start();
    let (pid, folder) = (server.pid().unwrap(), folder_in(server.url()));
    assert!(is_alive(pid));
    assert_eq!(folder.metadata().unwrap().permissions().mode() & 0o777, 0o700);
    drop(server);
    assert!(!is_alive(pid) && !folder.exists());
}

#[test]
fn panic_kills_the_server_and_removes_its_folder() {
    let server = start();
    let (pid, folder) = (server.pid().unwrap(), folder_in(server.url()));
    let outcome = panic::catch_unwind(move || {
        assert!(server.pid().is_none(), "on purpose");
    });
    assert!(outcome.is_err());
    assert!(!is_alive(pid) && !folder.exists());
}

#[test]
fn drop_kills_a_server_suspended_by_sigstop() {
    let server = start();
    let (pid, folder) = (server.pid().unwrap(), folder_in(server.url()));
    signal("STOP", pid);
    drop(server);
    assert!(!is_alive(pid) && !folder.exists());
}

#[test]
fn ends_within_detects_a_killed_server() {
    let server = start();
    let (pid, folder) = (server.pid().unwrap(), folder_in(server.url()));
    assert!(!server.ends_within(Duration::ZERO));
    signal("KILL", pid);
    assert!(server.ends_within(EXIT_LIMIT));
    assert!(server.ends_within(Duration::ZERO));
    assert!(folder.exists(), "the folder is there as long as the `Server`");
    drop(server);
    assert!(!folder.exists());
}

#[test]
fn killed_server_restarts_with_its_data_and_is_cleaned_up_on_drop() {
    let mut server = start();
    let (url, folder) = (server.url().to_owned(), folder_in(server.url()));
    MysqlConnection::establish(&url).unwrap().batch_execute("CREATE TABLE kept AS SELECT 'kept' AS word").unwrap();
    for _ in 0..2 {
        signal("KILL", server.pid().unwrap());
        assert!(server.ends_within(EXIT_LIMIT));
        server.start_again().unwrap();
        assert!(!server.ends_within(Duration::ZERO));
        assert_eq!(select(server.url(), "(SELECT word FROM kept)"), "kept");
    }
    assert_eq!(server.url(), url);
    let pid = server.pid().unwrap();
    drop(server);
    assert!(!is_alive(pid) && !folder.exists());
}

#[test]
fn no_server_outlives_the_process_that_started_it() {
    for name in ["KILL", "INT", "TERM", "HUP"] {
        let mut program = ServerProgram::start(&[]);
        let (server, url) = program.server();
        assert!(is_alive(server));
        program.signal(name);
        wait_until(EXIT_LIMIT, || !is_alive(server));
        wait_until(EXIT_LIMIT, || !folder_in(&url).exists());
    }
}

#[test]
fn process_killed_during_initialization_leaves_no_folder() {
    let parent = tempfile::tempdir().unwrap();
    let first = || fs::read_dir(parent.path()).unwrap().flatten().next().map(|entry| entry.path());
    let program = ServerProgram::start(&[("TMPDIR", parent.path().to_str().unwrap())]);
    wait_until(INIT_LIMIT, || first().is_some_and(|folder| folder.join("log").exists()));
    program.signal("KILL");
    wait_until(INIT_LIMIT, || first().is_none());
}

#[test]
fn an_unsuitable_temporary_folder_is_not_used() {
    let parent = tempfile::tempdir().unwrap();
    let unsuitable = parent.path().join("a blank, and much too long for a socket".repeat(3));
    fs::create_dir(&unsuitable).unwrap();
    let mut program = ServerProgram::start(&[("TMPDIR", unsuitable.to_str().unwrap())]);
    let (_, url) = program.server();
    assert!(folder_in(&url).starts_with("/tmp"));
}

#[test]
fn unreachable_external_server_is_an_error() {
    // Use a socket that doesn't exist. An unused port would be unreliable, because another test could start to listen
    // on it.
    let folder = tempfile::tempdir().unwrap();
    let url = format!("mysql://root@localhost/test?unix_socket={}/socket", folder.path().display());
    assert!(Server::at(&url).is_err());
}

#[test]
fn an_unknown_product_is_refused() {
    assert!(startup_error(&[("TEST_SERVER", "sqlite")]).contains("`mysql-8.0` or `mysql-8.4`"));
}

#[test]
fn failed_initialization_returns_an_error_with_the_log() {
    let error = startup_error_with_fake_mariadb("echo 'no room'; exit 1", "exit 0");
    assert!(error.contains("data folder can't be made") && error.contains("no room"), "{error}");
}

#[test]
fn server_exit_during_startup_returns_an_error_with_the_log() {
    let error = startup_error_with_fake_mariadb("exit 0", "echo 'no memory' >&2; exit 1");
    assert!(error.contains("ended at its start") && error.contains("no memory"), "{error}");
}

/// Runs `test-server` with the shell script `init` in place of `mariadb-install-db`, and the script `serve` in place of
/// `mariadbd`. Asserts that no folder is left behind, and returns the error output.
fn startup_error_with_fake_mariadb(init: &str, serve: &str) -> String {
    let (programs, parent) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    for (name, body) in [("mariadb-install-db", init), ("mariadbd", serve)] {
        let program = programs.path().join(name);
        fs::write(&program, format!("#!/bin/sh\n{body}\n")).unwrap();
        fs::set_permissions(&program, Permissions::from_mode(0o755)).unwrap();
    }
    let path = format!("{}:{}", programs.path().display(), env::var("PATH").unwrap());
    let error =
        startup_error(&[("TEST_SERVER", "mariadb"), ("PATH", &path), ("TMPDIR", parent.path().to_str().unwrap())]);
    assert!(fs::read_dir(parent.path()).unwrap().next().is_none(), "its folder is left");
    error
}

/// Runs `test-server`, asserts that it fails, and returns its error output.
fn startup_error(environment: &[(&str, &str)]) -> String {
    let output = ServerProgram::command(environment).stdin(Stdio::null()).output().unwrap();
    assert!(!output.status.success());
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn sigint_to_the_whole_process_group_leaves_no_server_running() {
    // Ctrl-C sends SIGINT to a whole process group. The server must not receive that signal, but must still be killed
    // by its supervisor.
    let mut command = ServerProgram::command(&[]);
    command.process_group(0);
    let mut program = ServerProgram::spawn(command);
    let (server, _) = program.server();
    signal("INT", format!("-{}", program.pid()));
    wait_until(EXIT_LIMIT, || !is_alive(server));
}
