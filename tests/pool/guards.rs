//! Tests the guards of a `NamedLockPool`, which hold a lock until they are released or dropped.

use std::{
    assert_matches, mem,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    thread,
    time::Duration,
};

use diesel::{prelude::*, r2d2::Pool, sql_query};
use diesel_named_lock::{NamedLock, NamedLockError, NamedLockExt, pool::NamedLockPool};

use testkit::{common::*, proxy::Proxy};

use crate::{
    events::{EventLog, Handler},
    fixture::*,
};

fn lock(name: &diesel_named_lock::LockName) -> NamedLock {
    NamedLock::new(name).unwrap().timeout(AMPLE_TIME)
}

#[test]
fn a_guard_holds_its_lock_until_it_is_released_and_gives_its_connection_back() {
    let (locks, name) = (with_unlimited_hand_offs(1), lock_name("guard"));
    let mut guard = locks.acquire(&lock(&name)).unwrap();
    let own = id(&mut *guard);
    assert_eq!((guard.connection_id().get(), guard.names()), (own, &[name.clone()][..]));
    assert_eq!((holder(name.as_str()), connections_in_use(&locks)), (Some(own), 1));
    assert!(guard.still_holds().unwrap());
    assert!(format!("{guard:?}").contains(name.as_str()));
    guard.release().unwrap();
    assert_free(name.as_str());
    assert_eq!(connections_in_use(&locks), 0);
    assert_healthy(locks.pool(), name.as_str());
}

#[test]
fn dropping_or_releasing_a_guard_hands_off_its_lock_to_the_next_thread() {
    for is_dropped in [false, true] {
        let (locks, name) = (with_unlimited_hand_offs(2), lock_name("guard_hand_off"));
        let guard = locks.acquire(&lock(&name)).unwrap();
        let own = guard.connection_id().get();
        thread::scope(|scope| {
            let next = scope.spawn(|| locks.with_named_lock(&name, AMPLE_TIME, |conn| Outcome::Ok(id(conn))));
            wait_until_queued(&locks, &name, 1);
            if is_dropped {
                drop(guard);
            } else {
                guard.release().unwrap();
            }
            assert_eq!(next.join().unwrap().unwrap(), own, "the connection went on with the lock");
        });
        assert_free(name.as_str());
    }
}

#[test]
fn a_section_hands_off_its_lock_to_a_guard() {
    let (locks, name) = (with_unlimited_hand_offs(2), lock_name("guard_handed"));
    let (own, guard) = thread::scope(|scope| {
        let outcome = locks.with_named_lock(&name, AMPLE_TIME, |conn| {
            let guard = scope.spawn(|| locks.acquire(&lock(&name)).unwrap());
            wait_until_queued(&locks, &name, 1);
            Outcome::Ok((id(conn), guard))
        });
        let (own, guard) = outcome.unwrap();
        (own, guard.join().unwrap())
    });
    assert_eq!((guard.connection_id().get(), holder(name.as_str())), (own, Some(own)));
    guard.release().unwrap();
    assert_free(name.as_str());
}

#[test]
fn a_guard_held_for_longer_than_max_hand_off_time_releases_its_lock_to_another_session() {
    let locks = NamedLockPool::builder(pool(2)).max_hand_off_time(Duration::from_nanos(1)).build();
    let name = lock_name("guard_long");
    let guard = locks.acquire(&lock(&name)).unwrap();
    thread::scope(|scope| {
        let mut other = connect();
        let other_id = id(&mut other);
        let elsewhere = scope.spawn(move || (get_lock(&mut other, name.as_str(), 20), other));
        wait_until_waiting(other_id);
        guard.release().unwrap();
        assert_eq!(elsewhere.join().unwrap().0, Some(1));
    });
}

/// The first guard has the pool's only connection, so the second `acquire` could not check one out.
#[test]
fn acquiring_a_guard_times_out_in_the_queue_without_a_checkout() {
    let event_log = Arc::new(EventLog::default());
    let locks = NamedLockPool::builder(pool(1)).event_handler(Box::new(Handler(event_log.clone()))).build();
    let (name, timeout) = (lock_name("guard_timeout"), Duration::from_millis(100));
    let guard = locks.acquire(&lock(&name)).unwrap();
    let refused = locks.acquire(&lock(&name).timeout(timeout)).unwrap_err();
    let NamedLockError::Timeout { waited, in_queue, in_checkout, .. } = refused else { panic!("{refused:?}") };
    assert!(waited >= timeout && in_queue >= timeout && in_checkout.is_zero(), "{in_queue:?} of {waited:?}");
    guard.release().unwrap();
    assert_eq!(event_log.all(), ["waited", "timed out", "held"]);
    assert_free(name.as_str());
}

