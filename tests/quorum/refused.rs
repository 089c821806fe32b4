//! Tests that invalid quorum settings and unsupported locks are refused. The quorum refuses them before any I/O, so
//! these tests need no server.

use std::{assert_matches, time::Duration};

use diesel_named_lock::{
    NamedLock, NamedLockError,
    permits::{Permits, SharedLock},
    quorum::{InvalidQuorum, Quorum, QuorumBuilder, QuorumError},
};
use testkit::common::Manager;

use crate::fixture::pool_to;

const REFUSING_ADDRESS: &str = "root@127.0.0.1:1/test";

fn builder_with_nodes(names: &[&str]) -> QuorumBuilder<Manager> {
    names.iter().fold(Quorum::builder(), |builder, name| {
        builder.node(*name, pool_to(&test_server::with_scheme(REFUSING_ADDRESS)))
    })
}

#[track_caller]
fn assert_refused(builder: QuorumBuilder<Manager>, expected: &InvalidQuorum) {
    assert_eq!(builder.build().expect_err("no quorum"), *expected);
}

#[test]
fn fewer_than_three_nodes_and_more_than_64_are_refused() {
    assert_refused(builder_with_nodes(&[]), &InvalidQuorum::NodeCount(0));
    assert_refused(builder_with_nodes(&["a", "b"]), &InvalidQuorum::NodeCount(2));
    let names: Vec<String> = (0..65).map(|number| number.to_string()).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    assert_refused(builder_with_nodes(&names), &InvalidQuorum::NodeCount(65));
    builder_with_nodes(&names[..64]).build().expect("64 nodes");
    builder_with_nodes(&["a", "b", "c", "d"]).build().expect("an even number of nodes");
}

#[test]
fn two_nodes_with_the_same_name_are_refused() {
    assert_refused(builder_with_nodes(&["a", "b", "c", "b"]), &InvalidQuorum::SameName("b".into()));
}

#[test]
fn a_home_that_is_not_one_of_the_nodes_is_refused() {
    assert_refused(builder_with_nodes(&["a", "b", "c"]).home("d"), &InvalidQuorum::UnknownHome("d".into()));
    assert_refused(builder_with_nodes(&["a", "b", "c"]).required_home("d"), &InvalidQuorum::UnknownHome("d".into()));
}

#[test]
fn a_response_time_limit_below_a_millisecond_or_above_an_hour_is_refused() {
    for time in [Duration::ZERO, Duration::from_micros(999), Duration::from_secs(3601)] {
        assert_refused(builder_with_nodes(&["a", "b", "c"]).answer_within(time), &InvalidQuorum::AnswerWithin(time));
    }
}

#[test]
fn multi_name_locks_permits_shared_locks_and_reentrant_locks_are_refused() {
    let quorum = builder_with_nodes(&["a", "b", "c"]).build().unwrap();
    let locks = [
        NamedLock::all_of(["one", "two"]).unwrap(),
        Permits::new("many", 3).unwrap().permit(),
        SharedLock::new("shared").unwrap().shared(),
        SharedLock::new("shared").unwrap().exclusive(),
        NamedLock::new("inner").unwrap().reentrant(),
    ];
    for lock in locks {
        let refused = quorum.run(&lock, |_| Ok::<_, QuorumError>(())).expect_err("refused");
        assert_matches!(refused, QuorumError::Invalid(InvalidQuorum::UnsupportedLock(_)));
        assert!(!refused.work_ran() && !refused.is_transient());
    }
}

#[test]
fn an_idle_limit_below_one_second_is_refused() {
    let quorum = builder_with_nodes(&["a", "b", "c"]).build().unwrap();
    let lock = NamedLock::new("short").unwrap().idle_limit(Duration::from_millis(900));
    let refused = quorum.acquire(&lock).expect_err("refused");
    assert_matches!(refused, QuorumError::Lock(NamedLockError::InvalidIdleLimit(_)));
}
