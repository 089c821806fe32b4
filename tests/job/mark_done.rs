//! Tests `mark_done`, which records a success without running anything.

use std::{assert_matches, time::Duration};

use diesel::{connection::SimpleConnection, prelude::*};
use diesel_named_lock::{
    NamedLockError,
    job::{JobError, JobState, SingletonJob},
};
use testkit::{backend::DbConnection, common::*, manual::assert_short, statement_failures::statement_failures};

use crate::database::*;

/// Returns the job without its options, which is all that the program `named-lock` knows of a job without a key.
fn by_name(job: &SingletonJob) -> SingletonJob {
    SingletonJob::new(job.name()).unwrap()
}

/// Leaves an abandoned run that started at `start`, by keeping the job from recording its success.
fn run_unrecorded(job: &SingletonJob, database: &Database, start: Duration) {
    let mut conn = database.connect();
    set_clock(&mut conn, start);
    let error = job.run(&mut conn, |conn| Ok(conn.batch_execute("SET SESSION TRANSACTION READ ONLY")?)).unwrap_err();
    assert_matches!(error, JobError::NotRecorded { .. });
    assert!(error.to_string().contains("call `mark_done`"), "{error}");
    assert_short(&error.to_string());
}

fn connect_at(database: &Database, after: Duration) -> DbConnection {
    let mut conn = database.connect();
    set_clock(&mut conn, after);
    conn
}

#[test]
fn a_key_is_done_whatever_its_attempts_and_backoff_and_its_alarm_ends() {
    let database = database_with_ledger();
    let conn = &mut database.connect();
    for job in [
        job("given_up").max_attempts(1),
        job("no_retry").no_retry_after_failure(),
        job("backoff").retry_backoff(DAY, DAY).lock_per_key().per_database(),
    ] {
        let key = job.clone().once_for("a");
        run_and_fail(&key, conn);
        by_name(&job).once_for("a").mark_done(conn).unwrap();
        assert_eq!(run(&key.clone().fail_if_given_up(), conn).unwrap(), NEVER_AGAIN);
        assert_matches!(database.status(&key).state, JobState::Succeeded { .. });
        assert_eq!((by_name(&job).alarms(conn, DAY).unwrap(), database.status(&key).failures), (vec![], 0));
    }
}

#[test]
fn a_key_that_has_never_run_is_done_and_the_job_and_its_other_keys_are_still_due() {
    let (database, job) = (database_with_ledger(), job("renamed"));
    let conn = &mut database.connect();
    job.clone().once_for("a").mark_done(conn).unwrap();
    assert_eq!(run(&job.clone().once_for("a"), conn).unwrap(), NEVER_AGAIN);
    assert_runs(&job.clone().once_per(DAY), conn);
    assert_runs(&job.once_for("b"), conn);
}

#[test]
fn a_job_that_has_never_run_waits_for_its_next_period_even_if_that_is_about_to_begin() {
    let database = database_with_ledger();
    for now in [2 * HOUR, 14 * HOUR, DAY + 2 * HOUR - SECOND] {
        let job = job("first").once_per(DAY).offset(2 * HOUR);
        job.mark_done(&mut connect_at(&database, now)).unwrap();
        assert_eq!(run(&job, &mut connect_at(&database, 20 * HOUR)).unwrap(), not_before(time(DAY + 2 * HOUR)));
        assert_runs(&job, &mut connect_at(&database, DAY + 2 * HOUR));
    }
}

#[test]
fn a_success_that_was_recorded_without_periods_stays_done_after_a_mark_with_periods_and_a_backfill() {
    let database = database_with_ledger();
    let (job, conn) = (job("rescheduled"), &mut connect_at(&database, 3 * HOUR));
    job.clone().at_most_every(DAY).mark_done(conn).unwrap();
    let daily = job.clone().once_per(DAY).offset(2 * HOUR);
    let is_changed = [(); 2].map(|()| daily.mark_done(conn).unwrap().changed);
    assert_runs(&job.once_for("backfill"), conn);
    assert_eq!(run(&daily, conn).unwrap(), not_before(time(DAY + 2 * HOUR)));
    assert_eq!(is_changed, [true, false]);
}

#[test]
fn after_an_unrecorded_run_its_own_period_or_interval_is_done_and_a_later_one_stays_due() {
    let database = database_with_ledger();
    for (now, is_over) in [(2 * HOUR, false), (DAY + 2 * HOUR, true)] {
        for has_options in [false, true] {
            for (job, next) in [(job("period").once_per(DAY), DAY), (job("interval").at_most_every(DAY), DAY + HOUR)] {
                let (job, conn) =
                    (job.retry_abandoned_after(12 * HOUR).max_attempts(1), &mut connect_at(&database, now));
                run_unrecorded(&job, &database, HOUR);
                for _ in ["the first call", "a repeated call"] {
                    if has_options { job.clone() } else { by_name(&job) }.mark_done(conn).unwrap();
                }
                assert_eq!(job.alarms(conn, DAY).unwrap(), []);
                assert_eq!(
                    run(&job, conn).unwrap(),
                    if is_over { Expected::Ran } else { not_before(time(next)) },
                    "{job:?}"
                );
            }
        }
    }
}

