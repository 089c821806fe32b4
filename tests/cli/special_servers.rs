//! Tests `named-lock run` with servers in unusual states. Each test starts its own servers, so CI skips these
//! tests (see `release_tests` in `tests/suites.sh`).

use diesel::connection::SimpleConnection;
use test_server::{Product, Server};
use testkit::{
    clusters::{
        group::{Mode, make_fail, start_group},
        start,
    },
    common::*,
    program::Program,
};

use crate::{
    fixture::*,
    login::url_of,
    same_instant::{WINNERS_LIMITS, race},
};

/// Offline mode refuses only accounts that are not administrators.
const CREATE_ACCOUNT: &str = "CREATE USER app; GRANT SELECT ON test.* TO app";

/// Asserts that `server` refuses logins, and that a run with `-w` retries until offline mode is switched off.
#[track_caller]
fn assert_run_waits_until_online(server: &Server) {
    let url = url_of("app", server.url());
    let refused = finish(tool_at(&url, &["run", "x", "true"]));
    assert_eq!(refused.status, 69);
    assert_one_message(&refused.stderr, "offline mode");

    let mut run = Program::start(&mut tool_at(&url, &["run", "-w", "1h", "--verbose", "x", "true"]));
    run.stderr.wait_for("offline mode");
    connect_to(server).batch_execute("SET GLOBAL offline_mode = OFF").unwrap();
    assert_eq!(run.status(), 0, "{}", run.stderr);
}

#[test]
fn a_run_with_a_timeout_waits_for_a_server_that_an_administrator_took_offline() {
    if Product::wanted().is_mariadb() {
        return skip("MySQL");
    }
    let server = private_server();
    connect_to(&server).batch_execute(&format!("{CREATE_ACCOUNT}; SET GLOBAL offline_mode = ON")).unwrap();
    assert_run_waits_until_online(&server);
}

#[test]
fn without_autocommit_the_loser_of_a_race_for_a_key_sees_that_the_winner_has_started() {
    let server = start(&["--autocommit=0"]);
    assert_eq!(finish(tool_at(server.url(), &["init", "--apply"])).status, 0);
    let mut limits = [WINNERS_LIMITS, "-n"].into_iter();
    let [winner, loser] = race(&server, "test", |url| {
        let limits = limits.next().expect("two hosts");
        Program::start(&mut shell(&format!(
            "exec named-lock run --url '{url}' {limits} -E0 --once-for v1 x -c 'echo ready; cat'"
        )))
    });
    winner.network.resume();
    winner.program.stdout.wait_for("ready");
    loser.assert_ends(0, "");
}

#[test]
fn a_run_with_a_timeout_waits_for_a_member_that_has_failed_out_of_its_group() {
    if Product::wanted() != Product::MySql {
        return skip("the newest MySQL");
    }
    let [healthy, failing] = start_group(Mode::MultiPrimary);
    connect_to(&healthy).batch_execute(CREATE_ACCOUNT).unwrap();
    // Connect first, because the switch to offline mode may close a connection that is still logging in.
    let mut administrator = connect_to(&failing);
    make_fail(&failing, &healthy);
    wait_until("offline mode", || number(&mut administrator, "SELECT @@offline_mode AS number") == Some(1));
    assert_run_waits_until_online(&failing);
}
