//! Tests runs that lose their lock while the closure runs, and which errors count as transient.

use std::assert_matches;

use diesel::{connection::SimpleConnection, r2d2::Pool};
use diesel_named_lock::{
    NamedLockError,
    job::{JobError, JobState},
};

use testkit::common::*;

use crate::database::*;

#[test]
fn a_run_whose_session_is_killed_is_an_error_and_shows_as_abandoned() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("session").at_most_every(HOUR));
    let own = id(&mut conn);
    let outcome = job.run(&mut conn, |_| {
        kill(own);
        wait_until("the killed session to be gone", || !is_alive(own));
        Ok::<_, JobError>(())
    });
    assert_matches!(outcome, Err(JobError::Lock(NamedLockError::Lost { .. })));
    assert_eq!(database.status(&job).state, JobState::Abandoned);
}

#[test]
fn a_run_that_releases_its_lock_by_hand_is_an_error_and_shows_as_failed() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("by_hand").at_most_every(HOUR));
    let outcome = job.run(&mut conn, |conn| {
        release_lock(conn, job.name().as_str());
        Ok::<_, JobError>(())
    });
    assert_matches!(outcome, Err(JobError::Lock(NamedLockError::Lost { .. })));
    let state = database.status(&job).state;
    assert_matches!(&state, JobState::Failed { error, .. } if error.contains("was lost"));
}

/// Once the first run has lost its lock, the second caller can't distinguish that run from an abandoned one. The second
/// caller therefore executes the job.
#[test]
fn a_run_that_lost_its_lock_does_not_overwrite_the_record_of_a_later_run() {
    let database = database_with_ledger();
    let (mut first, mut second) = (database.connect(), database.connect());
    let job = job("overtaken").at_most_every(HOUR);
    let outcome = job.run(&mut first, |first| {
        release_lock(first, job.name().as_str());
        assert_eq!(run(&job, &mut second).unwrap(), RAN);
        Ok::<_, JobError>(())
    });
    assert_matches!(outcome, Err(JobError::Lock(NamedLockError::Lost { .. })));
    let status = database.status(&job);
    assert_matches!(status.state, JobState::Succeeded { .. }, "{status:?}");
    assert_eq!((status.runs, status.connection_id.get()), (2, id(&mut second)));
}

#[test]
fn a_run_that_swaps_its_connection_is_an_error_and_shows_as_abandoned() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("swapped").at_most_every(HOUR));
    let mut other = database.connect();
    let outcome = job.run(&mut conn, |conn| {
        std::mem::swap(conn, &mut other);
        Ok::<_, JobError>(())
    });
    assert_matches!(outcome, Err(JobError::Lock(NamedLockError::ConnectionSwapped { .. })));
    assert_free_soon(job.name().as_str());
    assert_eq!(database.status(&job).state, JobState::Abandoned);
}

#[test]
fn a_pool_replaces_the_connection_of_a_run_whose_session_is_killed() {
    let database = database_with_ledger();
    let job = job("pooled").at_most_every(HOUR);
    let pool = Pool::builder().max_size(1).connection_timeout(AMPLE_TIME).build(Manager::new(&database.url)).unwrap();
    let outcome = job.run(&mut pool.get().unwrap(), |conn| {
        let own = id(conn);
        kill(own);
        wait_until("the killed session to be gone", || !is_alive(own));
        Ok::<_, JobError>(())
    });
    assert_matches!(outcome, Err(JobError::Lock(NamedLockError::Lost { .. })));
    assert_healthy(&pool, job.name().as_str());
    let again = job.run(&mut pool.get().unwrap(), |_| Ok::<_, JobError>(()));
    assert_eq!(again.unwrap(), RAN);
}

/// Once the job's lock is lost, a machine that doesn't use `lock_per_key` may have started the same key.
#[test]
fn a_key_does_not_run_if_the_lock_of_its_job_was_lost_during_the_start() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("start").once_for(1).lock_per_key());
    let trigger = "CREATE TRIGGER lose AFTER INSERT ON named_lock_ledger FOR EACH ROW";
    conn.batch_execute(&format!("{trigger} DO RELEASE_LOCK('{}')", job.name())).unwrap();
    let error = job.run(&mut conn, |_| -> Result<(), JobError> { panic!("the closure ran") }).unwrap_err();
    assert_matches!(error, JobError::Ledger { .. });
    assert!(error.to_string().contains("was lost"), "{error}");
    assert!(error.is_transient() && !error.work_ran());
    assert_free_soon(job.lock_name_on(&mut database.connect()).unwrap().as_str());
}

#[test]
fn an_error_after_a_successful_closure_says_that_it_ran_and_is_not_transient() {
    let (database, job) = (database_with_ledger(), job("ran").once_for(1).idle_limit(HOUR));
    let [lost, not_recorded] = [&format!("DO RELEASE_LOCK('{}')", job.name()), "DELETE FROM named_lock_ledger"]
        .map(|sql| JobError::from(job.run(&mut database.connect(), |conn| conn.batch_execute(sql)).unwrap_err()));
    assert_matches!(lost, JobError::Lock(NamedLockError::Lost { idle_limit: None, .. }));
    assert_matches!(not_recorded, JobError::NotRecorded { .. });
    assert!([lost, not_recorded].iter().all(|error| error.work_ran() && !error.is_transient()));
}

#[test]
fn a_ledger_that_is_locked_for_too_long_is_a_transient_error() {
    let (database, job) = (database_with_ledger(), job("backup").once_for(1));
    let (mut conn, mut backup) = (database.connect(), database.connect());
    backup.batch_execute("LOCK TABLES named_lock_ledger READ").unwrap();
    conn.batch_execute("SET lock_wait_timeout = 1").unwrap();
    let error = run(&job, &mut conn).unwrap_err();
    assert!(error.is_transient() && !error.work_ran(), "{error:?}");
}
