//! Tests `named-lock run` with a server that stalls, is read-only, or is being backed up.

use std::{
    thread::{self, sleep},
    time::{Duration, Instant},
};

use diesel::{Connection, connection::SimpleConnection};
use diesel_named_lock::leadership::LeaderElection;
use rustix::process::Signal;
use testkit::{
    backend::DbConnection,
    clusters::{WITHOUT_INNODB, start},
    common::*,
    database::{Database, database},
    interrupting::InterruptingProxy,
    manual::*,
    program::{Finished, Program},
};

use crate::{fixture::*, login::url_of, run_as_job::Job, site::*};

/// Simulates a backup by locking the crate's tables until the returned connection is dropped.
fn start_backup(database: &Database, mode: &str) -> DbConnection {
    let mut conn = database.connect();
    conn.batch_execute(&format!("LOCK TABLES named_lock_ledger {mode}, named_lock_fences {mode}")).unwrap();
    conn
}

#[track_caller]
fn wait_until_blocked(database: &Database) {
    let (list, name, mut conn) = (process_list(), &database.name, connect());
    let query =
        format!("SELECT COUNT(*) AS number FROM {list} WHERE DB = '{name}' AND STATE LIKE 'Waiting for table%'");
    wait_until("a query to wait for the backup", || number(&mut conn, &query) == Some(1));
}

#[test]
fn a_waiting_run_reports_the_holder_again_after_a_failed_lookup() {
    let server = private_server();
    let mut root = connect_to(&server);
    root.batch_execute("CREATE USER app; GRANT SELECT ON test.* TO app").unwrap();
    assert_eq!(get_lock(&mut root, "x", 0), Some(1));
    let run = Program::start(&mut tool_at(&url_of("app", server.url()), &["run", "--verbose", "x", "true"]));
    run.stderr.wait_for("held for");
    root.batch_execute("ALTER USER app ACCOUNT LOCK").unwrap();
    run.stderr.wait_for("could not determine its holder");
    root.batch_execute("ALTER USER app ACCOUNT UNLOCK").unwrap();
    wait_until("another report", || run.stderr.to_string().lines().last().unwrap().contains("held for"));
}

/// While its server is down, ProxySQL accepts a login, and then fails the query with which the driver reads the
/// server's settings. Our own proxy imitates that, because neither Debian 12 nor conda-forge offers ProxySQL.
#[test]
fn a_run_with_a_timeout_retries_if_proxysql_cannot_reach_its_server() {
    const SYNTAX_ERROR: u16 = 1064;
    let proxy = InterruptingProxy::to(server().tcp_url());
    let status_after = |error| {
        proxy.fail_with(error, "@@max_allowed_packet");
        let ended = finish(tool_at(proxy.url(), &["run", &unique_name("proxysql"), "-w", "1h", "true"]));
        assert_eq!(proxy.interrupted(), 1, "{ended:?}");
        ended.status
    };
    assert_eq!([2002, 9001, 9002, SYNTAX_ERROR].map(status_after), [0, 0, 0, 69]);
}

#[test]
fn a_slow_ping_does_not_postpone_the_next_ping() {
    let (proxy, name) = (InterruptingProxy::to(server().tcp_url()), unique_name("slow_ping"));
    let arguments = ["run", &name, "-w", "1h", "--idle-limit", "1h", "-c", "echo ran; exec cat"];
    let mut run = Program::start(&mut tool_at(proxy.url(), &arguments));
    run.stdout.wait_for("ran");
    let (ping, interval) = ("IS_USED_LOCK", Duration::from_secs(1));
    // A busy machine may delay a ping, so try until one is prompt.
    wait_until("a ping right after a slow ping", || {
        proxy.withhold(ping);
        sleep(interval);
        let resumed = Instant::now();
        // This lets the withheld ping through, and makes the proxy count the next one, which the run then retries.
        proxy.interrupt(1, ping);
        wait_until("the next ping", || proxy.interrupted() == 1);
        resumed.elapsed() < interval
    });
    assert_eq!(run.finish().status, 0, "{}", run.stderr);
}

#[test]
fn a_run_with_no_wait_fails_if_a_backup_has_locked_its_table() {
    let job = Job::new();
    for (mode, options) in [("READ", "--once-per 36500d"), ("WRITE", "--once-for v1"), ("READ", "--fenced")] {
        let _backup = start_backup(&job.0, mode);
        assert_one_message(&job.assert_run(&format!("-n {options} echo ran"), 69, ""), "Lock wait timeout");
        assert_free(&job.0.name);
    }
}

