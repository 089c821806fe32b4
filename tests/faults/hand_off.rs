//! Scenarios with a fault during a hand-off, when one section of a `NamedLockPool` passes its lock to the next waiter.

use std::{
    sync::{
        Barrier,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

use diesel_named_lock::pool::NamedLockPool;

use testkit::proxy::Proxy;

use crate::{
    fixture::{Checkout, Connections, Fixture, Locks, joined},
    observer::Failures,
    scenario::{AMPLE_TIME, Outcome::*, PoolConnection::*, Scenario, scenario},
    sql::{PATIENCE, id, wait_until},
};

pub fn scenarios() -> Vec<Scenario> {
    vec![
        // One of the two sections returns `Lost`. If the server confirms the lock for the hand-off before noticing the
        // kill, the second section gets that error.
        scenario("connection_killed_at_the_hand_off", connection_killed, &[Lost, Ok])
            .free_within(AMPLE_TIME)
            .pool(&[Replaced]),
        // If several checks of the lock are interrupted in a row, the first section can't prove that it held the lock.
        // It returns `Lost`, and the second section acquires the lock anew.
        scenario("query_killed_at_the_hand_off", query_killed, &[Ok])
            .allowed(&[Lost, Interrupted])
            .free_within(AMPLE_TIME)
            .pool(&[Kept, Replaced]),
        // The lock must not be handed off until the server has confirmed that it is still held.
        scenario("network_partition_at_the_hand_off_then_resumed", partition_then_resumed, &[Ok]).pool(&[Kept]),
        scenario("network_partition_at_the_hand_off_then_closed", partition_then_closed, &[Lost, Ok])
            .free_within(AMPLE_TIME)
            .pool(&[Replaced]),
        scenario("network_reset_at_the_hand_off", reset, &[Lost, Ok]).free_within(AMPLE_TIME).pool(&[Replaced]),
        // The first section keeps the lock for a waiter that times out before the hand-off. The lock must be released
        // anyway.
        scenario("next_one_gives_up_at_the_hand_off", next_one_gives_up, &[Ok, Timeout]).pool(&[Kept]),
    ]
}

/// Creates a `NamedLockPool` whose limits on hand-offs are too high for a scenario to reach.
fn locks(pool: &Connections) -> Locks {
    NamedLockPool::builder(pool.clone()).max_hand_offs(u32::MAX).max_hand_off_time(PATIENCE).build()
}

/// Runs two sections. The second section waits in the queue for up to `timeout`. The first section's closure calls
/// `at_end` once the second is waiting. The second section's closure calls `in_next`.
fn two_in_line(
    fixture: &Fixture,
    locks: &Locks,
    timeout: Duration,
    at_end: impl FnOnce(u64) + Send,
    in_next: impl FnOnce(&mut Checkout),
) {
    let (entered, has_entered) = mpsc::channel();
    thread::scope(|scope| {
        let first = scope.spawn(move || {
            fixture.section_in_lock_pool(&fixture.lock(), locks, |conn| {
                let session_id = id(conn);
                entered.send(()).expect("somebody waits for it");
                wait_until("the next one to be in line", || waiting(fixture, locks) == 1);
                at_end(session_id);
                Result::Ok(())
            })
        });
        has_entered.recv_timeout(PATIENCE).expect("the first one gets in");
        fixture.section_in_lock_pool(&fixture.lock().timeout(timeout), locks, |conn| {
            in_next(conn);
            Result::Ok(())
        });
        joined(first);
    });
}

fn waiting(fixture: &Fixture, locks: &Locks) -> usize {
    locks.waiting(&fixture.lock().names()[0])
}

/// Runs many rounds, because the `KILL` races with the query that checks the lock for the hand-off.
fn connection_killed(fixture: &Fixture) {
    for _ in 0..20 {
        let pool = fixture.pool();
        fixture.checkout(&pool);
        two_in_line(fixture, &locks(&pool), PATIENCE, |session_id| fixture.kill(session_id), |_| ());
        fixture.measure_free_from_now();
        fixture.check_pool(&pool);
    }
}

/// In each round, sends `KILL QUERY` repeatedly after the first section's closure ends and before the second section's
/// closure starts. Rounds continue until enough statements have been interrupted, or time runs out.
fn query_killed(fixture: &Fixture) {
    const ENOUGH: u32 = 50;
    let pool = fixture.pool();
    let interrupted = Failures::default();
    let (begin, can_interrupt) = (Instant::now(), fixture.short_statements_are_interrupted());
    while interrupted.all() < ENOUGH && fixture.should_keep_trying(begin, interrupted.all() > 0 || !can_interrupt) {
        let (mut conn, session_id) = fixture.checkout(&pool);
        interrupted.watch(&mut conn, fixture);
        drop(conn);
        let (start, stop_killing) = (Barrier::new(2), AtomicBool::new(false));
        let stop = || stop_killing.store(true, Ordering::Relaxed);
        thread::scope(|scope| {
            scope.spawn(|| {
                start.wait();
                while !stop_killing.load(Ordering::Relaxed) {
                    let _ = fixture.try_kill_query(session_id);
                }
            });
            let begin = |_| {
                start.wait();
            };
            two_in_line(fixture, &locks(&pool), PATIENCE, begin, |_| stop());
            stop();
        });
        fixture.measure_free_from_now();
    }
    fixture.check(interrupted.all() > 0 || !can_interrupt, "no query was interrupted");
    fixture.note(format!(
        "{} queries failed, {} of them with the lock still held",
        interrupted.all(),
        interrupted.held()
    ));
    fixture.check_pool(&pool);
}

/// Runs two sections, and partitions the network at the end of the first section's closure. `meanwhile` must end the
/// partition or close the connection.
fn with_partition(fixture: &Fixture, timeout: Duration, meanwhile: impl FnOnce(&Proxy, &Locks) + Send) {
    let network = Proxy::to(&fixture.server);
    let pool = fixture.pool_at(network.url());
    let (_, session_id) = fixture.checkout(&pool);
    let locks = locks(&pool);
    thread::scope(|scope| {
        scope.spawn(|| {
            network.until_withheld();
            fixture.check(fixture.holder() == Some(session_id), "the session holds the lock no more");
            meanwhile(&network, &locks);
        });
        two_in_line(fixture, &locks, timeout, |_| network.partition(), |_| ());
    });
    fixture.measure_free_from_now();
    fixture.check_pool(&pool);
}

fn partition_then_resumed(fixture: &Fixture) {
    with_partition(fixture, PATIENCE, |network, locks| {
        fixture.check(waiting(fixture, locks) == 1, "the next one did not wait for the response");
        network.resume();
    });
}

fn partition_then_closed(fixture: &Fixture) {
    with_partition(fixture, PATIENCE, |network, _| network.close());
}

fn next_one_gives_up(fixture: &Fixture) {
    // The second section's timeout must be long enough for the test to see the section in the queue, even on a busy
    // machine. The timeout must also be under 10 seconds, because after 10 seconds the second section would overtake
    // the first.
    with_partition(fixture, Duration::from_secs(6), |network, locks| {
        wait_until("the next one to give up", || waiting(fixture, locks) == 0);
        network.resume();
    });
}

fn reset(fixture: &Fixture) {
    let network = Proxy::to(&fixture.server);
    let pool = fixture.pool_at(network.url());
    fixture.checkout(&pool);
    two_in_line(fixture, &locks(&pool), PATIENCE, |_| network.reset(), |_| ());
    fixture.measure_free_from_now();
    fixture.check_pool(&pool);
}
