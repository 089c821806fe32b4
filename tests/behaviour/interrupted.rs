//! Tests sections whose statements are killed, exceed a time limit, or become the victim of a deadlock.

use std::{
    assert_matches,
    sync::{
        Barrier,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

use diesel::{connection::SimpleConnection, prelude::*};
use diesel_named_lock::{NamedLock, NamedLockError, NamedLockExt};
use scopeguard::guard;

use testkit::{backend::DbConnection, common::*, interrupting::InterruptingProxy};

type Outcome<T> = Result<T, NamedLockError>;

/// Starts a section, and waits until it is waiting for the lock. Then calls `disturb` with the section's connection id.
/// Returns the section's outcome and its connection.
fn interrupt_waiter(name: &str, timeout: Duration, disturb: impl FnOnce(u64)) -> (Outcome<()>, DbConnection) {
    let mut conn = connect();
    let id = id(&mut conn);
    thread::scope(|scope| {
        let section = scope.spawn(|| {
            let outcome = conn.with_named_lock(name, timeout, |_| unreachable!("it is held elsewhere"));
            (outcome, conn)
        });
        wait_until_waiting(id);
        disturb(id);
        section.join().unwrap()
    })
}

#[test]
fn kill_query_during_the_wait_returns_interrupted_and_the_connection_stays_usable() {
    for timeout in [Duration::from_secs(30), Duration::from_millis(30_500)] {
        let name = unique_name("kill_query");
        let elsewhere = hold_elsewhere(&name);
        let (outcome, mut conn) = interrupt_waiter(&name, timeout, kill_query);
        match &outcome {
            Err(error @ NamedLockError::Interrupted { .. }) => assert!(error.is_transient()),
            other => panic!("{other:?}"),
        }
        assert_eq!(holder(&name), Some(elsewhere.id), "nobody else's lock was touched");
        drop(elsewhere);
        wait_until("the lock to be free", || holder(&name).is_none());
        let again: Outcome<_> = conn.with_named_lock(&name, timeout, |_| Ok(()));
        again.unwrap();
        assert_free(&name);
    }
}

#[test]
fn a_session_killed_while_waiting_is_broken_and_the_pool_replaces_it() {
    let (pool, name) = (pool_of_one(), unique_name("kill_waiting"));
    let elsewhere = hold_elsewhere(&name);
    let mut conn = pool.get().unwrap();
    let own_id = id(&mut conn);
    let outcome: Outcome<()> = thread::scope(|scope| {
        scope.spawn(|| {
            wait_until_waiting(own_id);
            kill(own_id);
        });
        conn.with_named_lock(&name, AMPLE_TIME, |_| unreachable!("it is held elsewhere"))
    });
    match &outcome {
        Err(error @ NamedLockError::Broken { .. }) => assert!(error.is_transient()),
        other => panic!("{other:?}"),
    }
    assert_eq!(holder(&name), Some(elsewhere.id));
    drop(conn);
    assert_healthy(&pool, &name);
}

/// Only MariaDB has `max_statement_time`. MySQL has `max_execution_time` instead, which does not end the wait for a
/// lock (see the `session_settings` module).
#[test]
fn max_statement_time_ends_the_wait_with_interrupted_instead_of_timeout() {
    if is_mysql() {
        return skip("MariaDB");
    }
    let (mut conn, name) = (connect(), unique_name("limited"));
    let elsewhere = hold_elsewhere(&name);
    conn.batch_execute("SET max_statement_time = 2").unwrap();
    let outcome: Outcome<()> = conn.with_named_lock(&name, AMPLE_TIME, |_| unreachable!("it is held elsewhere"));
    match outcome {
        Err(NamedLockError::Interrupted { waited, .. }) => assert!(waited < AMPLE_TIME, "{waited:?}"),
        other => panic!("{other:?}"),
    }
    // Remove the time limit, because on a busy machine it could also interrupt a statement that isn't waiting for a
    // lock.
    conn.batch_execute("SET max_statement_time = 0").unwrap();
    drop(elsewhere);
    wait_until("the lock to be free", || holder(&name).is_none());
    let again: Outcome<_> = conn.with_named_lock(&name, AMPLE_TIME, |_| Ok(()));
    again.unwrap();
    assert_free(&name);
}

/// On MySQL, the crate implements a fractional timeout with a statement time limit. With `max_error_count = 0`, the
/// error number is unavailable, so an expired limit looks the same as `KILL QUERY`.
#[test]
fn an_interrupted_wait_is_not_reported_as_a_timeout_with_max_error_count_zero() {
    let (mut conn, name) = (connect(), unique_name("unrecorded"));
    let (_elsewhere, own_id) = (hold_elsewhere(&name), id(&mut conn));
    conn.batch_execute("SET max_error_count = 0").unwrap();
    let timeout = PATIENCE + Duration::from_millis(500);
    let waiter = thread::spawn(move || conn.with_named_lock(&name, timeout, |_| Outcome::Ok(())));
    wait_until_waiting(own_id);
    kill_query(own_id);
    let outcome = waiter.join().unwrap();
    assert_matches!(outcome, Err(NamedLockError::Interrupted { .. }));
}

/// Acquires `first` and then `second`, and retries after each deadlock. Two threads call this with the names in
/// opposite orders. Returns the connection and the number of deadlocks.
fn lock_both_with_retries(first: &str, second: &str, both_hold: &Barrier) -> (DbConnection, u32) {
    let mut conn = connect();
    let mut deadlocks = 0;
    loop {
        let outcome: Outcome<()> = conn.with_named_lock(first, AMPLE_TIME, |conn| {
            if deadlocks == 0 {
                both_hold.wait();
            }
            conn.with_named_lock(second, AMPLE_TIME, |_| Outcome::Ok(()))
                .inspect_err(|error| assert!(error.is_transient()))
        });
        match outcome {
            Ok(()) => return (conn, deadlocks),
            Err(error @ NamedLockError::Deadlock { .. }) => {
                assert!(error.work_ran(), "the outer closure has run");
                deadlocks += 1;
            }
            Err(other) => panic!("{other:?}"),
        }
    }
}

/// If the failed statement stayed in the cache, libmariadb would hang forever on the retry.
#[test]
fn a_deadlock_is_reported_at_once_and_a_retry_on_the_same_connection_succeeds() {
    with_time_limit("two sessions to get out of a deadlock", || {
        for _ in 0..5 {
            let (a, b) = (unique_name("cross_a"), unique_name("cross_b"));
            let both_hold = Barrier::new(2);
            let ((mut one, deadlocks_of_one), (mut two, deadlocks_of_two)) = thread::scope(|scope| {
                let one = scope.spawn(|| lock_both_with_retries(&a, &b, &both_hold));
                let two = scope.spawn(|| lock_both_with_retries(&b, &a, &both_hold));
                (one.join().unwrap(), two.join().unwrap())
            });
            assert!(deadlocks_of_one + deadlocks_of_two >= 1, "there was no deadlock");
            for conn in [&mut one, &mut two] {
                let again: Outcome<_> = conn.with_named_lock(&a, AMPLE_TIME, |_| Ok(()));
                again.unwrap();
            }
            assert_free(&a);
            assert_free(&b);
        }
    });
}

/// Runs `test` on a separate thread, so that a hang becomes a failure with a message.
#[track_caller]
fn with_time_limit(what: &str, test: impl FnOnce() + Send + 'static) {
    // Start the server first, so that its startup doesn't count against the limit. The limit exceeds `PATIENCE`, so
    // that a wait inside `test` fails first, with a more specific message.
    server();
    let limit = PATIENCE + AMPLE_TIME;
    let (done, end) = mpsc::channel();
    let thread = thread::spawn(move || {
        test();
        let _ = done.send(());
    });
    match end.recv_timeout(limit) {
        Err(mpsc::RecvTimeoutError::Timeout) => panic!("waited {limit:?} in vain for {what}"),
        _ => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
    }
}

fn kill_queries_until(stop: &AtomicBool, id: u64) {
    let mut killer = connect();
    while !stop.load(Ordering::Relaxed) {
        // Ignore errors, because the target session may already have ended.
        let _ = killer.batch_execute(&format!("KILL QUERY {id}"));
    }
}

/// Sends `KILL QUERY` in bursts of 15, with a pause after each burst. The crate tries a query up to 20 times, so one of
/// its attempts runs during a pause and succeeds.
fn kill_queries_in_bursts_until(stop: &AtomicBool, id: u64) {
    let mut killer = connect();
    while !stop.load(Ordering::Relaxed) {
        for _ in 0..15 {
            killer.batch_execute(&format!("KILL QUERY {id}")).expect("a session that lives");
        }
        thread::sleep(Duration::from_millis(5));
    }
}

#[derive(Debug, Default)]
struct OutcomeCounts {
    ok: u32,
    interrupted: u32,
    lost: u32,
    work_failed: u32,
    broken: u32,
}

impl OutcomeCounts {
    fn has_success_and_failure(&self) -> bool {
        self.ok > 0 && self.interrupted + self.lost + self.work_failed > 0
    }

    fn add(&mut self, outcome: Outcome<()>) {
        match outcome {
            Ok(()) => self.ok += 1,
            Err(NamedLockError::Interrupted { .. }) => self.interrupted += 1,
            Err(NamedLockError::Lost { .. } | NamedLockError::TransactionLeftOpen { .. }) => self.lost += 1,
            Err(NamedLockError::Database(_)) => self.work_failed += 1,
            Err(NamedLockError::Broken { .. }) => self.broken += 1,
            Err(other) => panic!("{other:?}"),
        }
    }
}

/// Runs many sections while another session keeps sending `KILL QUERY`, and asserts that the lock is never leaked.
///
/// A third session competes for the lock, so that `KILL QUERY` can also hit a section while it waits or just as the
/// lock is granted.
fn run_under_kill_query(lock: &NamedLock, work: impl Fn(&mut DbConnection) -> QueryResult<()>) {
    // Use a long timeout, because the competing session may stall on a busy machine while it holds the lock.
    let lock = lock.clone().timeout(PATIENCE);
    let name = lock.names()[0].as_str();
    let mut counts = OutcomeCounts::default();
    let start = Instant::now();
    while start.elapsed() < Duration::from_secs(2) || (!counts.has_success_and_failure() && start.elapsed() < PATIENCE)
    {
        let mut conn = connect();
        let own_id = id(&mut conn);
        let stop = AtomicBool::new(false);
        thread::scope(|scope| {
            scope.spawn(|| kill_queries_until(&stop, own_id));
            scope.spawn(|| {
                let mut rival = connect();
                while !stop.load(Ordering::Relaxed) {
                    if get_lock(&mut rival, name, 1) == Some(1) {
                        release_lock(&mut rival, name);
                    }
                }
            });
            // Stop the other threads even if an assertion fails, because the scope waits for them.
            let _stop_on_exit = guard((), |()| stop.store(true, Ordering::Relaxed));
            (0..100).for_each(|_| counts.add(lock.run(&mut conn, |conn| Ok(work(conn)?))));
        });
        assert_free_soon(name);
        // Now that no more queries are killed, the connection must either work or be reported as `Broken`.
        let after: Outcome<()> = lock.run(&mut conn, |_| Ok(()));
        assert_matches!(after, Ok(()) | Err(NamedLockError::Broken { .. }));
        assert_free_soon(name);
    }
    println!("{counts:?}");
    assert!(counts.has_success_and_failure(), "no section came through, or no statement was killed: {counts:?}");
}

#[test]
fn queries_killed_at_any_moment_of_acquire_and_release_neither_hang_nor_leak() {
    with_time_limit("sections under KILL QUERY", || {
        run_under_kill_query(&NamedLock::new(unique_name("rain")).unwrap(), |_| Ok(()));
    });
}

#[test]
fn queries_killed_at_any_moment_of_a_re_entrant_section_neither_hang_nor_leak() {
    with_time_limit("re-entrant sections under KILL QUERY", || {
        let lock = NamedLock::new(unique_name("rain_reentrant")).unwrap().reentrant();
        let inner = lock.clone();
        run_under_kill_query(&lock, move |conn| inner.run(conn, |_| Ok(())));
    });
}

#[test]
fn queries_killed_at_any_moment_of_a_transaction_neither_hang_nor_leak() {
    with_time_limit("sections with a transaction under KILL QUERY", || {
        run_under_kill_query(&NamedLock::new(unique_name("rain_tx")).unwrap(), |conn| {
            conn.transaction(|conn| conn.batch_execute("SELECT 1"))
        });
    });
}

/// A re-entrant inner section acquires nothing. Even after an interruption, the crate therefore knows that the lock
/// belongs to the outer section.
#[test]
fn kill_query_in_a_re_entrant_section_leaves_the_outer_lock_held() {
    with_time_limit("inner sections under KILL QUERY", || {
        let lock = NamedLock::new(unique_name("rain_inner")).unwrap().reentrant();
        let mut conn = connect();
        let (own_id, stop) = (id(&mut conn), AtomicBool::new(false));
        let outcome: Outcome<()> = lock.run(&mut conn, |conn| {
            thread::scope(|scope| {
                scope.spawn(|| kill_queries_in_bursts_until(&stop, own_id));
                // Stop the killing thread even if an assertion fails, because the scope waits for it.
                let _stop_on_exit = guard((), |()| stop.store(true, Ordering::Relaxed));
                let start = Instant::now();
                let mut counts = OutcomeCounts::default();
                while start.elapsed() < Duration::from_secs(1)
                    || (!counts.has_success_and_failure() && start.elapsed() < PATIENCE)
                {
                    // The query sleeps, because on MariaDB 10.5 `KILL QUERY` only interrupts statements that wait. On
                    // MySQL 5.7, an interrupted `SLEEP` returns 1 instead of failing. The `WHERE` clause then matches
                    // no row, so `get_result` still fails.
                    let sleep =
                        diesel::dsl::sql::<diesel::sql_types::Bool>("SELECT 1 FROM DUAL WHERE SLEEP(0.0005) = 0");
                    counts.add(lock.run(conn, |conn| Ok(sleep.get_result::<bool>(conn).map(drop)?)));
                }
                assert_eq!(counts.broken, 0, "{counts:?}");
                assert!(
                    counts.has_success_and_failure(),
                    "no section came through, or no statement was killed: {counts:?}"
                );
            });
            assert_eq!(holder(lock.names()[0].as_str()), Some(own_id));
            Ok(())
        });
        // `Lost` is acceptable, because the last `KILL QUERY` may have interrupted the outer release.
        assert_matches!(outcome, Ok(()) | Err(NamedLockError::Lost { .. }));
        assert_free_soon(lock.names()[0].as_str());
    });
}

/// The proxy interrupts every `RELEASE_LOCK`, so the crate can free the lock only by killing its own session. That must
/// succeed even while three threads keep sending `KILL QUERY`.
#[test]
fn a_session_that_cannot_release_its_lock_is_killed_despite_repeated_kill_query() {
    for _ in 0..50 {
        with_time_limit("a session to be ended under KILL QUERY", || {
            let proxy = InterruptingProxy::to(server().tcp_url());
            let mut conn = DbConnection::establish(proxy.url()).expect("a connection through the proxy");
            let name = unique_name("end");
            let (own_id, stop, all_started) = (id(&mut conn), AtomicBool::new(false), Barrier::new(4));
            thread::scope(|scope| {
                for _ in 0..3 {
                    scope.spawn(|| {
                        all_started.wait();
                        kill_queries_until(&stop, own_id);
                    });
                }
                let outcome: Outcome<()> = conn.with_named_lock(&name, AMPLE_TIME, |_| {
                    proxy.interrupt(u32::MAX, "RELEASE_LOCK(");
                    all_started.wait();
                    thread::sleep(Duration::from_millis(2));
                    Ok(())
                });
                stop.store(true, Ordering::Relaxed);
                assert_matches!(outcome, Err(NamedLockError::Lost { .. }));
                assert!(proxy.interrupted() > 0, "the release was not refused");
            });
            assert_free_soon(&name);
            wait_until("the session to be gone", || !is_alive(own_id));
        });
    }
}
