//! Scenarios in which a time limit expires: the session's `wait_timeout`, a statement's limit, or the lock's timeout.

use std::{
    thread,
    time::{Duration, Instant},
};

use diesel::connection::SimpleConnection;
use test_server::Product;
use testkit::clusters::{resume, stop};

use crate::{
    fixture::{Fixture, joined},
    observer::Failures,
    race::Race,
    scenario::{AMPLE_TIME, AT_ONCE, Outcome::*, PoolConnection::*, Scenario, ServerImpact, scenario},
    sql::{get_lock, release_lock},
};

pub fn scenarios() -> Vec<Scenario> {
    let mysql = !Product::wanted().is_mariadb();
    vec![
        scenario("wait_timeout_passes_during_the_work", wait_timeout_passes, &[Lost])
            .free_within(AMPLE_TIME)
            .pool(&[Replaced]),
        // MySQL's `max_execution_time` does not cut the wait for a lock short, but MariaDB's `max_statement_time`
        // does.
        scenario(
            "statement_time_limit_shorter_than_the_wait",
            statement_time_limit,
            if mysql { &[Timeout] } else { &[Interrupted] },
        )
        .since("the holder's release")
        .pool(&[Kept]),
        // On MySQL, an acquire that hits its time limit fails, but may still have got the lock. The crate then
        // releases the lock or ends the session.
        scenario("time_limit_at_the_moment_of_the_grant", time_limit_at_the_grant, &[Ok, Timeout])
            .allowed(if mysql { &[Broken] } else { &[] })
            .free_within(if mysql { AMPLE_TIME } else { AT_ONCE })
            .pool(if mysql { &[Kept, Replaced] } else { &[Kept] }),
        // When the server resumes, the waiter's timeout has expired and the holder's release is pending. The waiter
        // usually times out instead of getting the lock.
        scenario("time_limit_and_grant_in_one_moment", time_limit_and_grant, &[Timeout])
            .allowed(if mysql { &[Ok, Broken] } else { &[Ok] })
            .free_within(if mysql { AMPLE_TIME } else { AT_ONCE })
            .pool(if mysql { &[Kept, Replaced] } else { &[Kept] })
            .server(ServerImpact::Stopped),
    ]
}

fn wait_timeout_passes(fixture: &Fixture) {
    let pool = fixture.pool();
    let (mut conn, session_id) = fixture.checkout(&pool);
    fixture.section(&fixture.lock(), &mut conn, |conn| {
        // Shorten `wait_timeout` only after the acquire. On a busy machine, the session could otherwise expire before
        // it gets the lock.
        conn.batch_execute("SET SESSION wait_timeout = 1")?;
        fixture.until_gone(session_id);
        Result::Ok(())
    });
    fixture.check_lock_and_pool(conn, &pool);
}

/// Sets a time limit for every statement of the session. With a limit of 5 seconds, only the wait for the lock is cut
/// short, even on a busy machine.
fn statement_time_limit(fixture: &Fixture) {
    let (pool, rival) = (fixture.pool(), fixture.rival());
    let (mut conn, _) = fixture.checkout(&pool);
    let limit = if fixture.is_mysql() { "SET max_execution_time = 5000" } else { "SET max_statement_time = 5" };
    conn.batch_execute(limit).expect("SET");
    let lock = fixture.lock().timeout(Duration::from_secs(15));
    fixture.section(&lock, &mut conn, |_| panic!("the lock was not to be had"));
    fixture.release_and_measure(rival);
    drop(conn);
    fixture.check_pool(&pool);
}

/// Makes the holder release the lock just as the waiter times out, adjusting the timing after each round.
fn time_limit_at_the_grant(fixture: &Fixture) {
    const TIMEOUT: Duration = Duration::from_micros(20_500);

    let pool = fixture.pool();
    let mut conn = fixture.checkout(&pool).0;
    let mut rival = fixture.rival();
    let failed = Failures::default();
    failed.watch(&mut conn, fixture);
    let lock = fixture.lock().timeout(TIMEOUT);
    let mut race = Race::after(TIMEOUT);
    // Statements are expected to fail only on MySQL. On MariaDB, `GET_LOCK`'s own timeout is precise, and produces a
    // normal response instead of an error.
    let (begin, can_interrupt) = (Instant::now(), fixture.is_mysql());
    while fixture.should_keep_trying(begin, fixture.has_seen(&[Ok, Timeout]) && (failed.all() > 0 || !can_interrupt)) {
        let outcome = thread::scope(|scope| {
            let section = scope.spawn(|| {
                race.start();
                fixture.section(&lock, &mut conn, |_| Result::Ok(()))
            });
            race.start_later();
            assert!(release_lock(&mut rival.conn, &fixture.name).expect("RELEASE_LOCK"));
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
            conn = fixture.checkout(&pool).0;
            failed.watch(&mut conn, fixture);
        }
        assert!(get_lock(&mut rival.conn, &fixture.name, Duration::ZERO).expect("GET_LOCK"));
    }
    drop(rival);
    fixture.until_free();
    fixture.check(failed.all() > 0 || !can_interrupt, "no time limit has interrupted");
    fixture.note(format!("{} acquires failed with an error, {} of them held the lock", failed.all(), failed.held()));
    fixture.check_lock_and_pool(conn, &pool);
}

/// Stops the server, and resumes it only after the holder has sent its release and the waiter's timeout has passed.
fn time_limit_and_grant(fixture: &Fixture) {
    const ROUNDS: u32 = 20;
    const TIMEOUT: Duration = Duration::from_micros(40_500);

    let pool = fixture.pool();
    let (mut conn, mut session_id) = fixture.checkout(&pool);
    let mut rival = fixture.rival();
    let failed = Failures::default();
    failed.watch(&mut conn, fixture);
    let (mut timeout, mut rounds) = (TIMEOUT, 0);
    while rounds < ROUNDS {
        let lock = fixture.lock().timeout(timeout);
        let outcome = thread::scope(|scope| {
            let start = Instant::now();
            let section = scope.spawn(|| fixture.section(&lock, &mut conn, |_| Result::Ok(())));
            while !fixture.is_waiting(session_id) {
                if section.is_finished() {
                    // The section timed out before the test saw it waiting.
                    joined(section);
                    return None;
                }
            }
            stop(&fixture.server);
            let release = scope.spawn(|| release_lock(&mut rival.conn, &fixture.name));
            thread::sleep((timeout + Duration::from_millis(5)).saturating_sub(start.elapsed()));
            resume(&fixture.server);
            assert!(joined(release).expect("RELEASE_LOCK"));
            Some(joined(section))
        });
        let Some(outcome) = outcome else {
            // The machine is too busy to see such a short wait, so retry with a longer timeout.
            timeout *= 2;
            continue;
        };
        rounds += 1;
        fixture.measure_free_from_now();
        if outcome == Broken {
            drop(conn);
            (conn, session_id) = fixture.checkout(&pool);
            failed.watch(&mut conn, fixture);
        }
        assert!(get_lock(&mut rival.conn, &fixture.name, Duration::ZERO).expect("GET_LOCK"));
    }
    drop(rival);
    fixture.until_free();
    fixture.note(format!("{} acquires failed with an error, {} of them held the lock", failed.all(), failed.held()));
    fixture.check_lock_and_pool(conn, &pool);
}
