//! Tests that one timeout covers the queue, the checkout and the wait on the server, and that the error reports the
//! time spent on each.

use std::{
    assert_matches,
    error::Error,
    thread,
    time::{Duration, Instant},
};

use diesel_named_lock::{NamedLock, NamedLockError, pool::NamedLockPool};

use testkit::common::*;

use crate::fixture::*;

const SHORT: Duration = Duration::from_millis(100);

struct TimeoutDetails {
    waited: Duration,
    in_queue: Duration,
    in_checkout: Duration,
    holder: Option<u64>,
    message: String,
}

#[track_caller]
fn timeout_details(outcome: Outcome<()>) -> TimeoutDetails {
    match outcome {
        Err(error) => {
            let message = error.to_string();
            match error {
                NamedLockError::Timeout { waited, in_queue, in_checkout, holder, .. } => {
                    let holder = holder.map(|holder| holder.connection_id.get());
                    TimeoutDetails { waited, in_queue, in_checkout, holder, message }
                }
                other => panic!("{other:?}"),
            }
        }
        Ok(()) => panic!("a timeout was expected"),
    }
}

fn time_out(locks: &Locks, name: impl AsRef<str>) -> Outcome<()> {
    time_out_after(SHORT, locks, name)
}

fn time_out_after(timeout: Duration, locks: &Locks, name: impl AsRef<str>) -> Outcome<()> {
    locks.with_named_lock(name.as_ref(), timeout, |_| unreachable!("it is not free"))
}

#[test]
fn a_timeout_in_the_queue_reports_the_time_and_the_holder_without_a_checkout() {
    let (locks, name) = (with_unlimited_hand_offs(1), lock_name("in_queue"));
    let outcome = locks.with_named_lock(&name, AMPLE_TIME, |conn| {
        let waits = || time_out(&locks, &name);
        Outcome::Ok((id(conn), thread::scope(|scope| scope.spawn(waits).join().unwrap())))
    });
    let (own, outcome) = outcome.unwrap();
    let details = timeout_details(outcome);
    assert!(details.waited >= SHORT && details.in_queue >= SHORT, "{:?} of {:?}", details.in_queue, details.waited);
    assert_eq!((details.in_checkout, details.holder), (Duration::ZERO, Some(own)));
    let message = &details.message;
    assert!(
        message.contains("s behind other threads of this process), held by connection "),
        "the rest is left out: {message}"
    );
}