#[test]
fn a_signal_ends_the_wait_for_the_ledger_before_the_command() {
    let job = Job::new();
    let _backup = start_backup(&job.0, "READ");
    let mut waiting =
        Program::start(&mut tool_at(&job.0.url, &["run", &job.0.name, "--once-for", "v1", "-w", "1h", "true"]));
    wait_until_blocked(&job.0);
    waiting.signal(Signal::TERM);
    assert_eq!(waiting.status(), 128 + 15);
}

#[test]
fn a_signal_ends_the_wait_for_the_ledger_after_the_command() {
    let job = Job::new();
    let mut running = job.start_running("--once-for v1 --idle-limit 1h");
    let _backup = start_backup(&job.0, "READ");
    running.close_input();
    wait_until_blocked(&job.0);
    running.signal(Signal::TERM);
    let ended = running.finish();
    assert_eq!(ended.status, 76);
    assert_one_message(&ended.stderr, "has not confirmed the end");
}

#[test]
fn if_the_end_of_a_job_is_not_confirmed_only_a_success_is_advised_to_be_recorded() {
    for (status, next_output) in [(0, ""), (1, "ran")] {
        let job = Job::new();
        let arguments = format!("--once-for v1 --idle-limit 1h -c 'echo ready; cat; exit {status}'");
        let mut running = job.start("run", &arguments);
        running.stdout.wait_for("ready");
        let (session, mut backup) = (holder(&job.0.name).expect("a holder"), start_backup(&job.0, "READ"));
        running.close_input();
        wait_until_blocked(&job.0);
        running.signal(Signal::TERM);
        let ended = running.finish();
        assert_failure(&ended, 76, "the job may run again");
        let message = ended.stderr;
        // Keep the blocked statement from recording the run. The `KILL` fails if the session has already ended.
        let _ = backup.batch_execute(&format!("KILL QUERY {session}"));
        assert_free_soon(&job.0.name);
        drop(backup);
        assert_short(&message);
        if message.contains("`named-lock mark-done") {
            assert_eq!(job.follow_advice(&message, "mark-done").status, 0);
        }
        job.assert_run("--once-for v1 --done-exit-code 0 echo ran", 0, next_output);
    }
}

#[test]
fn a_read_only_server_counts_as_down_unless_it_is_allowed() {
    let server = private_server();
    let set_read_only = |value: u8| connect_to(&server).batch_execute(&format!("SET GLOBAL read_only = {value}"));
    let start = |options: &str| {
        let line = format!("exec named-lock run {options} x -c 'echo ran; exec cat'");
        Program::start(shell(&line).env("DATABASE_URL", server.url()))
    };
    set_read_only(1).unwrap();
    for options in ["-E0", "-q --shared"] {
        let refused = start(options).finish();
        assert_eq!((refused.status, &*refused.stdout), (69, ""));
        assert_one_message(&refused.stderr, "is read-only");
        assert_one_message(&refused.stderr, "--allow-read-only");
    }
    let allowed = start("--allow-read-only").finish();
    assert_eq!((allowed.status, &*allowed.stdout, &*allowed.stderr), (0, "ran\n", ""));
    let mut active = start("-w 1h --verbose");
    active.stderr.wait_for("retrying");
    set_read_only(0).unwrap();
    active.stdout.wait_for("ran");

    let mut standby = start("");
    testkit::clusters::wait_until_waiting_on(&server);
    set_read_only(1).unwrap();
    assert_eq!([active.status(), standby.status()], [76, 69]);
    let lost = active.finish();
    assert!(lost.stderr.contains("the server has become read-only"), "{}", lost.stderr);
    let refused = standby.finish();
    assert_eq!(refused.stdout, "");
    assert_one_message(&refused.stderr, "--allow-read-only");
}