#[test]
fn an_unrecorded_run_can_be_settled_by_a_session_with_the_runs_id() {
    let database = database_with_ledger();
    let kinds = || {
        let key = || job("key").once_for(1);
        [job("period").once_per(DAY), job("interval").at_most_every(DAY), key(), key().lock_per_key()]
    };
    for is_restarted in [false, true] {
        for job in kinds().into_iter().chain(kinds().map(SingletonJob::per_database)) {
            let mut conn = connect_at(&database, HOUR);
            let error = job.run(&mut conn, |conn| Ok(conn.batch_execute("SET SESSION TRANSACTION READ ONLY")?));
            assert_matches!(error, Err(JobError::NotRecorded { .. }));
            conn.batch_execute("SET SESSION TRANSACTION READ WRITE").unwrap();
            if is_restarted {
                // After a restart, the server hands out the same ids again.
                conn = connect_at(&database, HOUR);
                conn.batch_execute("UPDATE named_lock_ledger SET connection_id = CONNECTION_ID()").unwrap();
            }
            job.mark_done(&mut conn).unwrap();
            assert_ne!(run(&job, &mut conn).unwrap(), RAN, "{job:?}");
        }
    }
}

#[test]
fn a_job_without_a_recorded_schedule_is_refused_unless_the_caller_gives_one() {
    let database = database_with_ledger();
    let conn = &mut connect_at(&database, HOUR);
    for has_keys in [false, true] {
        let job = job("new");
        if has_keys {
            assert_runs(&job.clone().once_for("a"), conn);
        }
        let (before, error) = (job.status(conn).unwrap(), job.mark_done(conn).unwrap_err());
        assert!(error.to_string().contains("`once_per`") && !error.is_transient(), "{error}");
        assert_eq!(job.status(conn).unwrap(), before);

        let daily = job.clone().once_per(DAY);
        daily.mark_done(conn).unwrap();
        assert_runs(&job.once_for("backfill"), conn);
        assert_eq!(run(&daily, conn).unwrap(), not_before(time(DAY)));
    }
}

#[test]
fn after_a_success_in_an_earlier_period_the_current_period_is_done() {
    let (database, job) = (database_with_ledger(), job("skipped").once_per(DAY).offset(2 * HOUR));
    assert_runs(&job, &mut connect_at(&database, 3 * HOUR));
    let conn = &mut connect_at(&database, DAY + 3 * HOUR);
    by_name(&job).mark_done(conn).unwrap();
    assert_eq!(run(&job, conn).unwrap(), not_before(time(2 * DAY + 2 * HOUR)));
}

#[test]
fn a_schedule_that_differs_from_the_last_runs_is_refused_and_skips_no_period() {
    let (database, named) = (database_with_ledger(), job("offset"));
    let daily = named.clone().once_per(DAY).offset(6 * HOUR);
    assert_runs(&daily, &mut connect_at(&database, 6 * HOUR));
    let (conn, without_offset) = (&mut connect_at(&database, DAY + 3 * HOUR), named.clone().once_per(DAY));
    for wrong in [without_offset.clone(), without_offset.for_period(time(DAY)), named.clone().once_per(HOUR)] {
        let error = wrong.mark_done(conn).unwrap_err();
        assert_matches!(error, JobError::OtherSchedule { period: DAY, offset, .. } if offset == 6 * HOUR);
        assert!(error.to_string().contains("periods of 24h and an offset of 6h"), "{error}");
        assert!(error.to_string().contains("to skip a new schedule's current period, rename the job"), "{error}");
        assert_short(&error.to_string());
    }
    assert_eq!([&daily, &named].map(|job| job.mark_done(conn).unwrap().changed), [false; 2]);
    assert_runs(&daily, &mut connect_at(&database, DAY + 6 * HOUR));
}

#[test]
fn a_job_that_is_renamed_for_a_new_schedule_can_be_marked_and_runs_in_its_next_period() {
    let (database, old) = (database_with_ledger(), job("old"));
    assert_runs(&old.clone().once_per(HOUR), &mut connect_at(&database, HOUR));
    let (conn, renamed) = (&mut connect_at(&database, HOUR + MINUTE), job("renamed").once_per(DAY));
    assert_matches!(old.once_per(DAY).mark_done(conn), Err(JobError::OtherSchedule { .. }));
    renamed.mark_done(conn).unwrap();
    assert_eq!(run(&renamed, conn).unwrap(), not_before(time(DAY)));
    assert_runs(&renamed, &mut connect_at(&database, DAY));
}

#[test]
fn a_failed_run_of_a_replaced_schedule_is_settled_as_advised_and_the_new_period_stays_due() {
    let (database, named) = (database_with_ledger(), job("replaced"));
    run_and_fail(&named.clone().once_per(HOUR), &mut connect_at(&database, 23 * HOUR));
    let (conn, daily) = (&mut connect_at(&database, DAY + MINUTE), named.clone().once_per(DAY));
    let message = daily.mark_done(conn).unwrap_err().to_string();
    assert!(message.contains("to settle that run or keep its schedule, leave out"), "{message}");
    assert!(named.mark_done(conn).unwrap().changed);
    assert_runs(&daily, conn);
}