/// The queue must not assume that the thread which acquired a guard still owns the guard. Otherwise the queue would
/// conclude that the thread is waiting for itself, and would refuse the wait.
#[test]
fn a_thread_may_wait_for_a_lock_whose_guard_it_moved_to_another_thread() {
    let (locks, name) = (with_unlimited_hand_offs(2), lock_name("guard_given"));
    let guard = locks.acquire(&lock(&name)).unwrap();
    thread::scope(|scope| {
        scope.spawn(|| {
            wait_until_queued(&locks, &name, 1);
            guard.release().unwrap();
        });
        locks.acquire(&lock(&name)).expect("the other thread releases it").release().unwrap();
    });
    assert_free(name.as_str());
}

/// The main thread waits for a lock that thread `b` holds, and `b` waits for the lock of a guard that the main thread
/// acquired. That is not a deadlock, because a third thread now owns the guard and releases it.
#[test]
fn a_guard_moved_to_another_thread_causes_no_false_deadlock() {
    let (locks, given, other) =
        (with_unlimited_hand_offs(4), lock_name("guard_no_deadlock_a"), lock_name("guard_no_deadlock_b"));
    let guard = locks.acquire(&lock(&given)).unwrap();
    thread::scope(|scope| {
        let b = || {
            locks
                .with_named_lock(&other, AMPLE_TIME, |_| locks.with_named_lock(&given, AMPLE_TIME, |_| Outcome::Ok(())))
        };
        let b = scope.spawn(b);
        wait_until_queued(&locks, &given, 1);
        scope.spawn(|| {
            wait_until_queued(&locks, &other, 1);
            guard.release().unwrap();
        });
        locks.with_named_lock(&other, AMPLE_TIME, |_| Outcome::Ok(())).expect("b gets both and releases them");
        b.join().unwrap().expect("no deadlock");
    });
    assert_free(given.as_str());
    assert_free(other.as_str());
}

#[test]
fn a_thread_that_waits_for_its_own_guard_waits_until_its_timeout() {
    let (locks, name) = (with_unlimited_hand_offs(2), lock_name("guard_itself"));
    let guard = locks.acquire(&lock(&name)).unwrap();
    let refused = locks.acquire(&lock(&name).timeout(Duration::from_millis(50))).unwrap_err();
    assert!(refused.is_timeout(), "{refused:?}");
    guard.release().unwrap();
    assert_free(name.as_str());
}

#[test]
fn a_panic_that_drops_a_guard_leaves_its_lock_to_the_next_thread() {
    let (locks, name) = (with_unlimited_hand_offs(2), lock_name("guard_panic"));
    thread::scope(|scope| {
        let mut next = None;
        let unwound = catch_unwind(AssertUnwindSafe(|| {
            let mut guard = locks.acquire(&lock(&name)).unwrap();
            begin(&mut *guard).unwrap();
            next = Some(scope.spawn(|| locks.with_named_lock(&name, AMPLE_TIME, |_| Outcome::Ok(()))));
            wait_until_queued(&locks, &name, 1);
            panic_on_purpose();
        }));
        assert_eq!(unwound.unwrap_err().downcast_ref(), Some(&"on purpose"));
        next.unwrap().join().unwrap().unwrap();
    });
    assert_free(name.as_str());
    assert_eq!(connections_in_use(&locks), 0);
    assert_healthy(locks.pool(), name.as_str());
}

/// Code that panics may have left any state in the session with raw SQL, so the next thread must get a different
/// session.
#[test]
fn a_guard_dropped_by_a_panic_does_not_hand_off_its_session() {
    let (locks, name) = (with_unlimited_hand_offs(2), lock_name("guard_panic_session"));
    let guard = locks.acquire(&lock(&name)).unwrap();
    let own = guard.connection_id().get();
    thread::scope(|scope| {
        let next = scope.spawn(|| locks.with_named_lock(&name, AMPLE_TIME, |conn| Outcome::Ok(id(conn))));
        wait_until_queued(&locks, &name, 1);
        let panics = scope.spawn(move || {
            let _guard = guard;
            panic_on_purpose()
        });
        assert!(panics.join().is_err());
        assert_ne!(next.join().unwrap().unwrap(), own);
    });
}

#[test]
fn a_leaked_guard_keeps_its_lock_and_its_connection() {
    let (locks, name) = (with_unlimited_hand_offs(2), lock_name("guard_forgotten"));
    let guard = locks.acquire(&lock(&name)).unwrap();
    let own = guard.connection_id().get();
    mem::forget(guard);
    assert_ne!(id(&mut locks.pool().get().unwrap()), own);
    assert!(locks.acquire(&lock(&name).no_wait()).unwrap_err().is_timeout());
    kill(own);
    assert_free_soon(name.as_str());
}

