//! Tests that runs which pile up behind a hung one leave the server's connections to the application, and all run in
//! the end.

use std::{fs, thread, time::Duration};

use diesel::{connection::SimpleConnection, prelude::*};
use rustix::process::Signal;
use tempfile::NamedTempFile;
use test_server::Server;
use testkit::{
    clusters::{self, process_list},
    common::{PATIENCE, get_lock, is_mysql, number, release_lock, wait_until},
    manual::assert_short,
    program::Program,
};

use crate::{fixture::*, login::url_of};

/// A part of the message of a run that waits without a connection.
const NOTICE: &str = "without a connection";

/// The condition for a session that waits in the server's queue.
const IS_QUEUED: &str = "STATE = 'User lock'";

/// A server on which the application and the runs share the account `app`.
struct Site {
    root: MysqlConnection,
    url: String,
    error_log: NamedTempFile,
    server: Server,
}

impl Site {
    /// Starts a server that allows `for_server` connections, and `for_account` to `app`. Zero means no limit of its
    /// own.
    fn allowing(for_server: u32, for_account: u32) -> Self {
        let error_log = NamedTempFile::with_suffix(".err").unwrap();
        let options =
            [format!("--max-connections={for_server}"), format!("--log-error={}", error_log.path().display())];
        let server = clusters::start(&[&options[0], &options[1]]);
        let mut root = connect_to(&server);
        let account = format!("CREATE USER app IDENTIFIED BY 'old' WITH MAX_USER_CONNECTIONS {for_account}");
        root.batch_execute(&format!("{account}; GRANT SELECT, INSERT, UPDATE ON test.* TO app")).unwrap();
        root.batch_execute(&finish(bare_tool(&["init"])).stdout).unwrap();
        Self { root, url: url_of("app:old", server.tcp_url()), error_log, server }
    }

    /// Starts a server with a single seat, and a run that takes that seat and waits for the lock `hung`.
    fn without_a_free_seat() -> (Self, Program) {
        let mut site = Self::allowing(151, 4);
        site.hold("hung");
        let seated = site.queue("hung true");
        (site, seated)
    }

    /// Without the `FLUSH`, MySQL 5.7 keeps the old limit for as long as the account has a session.
    fn set_account_limit(&mut self, limit: u32) {
        let alter = format!("ALTER USER app WITH MAX_USER_CONNECTIONS {limit}; FLUSH PRIVILEGES");
        self.root.batch_execute(&alter).unwrap();
    }

    fn hold(&mut self, name: &str) {
        assert_eq!(get_lock(&mut self.root, name, 0), Some(1));
    }

    fn release(&mut self, name: &str) {
        assert_eq!(release_lock(&mut self.root, name), Some(1));
    }

    fn start(&self, arguments: &str) -> Program {
        let arguments: Vec<_> = ["run"].into_iter().chain(arguments.split(' ')).collect();
        Program::start(&mut tool_at(&self.url, &arguments))
    }

    /// Starts a run, and waits until it either has a seat or says that it has none.
    fn queue(&mut self, arguments: &str) -> Program {
        let (before, run) = (self.sessions(IS_QUEUED), self.start(arguments));
        wait_until("the run to wait", || !run.stderr.to_string().is_empty() || self.sessions(IS_QUEUED) > before);
        assert!(!has_failed(&run), "{}", run.stderr);
        run
    }

    /// Counts the sessions that hold one of the server's seats.
    fn seated(&mut self) -> i64 {
        let seats = (1..=40).map(|seat| format!("(IS_USED_LOCK('named-lock:seat#{seat}') IS NOT NULL)"));
        number(&mut self.root, &format!("SELECT {} AS number", seats.collect::<Vec<_>>().join(" + "))).unwrap()
    }

    fn sessions(&mut self, condition: &str) -> i64 {
        let query = format!("SELECT COUNT(*) AS number FROM {} WHERE USER = 'app' AND {condition}", process_list());
        number(&mut self.root, &query).unwrap()
    }

    fn status(&mut self, variable: &str) -> i64 {
        let schema = if is_mysql() { "performance_schema" } else { "information_schema" };
        let value = "SELECT CAST(VARIABLE_VALUE AS SIGNED) AS number";
        number(&mut self.root, &format!("{value} FROM {schema}.global_status WHERE VARIABLE_NAME = '{variable}'"))
            .unwrap()
    }

    fn wait_for_logins(&mut self, count: i64) {
        let before = self.status("CONNECTIONS");
        wait_until("more logins", || self.status("CONNECTIONS") >= before + count);
    }

    /// Connects as the application, and retries while the server or the account is full.
    fn connect_as_application(&self) -> MysqlConnection {
        testkit::common::wait_for_some("a free connection", || MysqlConnection::establish(&self.url).ok())
    }
}

fn has_failed(run: &Program) -> bool {
    run.stderr.to_string().lines().any(|line| !line.contains(NOTICE))
}

#[track_caller]
fn assert_all_succeed(runs: impl IntoIterator<Item = Program>) {
    for mut run in runs {
        assert_eq!(run.status_within(2 * PATIENCE), 0, "{}", run.stderr);
    }
}

