//! Tests logins with MariaDB's ed25519 and PARSEC plugins when the server's random challenge ends in a zero byte. The
//! driver drops the last byte of such a "zero challenge", so the login fails.

use std::fs;

use diesel::{MysqlConnection, connection::SimpleConnection};
use diesel_async::{AsyncConnection, AsyncMysqlConnection};
use tempfile::NamedTempFile;
use test_server::Server;
use testkit::{challenges::ChallengeRelay, common::*, nonblocking::polling::async_driver_url, program::Program};

use crate::{authentication::has_parsec, fixture::*, login::url_of, top::Top};

/// Runs `test` once per plugin, on a new server where the account `app` has the password `right`. The closure also gets
/// a root connection that holds the lock `held`.
fn with_each_plugin(test: impl Fn(&str, &ChallengeRelay, MysqlConnection)) {
    with_each_plugin_behind(ChallengeRelay::to, test);
}

fn with_each_plugin_behind(
    relay: fn(&Server) -> ChallengeRelay,
    test: impl Fn(&str, &ChallengeRelay, MysqlConnection),
) {
    if is_mysql() {
        return skip("MariaDB");
    }
    for plugin in ["ed25519"].into_iter().chain(has_parsec().then_some("parsec")) {
        println!("with {plugin}");
        let server = private_server();
        let mut root = connect_to(&server);
        enable_lock_listing(&mut root);
        root.batch_execute(&format!(
            "INSTALL SONAME 'auth_{plugin}'; CREATE USER app IDENTIFIED VIA {plugin} USING PASSWORD('right');
             GRANT SELECT, PROCESS ON *.* TO app; DO GET_LOCK('held', 0)"
        ))
        .unwrap();
        test(plugin, &relay(&server), root);
    }
}

/// If this test fails after a driver upgrade, the driver's bug is fixed. Then remove our workaround, and the note about
/// the bug in `docs/deployments.md`.
#[test]
fn the_driver_fails_a_login_whose_challenge_ends_in_zero() {
    with_each_plugin_behind(ChallengeRelay::with_genuine_zeros, |_, relay, _| {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        relay.end_in_zero(1);
        for succeeds in [false, true] {
            // The driver would otherwise log in again through the Unix socket, whose challenge the relay can't control.
            let url = async_driver_url(&url_of("app:right", relay.url()));
            let login = runtime.spawn(async move { AsyncMysqlConnection::establish(&url).await });
            assert_eq!(matches!(runtime.block_on(login), Ok(Ok(_))), succeeds);
        }
    });
}

#[test]
fn a_failed_first_login_with_a_password_is_retried_once() {
    with_each_plugin(|_, relay, _| {
        for (account, zeros, status, logins) in
            [("app:right", 0, 0, 1), ("app:right", 1, 0, 2), ("app:wrong", 0, 69, 2), ("app", 0, 69, 1)]
        {
            let before = relay.logins();
            relay.end_in_zero(zeros);
            let ran = finish(tool_at(&url_of(account, relay.url()), &["run", "-w", "1h", "x", "true"]));
            assert_eq!((ran.status, relay.logins() - before), (status, logins), "{account}: {}", ran.stderr);
            assert_eq!(ran.stderr.is_empty(), status == 0, "{}", ran.stderr);
        }
    });
}

#[test]
fn top_reconnects_despite_zero_challenges_but_stops_sending_an_outdated_password() {
    with_each_plugin(|plugin, relay, mut root| {
        let top = Top::start_with(tool_at(&url_of("app:right", relay.url()), &["top"]), 24);
        // `top` uses one connection for its first screen and another for the refreshes, so wait for a refresh.
        wait_until("a refresh", || top.times_drawn("held") > 1);
        for name in ["first", "second"] {
            relay.end_in_zero(2);
            root.batch_execute(&format!("KILL USER app; DO GET_LOCK('{name}', 0)")).unwrap();
            wait_until("the new lock", || top.times_drawn(name) > 0);
        }
        let before = relay.logins();
        root.batch_execute("SET PASSWORD FOR app = PASSWORD('new'); KILL USER app").unwrap();
        wait_until("several failed refreshes", || top.times_drawn("restart with a valid password") > 3);
        assert_eq!(relay.logins() - before, if plugin == "ed25519" { 3 } else { 1 });
    });
}

#[test]
fn a_password_that_the_server_does_not_have_yet_is_not_tried_twice_in_a_row() {
    with_each_plugin(|_, relay, mut root| {
        let file = NamedTempFile::new().unwrap();
        fs::write(&file, "right").unwrap();
        let arguments = ["top", "--password-file", file.path().to_str().unwrap()];
        let top = Top::start_with(tool_at(&url_of("app", relay.url()), &arguments), 24);
        wait_until("a refresh", || top.times_drawn("held") > 1);
        fs::write(&file, "new").unwrap();
        // Each reconnect may need two logins: one that fails with the new password, and one that succeeds with the old
        // one. A challenge that ends in zero may add one more.
        for (name, zeros) in [("first", 0), ("second", 1)] {
            let before = relay.logins();
            relay.end_in_zero(zeros);
            root.batch_execute(&format!("KILL USER app; DO GET_LOCK('{name}', 0)")).unwrap();
            wait_until("the new lock", || top.times_drawn(name) > 0);
            assert!(relay.logins() - before <= 2 + zeros, "{name}: {} logins", relay.logins() - before);
        }
    });
}

mod slow {
    use super::*;

    #[test]
    fn a_waiting_run_keeps_probing_despite_zero_challenges() {
        with_each_plugin(|_, relay, root| {
            let mut run = Program::start(&mut tool_at(&url_of("app:right", relay.url()), &["run", "held", "true"]));
            wait_until("the first login", || relay.logins() > 0);
            relay.end_in_zero(2);
            wait_until("a probe with two retries, and the next probe", || relay.logins() >= 5);
            drop(root);
            let ended = run.finish();
            assert_eq!((ended.status, &*ended.stderr), (0, ""));
        });
    }
}