#[test]
fn a_section_on_an_exhausted_pool_fails_for_lack_of_a_connection() {
    // The timeout is long enough that the checkout takes most of it, even on a busy machine.
    const TIMEOUT: Duration = Duration::from_secs(3);
    let (locks, name) = (with_unlimited_hand_offs(1), lock_name("in_checkout"));
    let _all = locks.pool().get().unwrap();
    match time_out_after(TIMEOUT, &locks, &name) {
        Err(error @ NamedLockError::NoConnection { waited, in_queue, .. }) => {
            assert!(waited >= TIMEOUT && in_queue < TIMEOUT / 2, "{in_queue:?} of {waited:?}");
            assert!(error.is_transient() && !error.is_timeout());
            let message = error.to_string();
            assert!(message.starts_with("no connection for a section") && !message.contains("not free"), "{message}");
            assert!(message.contains("timed out waiting for connection") && error.source().is_none(), "told once");
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn time_on_the_server_is_reported_with_the_holder() {
    let (locks, name) = (NamedLockPool::new(pool_without_ping(1)), lock_name("on_server"));
    let elsewhere = hold_elsewhere(name.as_str());
    let details = timeout_details(time_out(&locks, &name));
    // Only require that some time was spent on the server, because the checkout's share of the timeout depends on the
    // machine.
    let on_server = details.waited - details.in_queue - details.in_checkout;
    assert!(details.waited >= SHORT && on_server > Duration::ZERO, "{on_server:?} of {:?}", details.waited);
    assert!(details.in_checkout > Duration::ZERO);
    assert_eq!(details.holder, Some(elsewhere.id));
}

#[test]
fn a_timeout_in_the_queue_does_not_name_a_former_holder() {
    let (locks, name) = (NamedLockPool::builder(pool(1)).max_hand_offs(0).build(), lock_name("former"));
    let lock = NamedLock::new(&name).unwrap().timeout(PATIENCE);
    let mut guard = locks.acquire(&lock).unwrap();
    thread::scope(|scope| {
        let next = scope.spawn(|| locks.run(&lock, |_| Outcome::Ok(())));
        wait_until_queued(&locks, &name, 1);
        release_lock(&mut *guard, name.as_str());
        let elsewhere = hold_elsewhere(name.as_str());
        drop(guard);
        assert_eq!(timeout_details(time_out(&locks, &name)).holder, None);
        drop(elsewhere);
        next.join().unwrap().unwrap();
    });
}

#[test]
fn the_queue_and_the_server_share_one_timeout() {
    let (locks, name) = (NamedLockPool::new(pool_without_ping(2)), lock_name("one_timeout"));
    // Both durations are long, so that the remaining wait on the server stays well below `TIMEOUT` even on a busy
    // machine.
    const TIMEOUT: Duration = Duration::from_secs(12);
    const IN_QUEUE: Duration = Duration::from_secs(10);
    let (outcome, after_queue) = thread::scope(|scope| {
        let section = locks.section(&NamedLock::new(&name).unwrap(), |conn| {
            let waiter = scope.spawn(|| locks.with_named_lock(&name, TIMEOUT, |_| unreachable!("never free")));
            wait_until_queued(&locks, &name, 1);
            thread::sleep(IN_QUEUE);
            // Move the lock to a session outside the pool, so that the waiter has to wait on the server when its turn
            // comes.
            release_lock(conn, name.as_str());
            (hold_elsewhere(name.as_str()), waiter, Instant::now())
        });
        let (elsewhere, waiter, turn_began) = section.unwrap().value;
        let outcome = waiter.join().unwrap();
        drop(elsewhere);
        (outcome, turn_began.elapsed())
    });
    let details = timeout_details(outcome);
    assert!(details.in_queue >= IN_QUEUE && details.waited >= TIMEOUT, "{:?}", details.waited);
    assert!(after_queue < TIMEOUT, "{after_queue:?}: the server had a timeout of its own");
}

#[test]
fn threads_that_time_out_do_not_block_the_queue() {
    let (locks, name) = (with_unlimited_hand_offs(2), lock_name("gave_up"));
    let (first, others) = run_queued(
        &locks,
        &name,
        3,
        |_| {
            let time_out_repeatedly = || (0..4).all(|_| time_out(&locks, &name).is_err());
            thread::scope(|scope| {
                let threads: Vec<_> = (0..4).map(|_| scope.spawn(time_out_repeatedly)).collect();
                threads.into_iter().all(|thread| thread.join().unwrap())
            })
        },
        |_, number| number,
    );
    assert!(first.unwrap());
    assert_eq!(others.into_iter().map(Result::unwrap).collect::<Vec<_>>(), [0, 1, 2]);
    assert_eq!(locks.waiting(&name), 0);
}

#[test]
fn a_no_wait_section_still_waits_for_a_connection_until_the_timeout_of_the_pool() {
    let pool = |timeout| {
        let builder = diesel::r2d2::Pool::builder().max_size(1).connection_timeout(timeout);
        NamedLockPool::new(builder.build_unchecked(Manager::new(server().url())))
    };
    let name = lock_name("no_wait");
    let locks = pool(SHORT);
    let _all = locks.pool().get_timeout(AMPLE_TIME).unwrap();
    let outcome: Outcome<Option<()>> = locks.try_with_named_lock(&name, |_| unreachable!("there is no connection"));
    assert_matches!(outcome, Err(NamedLockError::NoConnection { waited, .. }) if waited >= SHORT);
    let locks = pool(AMPLE_TIME);
    let all = locks.pool().get().unwrap();
    let outcome = thread::scope(|scope| {
        let lock = NamedLock::new(&name).unwrap().no_wait();
        let waiter = scope.spawn({
            let locks = &locks;
            move || locks.run(&lock, |_| Outcome::Ok("in"))
        });
        drop(all);
        waiter.join().unwrap()
    });
    assert_eq!(outcome.unwrap(), "in");
}

#[test]
fn wait_forever_acquires_the_lock_once_it_is_free() {
    let (locks, name) = (with_unlimited_hand_offs(2), lock_name("for_ever"));
    let lock = NamedLock::new(&name).unwrap().wait_forever();
    let elsewhere = hold_elsewhere(name.as_str());
    thread::scope(|scope| {
        let one = scope.spawn(|| locks.run(&lock, |_| Outcome::Ok(())));
        wait_until("a thread to wait on the server", || connections_in_use(&locks) == 1);
        let other = scope.spawn(|| locks.run(&lock, |_| Outcome::Ok(())));
        wait_until_queued(&locks, &name, 1);
        drop(elsewhere);
        assert!(one.join().unwrap().is_ok() && other.join().unwrap().is_ok());
    });
}

#[test]
fn an_invalid_name_is_refused_before_the_checkout() {
    let locks = with_unlimited_hand_offs(1);
    let _all = locks.pool().get().unwrap();
    let outcome: Outcome<()> = locks.with_named_lock("", AMPLE_TIME, |_| unreachable!("no name"));
    assert_matches!(outcome, Err(NamedLockError::InvalidName(_)));
}
