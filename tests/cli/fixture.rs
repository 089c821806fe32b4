//! Helpers that run `named-lock` and prepare servers for it.

use std::{env, path::Path, process::Command, sync::OnceLock};

use diesel::{connection::SimpleConnection, prelude::*};
use test_server::{Product, Server};
use testkit::{
    common::{connect, holder, is_mysql, number, server, wait_for_some},
    database::Database,
    program::{Finished, Program},
};

pub const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cli/scripts");

pub const SUBCOMMANDS: [&str; 13] = [
    "run",
    "list",
    "top",
    "doctor",
    "break",
    "holder",
    "quorum",
    "jobs",
    "make-due",
    "mark-done",
    "init",
    "man",
    "completions",
];

/// Returns a command that runs `named-lock` against the shared test server.
pub fn tool(arguments: &[&str]) -> Command {
    tool_at(server().url(), arguments)
}

pub fn tool_at(url: &str, arguments: &[&str]) -> Command {
    let mut command = program(env!("CARGO_BIN_EXE_named-lock"));
    command.args(arguments).env("DATABASE_URL", url);
    command
}

pub fn shell(script: &str) -> Command {
    let mut command = program("bash");
    command.args(["-c", script]);
    command
}

/// Returns a command that runs its arguments as the first process of a container, if this system allows that.
pub fn container() -> Option<Command> {
    let options = ["--user", "--map-root-user", "--pid", "--kill-child", "--mount-proc"];
    if !program("unshare").args(options).arg("true").status().is_ok_and(|status| status.success()) {
        return None;
    }
    let mut command = program("unshare");
    command.args(options);
    Some(command)
}

/// Returns a command that runs in [`SCRIPTS`], with `named-lock` on its `PATH` and the shared test server as its
/// `DATABASE_URL`.
fn program(name: &str) -> Command {
    let built = Path::new(env!("CARGO_BIN_EXE_named-lock")).parent().expect("a folder");
    let path = format!("{}:{}", built.display(), env::var("PATH").expect("a PATH"));
    // Tests that run in the background or under nohup ignore some signals, and their child processes would ignore them
    // too. `--default-signal` restores the default handling.
    let mut command = Command::new("env");
    command.args(["--default-signal", name]).current_dir(SCRIPTS);
    command.envs([("PATH", &*path), ("SHELL", "/bin/sh"), ("DATABASE_URL", server().url())]);
    command
}

/// Returns a command that runs `named-lock` with an empty environment.
pub fn bare_tool(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_named-lock"));
    command.args(arguments).env_clear();
    command
}

#[track_caller]
pub fn finish(mut command: Command) -> Finished {
    Program::start(&mut command).finish()
}

/// Asserts that `stderr` is a single message from `named-lock`, with no panic output, and that it contains `part`.
#[track_caller]
pub fn assert_one_message(stderr: &str, part: &str) {
    assert!(stderr.starts_with("named-lock: ") && stderr.lines().count() == 1, "{stderr}");
    assert!(stderr.contains(part), "{stderr:?} does not say {part:?}");
}

/// Asserts that the program has exited with `status`, and has printed a single message that contains `part`.
#[track_caller]
pub fn assert_failure(ended: &Finished, status: i32, part: &str) {
    assert_eq!(ended.status, status, "{ended:?}");
    assert_one_message(&ended.stderr, part);
}

/// Starts a server for a single test. The server has default settings, so MariaDB can't list its locks yet.
pub fn private_server() -> Server {
    Server::start(Product::wanted()).unwrap_or_else(|error| panic!("{error}"))
}

pub fn port(server: &Server) -> u16 {
    url::Url::parse(server.tcp_url()).ok().and_then(|url| url.port()).expect("a port")
}

pub fn socket(server: &Server) -> &str {
    server.url().split_once("unix_socket=").expect("a private server").1
}

pub fn connect_to(server: &Server) -> MysqlConnection {
    MysqlConnection::establish(server.url()).expect("a connection")
}

pub fn enable_lock_listing(conn: &mut MysqlConnection) {
    if !is_mysql() {
        let install = "INSTALL PLUGIN IF NOT EXISTS metadata_lock_info SONAME 'metadata_lock_info'";
        conn.batch_execute(install).expect("the plugin that `tests/setup.sh` fetched");
    }
}

/// Enables the listing of locks on the shared server, and returns that server.
pub fn listing_server() -> &'static Server {
    static PREPARED: OnceLock<()> = OnceLock::new();
    PREPARED.get_or_init(|| enable_lock_listing(&mut connect()));
    server()
}

/// Creates or upgrades the crate's tables by executing the SQL that `named-lock init` prints.
pub fn init(database: &Database, options: &[&str]) {
    let printed = finish(bare_tool(&[&["init"], options].concat()));
    assert_eq!(printed.status, 0, "{}", printed.stderr);
    database.connect().batch_execute(&printed.stdout).expect("SQL");
}

/// Waits until the only waiting run is first in line for permits or a shared lock, and returns its connection id. The
/// run's first try also holds the `turnstile` for a moment, so wait until the run has become its lock's first waiter.
pub fn wait_for_first_in_line(turnstile: &str) -> u64 {
    let (name, mut conn) = (turnstile.rsplit_once(':').expect("a turnstile").0, connect());
    let query =
        format!("SELECT CAST(IS_USED_LOCK(CONCAT('named-lock:seat:first:', CRC32('{name}'))) AS SIGNED) AS number");
    wait_for_some("a run to be first in line", || {
        number(&mut conn, &query).map(i64::cast_unsigned).filter(|&id| holder(turnstile) == Some(id))
    })
}
