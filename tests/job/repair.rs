//! Follows the advice for a run that was not recorded, a dropped ledger and a missing grant.

use std::assert_matches;

use diesel::connection::SimpleConnection;
use diesel_named_lock::job::{JobError, JobOutcome, SingletonJob, read_ledger};
use testkit::{
    common::{AMPLE_TIME, get_lock, release_lock},
    manual::*,
};

use crate::database::*;

/// Runs the job at 01:00 so that its success is not recorded, and returns the error's message.
fn run_unrecorded(job: &SingletonJob, database: &Database) -> String {
    let mut conn = database.connect();
    set_clock(&mut conn, HOUR);
    let error = job.run(&mut conn, |conn| Ok(conn.batch_execute("SET SESSION TRANSACTION READ ONLY")?)).unwrap_err();
    assert_matches!(error, JobError::NotRecorded { .. });
    assert_short(&error.to_string());
    error.to_string()
}

#[test]
fn an_empty_run_without_retry_options_records_a_success_that_was_not_recorded() {
    let database = database_with_ledger();
    let mut conn = database.connect();
    for (plain, next) in [(job("key").once_for(1), None), (job("period").once_per(DAY), Some(time(DAY)))] {
        let job = plain.clone().retry_backoff(HOUR, HOUR).retry_abandoned_after(HOUR).max_attempts(2);
        let message = run_unrecorded(&job, &database);
        assert_guide_says(
            &message,
            &["an empty closure", "`retry_backoff`, `retry_abandoned_after` and `max_attempts`"],
        );
        set_clock(&mut conn, HOUR + MINUTE);
        assert_eq!(run(&job, &mut conn).unwrap(), not_before(time(2 * HOUR)));
        assert_eq!(run(&plain, &mut conn).unwrap(), RAN);
        set_clock(&mut conn, 12 * HOUR);
        assert_eq!(run(&job, &mut conn).unwrap(), JobOutcome::NotDue { next });
    }
}

#[test]
fn an_empty_run_at_the_latest_advised_time_leaves_the_next_period_due() {
    let (database, job) = (database_with_ledger(), job("late").once_per(DAY));
    let message = run_unrecorded(&job, &database);
    assert_guide_says(&message, &["at least a minute left", "an empty closure"]);
    let mut conn = database.connect();
    set_clock(&mut conn, DAY - MINUTE);
    assert_eq!(run(&job, &mut conn).unwrap(), RAN);
    set_clock(&mut conn, DAY);
    assert_eq!(assert_runs(&job, &mut conn).period, Some(time(DAY)..time(2 * DAY)));
}

#[test]
fn after_the_period_or_interval_of_an_unrecorded_run_an_empty_run_would_replace_the_next_run() {
    let database = database_with_ledger();
    let mut conn = database.connect();
    for records_by_hand in [false, true] {
        for plain in [job("period").once_per(DAY), job("interval").at_most_every(DAY)] {
            let job = plain.clone().max_attempts(1);
            assert_guide_says(&run_unrecorded(&job, &database), &["already over, go to step 7", "7. Resume"]);
            set_clock(&mut conn, DAY + HOUR);
            if records_by_hand {
                assert_runs(&plain, &mut conn);
            }
            assert_eq!(run(&job, &mut conn).unwrap() == RAN, !records_by_hand);
        }
    }
}

#[test]
fn a_key_that_failed_with_no_retry_after_failure_runs_again_without_that_option() {
    let (database, plain) = (database_with_ledger(), job("failed").once_for(1));
    let (mut conn, job) = (database.connect(), plain.clone().no_retry_after_failure());
    job.run(&mut conn, |_| Err::<(), _>(diesel::result::Error::NotFound)).unwrap_err();
    assert_eq!(run(&job, &mut conn).unwrap(), JobOutcome::NotDue { next: None });
    assert_runs(&plain, &mut conn);
    assert!(!database.status(&job).given_up);
}

/// A wait for the lock could last into the next period, which the empty run would then mark as done.
#[test]
fn an_empty_run_does_not_wait_for_the_lock_and_leaves_the_next_period_due() {
    let (database, plain) = (database_with_ledger(), job("waiting").once_per(DAY));
    let job = plain.clone().wait_for_lock(AMPLE_TIME);
    let message = run_unrecorded(&job, &database);
    assert_guide_says(
        &message,
        &["leave out `wait_for_lock`", "go back to step 3", "If the lock is busy", "Resume the timers"],
    );
    let (mut conn, mut other_host) = (database.connect(), database.connect());
    assert_eq!(get_lock(&mut other_host, job.name().as_str(), 60), Some(1));
    set_clock(&mut conn, DAY - MINUTE);
    assert_matches!(run(&plain, &mut conn), Err(JobError::OtherWorkRunning { .. }));
    release_lock(&mut other_host, job.name().as_str());
    set_clock(&mut conn, DAY);
    assert_eq!(assert_runs(&job, &mut conn).period, Some(time(DAY)..time(2 * DAY)));
}

#[test]
fn the_sql_that_the_error_names_replaces_a_dropped_ledger() {
    let (database, job) = (database_with_ledger(), job("dropped").once_per(DAY));
    database.undo_migration();
    let mut conn = database.connect();
    for message in [run(&job, &mut conn).unwrap_err().to_string(), read_ledger(&mut conn).unwrap_err().to_string()] {
        assert!(message.contains("00000000000002-namedlock_create_named_lock_ledger/up.sql"), "{message}");
    }
    conn.batch_execute(UP).unwrap();
    assert_eq!(run(&job, &mut conn).unwrap(), RAN);
}

#[test]
fn the_grants_that_the_errors_name_are_sufficient() {
    let (database, job) = (database_with_ledger(), job("denied").once_per(DAY));
    let mut denied = database.connect_with_grants(&["CREATE ON other"]);
    let connect_as_advised = |message: String| {
        let (_, rest) = message.split_once("grant `").expect(&message);
        database.connect_with_grants(&[rest.split_once('`').unwrap().0])
    };
    let mut writer = connect_as_advised(run(&job, &mut denied).unwrap_err().to_string());
    assert_eq!(run(&job, &mut writer).unwrap(), RAN);
    let mut reader = connect_as_advised(read_ledger(&mut denied).unwrap_err().to_string());
    assert_eq!(read_ledger(&mut reader).unwrap().len(), 1);
}
