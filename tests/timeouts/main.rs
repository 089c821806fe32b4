//! Tests that timeouts expire on time.
//!
//! The load of other tests can make every timeout late. These tests are therefore a separate suite, which both
//! `cargo test` and `tests/run` run while no other suite is running.

use std::time::Duration;

use diesel_named_lock::{NamedLockError, NamedLockExt};

use testkit::common::*;

type Outcome<T> = Result<T, NamedLockError>;

/// Runs a section that must time out, and returns how long it reports having waited.
fn wait_for_timeout(name: &str, timeout: Duration) -> Duration {
    let outcome: Outcome<()> = connect().with_named_lock(name, timeout, |_| unreachable!("it is held elsewhere"));
    match outcome {
        Err(NamedLockError::Timeout { name: reported, waited, .. }) => {
            assert_eq!(reported.as_str(), name);
            waited
        }
        other => panic!("{other:?}"),
    }
}

/// Asserts that the timeout never expires early, and that it is at most 50 ms late in at least one attempt. Other
/// attempts may be later, because the machine may be busy.
#[track_caller]
fn assert_exact(timeout: Duration) {
    let name = unique_name("exact");
    let _elsewhere = hold_elsewhere(&name);
    wait_until("a timeout that is not late", || {
        let waited = wait_for_timeout(&name, timeout);
        assert!(waited >= timeout, "gave up after {waited:?} of {timeout:?}");
        waited - timeout <= Duration::from_millis(50)
    });
}

#[test]
fn a_timeout_of_one_millisecond_is_exact() {
    assert_exact(Duration::from_millis(1));
}

#[test]
fn a_sub_second_timeout_is_exact() {
    assert_exact(Duration::from_millis(300));
}

#[test]
fn a_timeout_of_a_whole_second_is_exact() {
    assert_exact(Duration::from_secs(1));
}

#[test]
fn a_timeout_of_a_second_and_a_half_is_exact() {
    assert_exact(Duration::from_millis(1500));
}

#[test]
fn a_zero_timeout_tries_once_and_does_not_wait() {
    let name = unique_name("zero");
    let elsewhere = hold_elsewhere(&name);
    // Any one response may be slow on a busy machine, so retry until a fast one arrives.
    wait_until("a response at once", || wait_for_timeout(&name, Duration::ZERO) < Duration::from_secs(1));
    drop(elsewhere);
    wait_until("the lock to be free", || holder(&name).is_none());
    let outcome: Outcome<_> = connect().with_named_lock(&name, Duration::ZERO, |_| Ok(()));
    outcome.unwrap();
}