#[test]
fn waiting_runs_keep_at_most_a_quarter_of_the_connections_of_the_server_or_the_account() {
    for (for_server, for_account) in [(20, 0), (151, 20)] {
        let mut site = Site::allowing(for_server, for_account);
        let names = ["a", "b", "c", "d", "e", "f"];
        names.iter().for_each(|name| site.hold(name));
        let runs: Vec<_> = names.repeat(4).iter().map(|name| site.start(&format!("{name} true"))).collect();
        let polling = || runs.iter().filter(|run| run.stderr.to_string().contains(NOTICE)).count();
        wait_until("all but five runs to poll", || polling() >= runs.len() - 5);
        wait_until("only the seated runs to be connected", || site.sessions("TRUE") == 5);
        drop([(); 14].map(|()| site.connect_as_application()));
        names.iter().for_each(|name| site.release(name));
        assert_all_succeed(runs);
    }
}

#[test]
fn every_kind_of_run_waits_without_a_connection_and_names_the_holder_once() {
    let (mut site, seated) = Site::without_a_free_seat();
    // Each entry has the lock that is in the way, and the run's arguments.
    let kinds = [
        ("a", "a"),
        ("b", "b -w 1h"),
        ("c", "c --fenced"),
        ("d:shared#1", "d"),
        ("e:shared#wait", "e --shared"),
        ("f:permit#1", "f --permits 1"),
        ("g", "g --once-per 36500d"),
        ("h", "h --once-for v1"),
        ("i", "i --once-for v1 --lock-per-key"),
        ("j:shared#1", "j --once-for v1"),
    ];
    site.set_account_limit(7);
    site.hold("e:shared#64");
    let runs = kinds.map(|(lock, arguments)| {
        site.hold(lock);
        let run = site.start(&format!("{arguments} echo ran"));
        run.stderr.wait_for("held by");
        run
    });
    site.wait_for_logins(20);
    wait_until("only the seated run to be connected", || site.sessions("TRUE") == 1);
    let holder = format!("held by connection {}", testkit::common::id(&mut site.root));
    site.root.batch_execute("DO RELEASE_ALL_LOCKS()").unwrap();
    for mut run in runs {
        let ended = run.finish();
        assert_eq!((ended.status, &*ended.stdout), (0, "ran\n"), "{ended:?}");
        [NOTICE, &holder, " -n ", "connection limit"].iter().for_each(|part| assert_one_message(&ended.stderr, part));
        assert_short(&ended.stderr);
    }
    assert_all_succeed([seated]);
}

#[test]
fn beside_a_pile_a_free_lock_is_acquired_and_another_lock_still_has_a_seat() {
    let mut site = Site::allowing(151, 20);
    site.hold("hung");
    let _pile: Vec<_> = (0..6).map(|_| site.queue("hung true")).collect();
    for options in ["-x", "--shared", "--permits=2", "--once-for=v1"] {
        let ran = site.start(&format!("free {options} echo ran")).finish();
        assert_eq!((ran.status, &*ran.stdout), (0, "ran\n"), "{ran:?}");
    }
    // Only a place in the server's queue lets a run acquire a lock for which other sessions are always waiting.
    site.hold("popular");
    let (before, run) = (site.sessions(IS_QUEUED), site.start("popular true"));
    wait_until("the run to get a seat", || site.sessions(IS_QUEUED) > before);
    site.release("popular");
    assert_all_succeed([run]);
}

/// Otherwise, runs that call again at once would take each seat that becomes free.
#[test]
fn a_run_that_polls_gets_a_reserved_seat_once_its_lock_has_a_new_holder() {
    let mut site = Site::allowing(151, 20);
    site.hold("x");
    let mut application = site.connect_as_application();
    let next_holder = thread::spawn(move || (get_lock(&mut application, "x", 3600), application));
    wait_until("the application to wait", || site.sessions(IS_QUEUED) == 1);
    let runs = [(); 4].map(|()| site.queue("x true"));
    assert_eq!(site.seated(), 3);
    site.release("x");
    let holder = next_holder.join().unwrap();
    wait_until("the last run to get a seat", || site.seated() == 4);
    drop(holder);
    assert_all_succeed(runs);
}

#[test]
fn a_run_frees_its_seat_when_its_command_starts_and_list_shows_no_seats() {
    let (mut site, _seated) = Site::without_a_free_seat();
    enable_lock_listing(&mut site.root);
    let listed = finish(tool_at(site.server.url(), &["list", "--json"])).stdout;
    assert!(listed.contains("hung") && !listed.contains("seat"), "{listed}");
    site.set_account_limit(20);
    site.hold("x");
    let run = site.queue("x sed -n 1q");
    site.release("x");
    wait_until("the seat to be free", || site.seated() == 1);
    assert_eq!(get_lock(&mut site.root, "x", 0), Some(0), "{}", run.stderr);
}

