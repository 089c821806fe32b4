//! Tests `retry_backoff`, `max_attempts` and the count of failures.

use std::assert_matches;

use diesel::result::Error::NotFound;
use diesel_named_lock::job::{JobOutcome, SingletonJob, read_ledger, server_time};
use testkit::failing::*;

use crate::database::*;

/// Simulates three machines that call `job` once a minute with a closure that always fails. Returns the minute and the
/// attempt number of each run.
fn attempts(job: &SingletonJob, minutes: u32) -> Vec<(u32, u64)> {
    let database = database_with_ledger();
    let (mut machines, mut attempts) = ([(); 3].map(|()| database.connect()), Vec::new());
    for minute in 0..minutes {
        machines.rotate_left(1);
        for conn in &mut machines {
            set_clock(conn, minute * MINUTE);
            let outcome = job.run_with(conn, |_, run| {
                attempts.push((minute, run.attempt));
                Err::<(), _>(NotFound)
            });
            assert_matches!(outcome, Err(NotFound) | Ok(JobOutcome::NotDue { .. }));
        }
    }
    attempts
}

#[test]
fn the_backoff_doubles_up_to_its_limit_and_the_next_period_starts_afresh() {
    let job = job("backoff").once_per(HOUR).retry_backoff(2 * MINUTE, 10 * MINUTE).max_attempts(5);
    assert_eq!(attempts(&job, 63), [(0, 1), (2, 2), (6, 3), (14, 4), (24, 5), (60, 1), (62, 2)]);
}

#[test]
fn a_backoff_does_not_delay_the_next_period() {
    assert_eq!(attempts(&job("long").once_per(5 * MINUTE).retry_backoff(DAY, DAY), 6), [(0, 1), (5, 1)]);
}

#[test]
fn after_the_last_attempt_a_key_is_given_up_and_an_interval_job_waits_for_its_interval() {
    let job = job("maximum").retry_backoff(MINUTE, HOUR).max_attempts(2);
    assert_eq!(attempts(&job.clone().once_for(1), 9), [(0, 1), (1, 2)]);
    assert_eq!(attempts(&job.clone().once_for(1).lock_per_key(), 9), [(0, 1), (1, 2)]);
    assert_eq!(attempts(&job.at_most_every(5 * MINUTE), 9), [(0, 1), (1, 2), (6, 1), (7, 2)]);
}

#[test]
fn the_backoff_counts_from_the_end_of_the_failed_run() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("slow").once_for(1).retry_backoff(MINUTE, HOUR));
    set_clock(&mut conn, HOUR);
    let failed = job.run(&mut conn, |conn| {
        set_clock(conn, 2 * HOUR);
        Err::<(), _>(NotFound)
    });
    assert_eq!(failed, Err(NotFound));
    assert_eq!(run(&job, &mut conn).unwrap(), not_before(time(2 * HOUR + MINUTE)));
}

#[test]
fn a_killed_run_counts_as_an_attempt_and_as_a_failure() {
    let database = database_with_ledger();
    for all_keys in [job("killed"), job("killed").lock_per_key()] {
        let job = all_keys.clone().once_for(1).max_attempts(2);
        for failures in 1..=2 {
            abandon(&job, &database);
            assert_eq!([&job, &all_keys].map(|job| database.status(job).failures), [failures; 2]);
        }
        assert_eq!(run(&job, &mut database.connect()).unwrap(), NEVER_AGAIN);
    }
}

#[test]
fn the_status_has_the_last_success_and_the_failures_since() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("health").at_most_every(HOUR));
    run_and_fail(&job, &mut conn);
    assert_eq!(database.health(&job), (None, 1));
    let success = set_clock(&mut conn, HOUR);
    assert_runs(&job, &mut conn);
    assert_eq!(database.health(&job), (Some(success), 0));
    let now = set_clock(&mut conn, DAY);
    for failures in 1..=3 {
        run_and_fail(&job, &mut conn);
        assert_eq!(database.health(&job), (Some(success), failures));
    }
    assert_eq!(read_ledger(&mut conn).unwrap()[0].status, database.status(&job));
    assert_eq!(server_time(&mut conn), Ok(now));
    during_run(&job, &database, || assert_eq!(database.health(&job), (Some(success), 3)));
    assert_eq!(database.health(&job).1, 0);
}

#[test]
fn a_retry_can_execute_the_cached_statement_that_has_failed() {
    assert_no_round_hangs(|progress| {
        let database = database_with_ledger();
        let mut conn = database.connect();
        for job in [job("unrecorded"), job("recorded").once_for(1)] {
            progress.report();
            assert!(job.run(&mut conn, failing_query).is_err());
            assert_eq!(job.run(&mut conn, succeeding_query), Ok(JobOutcome::Ran(1.0)));
        }
    });
}