#[test]
fn a_lost_lock_is_reported_at_the_release_and_the_next_thread_gets_another_session() {
    let event_log = Arc::new(EventLog::default());
    let builder = NamedLockPool::builder(pool(2)).max_hand_offs(1000).max_hand_off_time(AMPLE_TIME * 10);
    let locks = builder.group_confirmation().event_handler(Box::new(Handler(event_log.clone()))).build();
    let name = lock_name("guard_lost");
    let guard = locks.acquire(&lock(&name)).unwrap();
    let own = guard.connection_id().get();
    thread::scope(|scope| {
        let next = scope.spawn(|| locks.with_named_lock(&name, AMPLE_TIME, |conn| Outcome::Ok(id(conn))));
        wait_until_queued(&locks, &name, 1);
        kill(own);
        wait_until("the killed session to be gone", || !is_alive(own));
        let lost = guard.release();
        assert_matches!(lost, Err(NamedLockError::Lost { .. }));
        assert_ne!(next.join().unwrap().unwrap(), own);
    });
    let mut event_log = event_log.all();
    event_log.sort();
    assert_eq!(event_log, ["held", "lost", "waited", "waited"]);
    assert_free(name.as_str());
}

#[test]
fn a_guard_holds_several_locks_and_can_run_sections_over_other_locks() {
    let (locks, a, b, other) =
        (with_unlimited_hand_offs(2), lock_name("guard_a"), lock_name("guard_b"), lock_name("guard_other"));
    let several = NamedLock::all_of([&b, &a]).unwrap().timeout(AMPLE_TIME);
    let mut guard = locks.acquire(&several).unwrap();
    let own = guard.connection_id().get();
    assert_eq!(guard.names(), several.names());
    assert_eq!([&a, &b].map(|name| holder(name.as_str())), [Some(own); 2]);
    let inner = guard.with_named_lock(&other, AMPLE_TIME, |_| Outcome::Ok(holder(other.as_str())));
    assert_eq!(inner.unwrap(), Some(own));
    let rows = guard.transaction(|conn| sql_query("DO 0").execute(conn));
    assert_eq!(rows, Ok(0));
    guard.release().unwrap();
    for name in [a, b, other] {
        assert_free(name.as_str());
    }
}

#[test]
fn a_watched_guard_hands_off_its_lock_when_dropped_and_detects_a_killed_session() {
    let (locks, name) = (with_unlimited_hand_offs(2), lock_name("guard_watched"));
    let watched = locks.acquire(&lock(&name)).unwrap().keep_alive(Duration::from_millis(10)).unwrap();
    let own = watched.connection_id().get();
    thread::scope(|scope| {
        let next = scope.spawn(|| locks.with_named_lock(&name, AMPLE_TIME, |conn| Outcome::Ok(id(conn))));
        wait_until_queued(&locks, &name, 1);
        assert!(!watched.lost(Duration::from_millis(50)));
        drop(watched);
        assert_eq!(next.join().unwrap().unwrap(), own);
    });
    let watched = locks.acquire(&lock(&name)).unwrap().keep_alive(Duration::from_millis(10)).unwrap();
    kill(watched.connection_id().get());
    assert!(watched.lost(AMPLE_TIME));
    let lost = watched.into_guard().release();
    assert_matches!(lost, Err(NamedLockError::Lost { .. }));
    assert_free_soon(name.as_str());
}

/// After the watched guard is dropped, the ping thread still has the inner guard and its connection. That thread is
/// stuck waiting for the response to a ping or to the release. The next thread in the queue must get the lock anyway.
#[test]
fn a_watched_guard_that_is_dropped_in_a_network_partition_leaves_its_lock_to_the_next_thread() {
    for waits_for_loss in [true, false] {
        let (network, name) = (Proxy::to(server()), lock_name("guard_silent"));
        // Open connections only on demand, so that the partition doesn't also cut off an idle connection in the pool.
        let pool = Pool::builder().max_size(2).min_idle(Some(0)).connection_timeout(AMPLE_TIME);
        let locks = NamedLockPool::new(pool.build(Manager::new(network.url())).unwrap());
        let lock = lock(&name).idle_limit(Duration::from_secs(5));
        let watched = locks.acquire(&lock).unwrap().keep_alive(Duration::from_secs(1)).unwrap();
        network.partition();
        assert!(!waits_for_loss || watched.lost(AMPLE_TIME));
        drop(watched);
        locks.with_named_lock(&name, AMPLE_TIME, |_| Outcome::Ok(())).expect("the server is fine");
    }
}