#[test]
fn after_allow_repeat_the_current_period_or_the_key_is_done() {
    let database = database_with_ledger();
    for (job, next) in [(job("period").once_per(DAY), not_before(time(2 * DAY))), (job("key").once_for(1), NEVER_AGAIN)]
    {
        run_unrecorded(&job, &database, HOUR);
        let conn = &mut connect_at(&database, DAY + HOUR);
        job.mark_done(conn).and_then(|_| job.allow_repeat(conn)).and_then(|_| job.mark_done(conn)).unwrap();
        assert_eq!(run(&job, conn).unwrap(), next);
    }
}

#[test]
fn it_is_refused_during_a_run() {
    let database = database_with_ledger();
    for (running, key) in
        [(job("period").once_per(SingletonJob::MAX_INTERVAL), None), (job("key").lock_per_key().once_for(1), Some(1))]
    {
        let running = running.per_database();
        let named = key.map_or(by_name(&running), |key| by_name(&running).once_for(key));
        during_run(&running, &database, || {
            let error = named.mark_done(&mut database.connect()).unwrap_err();
            assert_matches!(&error, JobError::RunInProgress { .. } if error.is_transient() && !error.work_ran());
            assert_eq!(database.status(&running).state, JobState::Running);
        });
        assert_eq!(database.status(&running).runs, 1);
    }
}

/// The lock's holder may have found the job due, and may be about to record its start.
#[test]
fn it_is_refused_while_the_jobs_lock_is_held_under_either_name() {
    let (database, job) = (database_with_ledger(), job("starting").once_for(1));
    let conn = &mut database.connect();
    for lock in [job.name().clone(), job.clone().per_database().lock_name_on(conn).unwrap()] {
        let _holder = hold_elsewhere(lock.as_str());
        assert_matches!(job.mark_done(conn), Err(JobError::Lock(NamedLockError::Timeout { .. })));
    }
    assert_eq!(job.status(conn).unwrap(), None);
}

#[test]
fn it_is_refused_inside_the_jobs_own_closure() {
    let (database, job) = (database_with_ledger(), job("itself").once_for(1));
    let refused = job.run(&mut database.connect(), |conn| job.mark_done(conn));
    assert_matches!(refused, Err(JobError::RunInProgress { .. }));
}

#[test]
fn it_is_refused_inside_a_transaction() {
    let (database, job) = (database_with_ledger(), job("inside").once_for(1));
    let refused = database.connect().transaction(|conn| job.mark_done(conn));
    assert_matches!(refused, Err(JobError::Lock(NamedLockError::OpenTransaction { .. })));
}

#[test]
fn a_key_is_done_or_still_given_up_whichever_statement_fails() {
    let database = database_with_ledger();
    let observer = &mut database.connect();
    for failure in statement_failures(&database.tcp_url()) {
        let (job, mut conn) = (job("each").once_for("key").max_attempts(1), failure.connect());
        run_and_fail(&job, observer);
        let result = job.mark_done(&mut conn);
        failure.finish(&mut conn);
        assert_free_soon(job.name().as_str());
        let status = job.status(observer).unwrap().unwrap();
        let is_done = matches!(status.state, JobState::Succeeded { .. });
        assert!(is_done || result.is_err() && status.given_up, "{result:?}, {status:?}");
    }
}

#[cfg(feature = "async")]
#[tokio::test]
async fn it_can_be_spawned_on_an_async_connection() {
    let (database, job) = (database_with_ledger(), job("async").once_for(1));
    let mut conn = testkit::nonblocking::polling::connect_to(&database.tcp_url()).await;
    let spawned = diesel_named_lock::nonblocking::job::SingletonJob::from(job.clone());
    tokio::spawn(async move { spawned.mark_done(&mut conn).await }).await.unwrap().unwrap();
    assert_eq!(run(&job, &mut database.connect()).unwrap(), NEVER_AGAIN);
}

#[cfg(feature = "async")]
#[tokio::test]
async fn an_async_repair_applies_only_to_the_named_period() {
    let (database, job) = (database_with_ledger(), job("async").once_per(DAY));
    run_unrecorded(&job, &database, HOUR);
    let mut conn = testkit::nonblocking::polling::connect_to(&database.tcp_url()).await;
    diesel_async::SimpleAsyncConnection::batch_execute(&mut conn, &clock_at(DAY)).await.unwrap();
    let first = diesel_named_lock::nonblocking::job::SingletonJob::from(job).for_period(time(Duration::ZERO));
    assert_matches!(first.make_due(&mut conn).await, Err(JobError::PeriodOver { .. }));
    let marked = first.mark_done(&mut conn).await.unwrap();
    assert_eq!((marked.changed, marked.still_due), (true, Some(time(DAY)..time(2 * DAY))));
}
