//! Scenarios that send `KILL CONNECTION` or `KILL QUERY` at each stage of a section.

use std::{
    sync::{
        Barrier,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use diesel::{prelude::*, sql_query};
use testkit::backend::DbConnection;

use crate::{
    fixture::{Fixture, WorkResult, joined},
    observer::Failures,
    race::Race,
    scenario::{AMPLE_TIME, Outcome::*, PoolConnection::*, Scenario, scenario},
    sql::*,
};

pub fn scenarios() -> Vec<Scenario> {
    vec![
        // The client gets its error before the killed session has ended. The server may still grant the lock to that
        // session, so the lock may not be free at once.
        scenario("connection_killed_while_waiting", connection_killed_while_waiting, &[Broken])
            .free_within(AMPLE_TIME)
            .since("the holder's release")
            .pool(&[Replaced]),
        scenario("connection_killed_during_the_work", connection_killed_during_the_work, &[Lost])
            .free_within(AMPLE_TIME)
            .since("the kill")
            .pool(&[Replaced]),
        scenario("connection_killed_during_a_statement", connection_killed_during_a_statement, &[WorkFailed])
            .free_within(AMPLE_TIME)
            .pool(&[Replaced]),
        // The section returns `Ok` if the server confirms the release before noticing the kill.
        scenario("connection_killed_between_work_and_release", connection_killed_before_the_release, &[Lost])
            .allowed(&[Ok])
            .free_within(AMPLE_TIME)
            .pool(&[Replaced]),
        scenario("query_killed_while_waiting", query_killed_while_waiting, &[Interrupted])
            .since("the holder's release")
            .pool(&[Kept]),
        scenario("query_killed_during_a_statement", query_killed_during_a_statement, &[WorkFailed]).pool(&[Kept]),
        // An interrupted acquire may still have got the lock. The crate then either releases the lock or ends the
        // session. If the crate ends the session, the section returns `Broken`. If the kill hits a release that has
        // already taken effect, the release can't be confirmed, so the section returns `Lost`.
        scenario("query_killed_at_the_moment_of_the_grant", query_killed_at_the_grant, &[Ok, Interrupted])
            .allowed(&[Lost, Broken])
            .free_within(AMPLE_TIME)
            .pool(&[Kept, Replaced]),
        scenario("query_killed_at_the_release", query_killed_at_the_release, &[Ok])
            .allowed(&[Lost])
            .free_within(AMPLE_TIME)
            .pool(&[Kept, Replaced]),
    ]
}

fn connection_killed_while_waiting(fixture: &Fixture) {
    let (pool, rival) = (fixture.pool(), fixture.rival());
    let (mut conn, _) = fixture.checkout(&pool);
    fixture.waiting_section(&mut conn, |session_id| fixture.kill(session_id));
    drop(conn);
    fixture.release_and_measure(rival);
    fixture.check_pool(&pool);
}

pub fn connection_killed_during_the_work(fixture: &Fixture) {
    let pool = fixture.pool();
    let (mut conn, session_id) = fixture.checkout(&pool);
    fixture.section(&fixture.lock(), &mut conn, |_| {
        let killed = Instant::now();
        fixture.kill(session_id);
        // The lock becomes free while the closure is still running, unaware of the kill.
        fixture.measure_free_since(killed);
        fixture.until_gone(session_id);
        Result::Ok(())
    });
    fixture.check_lock_and_pool(conn, &pool);
}

/// Runs a statement that sleeps for ten minutes, so that the test can kill it.
fn long_statement(conn: &mut DbConnection) -> WorkResult {
    sql_query("SELECT COUNT(*) FROM (SELECT 1 AS one) AS t WHERE SLEEP(600) = one").execute(conn)?;
    Result::Ok(())
}

fn during_a_statement(fixture: &Fixture, kill: impl FnOnce(u64)) {
    let pool = fixture.pool();
    let (mut conn, session_id) = fixture.checkout(&pool);
    thread::scope(|scope| {
        let section = scope.spawn(|| fixture.section(&fixture.lock(), &mut conn, |conn| long_statement(conn)));
        fixture.until_in_state(session_id, "User sleep");
        kill(session_id);
        joined(section);
    });
    fixture.check_lock_and_pool(conn, &pool);
}

fn connection_killed_during_a_statement(fixture: &Fixture) {
    during_a_statement(fixture, |session_id| fixture.kill(session_id));
}

pub fn query_killed_during_a_statement(fixture: &Fixture) {
    during_a_statement(fixture, |session_id| fixture.kill_query(session_id));
}

/// `KILL` returns before the session has ended, so the end of the session races with the release. The scenario
/// therefore runs many rounds.
pub fn connection_killed_before_the_release(fixture: &Fixture) {
    for _ in 0..40 {
        let pool = fixture.pool();
        let (mut conn, session_id) = fixture.checkout(&pool);
        fixture.section(&fixture.lock(), &mut conn, |_| {
            fixture.kill(session_id);
            Result::Ok(())
        });
        fixture.check_lock_and_pool(conn, &pool);
    }
}

fn query_killed_while_waiting(fixture: &Fixture) {
    let (pool, rival) = (fixture.pool(), fixture.rival());
    let (mut conn, _) = fixture.checkout(&pool);
    fixture.waiting_section(&mut conn, |session_id| fixture.kill_query(session_id));
    fixture.release_and_measure(rival);
    drop(conn);
    fixture.check_pool(&pool);
}

fn query_killed_at_the_grant(fixture: &Fixture) {
    const ROUNDS: u32 = 200;
    let pool = fixture.pool();
    let (mut conn, mut session_id) = fixture.checkout(&pool);
    let mut rival = fixture.rival();
    let failed = Failures::default();
    failed.watch(&mut conn, fixture);
    // Delay the release, because the kill takes longer to reach the waiting session.
    let mut race = Race::after(Duration::from_micros(200));
    for _ in 0..ROUNDS {
        let outcome = thread::scope(|scope| {
            let section = scope.spawn(|| fixture.section(&fixture.lock(), &mut conn, |_| Result::Ok(())));
            fixture.until_waiting(session_id);
            let kill = scope.spawn(|| {
                race.start();
                fixture.kill_query(session_id);
            });
            race.start_later();
            assert!(release_lock(&mut rival.conn, &fixture.name).expect("RELEASE_LOCK"));
            joined(kill);
            joined(section)
        });
        if outcome == Ok {
            race.was_too_early()
        } else {
            race.was_too_late()
        }
        fixture.measure_free_from_now();
        if outcome == Broken {
            drop(conn);
            (conn, session_id) = fixture.checkout(&pool);
            failed.watch(&mut conn, fixture);
        }
        assert!(get_lock(&mut rival.conn, &fixture.name, Duration::ZERO).expect("GET_LOCK"));
    }
    fixture.note(format!("{} acquires failed with an error, {} of them held the lock", failed.all(), failed.held()));
    drop(rival);
    fixture.until_free();
    fixture.check_lock_and_pool(conn, &pool);
}

/// In each round, sends `KILL QUERY` repeatedly from the end of the closure until the section returns. Rounds continue
/// until enough releases have been interrupted, or time runs out.
fn query_killed_at_the_release(fixture: &Fixture) {
    const ENOUGH: u32 = 50;
    let pool = fixture.pool();
    let (mut conn, mut session_id) = fixture.checkout(&pool);
    let interrupted = Failures::default();
    interrupted.watch(&mut conn, fixture);
    let (begin, can_interrupt) = (Instant::now(), fixture.short_statements_are_interrupted());
    while interrupted.all() < ENOUGH && fixture.should_keep_trying(begin, interrupted.all() > 0 || !can_interrupt) {
        let (start, stop_killing) = (Barrier::new(2), AtomicBool::new(false));
        let outcome = thread::scope(|scope| {
            scope.spawn(|| {
                start.wait();
                while !stop_killing.load(Ordering::Relaxed) {
                    let _ = fixture.try_kill_query(session_id);
                }
            });
            let outcome = fixture.section(&fixture.lock(), &mut conn, |_| {
                start.wait();
                Result::Ok(())
            });
            stop_killing.store(true, Ordering::Relaxed);
            outcome
        });
        fixture.measure_free_from_now();
        if outcome != Ok {
            drop(conn);
            (conn, session_id) = fixture.checkout(&pool);
            interrupted.watch(&mut conn, fixture);
        }
    }
    fixture.check(interrupted.all() > 0 || !can_interrupt, "no release was interrupted");
    fixture.note(format!(
        "{} releases failed, {} of them with the lock still held",
        interrupted.all(),
        interrupted.held()
    ));
    fixture.check_lock_and_pool(conn, &pool);
}
