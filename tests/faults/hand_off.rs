//! Between two sections of one process: the first one has just run its work, the next one is in line behind it.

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
    scenario::{Outcome::*, PoolConnection::*, SOON, Scenario, scenario},
    sql::{PATIENCE, id, wait_until},
};

pub fn scenarios() -> Vec<Scenario> {
    vec![
        // One of them is `Lost`. If the server says that the lock is held before it notices the kill, that is the next
        // one.
        scenario("connection_killed_at_the_hand_off", connection_killed, &[Lost, Ok])
            .free_within(SOON)
            .pool(&[Replaced]),
        // Interrupted several times in a row, the first one can't be shown to be alone (Lost), and the next one starts
        // afresh.
        scenario("query_killed_at_the_hand_off", query_killed, &[Ok])
            .allowed(&[Lost, Interrupted])
            .free_within(SOON)
            .pool(&[Kept, Replaced]),
        // Nothing is handed on before the server has responded.
        scenario("network_partition_at_the_hand_off_then_resumed", partition_then_resumed, &[Ok]).pool(&[Kept]),
        scenario("network_partition_at_the_hand_off_then_closed", partition_then_closed, &[Lost, Ok])
            .free_within(SOON)
            .pool(&[Replaced]),
        scenario("network_reset_at_the_hand_off", reset, &[Lost, Ok]).free_within(SOON).pool(&[Replaced]),
        // Held for somebody who does not come.
        scenario("next_one_gives_up_at_the_hand_off", next_one_gives_up, &[Ok, Timeout]).pool(&[Kept]),
    ]
}

/// Never out of hand-offs.
fn locks(pool: &Connections) -> Locks {
    NamedLockPool::builder(pool.clone()).max_hand_offs(u32::MAX).max_hand_off_time(PATIENCE).build()
}

/// Runs two sections, the second one in line behind the first for so long. `at_end` is the end of the first one's work,
/// `in_next` the second one's.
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

/// How far the server is with the kill when it is asked differs from round to round.
fn connection_killed(fixture: &Fixture) {
    for _ in 0..20 {
        let pool = fixture.pool();
        fixture.checkout(&pool);
        two_in_line(fixture, &locks(&pool), PATIENCE, |session_id| fixture.kill(session_id), |_| ());
        fixture.measure_free_from_now();
        fixture.check_pool(&pool);
    }
}

/// It rains kills from the end of the first one's work to the beginning of the next one's, until enough have
/// interrupted.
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

/// The network is silent from the end of the first one's work on, until `meanwhile` has done something about it.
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
    // It is to be seen in line before, also on a busy machine. After 10 seconds, it would get the turn.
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
