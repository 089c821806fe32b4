//! Tests the hand-off, in which a held lock and its connection pass directly to the next waiting thread.

use std::{
    assert_matches,
    sync::{Arc, mpsc},
    thread,
    time::Duration,
};

use diesel::{prelude::*, sql_query};
use diesel_named_lock::{LockName, NamedLock, NamedLockError, permits::SharedLock, pool::NamedLockPool};

use log::Level;
use testkit::{common::*, hooks::before_statement, logged::logged};

use crate::{
    events::{EventLog, Handler},
    fixture::*,
};

/// A hand-off sends only the query that checks whether the lock is still held. It needs no release, no checkout ping
/// and no acquire.
#[test]
fn a_hand_off_is_one_round_trip_on_the_same_connection() {
    let (locks, name) = (with_unlimited_hand_offs(4), lock_name("one_round_trip"));
    assert_eq!(round_trips_of_hand_offs(&locks, &name, 8, 1), [1; 8]);
}

#[test]
fn the_lock_is_free_after_the_last_queued_thread() {
    let (locks, name) = (with_unlimited_hand_offs(2), lock_name("nobody_left"));
    assert_all_ok(run_queued(&locks, &name, 3, |_| (), |_, _| ()));
    assert_free(name.as_str());
    let mut conn = locks.pool().get().unwrap();
    assert_eq!(sql_query("SELECT 1").execute(&mut conn), Ok(1));
}

#[test]
fn another_session_gets_the_lock_after_max_hand_offs() {
    let name = lock_name("max_hand_offs");
    let locks = NamedLockPool::builder(pool(4)).max_hand_offs(2).max_hand_off_time(AMPLE_TIME * 10).build();
    assert_eq!(sections_before_another_session(&locks, &name), 3);
}

#[test]
fn another_session_gets_the_lock_after_max_hand_off_time() {
    let name = lock_name("max_hand_off_time");
    let locks = NamedLockPool::builder(pool(4)).max_hand_offs(1000).max_hand_off_time(Duration::from_nanos(1)).build();
    assert_eq!(sections_before_another_session(&locks, &name), 1);
}

#[test]
fn another_session_gets_the_lock_next_if_hand_offs_are_disabled() {
    let name = lock_name("no_hand_off");
    let locks = NamedLockPool::builder(pool(4)).max_hand_offs(0).build();
    assert_eq!(sections_before_another_session(&locks, &name), 1);
}

/// Queues eight threads behind a holder, and then makes a session outside the pool wait for the same lock. Returns how
/// many sections, including the holder's, run before that session gets the lock.
fn sections_before_another_session(locks: &Locks, name: &LockName) -> usize {
    let order = Log::default();
    thread::scope(|scope| {
        let first = |_: &mut Conn| {
            order.add("here");
            let mut other = connect();
            let other_id = id(&mut other);
            scope.spawn(|| {
                let mut other = other;
                assert_eq!(get_lock(&mut other, name.as_str(), 20), Some(1));
                order.add("elsewhere");
            });
            wait_until_waiting(other_id);
        };
        assert_all_ok(run_queued(locks, name, 8, first, |_, _| order.add("here")));
    });
    let order = order.entries();
    assert_eq!(order.len(), 10);
    order.iter().position(|&who| who == "elsewhere").unwrap()
}

#[test]
fn the_lock_is_released_if_the_only_waiter_has_timed_out() {
    let (locks, name) = (with_unlimited_hand_offs(2), lock_name("left"));
    let outcome: Outcome<()> = locks.with_named_lock(&name, AMPLE_TIME, |_| {
        let times_out = || locks.with_named_lock(&name, Duration::from_millis(20), |_| Outcome::Ok(()));
        let left = std::thread::scope(|scope| scope.spawn(times_out).join().unwrap());
        assert_matches!(left, Err(NamedLockError::Timeout { .. }));
        Ok(())
    });
    outcome.unwrap();
    assert_free(name.as_str());
}

#[test]
fn the_lock_is_released_if_the_next_thread_times_out_during_the_hand_off() {
    let (locks, name) = (with_unlimited_hand_offs(1), lock_name("unclaimed"));
    let mut guard = locks.acquire(&NamedLock::new(&name).unwrap()).unwrap();
    let (own, (next_locks, wanted)) = (guard.connection_id().get(), (locks.clone(), name.clone()));
    let next = thread::spawn(move || next_locks.with_named_lock(wanted, Duration::from_secs(1), |_| Outcome::Ok(())));
    wait_until("the next one to be in line", || locks.waiting(&name) == 1 || next.is_finished());
    guard.set_instrumentation(before_statement(1, "", || assert!(next.join().unwrap().unwrap_err().is_timeout())));
    let entries = logged(|| guard.release().unwrap());
    assert!(
        entries.last().is_some_and(|entry| entry.level == Level::Debug && entry.text.contains("released")),
        "{entries:?}"
    );
    assert_free(name.as_str());
    assert_eq!(id(&mut locks.pool().get().unwrap()), own);
}

