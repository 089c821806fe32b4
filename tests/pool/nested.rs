//! Tests sections that are nested inside a section of a `NamedLockPool`.

use std::{
    assert_matches,
    sync::atomic::{AtomicU32, Ordering::SeqCst},
    thread,
    time::Instant,
};

use diesel_named_lock::{NamedLock, NamedLockError, NamedLockExt};

use testkit::common::*;

use crate::fixture::*;

#[test]
fn a_thread_that_would_wait_for_itself_is_refused_at_once() {
    let (locks, name) = (with_unlimited_hand_offs(2), lock_name("itself"));
    let outcome: Outcome<()> = locks.with_named_lock(&name, AMPLE_TIME, |_| {
        let start = Instant::now();
        let inner = locks.with_named_lock(&name, AMPLE_TIME, |_| Outcome::Ok(()));
        assert_matches!(inner, Err(NamedLockError::AlreadyHeld { connection_id: None, .. }));
        assert!(start.elapsed() < AMPLE_TIME / 2, "{:?}", start.elapsed());
        let message = inner.unwrap_err().to_string();
        assert!(message.contains("by this thread") && message.contains("reentrant()"), "{message}");
        Ok(())
    });
    outcome.unwrap();
    assert_free(name.as_str());
}

#[test]
fn a_nested_section_over_the_same_lock_and_connection_is_refused_unless_it_is_reentrant() {
    let (locks, name) = (with_unlimited_hand_offs(2), lock_name("inner"));
    let outcome: Outcome<()> = locks.with_named_lock(&name, AMPLE_TIME, |conn| {
        let own = id(conn);
        let inner = conn.with_named_lock(&name, AMPLE_TIME, |_| Outcome::Ok(()));
        assert_matches!(inner, Err(NamedLockError::AlreadyHeld { connection_id: Some(id), .. }) if id == own);
        NamedLock::new(&name)?.reentrant().run(conn, |_| Ok(()))
    });
    outcome.unwrap();
    assert_free(name.as_str());
}

#[test]
fn a_section_over_another_lock_can_be_nested() {
    let (locks, a, b) = (with_unlimited_hand_offs(2), lock_name("outer"), lock_name("within"));
    let outcome =
        locks.with_named_lock(&a, AMPLE_TIME, |_| locks.with_named_lock(&b, AMPLE_TIME, |_| Outcome::Ok("in")));
    assert_eq!(outcome.unwrap(), "in");
    assert_free(a.as_str());
    assert_free(b.as_str());
}

/// Both threads wait in the pool's queue and not on the server, so the server can't detect this deadlock.
#[test]
fn one_of_two_threads_that_would_wait_for_each_other_gets_a_deadlock_error() {
    let (locks, a, b) = (with_unlimited_hand_offs(4), lock_name("deadlock_a"), lock_name("deadlock_b"));
    let inside = AtomicU32::new(0);
    let nested = |outer, inner| {
        locks.with_named_lock(outer, AMPLE_TIME, |_| {
            inside.fetch_add(1, SeqCst);
            wait_until("both threads to be inside", || inside.load(SeqCst) == 2);
            locks.with_named_lock(inner, AMPLE_TIME, |_| Outcome::Ok(()))
        })
    };
    let outcomes = thread::scope(|scope| {
        let one = scope.spawn(|| nested(&a, &b));
        let other = scope.spawn(|| nested(&b, &a));
        [one.join().unwrap(), other.join().unwrap()]
    });
    let refused =
        outcomes.iter().filter(|outcome| matches!(outcome, Err(NamedLockError::Deadlock { source: None, .. })));
    assert_eq!(refused.count(), 1, "{outcomes:?}");
    assert_eq!(outcomes.iter().filter(|outcome| outcome.is_ok()).count(), 1, "{outcomes:?}");
    assert_free(a.as_str());
    assert_free(b.as_str());
}

#[test]
fn trying_the_lock_of_a_thread_that_waits_for_this_thread_returns_none_and_no_deadlock() {
    let (locks, a, b) = (with_unlimited_hand_offs(4), lock_name("tried_a"), lock_name("tried_b"));
    thread::scope(|scope| {
        let outcome: Outcome<_> = locks.with_named_lock(&a, AMPLE_TIME, |_| {
            let waits = || {
                locks.with_named_lock(&b, AMPLE_TIME, |_| locks.with_named_lock(&a, AMPLE_TIME, |_| Outcome::Ok(())))
            };
            let other = scope.spawn(waits);
            wait_until_queued(&locks, &a, 1);
            Ok((locks.try_with_named_lock(&b, |_| Outcome::Ok(())), other))
        });
        let (tried, other) = outcome.unwrap();
        assert_eq!(tried.unwrap(), None);
        other.join().unwrap().unwrap();
    });
}

#[test]
fn a_reentrant_lock_runs_on_a_connection_of_the_pool() {
    let (locks, name) = (with_unlimited_hand_offs(2), lock_name("reentrant"));
    let lock = NamedLock::new(&name).unwrap().reentrant().timeout(AMPLE_TIME);
    let outcome = locks.run(&lock, |conn| lock.run(conn, |_| Outcome::Ok("in")));
    assert_eq!(outcome.unwrap(), "in");
    assert_free(name.as_str());
}