#[test]
fn the_statement_time_limit_of_mariadb_does_not_end_a_wait() {
    if is_mysql() {
        return skip("MariaDB");
    }
    let server = private_server();
    let mut holder = connect_to(&server);
    holder.batch_execute("SET GLOBAL max_statement_time = 1").unwrap();
    assert_eq!(get_lock(&mut holder, "x", 0), Some(1));
    let mut run = Program::start(&mut tool_at(server.url(), &["run", "x", "true"]));
    let waiters = format!("SELECT COUNT(*) AS number FROM {} WHERE STATE = 'User lock' AND TIME > 1", process_list());
    wait_until("the limit to pass", || number(&mut holder, &waiters) == Some(1) || !run.stderr.to_string().is_empty());
    drop(holder);
    assert_eq!(run.status(), 0, "{}", run.stderr);
}

#[test]
fn runs_and_leaders_work_on_a_server_without_innodb() {
    if is_mysql() {
        return skip("MariaDB");
    }
    let server = start(WITHOUT_INNODB);
    assert_eq!(finish(tool_at(server.url(), &["init", "--apply"])).status, 0);
    for option in ["-x", "--once-for=v1"] {
        let ran = finish(tool_at(server.url(), &["run", "x", option, "echo", "ran"]));
        assert_eq!((ran.status, &*ran.stdout, &*ran.stderr), (0, "ran\n", ""), "{option}");
    }
    let url = server.url().to_owned();
    let election = LeaderElection::new("x", move || DbConnection::establish(&url)).unwrap();
    election.campaign(AMPLE_TIME).unwrap().resign().unwrap();
}

/// These tests sleep, because the behaviour under test depends on how long a stall or a wait lasts.
mod slow {
    use test_server::Server;
    use testkit::{
        clusters::{signal, wait_until_waiting_on},
        proxy::Proxy,
    };

    use super::*;

    #[test]
    fn runs_without_a_timeout_acquire_the_lock_in_the_order_of_their_arrival() {
        let job = Job::new();
        let (elsewhere, log) = (hold_elsewhere(&job.0.name), tempfile::NamedTempFile::new().unwrap());
        let (list, name) = (process_list(), &job.0.name);
        let waiters = format!("SELECT COUNT(*) AS number FROM {list} WHERE DB = '{name}' AND STATE = 'User lock'");
        let runs = [(1, "", 0), (2, "--once-for v2", 15), (3, "", 20)].map(|(place, options, pause)| {
            let run = job.start("run", &format!("{options} -c 'echo {place} >>{}'", log.path().display()));
            wait_until("the run to wait", || number(&mut connect(), &waiters) == Some(place));
            sleep(Duration::from_secs(pause));
            run
        });
        drop(elsewhere);
        assert_eq!(runs.map(|mut run| run.status()), [0; 3]);
        assert_eq!(std::fs::read_to_string(log).unwrap(), "1\n2\n3\n");
    }

    #[test]
    fn a_wait_without_a_time_limit_moves_to_the_new_server_after_a_failover() {
        let (old, name) = (private_server(), unique_name("dead"));
        let (proxy, mut holder) = (Proxy::to(&old), connect_to(&old));
        assert_eq!(get_lock(&mut holder, &name, 0), Some(1));
        let mut run = Program::start(&mut tool_at(proxy.url(), &["run", &name, "true"]));
        wait_until_waiting_on(&old);
        proxy.redirect_to(server());
        signal(&old, Signal::STOP);
        let start = Instant::now();
        assert_eq!(run.status(), 0, "{}", run.stderr);
        assert!(start.elapsed() < Duration::from_secs(50), "{:?}", start.elapsed());
    }

    /// A waiting run periodically probes the server on a new connection. If the pause between probes kept doubling, the
    /// next probe would come 80 seconds after the end of a 100-second outage.
    #[test]
    fn a_wait_moves_to_a_new_server_within_a_minute_even_after_a_long_outage() {
        let (old, new, name) = (private_server(), server(), unique_name("vanished"));
        let (proxy, mut holder) = (Proxy::to(&old), connect_to(&old));
        assert_eq!(get_lock(&mut holder, &name, 0), Some(1));
        let mut run = Program::start(&mut tool_at(proxy.url(), &["run", &name, "true"]));
        wait_until_waiting_on(&old);
        signal(&old, Signal::STOP);
        sleep(Duration::from_secs(102));
        proxy.redirect_to(new);
        assert_eq!(run.status_within(Duration::from_mins(1)), 0, "{}", run.stderr);
    }

