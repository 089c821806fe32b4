//! Tests the errors for invalid job options, a missing ledger table, missing privileges and open transactions.

use std::{assert_matches, time::Duration};

use diesel::prelude::*;
use diesel_named_lock::{
    InvalidName, NamedLockError,
    job::{JobError, SingletonJob},
};

use testkit::{backend::DbConnection, common::*};

use crate::{cost::count_round_trips, database::*};

fn bad_jobs() -> Vec<SingletonJob> {
    let job = job("bad");
    let too_long = SingletonJob::MAX_INTERVAL + Duration::from_nanos(1);
    vec![
        job.clone().at_most_every(Duration::ZERO),
        job.clone().at_most_every(too_long),
        job.clone().at_most_every(Duration::MAX),
        job.clone().at_most_every(HOUR).retry_abandoned_after(too_long),
        job.clone().once_for(""),
        job.clone().once_for("x".repeat(SingletonJob::MAX_KEY_BYTES + 1)),
        job.once_for("é".repeat(128)),
    ]
}

/// The test kills the session first, so any statement that the job sent would cause a different error.
#[test]
fn bad_options_are_refused_before_any_io() {
    let mut conn = connect();
    let own = id(&mut conn);
    kill(own);
    wait_until("the killed session to be gone", || !is_alive(own));
    for bad in bad_jobs() {
        let refused = bad.run(&mut conn, |_| -> Result<(), JobError> { unreachable!("refused") }).unwrap_err();
        let expected = match &refused {
            JobError::InvalidInterval { .. } => "invalid interval",
            JobError::InvalidRetryTime { .. } => "for `retry_abandoned_after`: must be at most 1000 years",
            JobError::InvalidKey { key, .. } if key.is_empty() => "key \"\" has 0 bytes: must be from 1 to 255",
            JobError::InvalidKey { .. } => "shorten it",
            other => panic!("{bad:?}: {other:?}"),
        };
        assert!(refused.to_string().contains(expected), "{bad:?}: {refused}");
        assert!(refused.to_string().contains(bad.name().as_str()), "{refused}");
        for error in [
            bad.status(&mut conn).unwrap_err(),
            bad.given_up_keys(&mut conn).unwrap_err(),
            bad.make_due(&mut conn).unwrap_err(),
            bad.remove_keys_older_than(&mut conn, DAY).unwrap_err(),
        ] {
            assert_eq!(error.to_string(), refused.to_string());
        }
    }
}

#[test]
fn invalid_periods_retries_and_combinations_are_refused_before_any_io() {
    let (mut conn, job) = (connect(), || job("invalid"));
    let daily = || job().once_per(DAY);
    for (bad, expected) in [
        (job().once_per(Duration::ZERO), "invalid period 0ns"),
        (job().once_per(SECOND / 3), "invalid period 333.3"),
        (job().once_per(SingletonJob::MAX_INTERVAL + SECOND), "invalid period"),
        (daily().offset(DAY), "invalid offset 86400s"),
        (daily().offset(SECOND / 3), "invalid offset"),
        (job().offset(HOUR), "`offset` needs `once_per`"),
        (daily().once_for(1), "`once_per` excludes"),
        (daily().at_most_every(HOUR), "`once_per` excludes"),
        (daily().lock_per_key(), "`lock_per_key` needs"),
        (job().once_for(1).at_most_every(HOUR), "`once_for` excludes `at_most_every`"),
        (job().once_for(1).lock_per_key().at_most_every(HOUR), "`once_for` excludes `at_most_every`"),
        (job().once_for("#named-lock:period"), "is reserved"),
        (daily().max_attempts(0), "at least 1"),
        (daily().retry_backoff(Duration::ZERO, HOUR), "invalid backoff"),
        (daily().retry_backoff(HOUR, MINUTE), "invalid backoff"),
        (daily().retry_backoff(HOUR, Duration::MAX), "invalid backoff"),
        (daily().max_attempts(2).no_retry_after_failure(), "`no_retry_after_failure` excludes"),
        (job().max_attempts(2), "retries need"),
        (daily().idle_limit(Duration::ZERO), "invalid idle limit"),
    ] {
        let error = bad.check().unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
        assert_eq!(count_round_trips(&mut conn, |conn| assert_eq!(run(&bad, conn).unwrap_err().to_string(), error)), 0);
    }
}

#[test]
fn inside_test_transaction_the_error_names_the_fix() {
    let error = connect().test_transaction(|conn| QueryResult::Ok(run(&job("test"), conn).unwrap_err()));
    assert!(error.to_string().contains("replace `test_transaction` by `begin_test_transaction`"), "{error}");
}

#[test]
fn bad_options_leave_the_connection_usable() {
    let mut conn = connect();
    for bad in bad_jobs() {
        assert!(run(&bad, &mut conn).is_err());
        assert_eq!(run(&job("good"), &mut conn).unwrap(), RAN);
    }
}

