//! Tests `named-lock` under the conditions of cron, which provides no terminal and almost no environment.

use rustix::process::Signal;
use testkit::{
    clusters::signal,
    common::{PATIENCE, assert_free, get_lock, hold_elsewhere, number, process_list, server, unique_name, wait_until},
    program::Program,
};

use crate::fixture::*;

/// Minimal command lines for subcommands that need a server.
const SERVER_COMMANDS: [&[&str]; 5] = [
    &["list"],
    &["holder", "x"],
    &["break", "x", "--yes"],
    &["jobs"],
    &["run", "-n", "--name", "x", "--", "echo", "ran"],
];

#[test]
fn commands_that_need_a_server_fail_with_a_message_if_no_url_is_given() {
    for arguments in SERVER_COMMANDS {
        for command in [bare_tool(arguments), tool_at("", arguments)] {
            let refused = finish(command);
            assert_eq!((refused.status, &*refused.stdout), (64, ""), "{arguments:?}");
            assert_one_message(&refused.stderr, "no server is named: give --url, or set DATABASE_URL");
        }
    }
    let refused = finish(bare_tool(&["doctor"]));
    assert_eq!(refused.status, 3);
    assert!(refused.stdout.starts_with("UNKNOWN: no server is named"), "{}", refused.stdout);
}

#[test]
fn a_second_run_with_no_wait_exits_with_75_while_the_first_is_running() {
    let name = unique_name("at_once");
    let arguments = |script| {
        ["run", "--url", server().url(), "-n", "--name", &name, "--", "/bin/sh", "-c", script].map(str::to_owned)
    };
    let start = |script| {
        let arguments = arguments(script);
        Program::start(&mut bare_tool(&arguments.each_ref().map(String::as_str)))
    };
    let mut first = start("echo ready; read line; exit 0");
    first.stdout.wait_for("ready\n");
    let second = start("echo ran").finish();
    assert_eq!((second.status, &*second.stdout), (75, ""));
    assert_one_message(&second.stderr, "was not free");
    first.close_input();
    assert_eq!(first.status(), 0);
    assert_free(&name);
}

#[test]
fn help_needs_neither_a_server_nor_a_terminal() {
    for subcommand in SUBCOMMANDS {
        for arguments in [&[subcommand, "--help"], &["help", subcommand]] {
            let help = finish(bare_tool(arguments));
            assert_eq!((help.status, &*help.stderr), (0, ""), "{arguments:?}");
            assert!(help.stdout.contains(&format!("Usage: named-lock {subcommand}")), "{}", help.stdout);
        }
    }
    let help = finish(bare_tool(&["--help"]));
    assert_eq!(help.status, 0);
    for part in SUBCOMMANDS.iter().chain(&["Exit status"]) {
        assert!(help.stdout.contains(part), "{part} is not in {}", help.stdout);
    }
    assert_eq!(finish(bare_tool(&["--version"])).stdout, concat!("named-lock ", env!("CARGO_PKG_VERSION"), "\n"));
}

#[test]
fn a_usage_error_exits_with_64_or_with_3_for_doctor() {
    for (arguments, expected) in
        [(&["no-such-command"][..], 64), (&[], 64), (&["list", "--wrong"], 64), (&["doctor", "--wrong"], 3)]
    {
        let refused = finish(bare_tool(arguments));
        assert_eq!((refused.status, &*refused.stdout), (expected, ""), "{arguments:?}");
        assert!(refused.stderr.contains("Usage: named-lock"), "{}", refused.stderr);
    }
}

#[test]
fn top_is_refused_without_a_terminal() {
    let refused = finish(tool(&["top"]));
    assert_eq!(refused.status, 64);
    assert_one_message(&refused.stderr, "`top` needs a terminal");
}

#[test]
fn a_busy_lock_is_not_reported_with_quiet_or_a_conflict_exit_code_of_0() {
    let name = unique_name("silent");
    let _elsewhere = hold_elsewhere(&name);
    for (option, status) in [("-E0", 0), ("-q", 75)] {
        let lost = finish(tool(&["run", "-n", option, &name, "echo", "ran"]));
        assert_eq!((lost.status, &*lost.stdout, &*lost.stderr), (status, "", ""));
    }
    assert!(finish(tool(&["run", "-n", "-E0", "--verbose", &name, "true"])).stderr.contains("was not free"));
}

#[test]
fn a_wait_with_a_timeout_survives_a_server_restart() {
    let mut server = private_server();
    let (url, mut holder) = (server.tcp_url().to_owned(), connect_to(&server));
    let start =
        |options: &[&str]| Program::start(&mut tool_at(&url, &[&["run", "x"], options, &["echo", "ran"]].concat()));
    assert_eq!(get_lock(&mut holder, "x", 0), Some(1));
    let (early, mut endless) = (start(&["-w", "5m"]), start(&[]));
    let waiters = format!("SELECT COUNT(*) AS number FROM {} WHERE STATE = 'User lock'", process_list());
    wait_until("both to wait", || number(&mut holder, &waiters) == Some(2));
    signal(&server, Signal::KILL);
    assert!(server.ends_within(PATIENCE));

    let broken = endless.finish();
    assert_eq!(broken.status, 69);
    assert_one_message(&broken.stderr, "the connection to the server broke while waiting for `x`");
    let too_short = start(&["-w", "0.3", "-E", "0"]).finish();
    assert_eq!(too_short.status, 69);
    assert_one_message(&too_short.stderr, "no connection to the server");
    let late = start(&["-w", "5m", "--verbose"]);
    late.stderr.wait_for("retrying");

    server.start_again().unwrap();
    for ran in [early, late].map(|mut program| program.finish()) {
        assert_eq!((ran.status, &*ran.stdout), (0, "ran\n"), "{}", ran.stderr);
    }
}
