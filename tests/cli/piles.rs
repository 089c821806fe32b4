//! Tests that runs which pile up behind a hung one leave the server's connections to the application, and all run in
//! the end.

use std::{fs, thread, time::Instant};

use diesel::connection::SimpleConnection;
use rustix::process::Signal;
use tempfile::NamedTempFile;
use testkit::{
    clusters,
    common::{AMPLE_TIME, LONG_PATIENCE, get_lock, wait_at_most, wait_for_some, wait_until},
    manual::assert_short,
    program::Program,
    proxy::Proxy,
};

use crate::{fixture::*, login::url_of, site::*};

/// If each lock's first waiter kept a connection too, these runs would use up all connections.
#[test]
fn waiting_runs_keep_at_most_a_third_of_the_connections_of_the_server_or_the_account() {
    for (for_server, for_account) in [(12, 0), (151, 12)] {
        let mut site = Site::allowing(for_server, for_account);
        let names = ["a", "b", "c", "d", "e"];
        let mut holders = names.map(|name| site.start_holder(name));
        let runs: Vec<_> = names.repeat(2).iter().map(|name| site.start(&format!("{name} true"))).collect();
        wait_until("four runs to wait on the server", || site.sessions(IS_QUEUED) >= 4);
        let polling = || runs.iter().filter(|run| run.stderr.to_string().contains(NOTICE)).count();
        wait_until("the other runs to poll", || polling() >= runs.len() - 4);
        wait_until("the runs that poll to disconnect", || site.sessions("TRUE") == 5 + 4);
        drop([(); 2].map(|()| site.connect_as_application()));
        holders.iter_mut().for_each(Program::close_input);
        assert_all_succeed(holders.into_iter().chain(runs));
    }
}

#[test]
fn every_kind_of_run_waits_without_a_connection_and_names_the_holder_once() {
    let mut site = Site::allowing(151, 0);
    site.hold_seats(ALL_SEATS);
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
    site.hold("e:shared#64");
    // The pauses of a run grow with its wait, so start all runs together, and don't wait for many polls.
    let proxies = kinds.map(|_| Proxy::to(&site.server));
    let runs = kinds.iter().zip(&proxies).map(|((lock, arguments), proxy)| {
        site.hold(lock);
        site.url = url_of("app:old", proxy.url());
        site.start(&format!("{arguments} echo ran"))
    });
    let runs: Vec<_> = runs.collect();
    runs.iter().for_each(|run| run.stderr.wait_for("held by"));
    // A run has finished a poll once its next one arrives, so each run gets a second chance to name the holder.
    let polls = || proxies.each_ref().map(Proxy::connections);
    let before = polls();
    wait_at_most(LONG_PATIENCE, "two more polls of each run", || {
        polls().into_iter().zip(before).all(|(now, before)| now >= before + 2)
    });
    wait_until("all runs to be disconnected", || site.sessions("TRUE") == 0);
    let holder = format!("held by connection {}", testkit::common::id(&mut site.root));
    site.root.batch_execute("DO RELEASE_ALL_LOCKS()").unwrap();
    for mut run in runs {
        run.status_within(LONG_PATIENCE);
        let ended = run.finish();
        assert_eq!((ended.status, &*ended.stdout), (0, "ran\n"), "{ended:?}");
        [NOTICE, &holder, " -n ", "connection limit"].iter().for_each(|part| assert_one_message(&ended.stderr, part));
        assert_short(&ended.stderr);
    }
}

#[test]
fn beside_a_pile_a_free_lock_is_acquired_and_another_lock_can_still_be_waited_for() {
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
    wait_until("the run to wait on the server", || site.sessions(IS_QUEUED) > before);
    site.release("popular");
    assert_all_succeed([run]);
}

/// Standby workers keep their seats for as long as their services are healthy. Polling never acquires a lock for which
/// other sessions are always waiting, so a run needs a place in the server's queue.
#[test]
fn five_services_with_a_standby_each_leave_a_seat_for_another_run() {
    let mut site = Site::allowing(151, 20);
    let _services =
        ["a", "b", "c", "d", "e"].map(|name| (site.start_holder(name), site.queue(&format!("{name} true"))));
    for (held, name) in [("popular", "popular"), ("read:shared#1", "read")] {
        wait_until("only the standbys to have seats", || site.seated() == 5 && site.sessions("TRUE") == 10);
        site.hold(held);
        let run = site.start(&format!("{name} true"));
        wait_until("the run to wait on the server", || site.sessions(IS_QUEUED) == 6);
        site.release(held);
        assert_all_succeed([run]);
    }
}

