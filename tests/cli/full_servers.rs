//! Tests runs at a server or an account that has no free connection.

use std::fs;

use diesel::{connection::SimpleConnection, prelude::*};
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use testkit::{
    clusters,
    common::{wait_for_some, wait_until},
    manual::assert_short,
    program::Program,
};

use crate::{fixture::*, site::*};

#[test]
fn only_a_run_that_may_wait_waits_for_a_full_server_or_account() {
    // Errors 1040, 1226 and 1203, in that order.
    for (option, for_account) in
        [("--max-connections=10", 0), ("--max-connections=151", 9), ("--max-user-connections=9", 0)]
    {
        let mut site = Site::with_option(option, for_account);
        let application = [(); 9].map(|()| site.connect_as_application());
        for option in ["-n", "-w=1"] {
            assert_failure(&site.start(&format!("x {option} true")).finish(), 69, "connections");
        }
        let run = site.start("x true");
        site.wait_for_logins(2);
        drop(application);
        assert_all_succeed([run]);
    }
}

#[test]
fn a_timeout_counts_as_a_busy_lock_even_if_the_server_is_full_at_the_end() {
    let (mut site, _seated) = Site::without_a_free_seat();
    let mut run = site.queue("hung -w 8 -E 9 true");
    let _application = [(); 3].map(|()| site.connect_as_application());
    assert_eq!(run.status(), 9, "{}", run.stderr);
}

#[test]
fn no_run_of_a_burst_fails() {
    let site = Site::allowing(20, 0);
    assert_all_succeed((0..30).map(|_| site.start("x true")).collect::<Vec<_>>());
}

#[test]
fn nested_runs_end_if_the_outer_ones_have_all_connections() {
    let site = Site::allowing(151, 3);
    let mut runs = ["a", "b", "c"].map(|name| site.start_script(name, "echo ready; cat; named-lock run inner true"));
    runs.iter().for_each(|run| run.stdout.wait_for("ready"));
    runs.iter_mut().for_each(|run| run.close_input());
    // The first run that gives up frees a connection, so the others may succeed.
    let failed: Vec<_> = runs.iter_mut().map(|run| run.finish()).filter(|ended| ended.status != 0).collect();
    assert!(!failed.is_empty());
    for ended in failed {
        ["max_user_connections", "`inner`", "add -w"].iter().for_each(|part| assert_failure(&ended, 69, part));
        assert_short(&ended.stderr);
    }
}

#[test]
fn only_a_nested_run_gives_up_after_ten_seconds_and_another_one_says_why_it_waits() {
    let mut site = Site::allowing(151, 0);
    let allow = |count: u32| format!("ALTER USER app WITH MAX_CONNECTIONS_PER_HOUR {count}; FLUSH PRIVILEGES");
    site.root.batch_execute(&allow(1)).unwrap();
    let mut outer = site.start_script("outer", "echo ready; named-lock run inner true");
    outer.stdout.wait_for("ready");
    let mut other = site.start("x true");
    assert_failure(&outer.finish(), 69, "max_connections_per_hour");
    other.stderr.wait_for(NOTICE);
    site.root.batch_execute(&allow(0)).unwrap();
    let ended = other.finish();
    ["`x`", "max_connections_per_hour", "10m"].iter().for_each(|part| assert_failure(&ended, 0, part));
    assert_short(&ended.stderr);
}

/// The server gets error 1135 from a limit on its memory, because a limit on threads does not apply to root.
#[test]
fn a_server_that_cannot_create_a_thread_counts_as_full() {
    let server = clusters::start(&["--thread-stack=1G", "--thread-cache-size=0"]);
    let pid = Pid::from_raw(server.pid().unwrap().cast_signed());
    let limit_memory =
        |bytes: Option<u64>| prlimit(pid, Resource::As, Rlimit { current: bytes, maximum: None }).unwrap();
    let status = fs::read_to_string(format!("/proc/{}/status", pid.unwrap())).unwrap();
    let kibibytes = status.split_whitespace().skip_while(|word| *word != "VmSize:").nth(1).unwrap();
    limit_memory(Some((kibibytes.parse::<u64>().unwrap() << 10) + (512 << 20)));
    // Threads that have ended may have left their stacks for new ones, so keep opening sessions.
    let mut sessions = Vec::new();
    let run = wait_for_some("a run to be refused", || {
        sessions.extend(MysqlConnection::establish(server.url()));
        let run = Program::start(&mut tool_at(server.url(), &["run", "x", "-w", "1h", "--verbose", "true"]));
        run.stderr.wait_for("\n");
        run.stderr.to_string().contains("create a new thread").then_some(run)
    });
    limit_memory(None);
    assert_all_succeed([run]);
}

/// The driver abandons its handshake if the server does not offer TLS, and a server blocks a host after 100 abandoned
/// handshakes without a successful login.
#[test]
fn with_preferred_encryption_only_the_first_try_at_a_server_without_tls_abandons_a_handshake() {
    let (mut site, mut other) = Site::full_and_without_tls();
    let before = site.status("CONNECTIONS");
    let run = site.start("x -w 1h --verbose true");
    let tries = || run.stderr.to_string().matches("retrying").count() as i64;
    site.wait_for_logins(5);
    wait_until("one login for each try, and one more", || site.status("CONNECTIONS") - before == tries() + 1);
    other.close_input();
    assert_all_succeed([run]);
}
