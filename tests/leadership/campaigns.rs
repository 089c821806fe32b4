//! Tests how a candidate becomes the leader, and how a leader resigns or steps down.

use std::{
    assert_matches,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

use diesel::{Connection, ConnectionError, connection::SimpleConnection, r2d2::PooledConnection};
use diesel_named_lock::{
    NamedLockError,
    leadership::{CampaignError, LeaderElection, Leadership},
};

use testkit::{backend::DbConnection, common::*, round_trips::statement_counter};

use crate::fixture::*;

#[test]
fn one_candidate_leads_and_the_others_learn_its_session() {
    let name = unique_name("leads");
    let (one, other) = (candidate(&name), candidate(&name));
    assert_eq!(one.leader().unwrap(), None);
    let leader = one.campaign(AMPLE_TIME).unwrap();
    assert!(leader.is_leader() && !leader.stepped_down(Duration::ZERO));
    assert_eq!((leader.name().as_str(), holder(&name)), (&*name, Some(leader.connection_id().get())));
    assert_eq!(other.leader().unwrap().unwrap().connection_id, leader.connection_id());
    let refused = other.campaign(Duration::ZERO).unwrap_err();
    assert!(refused.is_timeout(), "{refused:?}");
    let CampaignError::Lock(NamedLockError::Timeout { holder: Some(holder), .. }) = refused else {
        panic!("{refused:?}")
    };
    assert_eq!(holder.connection_id, leader.connection_id());
    leader.resign().unwrap();
    assert_free(&name);
    other.campaign(Duration::ZERO).unwrap().resign().unwrap();
}

/// Starts a second candidate, calls `end` to end the leadership of `leader`, and asserts that the candidate takes over
/// promptly.
fn assert_hands_over(name: &str, leader: Leader, end: impl FnOnce(Leader)) {
    thread::scope(|scope| {
        let (report, reports) = mpsc::channel();
        let next = reporting_candidate(server().url(), name, move |session| report.send(session).unwrap())
            .longest_pause(AMPLE_TIME);
        let next = scope.spawn(move || next.campaign(AMPLE_TIME).unwrap());
        wait_until_waiting(reports.recv().unwrap());
        assert!(leader.is_leader());
        let start = Instant::now();
        end(leader);
        let next = next.join().unwrap();
        assert_soon_after(start);
        assert!(next.is_leader());
    });
    assert_free(name);
}

#[test]
fn a_leader_that_resigns_hands_over_to_the_candidate_that_waits() {
    let name = unique_name("resigns");
    assert_hands_over(&name, elected(&name), |leader| leader.resign().unwrap());
}

#[test]
fn a_leader_that_is_dropped_hands_over_even_during_a_panic() {
    let name = unique_name("dropped");
    assert_hands_over(&name, elected(&name), drop);
    assert_hands_over(&name, elected(&name), |leader| {
        let unwound = catch_unwind(AssertUnwindSafe(|| {
            let _leader = leader;
            panic_on_purpose();
        }));
        assert_eq!(unwound.unwrap_err().downcast_ref(), Some(&"on purpose"));
    });
}

#[test]
fn a_leader_steps_down_when_asked_and_holds_its_lock_until_it_resigns() {
    let name = unique_name("asked");
    let leader = elected(&name);
    let step_down = leader.step_down_handle();
    thread::scope(|scope| {
        let waits = scope.spawn(|| leader.stepped_down(AMPLE_TIME));
        assert!(!leader.stepped_down(Duration::from_millis(20)));
        let start = Instant::now();
        step_down.request();
        assert!(waits.join().unwrap());
        assert_soon_after(start);
    });
    assert!(!leader.is_leader() && leader.stepped_down(Duration::ZERO));
    assert_eq!(holder(&name), Some(leader.connection_id().get()));
    leader.resign().unwrap();
    assert_free(&name);
}

#[test]
fn a_campaign_retries_failed_connection_attempts_until_its_timeout() {
    let (name, attempts) = (unique_name("no_connection"), Arc::new(AtomicU32::new(0)));
    // Start the server before the campaign, because a campaign limits how long connecting may take.
    let (counter, url) = (attempts.clone(), server().url());
    let election = candidate_with_connector(&name, move || match counter.fetch_add(1, Ordering::Relaxed) {
        // Nothing listens on port 1, so the first three attempts fail.
        0..3 => DbConnection::establish(&test_server::with_scheme("nobody@127.0.0.1:1/nowhere")),
        _ => DbConnection::establish(url),
    });
    election.campaign(AMPLE_TIME).unwrap().resign().unwrap();
    assert_eq!(attempts.load(Ordering::Relaxed), 4);
    let nowhere = candidate_with_connector(&name, || {
        DbConnection::establish(&test_server::with_scheme("nobody@127.0.0.1:1/nowhere"))
    });
    let refused = nowhere.campaign(Duration::from_millis(100)).unwrap_err();
    assert_matches!(refused, CampaignError::NoConnection(_));
}

#[test]
fn a_campaign_pauses_between_attempts_for_at_most_longest_pause() {
    let attempts = Arc::new(AtomicU32::new(0));
    let counter = attempts.clone();
    let election =
        candidate_with_connector(&unique_name("pauses"), move || match counter.fetch_add(1, Ordering::Relaxed) {
            ..FAILED_ATTEMPTS => Err(ConnectionError::BadConnection("refused".into())),
            _ => Ok(connect()),
        });
    server();
    election.campaign(Duration::from_millis(100)).unwrap_err();
    assert!(attempts.load(Ordering::Relaxed) < 10, "{attempts:?}");
    election.longest_pause(Duration::from_millis(1)).campaign(AMPLE_TIME).unwrap().resign().unwrap();
}

#[test]
fn a_candidate_that_loses_the_lock_while_it_waits_for_the_old_leader_campaigns_again() {
    let (name, (report, reports)) = (unique_name("killed_early"), mpsc::channel());
    let election = reporting_candidate(server().url(), &name, move |session| report.send(session).unwrap());
    let election = election.idle_limit(Duration::from_secs(6)).wait_for_old_leader();
    let leader = thread::spawn(move || election.campaign(PATIENCE).unwrap());
    let (first, mut observer) = (reports.recv().unwrap(), connect());
    let is_idle = format!("SELECT COUNT(*) AS number FROM {} WHERE ID = {first} AND TIME > 0", process_list());
    wait_until("the pause between two pings", || holder(&name).is_some() && number(&mut observer, &is_idle) == Some(1));
    kill(first);
    assert_ne!(leader.join().unwrap().connection_id().get(), first);
}

#[test]
fn a_candidate_whose_session_is_killed_while_it_waits_reconnects_and_waits_again() {
    let (name, (report, reports)) = (unique_name("killed_waiting"), mpsc::channel());
    let leader = elected(&name);
    let next = reporting_candidate(server().url(), &name, move |session| report.send(session).unwrap());
    thread::scope(|scope| {
        let next = scope.spawn(move || next.campaign(AMPLE_TIME).unwrap());
        let first = reports.recv().unwrap();
        wait_until_waiting(first);
        kill(first);
        let second = reports.recv().unwrap();
        wait_until_waiting(second);
        leader.resign().unwrap();
        assert_eq!(next.join().unwrap().connection_id().get(), second);
    });
    assert_free(&name);
}

/// A firewall may drop a connection that is silent for a long time. The candidate would then never become the leader.
#[test]
fn a_waiting_candidate_periodically_sends_a_new_statement_on_the_same_connection() {
    let name = unique_name("patient");
    let leader = elected(&name);
    let (report, reports) = mpsc::channel();
    let patient = reporting_candidate(server().url(), &name, move |session| report.send(session).unwrap())
        .idle_limit(SHORT_LIMIT);
    thread::scope(|scope| {
        let next = scope.spawn(|| patient.campaign(Duration::MAX).unwrap().connection_id().get());
        let session = reports.recv_timeout(AMPLE_TIME).unwrap();
        wait_until_waiting(session);
        let first = statement_counter(session);
        wait_until("the candidate to ask again", || statement_counter(session) > first);
        leader.resign().unwrap();
        assert_eq!(next.join().unwrap(), session, "it has kept its connection");
    });
}

#[test]
fn a_campaign_with_invalid_options_or_an_open_transaction_fails_at_once() {
    // Start the server first, so that its startup is not included in the measured time.
    server();
    let (name, start) = (unique_name("in_vain"), Instant::now());
    let never_connects = candidate_with_connector(&name, || unreachable!("the limit is refused before any I/O"));
    let refused = never_connects.idle_limit(Duration::ZERO).campaign(AMPLE_TIME).unwrap_err();
    assert_matches!(refused, CampaignError::Lock(NamedLockError::InvalidIdleLimit(_)));
    let in_transaction = candidate_with_connector(&name, || {
        let mut conn = DbConnection::establish(server().url())?;
        begin(&mut conn).unwrap();
        Ok(conn)
    });
    let refused = in_transaction.campaign(AMPLE_TIME).unwrap_err();
    assert_matches!(refused, CampaignError::Lock(NamedLockError::OpenTransaction { .. }));
    assert!(LeaderElection::new("", || DbConnection::establish("")).is_err());
    assert_soon_after(start);
    assert_free(&name);
}

#[test]
fn a_campaign_times_out_while_another_candidate_leads() {
    let (name, timeout) = (unique_name("in_time"), Duration::from_millis(300));
    let leader = elected(&name);
    let start = Instant::now();
    // Connect slowly, to check that the reported `waited` includes the time spent connecting.
    let slowly = move || {
        thread::sleep(timeout / 2);
        Ok(connect())
    };
    let refused = candidate_with_connector(&name, slowly).campaign(timeout).unwrap_err();
    let CampaignError::Lock(NamedLockError::Timeout { waited, .. }) = refused else { panic!("{refused:?}") };
    assert!(timeout <= waited && waited <= start.elapsed(), "{waited:?} of {:?}", start.elapsed());
    assert_soon_after(start);
    assert!(leader.is_leader());
}

#[test]
fn a_session_with_a_shorter_wait_timeout_is_pinged_often_enough() {
    let (name, wait_timeout) = (unique_name("wait_timeout"), Duration::from_secs(9));
    // Start the server before the campaign, because a campaign limits how long connecting may take.
    let url = server().url();
    let election = candidate_with_connector(&name, move || {
        let mut conn = DbConnection::establish(url)?;
        conn.batch_execute(&format!("SET SESSION wait_timeout = {}", wait_timeout.as_secs())).unwrap();
        Ok(conn)
    });
    let leader = election.idle_limit(Duration::from_hours(1)).campaign(AMPLE_TIME).unwrap();
    assert!(!leader.stepped_down(wait_timeout + wait_timeout / 3), "{leader:?}");
    leader.resign().unwrap();
}

#[test]
fn lead_returns_the_closures_value_reports_a_loss_and_releases_the_lock() {
    let name = unique_name("work");
    let election = candidate(&name);
    let led = election.lead(AMPLE_TIME, |leader| (leader.is_leader(), holder(&name))).unwrap();
    assert!(led.value.0 && led.value.1.is_some() && led.error.is_none(), "{led:?}");
    assert_free(&name);
    let election = election.idle_limit(LIMIT_IF_KILLED);
    let led = election.lead(AMPLE_TIME, |leader| {
        kill(leader.connection_id().get());
        leader.stepped_down(AMPLE_TIME)
    });
    let led = led.unwrap();
    assert!(led.value && matches!(led.error, Some(NamedLockError::Lost { .. })), "{led:?}");
    let unwound = catch_unwind(AssertUnwindSafe(|| drop(election.lead(AMPLE_TIME, |_| -> () { panic_on_purpose() }))));
    assert!(unwound.is_err());
    assert_free(&name);
}

#[test]
fn a_leader_holds_a_connection_of_a_pool_and_gives_it_back() {
    let (pool, name) = (pool_of_one(), unique_name("pooled"));
    let shared_pool = pool.clone();
    let election = LeaderElection::new(&*name, move || shared_pool.get()).unwrap().idle_limit(LIMIT);
    let leader: Leadership<PooledConnection<Manager>> = election.campaign(AMPLE_TIME).unwrap();
    assert_eq!(pool.state().idle_connections, 0);
    leader.resign().unwrap();
    assert_healthy(&pool, &name);
}

#[test]
fn elections_and_leaderships_are_send_and_sync_and_show_their_name_in_debug_output() {
    fn assert_send_sync(_: &(impl Send + Sync + 'static)) {}
    let name = unique_name("shared");
    let election = candidate(&name);
    let leader = election.campaign(AMPLE_TIME).unwrap();
    assert_send_sync(&election);
    assert_send_sync(&leader);
    assert!(format!("{leader:?}").contains(&name) && format!("{election:?}").contains(&name));
    assert!(leader.elected().elapsed() < AMPLE_TIME && leader.silent_for() < AMPLE_TIME);
}
