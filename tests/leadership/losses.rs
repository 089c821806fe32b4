//! Tests how a leader finds out that it has lost its lock.

use std::{
    assert_matches,
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use diesel_named_lock::NamedLockError;
use log::Level;

use testkit::{common::*, logged::logged, proxy::Proxy};

use crate::fixture::*;

#[test]
fn a_leader_whose_session_is_killed_steps_down_and_another_leads() {
    let name = unique_name("killed");
    let leader = candidate(&name).idle_limit(LIMIT_IF_KILLED).campaign(AMPLE_TIME).unwrap();
    kill(leader.connection_id().get());
    let next = candidate(&name).campaign(AMPLE_TIME).unwrap();
    assert!(leader.stepped_down(AMPLE_TIME) && !leader.is_leader());
    assert!(next.is_leader());
    let lost = leader.resign();
    assert_matches!(lost, Err(NamedLockError::Lost { .. }));
    assert!(next.is_leader(), "the lock of the next one was not touched");
    next.resign().unwrap();
    assert_free(&name);
}

/// The failed ping must wake the leader well before the idle limit has passed.
#[test]
fn stepped_down_returns_as_soon_as_a_ping_fails() {
    let (name, limit) = (unique_name("woken"), Duration::from_secs(24));
    let leader = candidate(&name).idle_limit(limit).campaign(AMPLE_TIME).unwrap();
    kill(leader.connection_id().get());
    let start = Instant::now();
    assert!(leader.stepped_down(limit));
    assert!(start.elapsed() < limit * 3 / 4, "{:?}", start.elapsed());
}

/// In a partition the ping hangs instead of failing, so only a timeout can wake the leader.
#[test]
fn stepped_down_returns_if_pings_get_no_response_for_too_long() {
    let network = Proxy::to(server());
    let leader =
        candidate_at(network.url(), &unique_name("silent")).idle_limit(SHORT_LIMIT).campaign(AMPLE_TIME).unwrap();
    network.partition();
    let waits = thread::spawn(move || leader.stepped_down(NEVER));
    wait_until("the leader to step down", || waits.is_finished());
    assert!(waits.join().unwrap());
}

#[test]
fn a_warning_reports_how_long_a_leader_continued_after_losing_its_lock() {
    let name = unique_name("went_on");
    let leader = candidate(&name).idle_limit(LIMIT_IF_KILLED).campaign(AMPLE_TIME).unwrap();
    let session = leader.connection_id();
    kill(session.get());
    assert!(leader.stepped_down(AMPLE_TIME));
    let entries = logged(|| drop(leader));
    let prefix = format!("the leader for named lock `{name}` on connection {session} continued for ");
    let warning = entries.iter().find(|entry| entry.text.starts_with(&prefix)).unwrap_or_else(|| panic!("{entries:?}"));
    assert_eq!((warning.level, &*warning.keys), (Level::Warn, &["lost_for".to_owned(), "connection".to_owned()][..]));
}

#[test]
fn a_leader_in_a_network_partition_steps_down_before_another_leads() {
    for _ in 0..3 {
        let (network, name) = (Proxy::to(server()), unique_name("silent"));
        let leader = candidate_at(network.url(), &name).idle_limit(SHORT_LIMIT).campaign(AMPLE_TIME).unwrap();
        network.partition();
        thread::scope(|scope| {
            let next = scope.spawn(|| candidate(&name).campaign(AMPLE_TIME).unwrap());
            let next = next.join().unwrap();
            assert!(!leader.is_leader(), "two leaders: {leader:?}");
            assert!(next.is_leader());
        });
        assert!(leader.silent_for() >= SHORT_LIMIT);
        let start = Instant::now();
        let lost = leader.resign();
        assert_matches!(lost, Err(NamedLockError::Lost { .. }));
        assert_soon_after(start);
        network.close();
    }
}

#[test]
fn resigning_in_a_network_partition_returns_lost_instead_of_hanging() {
    let (network, name) = (Proxy::to(server()), unique_name("resigned_silent"));
    let leader = candidate_at(network.url(), &name).idle_limit(SHORT_LIMIT).campaign(AMPLE_TIME).unwrap();
    network.partition();
    let (resigned, outcome) = mpsc::channel();
    thread::spawn(move || resigned.send(leader.resign()));
    let lost = outcome.recv_timeout(AMPLE_TIME).expect("it ends when the lock counts as lost");
    assert_matches!(lost, Err(NamedLockError::Lost { .. }));
    assert_free_soon(&name);
}

#[test]
fn a_leader_that_was_deposed_does_not_lead_again_when_the_network_recovers() {
    let (network, name) = (Proxy::to(server()), unique_name("resumed"));
    let leader = candidate_at(network.url(), &name).idle_limit(SHORT_LIMIT).campaign(AMPLE_TIME).unwrap();
    network.partition();
    assert!(leader.stepped_down(AMPLE_TIME));
    network.resume();
    assert!(!leader.is_leader());
    drop(leader);
    assert_free_soon(&name);
}
