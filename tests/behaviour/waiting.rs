//! Tests timeouts and queueing for a lock that another session holds.

use std::{
    assert_matches,
    sync::{
        atomic::{AtomicU32, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

use diesel::Connection;
use diesel_named_lock::{NamedLock, NamedLockError, NamedLockExt};

use testkit::{common::*, hooks::before_each_statement};

type Outcome<T> = Result<T, NamedLockError>;

#[test]
fn try_gives_none_for_a_lock_held_elsewhere_and_the_value_for_a_free_one() {
    let (mut conn, name) = (connect(), unique_name("try"));
    let elsewhere = hold_elsewhere(&name);
    let busy: Outcome<Option<()>> = conn.try_with_named_lock(&name, |_| unreachable!("it is held elsewhere"));
    assert_matches!(busy, Ok(None));
    drop(elsewhere);
    wait_until("the lock to be free", || holder(&name).is_none());
    let free: Outcome<_> = conn.try_with_named_lock(&name, |_| Ok(7));
    assert_eq!(free.unwrap(), Some(7));
    assert_free(&name);
}

/// Starts a section on a new thread, and blocks until the section is waiting for the lock. Returns the section's
/// connection id and a channel. The channel receives how long the section waited, or its error.
fn waiter(lock: NamedLock) -> (u64, mpsc::Receiver<Outcome<Duration>>) {
    let mut conn = connect();
    let id = id(&mut conn);
    let (outcome, receiver) = mpsc::channel();
    thread::spawn(move || {
        let section = lock.section(&mut conn, |_| ()).map(|section| section.waited);
        let _ = outcome.send(section);
    });
    wait_until_waiting(id);
    (id, receiver)
}

#[test]
fn a_waiter_gets_the_released_lock_however_long_its_timeout_is() {
    let timeouts = [
        Duration::from_secs(30),
        Duration::from_millis(30_300),
        Duration::from_hours(365 * 24),
        Duration::from_millis(u64::from(u32::MAX)),
        Duration::MAX,
    ];
    let locks = timeouts.map(|timeout| NamedLock::new(unique_name("patient")).unwrap().timeout(timeout));
    let forever = NamedLock::new(unique_name("forever")).unwrap().wait_forever();
    for lock in locks.into_iter().chain([forever]) {
        let name = lock.names()[0].to_string();
        let mut elsewhere = hold_elsewhere(&name);
        let (_, outcome) = waiter(lock.clone());
        assert!(outcome.try_recv().is_err(), "{lock:?} does not wait");
        assert_eq!(release_lock(&mut elsewhere.conn, &name), Some(1));
        outcome.recv_timeout(AMPLE_TIME).unwrap_or_else(|_| panic!("{lock:?} is never woken")).unwrap();
    }
}

#[test]
fn waiters_are_served_first_come_first_served_whatever_their_timeouts() {
    let name = unique_name("fifo");
    let mut elsewhere = hold_elsewhere(&name);
    let (order, served) = mpsc::channel();
    thread::scope(|scope| {
        for (place, timeout) in [30_500, 30_000, 30_250, 31_000].map(Duration::from_millis).into_iter().enumerate() {
            let (order, name) = (order.clone(), &name);
            let mut conn = connect();
            let id = id(&mut conn);
            scope.spawn(move || {
                let outcome: Outcome<()> = conn.with_named_lock(name, timeout, |_| {
                    order.send(place).unwrap();
                    Ok(())
                });
                outcome.unwrap();
            });
            wait_until_waiting(id);
        }
        assert_eq!(release_lock(&mut elsewhere.conn, &name), Some(1));
    });
    drop(order);
    assert_eq!(served.iter().collect::<Vec<_>>(), [0, 1, 2, 3]);
}

#[test]
fn the_time_waited_and_the_time_held_are_separate() {
    let name = unique_name("times");
    let mut elsewhere = hold_elsewhere(&name);
    let lock = NamedLock::new(&name).unwrap().timeout(AMPLE_TIME);
    let mut conn = connect();
    let id = id(&mut conn);
    let pause = Duration::from_millis(30);
    let section = thread::scope(|scope| {
        let section = scope.spawn(|| lock.section(&mut conn, |_| thread::sleep(2 * pause)).unwrap());
        wait_until_waiting(id);
        thread::sleep(pause);
        assert_eq!(release_lock(&mut elsewhere.conn, &name), Some(1));
        section.join().unwrap()
    });
    assert!(section.waited >= pause, "{section:?}");
    assert!(section.held >= 2 * pause, "{section:?}");
    assert!(section.error.is_none());
}

#[test]
fn the_connection_stays_usable_after_a_timeout() {
    let (pool, name) = (pool_of_one(), unique_name("after_timeout"));
    let mut conn = pool.get().unwrap();
    let before = id(&mut conn);
    let elsewhere = hold_elsewhere(&name);
    for timeout in [Duration::ZERO, Duration::from_millis(20), Duration::from_secs(1)] {
        let outcome: Outcome<()> = conn.with_named_lock(&name, timeout, |_| unreachable!("it is held elsewhere"));
        assert!(outcome.unwrap_err().is_timeout());
    }
    drop(elsewhere);
    wait_until("the lock to be free", || holder(&name).is_none());
    let outcome: Outcome<_> = conn.with_named_lock(&name, AMPLE_TIME, |_| Ok(()));
    outcome.unwrap();
    assert_eq!(id(&mut conn), before);
    drop(conn);
    assert_healthy(&pool, &name);
}

/// On MySQL, a lock may be granted at the very moment when the acquire statement hits its time limit. The statement
/// may then fail although the session holds the lock. To provoke this race, the waiters' timeouts are about as long as
/// their time in the queue.
#[test]
fn a_lock_granted_at_the_very_moment_of_the_timeout_is_not_leaked() {
    const WAITERS: u32 = 8;
    const HELD: Duration = Duration::from_millis(1);
    let name = unique_name("photo_finish");
    let (granted, timed_out) = (AtomicU32::new(0), AtomicU32::new(0));
    let connections: Vec<_> = (0..WAITERS).map(|waiter| (waiter, connect())).collect();
    let start = Instant::now();
    // Run for two seconds. On a busy machine, continue until at least one grant and one timeout have occurred.
    let continues = || {
        let seen = [&granted, &timed_out].iter().all(|count| count.load(Ordering::Relaxed) > 0);
        start.elapsed() < Duration::from_secs(2) || (!seen && start.elapsed() < PATIENCE)
    };
    thread::scope(|scope| {
        for (waiter, mut conn) in connections {
            let (name, granted, timed_out, continues) = (&name, &granted, &timed_out, &continues);
            scope.spawn(move || {
                let mut timeout = HELD * WAITERS + Duration::from_micros(37) * waiter;
                while continues() {
                    let outcome: Outcome<()> = conn.with_named_lock(name, timeout, |_| {
                        thread::sleep(HELD);
                        Ok(())
                    });
                    // Adjust the timeout towards the queue's actual waiting time. A leaked lock would show up as
                    // `AlreadyHeld` in the next iteration.
                    match outcome {
                        Ok(()) => {
                            granted.fetch_add(1, Ordering::Relaxed);
                            // A waiter without competition never times out, so its timeout may shrink all the way to
                            // zero.
                            timeout = timeout.saturating_sub(Duration::from_micros(100));
                        }
                        Err(NamedLockError::Timeout { .. }) => {
                            timed_out.fetch_add(1, Ordering::Relaxed);
                            timeout += Duration::from_micros(100);
                        }
                        Err(other) => panic!("{other:?}"),
                    }
                }
            });
        }
    });
    assert_free(&name);
    println!("{granted:?} granted, {timed_out:?} timed out");
    assert!(granted.into_inner() > 0 && timed_out.into_inner() > 0);
}

/// The hook delays the first `GET_LOCK` until the timeout has passed. A second `GET_LOCK` would then get a statement
/// time limit of zero. MySQL treats zero as no limit, so that statement would wait for a whole second.
#[test]
fn no_wait_begins_after_the_timeout() {
    let (mut conn, name, timeout) = (connect(), unique_name("late"), Duration::from_millis(1));
    let (_elsewhere, (sent, acquires)) = (hold_elsewhere(&name), mpsc::channel());
    conn.set_instrumentation(before_each_statement(move |sql| {
        if sql.contains("GET_LOCK(") {
            thread::sleep(timeout);
            sent.send(()).unwrap();
        }
    }));
    assert!(conn.with_named_lock(&name, timeout, |_| Ok::<_, NamedLockError>(())).unwrap_err().is_timeout());
    assert_eq!(acquires.try_iter().count(), 1);
}
