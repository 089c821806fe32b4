//! Tests leader election on async connections.

use std::{
    assert_matches,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use diesel::ConnectionResult;
use diesel_named_lock::{
    NamedLockError,
    nonblocking::leadership::{CampaignError, LeaderElection},
};
use log::Level;
use testkit::{
    backend::AsyncDbConnection,
    common::{
        AMPLE_TIME, assert_free, hold_elsewhere, holder, is_alive, is_in_state, kill, server, unique_name, wait_until,
    },
    logged::logged,
    nonblocking::{connect, id, until},
    round_trips::statement_counter,
};
use tokio::{
    runtime::Runtime,
    sync::{Semaphore, mpsc},
    time::timeout,
};

use crate::fixture::{FAILED_ATTEMPTS, LIMIT, LIMIT_IF_KILLED};

fn candidate(name: &str) -> LeaderElection<AsyncDbConnection> {
    // Start the server before the campaign, because a campaign limits how long connecting may take.
    server();
    let connect = || async { ConnectionResult::Ok(connect().await) };
    LeaderElection::new(name, connect).unwrap().idle_limit(LIMIT)
}

#[tokio::test]
async fn a_leader_that_resigns_hands_over_to_the_next_candidate() {
    let name = unique_name("resigns");
    let (first, second) = (candidate(&name), candidate(&name));
    let leadership = first.campaign(AMPLE_TIME).await.unwrap();
    assert!(leadership.is_leader());
    assert_eq!(holder(&name), Some(leadership.connection_id().get()));
    assert_eq!(second.leader().await.unwrap().map(|leader| leader.connection_id), Some(leadership.connection_id()));
    let next = tokio::spawn(async move { second.campaign(AMPLE_TIME).await.unwrap() });
    leadership.resign().await.unwrap();
    let next = next.await.unwrap();
    assert!(next.is_leader());
    next.resign().await.unwrap();
    assert_free(&name);
    assert!(first.leader().await.unwrap().is_none());
}

#[tokio::test]
async fn a_campaign_that_times_out_names_the_leader() {
    let name = unique_name("busy");
    let elsewhere = hold_elsewhere(&name);
    let error = candidate(&name).campaign(Duration::from_millis(300)).await.map(drop).unwrap_err();
    assert!(error.is_timeout(), "{error:?}");
    assert!(error.to_string().contains(&format!("{}", elsewhere.id)), "{error}");
}

/// A firewall may drop a connection that is silent for a long time. The candidate would then never become the leader.
#[tokio::test]
async fn a_waiting_candidate_periodically_sends_a_new_statement_on_the_same_connection() {
    let name = unique_name("patient");
    let elsewhere = hold_elsewhere(&name);
    let (report, mut reports) = mpsc::unbounded_channel();
    let connect = move || {
        let report = report.clone();
        async move {
            let mut conn = connect().await;
            report.send(id(&mut conn).await).expect("the test");
            ConnectionResult::Ok(conn)
        }
    };
    let patient = LeaderElection::new(name, connect).unwrap().idle_limit(Duration::from_secs(5));
    let next = tokio::spawn(async move { patient.campaign(Duration::MAX).await.unwrap().connection_id().get() });
    let session = reports.recv().await.unwrap();
    until("the candidate to wait", || is_in_state(session, "User lock")).await;
    let first = statement_counter(session);
    until("the candidate to ask again", || statement_counter(session) > first).await;
    drop(elsewhere);
    assert_eq!(next.await.unwrap(), session, "it has kept its connection");
}

#[tokio::test]
async fn a_leader_whose_session_is_killed_steps_down_and_its_resignation_is_an_error() {
    let name = unique_name("killed");
    let leadership = candidate(&name).idle_limit(LIMIT_IF_KILLED).campaign(AMPLE_TIME).await.unwrap();
    kill(leadership.connection_id().get());
    timeout(AMPLE_TIME, leadership.stepped_down()).await.expect("it steps down by itself");
    assert!(!leadership.is_leader());
    let error = leadership.resign().await.unwrap_err();
    assert_matches!(error, NamedLockError::Lost { .. });
}

#[tokio::test]
async fn a_leader_steps_down_when_asked_and_holds_its_lock_until_it_resigns() {
    let name = unique_name("asked");
    let election = candidate(&name);
    let led = election.lead(AMPLE_TIME, async |leadership| {
        let step_down = leadership.step_down_handle();
        tokio::spawn(async move { step_down.request() });
        timeout(AMPLE_TIME, leadership.stepped_down()).await.expect("it steps down when asked");
        timeout(AMPLE_TIME, leadership.stepped_down()).await.expect("an earlier request counts, too");
        !leadership.is_leader() && holder(leadership.name().as_str()).is_some()
    });
    let led = led.await.unwrap();
    assert!(led.value && led.error.is_none(), "{led:?}");
    assert_free(&name);
}

#[tokio::test]
async fn an_invalid_idle_limit_is_refused_before_any_io() {
    let connect = || async { unreachable!("it is refused before") as ConnectionResult<AsyncDbConnection> };
    let election = LeaderElection::new(unique_name("limit"), connect).unwrap().idle_limit(Duration::ZERO);
    let refused = election.campaign(Duration::MAX).await.map(drop).unwrap_err();
    assert_matches!(refused, CampaignError::Lock(NamedLockError::InvalidIdleLimit(_)));
}

#[tokio::test]
async fn dropping_a_leadership_lets_the_next_candidate_lead() {
    let name = unique_name("dropped");
    drop(candidate(&name).campaign(AMPLE_TIME).await.unwrap());
    candidate(&name).campaign(AMPLE_TIME).await.unwrap().resign().await.unwrap();
}

#[tokio::test]
async fn dropping_a_campaign_ends_its_waiting_session() {
    let name = unique_name("gives_up");
    let elsewhere = hold_elsewhere(&name);
    let mut conn = connect().await;
    let id = id(&mut conn).await;
    let conn = Mutex::new(Some(conn));
    let election = LeaderElection::new(&*name, move || {
        let conn = conn.lock().unwrap().take();
        async move { conn.ok_or("one attempt is enough") }
    });
    let campaign = tokio::spawn(async move { election.unwrap().campaign(Duration::MAX).await.map(drop) });
    until("it to be in line", || is_in_state(id, "User lock")).await;
    campaign.abort();
    until("it to leave the line", || !is_alive(id)).await;
    assert_eq!(holder(&name), Some(elsewhere.id));
}

#[tokio::test]
async fn a_campaign_pauses_for_at_most_longest_pause() {
    let attempts = AtomicU32::new(0);
    let election = LeaderElection::new(unique_name("pauses"), move || {
        let is_refused = attempts.fetch_add(1, Ordering::Relaxed) < FAILED_ATTEMPTS;
        async move { if is_refused { Err("refused") } else { Ok(connect().await) } }
    });
    server();
    election
        .unwrap()
        .longest_pause(Duration::from_millis(1))
        .campaign(AMPLE_TIME)
        .await
        .unwrap()
        .resign()
        .await
        .unwrap();
}

#[test]
fn a_leader_that_continues_after_a_loss_is_logged_whether_it_resigns_or_is_dropped() {
    let runtime = Runtime::new().unwrap();
    let [resigns, is_dropped] = [(); 2].map(|()| {
        let leadership = runtime
            .block_on(candidate(&unique_name("went_on")).idle_limit(LIMIT_IF_KILLED).campaign(AMPLE_TIME))
            .unwrap();
        kill(leadership.connection_id().get());
        leadership
    });
    wait_until("both to step down", || !resigns.is_leader() && !is_dropped.is_leader());
    for entries in [logged(|| drop(runtime.block_on(resigns.resign()))), logged(|| drop(is_dropped))] {
        assert!(
            entries.iter().any(|entry| entry.level == Level::Warn && entry.keys.contains(&"lost_for".into())),
            "{entries:?}"
        );
    }
}

/// A server blocks a host, and so the whole application, after 100 abandoned logins in a row.
#[tokio::test]
async fn a_campaign_that_ends_during_a_login_lets_a_limited_number_of_logins_finish() {
    let (gate, finished) = (Arc::new(Semaphore::new(0)), Arc::new(AtomicU32::new(0)));
    let shared = (gate.clone(), finished.clone());
    let slow_connect = move || {
        let (gate, finished) = shared.clone();
        async move {
            let _ = gate.acquire().await;
            let conn = connect().await;
            finished.fetch_add(1, Ordering::SeqCst);
            ConnectionResult::Ok(conn)
        }
    };
    let election = LeaderElection::new(unique_name("late"), slow_connect).unwrap();
    for _ in 0..20 {
        assert!(timeout(Duration::from_millis(1), election.campaign(AMPLE_TIME)).await.is_err());
    }
    // This test and the election have one reference each, and each login in progress has another.
    assert_eq!(Arc::strong_count(&gate), 2 + 16);
    gate.close();
    until("the logins to finish", || finished.load(Ordering::SeqCst) == 16).await;
    election.campaign(AMPLE_TIME).await.unwrap().resign().await.unwrap();
}