#[test]
fn the_first_waiter_of_each_kind_of_lock_gets_a_reserved_seat() {
    let mut site = Site::allowing(151, 0);
    site.hold_seats(COMMON_SEATS);
    site.hold("service");
    site.hold("read:shared#1");
    let _running = ["v1", "v2"].map(|key| site.start_holder(&format!("job --once-for {key} --lock-per-key")));
    let waiters = ["service", "read", "job --once-for v1 --lock-per-key", "job --once-for v2 --lock-per-key"]
        .map(|arguments| site.queue(&format!("{arguments} true")));
    assert!(waiters.iter().all(|run| run.stderr.to_string().is_empty()));
    assert_eq!((site.sessions(IS_QUEUED), site.seated()), (4, i64::from(COMMON_SEATS) + 4));
}

#[test]
fn keys_that_wait_for_the_lock_of_their_job_have_only_one_first_waiter() {
    let mut site = Site::allowing(151, 0);
    site.hold_seats(COMMON_SEATS);
    site.hold("job");
    let runs = ["v1", "v2"].map(|key| site.start(&format!("job --once-for {key} --lock-per-key true")));
    wait_until("a run to poll", || runs.iter().any(|run| run.stderr.to_string().contains(NOTICE)));
    site.release("job");
    assert_all_succeed(runs);
}

/// Otherwise, runs that call again at once would take each seat that becomes free.
#[test]
fn a_run_that_polls_gets_a_reserved_seat_once_its_lock_has_a_new_holder() {
    let mut site = Site::allowing(151, 20);
    site.hold("x");
    let mut application = site.connect_as_application();
    let next_holder = thread::spawn(move || (get_lock(&mut application, "x", 3600), application));
    wait_until("the application to wait", || site.sessions(IS_QUEUED) == 1);
    let runs = [(); 5].map(|()| site.queue("x true"));
    assert_eq!(site.seated(), 3);
    site.release("x");
    let holder = next_holder.join().unwrap();
    wait_until("the last two runs to get seats", || site.seated() == 5);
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
    assert_eq!(site.seated(), 2);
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

/// Freezes the server once only the seated run is connected, and returns the time.
fn freeze_after_poll(site: &mut Site) -> Instant {
    wait_until("the poll to end", || site.sessions("TRUE") == 1);
    clusters::stop(&site.server);
    Instant::now()
}

/// The server counts abandoned logins in `Aborted_connects`, and blocks a host after 100 of them in a row.
#[test]
fn a_frozen_server_ends_no_wait_and_finds_no_abandoned_login_afterwards() {
    // The second run gets no seat, but there is room for all late logins, because a refused one counts as aborted too.
    let mut site = Site::allowing(11, 0);
    site.hold("hung");
    let seated = site.queue("hung true");
    site.url += "?connect_timeout=1";
    // On a busy machine, even the first login may take more than a second. That ends a run, since it does not poll yet.
    let run = wait_for_some("a run that polls", || {
        let run = site.start("hung --verbose true");
        run.stderr.wait_for("\n");
        (!run.stderr.to_string().contains("no response")).then_some(run)
    });
    run.stderr.wait_for(NOTICE);
    let aborted_before = site.status("ABORTED_CONNECTS");
    let mut frozen_at = freeze_after_poll(&mut site);
    let timeouts = || run.stderr.to_string().matches("no response").count();
    let timeouts_before = timeouts();
    let failed_logins = || timeouts() - timeouts_before;
    wait_at_most(LONG_PATIENCE, "three logins to time out", || {
        // If the server has frozen during a poll after all, the run waits on that connection, and makes no login.
        if failed_logins() == 0 && frozen_at.elapsed() > AMPLE_TIME {
            clusters::resume(&site.server);
            frozen_at = freeze_after_poll(&mut site);
        }
        failed_logins() >= 3
    });
    clusters::resume(&site.server);
    site.release("hung");
    assert_all_succeed([seated, run]);
    assert_eq!(site.status("ABORTED_CONNECTS"), aborted_before, "{}", fs::read_to_string(&site.error_log).unwrap());
}
