//! Makes each statement of a job fail in turn, and tests that the result matches the tables and the lock is released.

use std::time::Duration;

use diesel::{connection::SimpleConnection, result::Error};
use diesel_named_lock::job::{JobError, JobState, SingletonJob};
use testkit::{backend::DbConnection, common::*, statement_failures::statement_failures};

use crate::database::*;

#[test]
fn a_run_is_recorded_before_its_closure_and_a_success_together_with_its_writes() {
    let database = database_with_ledger();
    let mut observer = database.connect();
    observer.batch_execute("CREATE TABLE written (job VARCHAR(64)) ENGINE = InnoDB").unwrap();
    for succeeds in [false, true] {
        for failure in statement_failures(&database.tcp_url()) {
            let (job, mut conn) = (job("each").once_for("key"), failure.connect());
            let mut state = || job.status(&mut observer).unwrap().map(|status| status.state);
            let result = job.run(&mut conn, |conn| {
                assert_eq!(state(), Some(JobState::Running));
                conn.batch_execute("BEGIN")?;
                conn.batch_execute(&format!("INSERT INTO written VALUES ('{}')", job.name()))?;
                if succeeds { Ok(()) } else { Err(JobError::from(Error::NotFound)) }
            });
            failure.finish(&mut conn);
            assert_free_soon(job.name().as_str());
            // Commit, as the connection's next user would, to reveal any writes that the job left uncommitted.
            let _ = conn.batch_execute("COMMIT");
            let has_succeeded = matches!(state(), Some(JobState::Succeeded { .. }));
            let rows = format!("SELECT COUNT(*) AS number FROM written WHERE job = '{}'", job.name());
            assert_eq!(number(&mut observer, &rows) == Some(1), has_succeeded, "{result:?}");
            assert_eq!(result.as_ref().ok(), has_succeeded.then_some(&RAN), "{result:?}");
        }
    }
}

#[test]
fn maintenance_that_returns_ok_is_committed() {
    let database = database_with_ledger();
    let mut observer = database.connect();
    type Repair = fn(&SingletonJob, &mut DbConnection) -> Result<bool, JobError>;
    let calls: [Repair; 3] = [
        |job, conn| job.make_due(conn).map(|made_due| made_due.changed),
        |job, conn| job.allow_repeat(conn).map(|made_due| made_due.changed),
        |job, conn| job.remove_keys_older_than(conn, Duration::ZERO).map(|removed| removed == 1),
    ];
    for call in calls {
        for failure in statement_failures(&database.tcp_url()) {
            let (job, mut conn) = (job("each").once_for("key").max_attempts(1), failure.connect());
            run_and_fail(&job, &mut observer);
            if let Ok(has_changed) = call(&job, &mut conn) {
                assert!(has_changed);
                assert_runs(&job, &mut observer);
            }
        }
    }
}
