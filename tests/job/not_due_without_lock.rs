//! Tests that a job which is not due skips acquiring its lock, but only if the ledger proves that it is not due.

use std::assert_matches;

use diesel::{connection::SimpleConnection, prelude::*};
use diesel_named_lock::{
    NamedLockError,
    job::{JobError, JobOutcome, JobState, SingletonJob},
};

use testkit::{backend::DbConnection, common::*, round_trips::warm_up};

use crate::{cost::count_round_trips, database::*};

fn finished_hourly_job(database: &Database) -> SingletonJob {
    let job = job("done").at_most_every(HOUR);
    assert_eq!(run(&job, &mut database.connect()).unwrap(), RAN);
    job
}

fn is_not_due(outcome: &JobOutcome<()>) -> bool {
    matches!(outcome, JobOutcome::NotDue { next: Some(_), .. })
}

#[test]
fn while_another_session_holds_its_lock_a_job_fails_only_if_it_is_due() {
    let database = database_with_ledger();
    for job in [job("interval").at_most_every(HOUR), job("key").once_for(1), job("period").once_per(DAY)] {
        let mut conn = database.connect();
        set_clock(&mut conn, HOUR);
        assert_runs(&job, &mut conn);
        let not_due = run(&job, &mut conn).unwrap();
        assert_matches!(not_due, JobOutcome::NotDue { .. });
        let elsewhere = hold_elsewhere(job.name().as_str());
        assert_eq!(run(&job, &mut conn).unwrap(), not_due);
        job.allow_repeat(&mut conn).unwrap();
        match run(&job, &mut conn).unwrap_err() {
            JobError::OtherWorkRunning { holder, .. } | JobError::OtherKeyRunning { holder, .. } => {
                assert_eq!(holder.unwrap().connection_id, elsewhere.id);
            }
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_finished_key_is_not_due_while_another_key_runs() {
    let (database, job) = (database_with_ledger(), job("keys"));
    let (mut conn, finished) = (database.connect(), job.clone().once_for(1));
    assert_runs(&finished, &mut conn);
    during_run(&job.once_for(2), &database, || assert_eq!(run(&finished, &mut conn).unwrap(), NEVER_AGAIN));
}

#[test]
fn inside_a_section_over_its_lock_a_job_is_refused_only_if_it_is_due() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), finished_hourly_job(&database));
    assert_eq!(get_lock(&mut conn, job.name().as_str(), 0), Some(1));
    assert!(is_not_due(&run(&job, &mut conn).unwrap()));
    job.allow_repeat(&mut conn).unwrap();
    let refused = run(&job, &mut conn);
    assert_matches!(refused, Err(JobError::Lock(NamedLockError::AlreadyHeld { .. })));
}

#[test]
fn a_job_that_is_not_due_is_refused_inside_a_transaction_and_does_not_commit_it() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), finished_hourly_job(&database));
    conn.batch_execute("CREATE TABLE written (id INT) ENGINE = InnoDB").unwrap();
    let refused = conn.transaction(|conn| {
        conn.batch_execute("INSERT INTO written VALUES (1)")?;
        run(&job, conn)
    });
    assert_matches!(refused, Err(JobError::Lock(NamedLockError::OpenTransaction { .. })));
    assert_eq!(number(&mut conn, "SELECT COUNT(*) AS number FROM written"), Some(0));
}

#[test]
fn a_job_whose_row_was_deleted_runs_although_a_raw_transaction_still_sees_the_row() {
    let database = database_with_ledger();
    for begin in ["SET autocommit = 0; BEGIN", "SET autocommit = 0"] {
        let (mut conn, job) = (database.connect(), finished_hourly_job(&database));
        conn.batch_execute(begin).unwrap();
        let rows = format!("SELECT COUNT(*) AS number FROM named_lock_ledger WHERE job = '{}'", job.name());
        assert_eq!(number(&mut conn, &rows), Some(1));
        database
            .connect()
            .batch_execute(&format!("DELETE FROM named_lock_ledger WHERE job = '{}'", job.name()))
            .unwrap();
        assert_eq!(number(&mut conn, &rows), Some(1), "{begin}: as of its beginning");
        assert_eq!(run(&job, &mut conn).unwrap(), RAN, "{begin}");
    }
}

/// A run must count as running until its end is committed, because the end could still be rolled back.
#[test]
fn a_run_whose_end_is_written_but_not_committed_is_busy() {
    let database = database_with_ledger();
    for isolation in ["REPEATABLE READ", "READ UNCOMMITTED"] {
        let (mut conn, job) = (database.connect(), job("uncommitted").at_most_every(HOUR));
        conn.batch_execute(&format!("SET SESSION TRANSACTION ISOLATION LEVEL {isolation}")).unwrap();
        let outcome = job.run(&mut database.connect(), |there| {
            there.batch_execute("BEGIN")?;
            there.batch_execute(&format!(
                "UPDATE named_lock_ledger SET ended_at = UTC_TIMESTAMP(6) WHERE job = '{}'",
                job.name()
            ))?;
            let here = run(&job, &mut conn)?;
            assert_matches!(here, JobOutcome::Busy(Some(_)), "{isolation}");
            Ok::<_, JobError>(there.batch_execute("ROLLBACK")?)
        });
        assert_eq!(outcome.unwrap(), RAN, "{isolation}");
        assert!(is_not_due(&run(&job, &mut conn).unwrap()), "{isolation}");
    }
}

/// The check without the lock takes three round trips, and repeating it under the lock takes four more.
#[test]
fn a_read_uncommitted_session_checks_the_ledger_under_the_lock() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), finished_hourly_job(&database));
    conn.batch_execute("SET SESSION TRANSACTION ISOLATION LEVEL READ UNCOMMITTED").unwrap();
    let assert_not_due = |conn: &mut DbConnection| assert!(is_not_due(&run(&job, conn).unwrap()));
    warm_up(|| assert_not_due(&mut conn));
    assert_eq!(count_round_trips(&mut conn, assert_not_due), 7);
}

/// If the ledger has no end for a run, only the lock shows whether that run is still in progress.
#[test]
fn after_a_run_that_never_ended_the_job_is_checked_under_the_lock() {
    let database = database_with_ledger();
    let job = job("never_ended").at_most_every(HOUR).retry_abandoned_after(HOUR);
    abandon(&job, &database);
    let mut conn = database.connect();
    let assert_not_due = |conn: &mut DbConnection| assert!(is_not_due(&run(&job, conn).unwrap()));
    warm_up(|| assert_not_due(&mut conn));
    assert_eq!(count_round_trips(&mut conn, assert_not_due), 7);
    assert_eq!(database.status(&job).state, JobState::Abandoned);
}

#[test]
fn concurrent_callers_of_a_job_that_is_not_due_never_get_busy() {
    let database = database_with_ledger();
    let job = finished_hourly_job(&database);
    std::thread::scope(|scope| {
        for _ in 0..6 {
            scope.spawn(|| {
                let mut conn = database.connect();
                for _ in 0..50 {
                    let outcome = run(&job, &mut conn).unwrap();
                    assert!(is_not_due(&outcome), "{outcome:?}");
                }
            });
        }
    });
}