    /// With `log_queries_not_using_indexes`, MariaDB writes every query of `information_schema` to the slow log. A
    /// periodic query of that schema would therefore fill the log.
    #[test]
    fn pings_and_renewed_campaigns_write_nothing_to_the_slow_log() {
        let log = tempfile::NamedTempFile::new().unwrap();
        let file = format!("--slow-query-log-file={}", log.path().display());
        let server = start(&["--slow-query-log", &file, "--log-queries-not-using-indexes", "--long-query-time=3600"]);
        let run = Program::start(&mut tool_at(server.url(), &["run", "x", "-c", "echo ran; exec cat"]));
        run.stdout.wait_for("ran");
        let url = server.url().to_owned();
        let election = LeaderElection::new("y", move || DbConnection::establish(&url)).unwrap();
        let leader = election.campaign(AMPLE_TIME).unwrap();
        let entries =
            || std::fs::read_to_string(log.path()).unwrap().to_lowercase().matches("@@global.read_only").count();
        let before = entries();
        // Campaign for 17 seconds, which is longer than an election's default idle limit. In that time, the leader
        // pings three times and the candidate renews its wait.
        assert!(election.campaign(Duration::from_secs(17)).unwrap_err().is_timeout());
        assert!(leader.is_leader());
        assert_eq!(entries() - before, usize::from(!is_mysql()), "only the candidate's first check is logged");
    }

    /// A proxy does not respond to new connections once it has reached its `maxconn` limit. This test simulates such a
    /// proxy by sending new connections to a stopped server.
    #[test]
    fn a_wait_continues_if_its_probes_hang_while_connecting() {
        let (healthy, frozen) = (private_server(), private_server());
        let (proxy, mut holder) = (Proxy::to(&healthy), connect_to(&healthy));
        assert_eq!(get_lock(&mut holder, "x", 0), Some(1));
        let mut run = Program::start(&mut tool_at(proxy.url(), &["run", "x", "true"]));
        wait_until_waiting_on(&healthy);
        signal(&frozen, Signal::STOP);
        proxy.redirect_to(&frozen);
        sleep(Duration::from_secs(55));
        drop(holder);
        assert_eq!(run.status(), 0, "{}", run.stderr);
    }

    const NO_RESPONSE: &str = "the server does not respond";

    /// A breakpoint that no request reaches.
    const NO_REQUEST: &str = "no such request";

    /// Calls `named-lock` with `arguments`, and holds back the request that contains `text`, after `skip` such
    /// requests, until the program has given up on it.
    fn finish_after_slow_response(database: &Database, arguments: &str, text: &'static str, skip: u32) -> Finished {
        let proxy = Proxy::to(server());
        proxy.partition_at(text, skip);
        let url = proxy.url().replace("/test", &format!("/{}", database.name));
        let mut program = Program::start(&mut tool_at(&url, &arguments.split(' ').collect::<Vec<_>>()));
        proxy.until_withheld();
        proxy.partition_at(NO_REQUEST, 0);
        program.stderr.wait_for("the server");
        proxy.resume();
        program.finish()
    }

    #[test]
    fn a_slow_response_ends_no_wait_once_the_server_has_answered_the_first_queries() {
        let cases = [
            ("-x", "GET_LOCK", 0),
            ("--shared", "GET_LOCK", 0),
            ("--permits 2", "GET_LOCK", 0),
            ("--fenced", "GET_LOCK", 0),
            ("--once-for v1", "GET_LOCK", 0),
            // The job ignores the failure of this query, which precedes its first read of the ledger.
            ("--once-for v1", "read_only", 1),
            // This is the last check of the lock before the command starts.
            ("--shared --idle-limit 15", "CONNECTION_ID(), IS_USED_LOCK", 0),
        ];
        thread::scope(|scope| {
            for (options, text, skip) in cases {
                scope.spawn(move || {
                    let job = Job::new();
                    let arguments = format!("run {} --verbose {options} echo ran", job.0.name);
                    let ended = finish_after_slow_response(&job.0, &arguments, text, skip);
                    assert_eq!((ended.status, &*ended.stdout), (0, "ran\n"), "{options}, {text}: {ended:?}");
                    assert!(ended.stderr.contains(NO_RESPONSE), "{options}, {text}: {ended:?}");
                });
            }
        });
    }

