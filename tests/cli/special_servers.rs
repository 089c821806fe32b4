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

/// Asserts that `server` refuses logins, and that a run with `-w` keeps trying. Then switches offline mode off, and
/// returns that run.
#[track_caller]
fn run_that_waited_until_online(server: &Server) -> Program {
    let url = url_of("app", server.url());
    let refused = finish(tool_at(&url, &["run", "x", "true"]));
    assert_eq!(refused.status, 69);
    assert_one_message(&refused.stderr, "offline mode");

    let run = Program::start(&mut tool_at(&url, &["run", "-w", "1h", "--verbose", "x", "true"]));
    run.stderr.wait_for("offline mode");
    connect_to(server).batch_execute("SET GLOBAL offline_mode = OFF").unwrap();
    run
}

#[test]
fn a_run_with_a_timeout_waits_for_a_server_that_an_administrator_took_offline() {
    if Product::wanted().is_mariadb() {
        return skip("MySQL");
    }
    let server = private_server();
    connect_to(&server).batch_execute(&format!("{CREATE_ACCOUNT}; SET GLOBAL offline_mode = ON")).unwrap();
    let mut run = run_that_waited_until_online(&server);
    assert_eq!(run.status(), 0, "{}", run.stderr);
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
    let mut run = run_that_waited_until_online(&failing);
    // A member that has left its group also stays read-only.
    run.stderr.wait_for("is read-only");
    connect_to(&failing).batch_execute("SET GLOBAL read_only = OFF").unwrap();
    assert_eq!(run.status(), 0, "{}", run.stderr);
}

mod slow {
    use rustix::process::Signal;
    use testkit::{clusters::signal, proxy::Proxy};

    use super::*;

    /// The new server has room for the waiting runs, but another run holds a permit or a share there.
    #[test]
    fn after_a_failover_a_wait_for_a_permit_or_share_hangs_until_its_timeout_or_until_no_holder_is_left() {
        let (old, new, name) = (private_server(), server(), unique_name("partly"));
        let (proxy, mut conn) = (Proxy::to(&old), connect_to(&old));
        let start = |url: &str, options: &str, script: &str| {
            let line = format!("exec named-lock run --idle-limit 1h {options} {name} -c '{script}'");
            Program::start(shell(&line).env("DATABASE_URL", url))
        };
        let hold = |options| {
            let run = start(new.url(), options, "echo ran; exec cat");
            run.stdout.wait_for("ran");
            run
        };
        let kinds = ["--permits 2", "--shared"];
        // Make the runs queue at the turnstile. The first in line would poll for a permit, and so notice the failover.
        for kind in ["permit", "shared"] {
            assert_eq!(get_lock(&mut conn, &format!("{name}:{kind}#wait"), 0), Some(1));
        }
        let new_holders = kinds.map(hold);
        let [endless, limited] =
            ["", "-w 30"].map(|wait| kinds.map(|kind| start(proxy.url(), &format!("{kind} {wait}"), "echo ran")));
        let waiters = format!("SELECT COUNT(*) AS number FROM {} WHERE STATE = 'User lock'", process_list());
        wait_until("all runs to wait", || number(&mut conn, &waiters) == Some(4));
        proxy.redirect_to(new);
        signal(&old, Signal::STOP);
        assert_eq!(limited.map(|mut run| run.status_within(2 * PATIENCE)), [69; 2]);
        assert!(endless.iter().all(|run| run.stdout.to_string().is_empty()));
        assert_eq!(new_holders.map(|mut run| run.finish().status), [0; 2]);
        assert_eq!(endless.map(|mut run| run.status_within(2 * PATIENCE)), [0; 2]);
    }
}
