//! Tests jobs on a ledger that has not been upgraded.

use std::assert_matches;

use diesel::connection::SimpleConnection;
use diesel_named_lock::job::{JobError, JobOutcome, SingletonJob, read_ledger};
use testkit::{backend::DbConnection, common::*, formats::*};

use crate::database::*;

/// Returns a job that has runs in the ledger of [`database_of`]. Its key `monday` has succeeded.
fn recorded_job(database: &Database) -> SingletonJob {
    let job = job("recorded");
    database.connect().batch_execute(&format!("UPDATE named_lock_ledger SET job = '{}'", job.name())).unwrap();
    job
}

#[track_caller]
fn assert_names_upgrade(error: JobError) {
    assert_matches!(error, JobError::OutdatedLedger { .. });
    assert!(error.to_string().contains("00000000000004-namedlock_upgrade_named_lock_ledger"), "{error}");
    assert!(!error.work_ran() && !error.is_transient());
}

#[track_caller]
fn assert_refused(job: &SingletonJob, conn: &mut DbConnection) {
    assert_names_upgrade(job.run(conn, |_| -> Result<(), JobError> { panic!("{job:?} has run") }).unwrap_err());
}

#[test]
fn every_job_with_a_ledger_fails_with_an_error_that_names_the_upgrade() {
    for database in RELEASES.map(database_of) {
        let (mut conn, recorded) = (database.connect(), recorded_job(&database));
        let before = stored_rows(&database);
        for job in [recorded, job("new")] {
            let key = || job.clone().once_for("tuesday");
            for job in [
                key(),
                key().per_database(),
                key().lock_per_key(),
                key().max_attempts(2),
                job.clone().once_for("monday"),
                job.clone().at_most_every(HOUR),
                job.clone().once_per(DAY),
            ] {
                assert_refused(&job, &mut conn);
                assert_names_upgrade(job.make_due(&mut conn).unwrap_err());
            }
            assert_eq!(holder(job.name().as_str()), None);
        }
        assert_eq!(stored_rows(&database), before);
    }
}

#[test]
fn a_job_that_has_run_before_fails_without_waiting_for_its_lock() {
    let database = database_of("915f84b");
    let job = recorded_job(&database).once_for("tuesday");
    let _elsewhere = hold_elsewhere(job.name().as_str());
    assert_refused(&job, &mut database.connect());
    assert_refused(&job.wait_for_lock(NEVER), &mut database.connect());
}

#[test]
fn a_job_without_a_ledger_runs() {
    let database = database_of("915f84b");
    assert_eq!(run(&recorded_job(&database), &mut database.connect()).unwrap(), JobOutcome::Ran(()));
}

#[test]
fn the_ledger_reads_the_same_before_and_after_the_upgrade_and_jobs_then_continue() {
    for database in RELEASES.map(database_of) {
        let (mut conn, job) = (database.connect(), recorded_job(&database).lock_per_key());
        let before = read_ledger(&mut conn).unwrap();
        assert_eq!((before.len(), database.health(&job)), (3, (None, 1)));
        conn.batch_execute(UPGRADE).unwrap();
        assert_eq!(read_ledger(&mut conn).unwrap(), before);
        assert_eq!(run(&job.clone().once_for("monday"), &mut conn).unwrap(), NEVER_AGAIN);
        assert_eq!(assert_runs(&job.once_for("tuesday"), &mut conn).attempt, 2);
    }
}
