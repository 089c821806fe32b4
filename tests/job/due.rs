//! Tests when a job with an interval or a key is due.

use std::time::Duration;

use diesel_named_lock::job::{JobError, JobOutcome};

use testkit::common::*;

use crate::database::*;

const MICROSECOND: Duration = Duration::from_micros(1);

#[test]
fn a_job_that_never_ran_is_due_and_returns_the_closures_value() {
    let database = database_with_ledger();
    let mut conn = database.connect();
    let outcome = job("first").at_most_every(HOUR).run(&mut conn, |conn| Ok::<_, JobError>(id(conn)));
    assert_eq!(outcome.unwrap(), JobOutcome::Ran(id(&mut conn)));
}

#[test]
fn the_next_run_is_due_when_the_interval_is_over_to_the_microsecond() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("interval").at_most_every(HOUR));
    let start = set_clock(&mut conn, MICROSECOND * 7);
    assert_eq!(run(&job, &mut conn).unwrap(), RAN);
    set_clock(&mut conn, HOUR + MICROSECOND * 6);
    assert_eq!(run(&job, &mut conn).unwrap(), not_before(start + HOUR));
    set_clock(&mut conn, HOUR + MICROSECOND * 7);
    assert_eq!(run(&job, &mut conn).unwrap(), RAN);
}

#[test]
fn the_interval_counts_from_start_to_start() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("start").at_most_every(HOUR));
    let start = set_clock(&mut conn, Duration::ZERO);
    let work = |conn: &mut _| {
        set_clock(conn, HOUR / 2);
        Ok::<_, JobError>(())
    };
    assert_eq!(job.run(&mut conn, work).unwrap(), RAN);
    assert_eq!(run(&job, &mut conn).unwrap(), not_before(start + HOUR));
}

#[test]
fn each_key_runs_only_once() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("keys"));
    assert_eq!(run(&job.clone().once_for("2026-11-24"), &mut conn).unwrap(), RAN);
    assert_eq!(run(&job.clone().once_for("2026-11-24"), &mut conn).unwrap(), NEVER_AGAIN);
    assert_eq!(run(&job.clone().once_for("2026-11-25"), &mut conn).unwrap(), RAN);
    assert_eq!(run(&job.clone().once_for("2026-11-24"), &mut conn).unwrap(), NEVER_AGAIN);
}

#[test]
fn a_failed_run_is_due_again_at_once() {
    let database = database_with_ledger();
    let mut conn = database.connect();
    for job in [job("fails").at_most_every(HOUR), job("fails").once_for(1)] {
        run_and_fail(&job, &mut conn);
        assert_eq!(run(&job, &mut conn).unwrap(), RAN);
    }
}

#[test]
fn with_no_retry_after_failure_a_failed_run_uses_up_its_interval_or_key() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("keeps").no_retry_after_failure());
    let start = set_clock(&mut conn, Duration::ZERO);
    let (hourly, once) = (job.clone().at_most_every(HOUR), job.once_for(1));
    run_and_fail(&hourly, &mut conn);
    assert_eq!(run(&hourly, &mut conn).unwrap(), not_before(start + HOUR));
    run_and_fail(&once, &mut conn);
    assert_eq!(run(&once, &mut conn).unwrap(), NEVER_AGAIN);
}

#[test]
fn an_abandoned_run_is_due_again_at_once() {
    let database = database_with_ledger();
    for job in [job("abandoned").at_most_every(HOUR), job("abandoned").once_for(1)] {
        abandon(&job, &database);
        assert_eq!(run(&job, &mut database.connect()).unwrap(), RAN);
        assert_eq!(database.status(&job).runs, 2);
    }
}

#[test]
fn an_abandoned_run_is_due_again_after_the_configured_time() {
    let database = database_with_ledger();
    for job in [job("waits").at_most_every(DAY), job("waits").once_for(1)] {
        let (mut conn, job) = (database.connect(), job.retry_abandoned_after(HOUR));
        abandon(&job, &database);
        let next = database.status(&job).started + HOUR;
        assert_eq!(run(&job, &mut conn).unwrap(), not_before(next));
        // `set_clock` moves the clock to 2030, long after the retry delay has passed.
        set_clock(&mut conn, HOUR);
        assert_eq!(run(&job, &mut conn).unwrap(), RAN);
    }
}

#[test]
fn a_job_that_runs_elsewhere_is_busy_and_reports_the_holder() {
    let database = database_with_ledger();
    let (mut here, mut there) = (database.connect(), database.connect());
    let job = job("busy").at_most_every(HOUR);
    let elsewhere = id(&mut there);
    let outcome = job.run(&mut there, |_| Ok::<_, JobError>(run(&job, &mut here).unwrap()));
    let JobOutcome::Ran(JobOutcome::Busy(Some(holder))) = outcome.unwrap() else { panic!("not busy") };
    assert_eq!(holder.connection_id, elsewhere);
}

/// The jobs insert adjacent rows into the ledger, so their row locks could conflict.
#[test]
fn jobs_with_different_names_run_concurrently_without_conflicts() {
    let database = database_with_ledger();
    let jobs: Vec<_> = (0..8).map(|_| job("neighbours")).collect();
    std::thread::scope(|scope| {
        for job in &jobs {
            scope.spawn(|| {
                let mut conn = database.connect();
                for key in 0..20 {
                    assert_eq!(run(&job.clone().once_for(key), &mut conn).unwrap(), RAN);
                }
            });
        }
    });
    assert!(jobs.iter().all(|job| database.status(job).runs == 20));
}