#[test]
fn a_job_that_is_done_does_not_wait_for_a_seat() {
    let (mut site, _seated) = Site::without_a_free_seat();
    assert_eq!(site.start("job --once-for v1 true").finish().status, 0);
    site.hold("job");
    let ended = site.start("job --once-for v1 --done-exit-code 0 false").finish();
    assert_eq!((ended.status, &*ended.stderr), (0, ""));
}

#[test]
fn jobs_that_wait_for_a_locked_ledger_need_a_seat_too() {
    let (mut site, _seated) = Site::without_a_free_seat();
    site.root.batch_execute("LOCK TABLES named_lock_ledger WRITE").unwrap();
    let run = site.start("job -w 1h --once-for v1 --max-attempts 1 true");
    run.stderr.wait_for(NOTICE);
    site.root.batch_execute("UNLOCK TABLES").unwrap();
    assert_all_succeed([run]);
}

#[test]
fn a_timeout_or_a_signal_ends_a_wait_without_a_connection() {
    let (mut site, _seated) = Site::without_a_free_seat();
    for (options, status) in [("-w 2", 75), ("-w 2 -E 9", 9), ("-w 2 -E 9 --once-for v1", 75)] {
        let ended = site.start(&format!("hung {options} echo ran")).finish();
        assert_eq!((ended.status, &*ended.stdout), (status, ""), "{ended:?}");
        assert!(ended.stderr.lines().last().unwrap().contains("connection "), "{ended:?}");
    }
    assert_eq!(site.start("hung -q -w 1 true").finish().stderr, "");
    let mut run = site.queue("hung true");
    run.signal(Signal::TERM);
    assert_eq!(run.status(), 128 + 15);
}

#[test]
fn only_a_run_that_may_wait_waits_for_a_full_server_or_account() {
    // Errors 1040, 1226 and 1203, in that order.
    for (for_server, for_account, for_each_account) in [(10, 0, 0), (151, 9, 0), (151, 0, 9)] {
        let mut site = Site::allowing(for_server, for_account);
        if for_each_account > 0 {
            let server = clusters::start(&[&format!("--max-user-connections={for_each_account}")]);
            site.root = connect_to(&server);
            site.root.batch_execute("CREATE USER app IDENTIFIED BY 'old'; GRANT SELECT ON test.* TO app").unwrap();
            (site.url, site.server) = (url_of("app:old", server.tcp_url()), server);
        }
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
    assert_all_succeed((0..60).map(|_| site.start("x true")).collect::<Vec<_>>());
}

#[test]
fn polling_writes_nothing_to_the_error_log_and_counts_as_no_failed_login() {
    let mut site = Site::allowing(20, 0);
    site.hold("hung");
    let before = fs::read_to_string(&site.error_log).unwrap();
    let _pile: Vec<_> = (0..7).map(|_| site.queue("hung true")).collect();
    site.wait_for_logins(15);
    assert_eq!(fs::read_to_string(&site.error_log).unwrap(), before);
    assert_eq!(site.status("ABORTED_CONNECTS"), 0);
}

#[test]
fn a_run_without_a_connection_waits_for_its_password_file_and_does_not_repeat_a_refused_password() {
    let (mut site, seated) = Site::without_a_free_seat();
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, "old").unwrap();
    let run = site.queue(&format!("hung --password-file {} true", file.path().display()));
    let mut without_file = site.queue("hung true");
    site.root.batch_execute("ALTER USER app IDENTIFIED BY 'new'").unwrap();
    assert_eq!(without_file.status(), 69);
    run.stderr.wait_for("Access denied");
    site.release("hung");
    assert_all_succeed([seated]);
    fs::write(&file, "new").unwrap();
    assert_all_succeed([run]);
    // Each of the three runs may have sent the old password once.
    assert!(site.status("ABORTED_CONNECTS") <= 3);
}

#[test]
fn a_run_without_a_connection_fails_if_the_server_stays_down() {
    let (mut site, _seated) = Site::without_a_free_seat();
    let mut run = site.queue("hung true");
    clusters::kill_9(&site.server);
    assert_eq!(run.status(), 69);
}

/// The server counts abandoned logins in `Aborted_connects`, and blocks a host after 100 of them in a row.
#[test]
fn a_frozen_server_ends_no_wait_and_finds_no_abandoned_login_afterwards() {
    // The second run gets no seat, but there is room for all late logins, because a refused one counts as aborted too.
    let mut site = Site::allowing(11, 0);
    site.hold("hung");
    let seated = site.queue("hung true");
    site.url += "?connect_timeout=1";
    let run = site.start("hung --verbose true");
    run.stderr.wait_for(NOTICE);
    clusters::stop(&site.server);
    let failed_logins = || run.stderr.to_string().matches("no response").count();
    testkit::common::wait_at_most(Duration::from_mins(2), "three logins to time out", || failed_logins() >= 3);
    clusters::resume(&site.server);
    site.release("hung");
    assert_all_succeed([seated, run]);
    assert_eq!(site.status("ABORTED_CONNECTS"), 0, "{}", fs::read_to_string(&site.error_log).unwrap());
}
