//! Tests jobs without an interval, period or key. Such a job needs no ledger table, and is skipped only while it runs
//! elsewhere.

use std::{assert_matches, time::Instant};

use diesel_named_lock::{
    NamedLock, NamedLockError,
    job::{JobError, JobOutcome},
};

use testkit::common::*;

use crate::database::*;

#[test]
fn a_job_without_a_ledger_runs_on_every_call() {
    let (mut conn, job) = (database().connect(), job("plain"));
    assert_eq!(run(&job, &mut conn).unwrap(), RAN);
    assert_eq!(run(&job, &mut conn).unwrap(), RAN);
    assert_free(job.name().as_str());
}

#[test]
fn a_job_that_runs_elsewhere_is_skipped_without_waiting() {
    let (mut here, mut there, job) = (connect(), connect(), job("plain_busy"));
    let elsewhere = id(&mut there);
    let start = Instant::now();
    let outcome = job.run(&mut there, |_| Ok::<_, JobError>(run(&job, &mut here).unwrap()));
    let JobOutcome::Ran(JobOutcome::Busy(Some(holder))) = outcome.unwrap() else { panic!("not busy") };
    assert_eq!(holder.connection_id, elsewhere);
    assert!(start.elapsed() < NamedLock::DEFAULT_TIMEOUT, "after {:?}", start.elapsed());
}

#[test]
fn the_closures_error_is_returned_unchanged() {
    let outcome = job("plain_error").run(&mut connect(), |_| Err::<(), _>(diesel::result::Error::NotFound));
    assert_eq!(outcome.unwrap_err(), diesel::result::Error::NotFound);
}

#[test]
fn a_lost_lock_is_an_error() {
    let (mut conn, job) = (connect(), job("plain_lost"));
    let outcome = job.run(&mut conn, |conn| {
        release_lock(conn, job.name().as_str());
        Ok::<_, JobError>(())
    });
    assert_matches!(outcome, Err(JobError::Lock(NamedLockError::Lost { .. })));
}

#[test]
fn a_nested_run_of_the_same_job_is_refused() {
    let (mut conn, job) = (connect(), job("plain_nested"));
    let outcome = job.run(&mut conn, |conn| run(&job, conn));
    assert_matches!(outcome, Err(JobError::Lock(NamedLockError::AlreadyHeld { .. })));
}