    #[test]
    fn a_slow_response_is_reported_as_such_if_it_ends_a_call() {
        // The last run has no response to its first queries. If it waited, the runs that cron starts would pile up.
        let cases = [
            ("init --apply", "SET SESSION wait_timeout"),
            ("run -n slow true", "GET_LOCK"),
            ("run slow true", "read_only"),
        ];
        thread::scope(|scope| {
            for (arguments, text) in cases {
                scope.spawn(move || {
                    assert_failure(&finish_after_slow_response(&database(), arguments, text, 0), 69, NO_RESPONSE);
                });
            }
        });
    }

    #[test]
    fn two_slow_polls_in_a_row_end_no_wait() {
        let mut site = Site::allowing(151, 0);
        site.hold_seats(ALL_SEATS);
        site.hold("x");
        let proxy = Proxy::to(&site.server);
        site.url = proxy.url().to_owned();
        let run = site.start("x --verbose true");
        run.stderr.wait_for(NOTICE);
        proxy.partition_at("GET_LOCK", 0);
        let failed_polls = || run.stderr.to_string().matches("named-lock: the ").count();
        wait_at_most(LONG_PATIENCE, "two polls to fail", || failed_polls() >= 2);
        proxy.partition_at(NO_REQUEST, 0);
        proxy.resume();
        site.release("x");
        assert!(run.stderr.to_string().matches(NO_RESPONSE).count() >= 2, "{}", run.stderr);
        assert_all_succeed([run]);
    }

    #[test]
    fn a_long_wait_that_a_proxy_cuts_continues_unless_the_server_is_down() {
        let (job, proxies) = (Job::new(), [(); 2].map(|()| Proxy::to(server())));
        let (list, name, elsewhere) = (process_list(), &job.0.name, hold_elsewhere(&job.0.name));
        let [mut plain, mut once, mut without_server] =
            [(0, ""), (0, "--once-for v1"), (1, "")].map(|(proxy, options)| {
                let url = proxies[proxy].url().replace("/test", &format!("/{name}"));
                job.start("run", &format!("--url {url} {options} true"))
            });
        let wait_for = |count, condition: &str| {
            let query = format!(
                "SELECT COUNT(*) AS number FROM {list} WHERE DB = '{name}' AND STATE = 'User lock' AND {condition}"
            );
            wait_until(condition, || number(&mut connect(), &query) == Some(count));
        };
        wait_for(3, "TIME > 21");
        let [cutting, vanishing] = proxies;
        cutting.close();
        drop(vanishing);
        assert_eq!(without_server.status(), 69);
        // The two remaining runs reconnect. To avoid being cut off by a proxy again, they then restart their waits
        // periodically. Each restart resets the `TIME` column of the process list.
        wait_for(2, "TIME BETWEEN 10 AND 20");
        wait_for(2, "TIME < 10");
        drop(elsewhere);
        assert_eq!([plain.status(), once.status()], [0; 2]);
    }

    #[test]
    fn a_wait_writes_no_warning_to_the_error_log_of_the_server() {
        let log = tempfile::NamedTempFile::with_suffix(".err").unwrap();
        let server = start(&[&format!("--log-error={}", log.path().display())]);
        let mut holder = connect_to(&server);
        assert_eq!(get_lock(&mut holder, "x", 0), Some(1));
        let run = Program::start(&mut tool_at(server.url(), &["run", "--verbose", "x", "true"]));
        // Wait for five progress messages, because by then the run has probed the server on a second connection.
        wait_until("five reports", || run.stderr.to_string().lines().count() >= 5);
        let logged = std::fs::read_to_string(log).unwrap();
        assert!(logged.contains("ready for connections") && !logged.contains("Aborted"), "{logged}");
    }

    #[test]
    fn a_wait_continues_if_the_server_refuses_further_connections() {
        let server = private_server();
        let mut holder = connect_to(&server);
        holder.batch_execute("CREATE USER one WITH MAX_USER_CONNECTIONS 1; GRANT SELECT ON test.* TO one").unwrap();
        assert_eq!(get_lock(&mut holder, "x", 0), Some(1));
        let mut run = Program::start(&mut tool_at(&server.url().replace("root@", "one@"), &["run", "x", "true"]));
        wait_until_waiting_on(&server);
        sleep(Duration::from_secs(25));
        drop(holder);
        assert_eq!(run.status(), 0, "{}", run.stderr);
    }