#[test]
fn the_longest_interval_is_accepted() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("longest").at_most_every(SingletonJob::MAX_INTERVAL));
    let start = set_clock(&mut conn, Duration::ZERO);
    assert_eq!(run(&job, &mut conn).unwrap(), RAN);
    assert_eq!(run(&job, &mut conn).unwrap(), not_before(start + SingletonJob::MAX_INTERVAL));
}

#[test]
fn an_invalid_lock_name_is_an_invalid_job_name() {
    for bad in ["", &"x".repeat(65), "job🔒", "nul\0"] {
        let refused = SingletonJob::new(bad);
        assert_matches!(refused, Err(JobError::Lock(NamedLockError::InvalidName(_))), "{bad:?}");
    }
}

#[test]
fn without_the_ledger_the_job_does_not_run_and_the_error_names_the_migration() {
    let database = database();
    let (mut conn, job) = (database.connect(), job("no_table").at_most_every(HOUR));
    for _ in 0..2 {
        let refused = job.run(&mut conn, |_| -> Result<(), JobError> { unreachable!("no ledger") }).unwrap_err();
        assert_matches!(refused, JobError::NoLedger { .. });
        assert!(refused.to_string().contains("create_named_lock_ledger"), "{refused}");
        assert_matches!(job.status(&mut conn), Err(JobError::NoLedger { .. }));
    }
    assert_free(job.name().as_str());
    conn.transaction(|conn| diesel::sql_query("SELECT 1").execute(conn)).expect("a working connection");
}

#[test]
fn without_a_database_or_the_select_privilege_the_error_is_no_ledger() {
    let database = database_with_ledger();
    let mut insert_only = database.connect_with_grants(&["INSERT ON *"]);
    let mut without_database = DbConnection::establish(&server().url().replacen("/test", "", 1)).expect("a connection");
    for conn in [&mut insert_only, &mut without_database] {
        let job = job("unreadable").at_most_every(HOUR);
        assert_matches!(run(&job, conn), Err(JobError::NoLedger { .. }));
        assert_matches!(run(&job.clone().per_database(), conn), Err(JobError::NoLedger { .. }));
        assert_matches!(job.status(conn), Err(JobError::NoLedger { .. }));
        conn.transaction(|conn| diesel::sql_query("SELECT 1").execute(conn)).expect("a working connection");
    }
}

#[test]
fn make_due_names_a_missing_privilege_and_a_missing_table() {
    let (database, job) = (database_with_ledger(), job("denied").once_for(1));
    let mut conn = database.connect_with_grants(&["SELECT, INSERT ON *"]);
    let error = job.make_due(&mut conn).unwrap_err();
    assert_matches!(error, JobError::Ledger { .. });
    assert!(error.to_string().contains("UPDATE"), "{error}");
    assert!(!error.is_transient());
    database.undo_migration();
    assert_matches!(job.make_due(&mut conn), Err(JobError::NoLedger { .. }));
}

#[test]
fn a_ledger_that_can_not_be_read_for_another_reason_is_not_reported_as_missing() {
    let database = database_with_ledger();
    let mut conn = database.connect();
    diesel::sql_query("ALTER TABLE named_lock_ledger DROP COLUMN host").execute(&mut conn).unwrap();
    let refused = job("broken").at_most_every(HOUR).run(&mut conn, |_| -> Result<(), JobError> { unreachable!() });
    assert_matches!(refused, Err(JobError::Ledger { .. }));
}

#[test]
fn the_closure_does_not_run_if_the_start_cannot_be_recorded() {
    let database = database_with_ledger();
    let mut conn = database.connect();
    diesel::sql_query("SET SESSION TRANSACTION READ ONLY").execute(&mut conn).unwrap();
    let refused = job("read_only").at_most_every(HOUR).run(&mut conn, |_| -> Result<(), JobError> { unreachable!() });
    assert_matches!(refused, Err(JobError::Ledger { .. }));
}

#[test]
fn a_job_inside_a_transaction_is_refused() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("inside").at_most_every(HOUR));
    let refused = conn.transaction(|conn| run(&job, conn));
    assert_matches!(refused, Err(JobError::Lock(NamedLockError::OpenTransaction { .. })));
}

#[test]
fn a_job_error_survives_conversion_to_a_diesel_error_and_back() {
    let refused: QueryResult<_> = job("travels").once_for("").run(&mut connect(), |_| Ok(()));
    assert_matches!(JobError::from(refused.unwrap_err()), JobError::InvalidKey { .. });
    let lock = JobError::from(NamedLockError::from(InvalidName::Empty));
    let converted = JobError::from(diesel::result::Error::from(lock));
    assert_matches!(converted, JobError::Lock(NamedLockError::InvalidName(InvalidName::Empty)));
}