#[test]
fn with_group_confirmation_a_failed_closure_does_not_hand_off_a_killed_session() {
    let (locks, name) = (with_group_confirmation(pool(2)), lock_name("fails_grouped"));
    let (entered, has_entered) = mpsc::channel();
    let dies = || {
        locks.with_named_lock(&name, AMPLE_TIME, |conn| -> Outcome<()> {
            let own = id(conn);
            entered.send(own).unwrap();
            wait_until_queued(&locks, &name, 1);
            kill(own);
            loop {
                sql_query("SELECT 1").execute(conn)?;
            }
        })
    };
    thread::scope(|scope| {
        let dies = scope.spawn(dies);
        let session = has_entered.recv_timeout(AMPLE_TIME).expect("the first one gets in");
        let next = scope.spawn(|| locks.with_named_lock(&name, AMPLE_TIME, |conn| Outcome::Ok(id(conn))));
        assert_matches!(dies.join().unwrap(), Err(NamedLockError::Database(_)));
        assert_ne!(next.join().unwrap().unwrap(), session, "the next one starts afresh");
    });
    assert_free(name.as_str());
}

#[test]
fn with_group_confirmation_the_section_method_reports_a_killed_session_only_to_its_own_caller() {
    let (locks, name) = (with_group_confirmation(pool(2)), lock_name("anything_grouped"));
    let (entered, has_entered) = mpsc::channel();
    let lock = NamedLock::new(&name).unwrap().timeout(AMPLE_TIME);
    let section = || {
        locks.section(&lock, |conn| {
            let own = id(conn);
            entered.send(()).unwrap();
            wait_until_queued(&locks, &name, 1);
            kill(own);
            wait_until("the killed session to be gone", || !is_alive(own));
        })
    };
    thread::scope(|scope| {
        let section = scope.spawn(section);
        has_entered.recv_timeout(AMPLE_TIME).expect("the first one gets in");
        let next = scope.spawn(|| locks.run(&lock, |_| Outcome::Ok(())));
        assert_matches!(section.join().unwrap().unwrap().error, Some(NamedLockError::Lost { .. }));
        next.join().unwrap().unwrap();
    });
}

#[test]
fn a_transaction_left_open_is_not_handed_off() {
    let (locks, name) = (with_group_confirmation(pool(2)), lock_name("open_grouped"));
    let (first, others) = run_queued(&locks, &name, 1, |conn| begin(conn).unwrap(), |conn, _| begin(conn).is_ok());
    assert_matches!(first, Err(NamedLockError::TransactionLeftOpen { .. }));
    assert_matches!(others[0], Err(NamedLockError::TransactionLeftOpen { depth: Some(1), .. }));
    assert_free(name.as_str());
}

#[test]
fn a_session_killed_after_a_hand_off_fails_only_its_current_section() {
    let (locks, name) = (with_unlimited_hand_offs(2), lock_name("killed_later"));
    let (first, others) = run_queued(&locks, &name, 3, id, |conn, number| {
        let own = id(conn);
        if number == 1 {
            kill(own);
            wait_until("the killed session to be gone", || !is_alive(own));
        }
        own
    });
    let first = first.unwrap();
    assert_eq!(others[0].as_ref().ok(), Some(&first));
    assert_matches!(others[1], Err(NamedLockError::Lost { .. }));
    assert!(others[2].as_ref().is_ok_and(|&session| session != first), "{:?}", others[2]);
    assert_free(name.as_str());
}

/// A hand-off must not involve several locks, a re-entrant lock or a shared lock. Otherwise the next section could lack
/// some of its locks, or hold a lock that it never releases.
#[test]
fn a_lock_is_handed_off_only_between_non_reentrant_sections_over_a_single_lock() {
    let name = unique_name("kinds");
    let plain = || NamedLock::new(&name).unwrap();
    let several = || NamedLock::all_of([name.clone(), format!("{name}_too")]).unwrap();
    let shared = SharedLock::new(&name).unwrap();
    for (first, second, hand_offs) in [
        (plain(), plain(), 1),
        (plain(), several(), 0),
        (several(), plain(), 0),
        (plain(), plain().reentrant(), 0),
        (plain().reentrant(), plain(), 0),
        (shared.exclusive(), shared.shared(), 0),
        (shared.exclusive(), shared.exclusive(), 0),
    ] {
        let event_log = Arc::new(EventLog::default());
        let locks = NamedLockPool::builder(pool(2)).max_hand_off_time(NEVER);
        let locks = locks.event_handler(Box::new(Handler(event_log.clone()))).build();
        let guard = locks.acquire(&first.clone().timeout(AMPLE_TIME)).unwrap();
        thread::scope(|scope| {
            scope.spawn(|| locks.run(&second.clone().timeout(PATIENCE), |_| Outcome::Ok(())).unwrap());
            wait_until_queued(&locks, &first.names()[0], 1);
            guard.release().unwrap();
        });
        let handed_off = event_log.all().iter().filter(|event| event.starts_with("handed")).count();
        assert_eq!(handed_off, hand_offs, "from {first:?} to {second:?}");
    }
}