    #[test]
    fn runs_survive_a_stall_shorter_than_the_idle_limit_even_if_they_end_during_it() {
        let (proxy, jobs) = (Proxy::to(server()), [(); 3].map(|()| Job::new()));
        let start = |job: &Job, options: &str| {
            let url = proxy.url().replace("/test", &format!("/{}", job.0.name));
            job.start_running(&format!("--url {url} --idle-limit 10m {options}"))
        };
        let mut runs = [start(&jobs[0], "--once-for v1"), start(&jobs[1], ""), start(&jobs[2], "--shared")];
        proxy.partition();
        runs[0].close_input();
        sleep(Duration::from_secs(20));
        proxy.resume();
        let ended = runs.map(|mut run| run.finish());
        assert!(ended.iter().all(|run| run.status == 0 && run.stderr.is_empty()), "{ended:?}");
        jobs[0].assert_run("--once-for v1 echo ran", 75, "");
    }

    #[test]
    fn a_success_is_recorded_after_a_backup_that_outlasts_the_idle_limit() {
        // The second account has no connection left for a probe, as when the application's writes pile up.
        let sites = [0, 1].map(|limit| Site::allowing(151, limit));
        let runs = sites.map(|mut site| {
            let mut run = site.start("job -n --once-for v1 --idle-limit 12 -c echo\tready;cat");
            run.stdout.wait_for("ready");
            site.root.batch_execute("LOCK TABLES named_lock_ledger READ").unwrap();
            run.close_input();
            (site, run)
        });
        runs.iter().for_each(|(_, run)| run.stderr.wait_for("job `job`"));
        // Allow time for a second message.
        sleep(Duration::from_secs(5));
        for (mut site, mut run) in runs {
            // On MySQL 5.7, `GET_LOCK` would deadlock with the run, even with a timeout of zero.
            assert_eq!(number(&mut site.root, "SELECT IS_FREE_LOCK('job') AS number"), Some(0));
            site.root.batch_execute("UNLOCK TABLES").unwrap();
            let ended = run.finish();
            assert_failure(&ended, 0, "backup");
            assert_short(&ended.stderr);
            assert_eq!(site.start("job --once-for v1 --done-exit-code 9 true").status(), 9);
        }
    }

    #[test]
    fn the_wait_to_record_a_success_ends_if_the_server_freezes_or_the_connection_is_gone() {
        let faults: [fn(&Server, &Proxy); 3] = [
            |server, _| signal(server, Signal::STOP),
            |_, proxy| proxy.close(),
            // A failover leaves the connection hanging.
            |_, proxy| proxy.redirect_to(server()),
        ];
        let runs = faults.map(|fault| {
            let mut site = Site::allowing(151, 0);
            let proxy = Proxy::to(&site.server);
            site.url = proxy.url().to_owned();
            let mut run = site.start("job --once-for v1 --idle-limit 12 -c echo\tready;cat");
            run.stdout.wait_for("ready");
            site.root.batch_execute("LOCK TABLES named_lock_ledger READ").unwrap();
            run.close_input();
            (site, proxy, run, fault)
        });
        for (site, proxy, run, fault) in &runs {
            run.stderr.wait_for("backup");
            fault(&site.server, proxy);
        }
        for (_site, _proxy, mut run, _) in runs {
            assert_eq!(run.status(), 76, "{}", run.stderr);
            run.stderr.wait_for("mark-done");
        }
    }

    #[test]
    fn a_job_without_a_timeout_waits_for_a_backup_and_then_runs() {
        let job = Job::new();
        let backup = start_backup(&job.0, "WRITE");
        let mut run = job.start("run", "--once-for v1 true");
        wait_until_blocked(&job.0);
        sleep(Duration::from_secs(25));
        drop(backup);
        assert_eq!(run.status(), 0, "{}", run.stderr);
    }

    #[test]
    fn subcommands_time_out_and_leave_no_session_if_the_ledger_stays_locked() {
        let job = Job::new();
        let _backup = start_backup(&job.0, "WRITE");
        let calls = [("jobs", ""), ("jobs", "--success-within 1h"), ("make-due", ""), ("mark-done", "--once-for v1")];
        let programs = calls.map(|(action, options)| job.start(action, options));
        assert_eq!(programs.map(|mut program| program.status()), [69, 3, 69, 69]);
        let sessions = format!("SELECT COUNT(*) AS number FROM {} WHERE DB = '{}'", process_list(), job.0.name);
        wait_until("only the backup's session to remain", || number(&mut connect(), &sessions) == Some(1));
    }
}
