//! Tests what a job returns and records when its closure succeeds, fails or panics.

use std::{
    assert_matches,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::{Arc, Mutex},
    thread,
};

use diesel::{
    connection::{InstrumentationEvent, SimpleConnection},
    prelude::*,
    result::Error as DieselError,
};
use diesel_named_lock::{
    NamedLockError,
    job::{JobError, JobOutcome, JobState, SingletonJob},
};

use testkit::{common::*, failing::*};

use crate::database::*;

#[track_caller]
fn recorded_error(database: &Database, job: &SingletonJob) -> String {
    match database.status(job).state {
        JobState::Failed { error, .. } => error,
        state => panic!("{state:?}"),
    }
}

#[derive(Debug, thiserror::Error)]
enum AppError {
    #[error("no paper in tray {0}")]
    NoPaper(u32),
    #[error(transparent)]
    Job(#[from] JobError),
}

#[test]
fn the_closures_error_is_returned_unchanged_and_its_text_is_recorded() {
    let database = database_with_ledger();
    let job = job("error").at_most_every(HOUR);
    let outcome = job.run(&mut database.connect(), |_| Err::<(), _>(AppError::NoPaper(2)));
    assert_matches!(outcome, Err(AppError::NoPaper(2)));
    assert_eq!(recorded_error(&database, &job), "no paper in tray 2");
}

#[test]
fn the_closure_can_return_a_boxed_error_or_a_diesel_error() {
    let database = database_with_ledger();
    let job = job("error_types").at_most_every(HOUR);
    let boxed = job.run(&mut database.connect(), |_| Err::<(), Box<dyn std::error::Error>>("plain text".into()));
    assert_eq!(boxed.unwrap_err().to_string(), "plain text");
    assert_eq!(recorded_error(&database, &job), "plain text");
    let diesel = job.run(&mut database.connect(), |_| Err::<(), _>(DieselError::NotFound));
    assert_eq!(diesel.unwrap_err(), DieselError::NotFound);
}

#[test]
fn a_long_error_text_is_recorded_up_to_1000_characters_and_returned_in_full() {
    let database = database_with_ledger();
    let job = job("long_error").at_most_every(HOUR);
    let mut conn = database.connect();
    for (text, kept) in [("🔒é".repeat(500), 1000), (format!("x{}", "🔒".repeat(1000)), 1000), ("é".into(), 1)] {
        let outcome: Result<_, Box<dyn std::error::Error>> = job.run(&mut conn, |_| Err::<(), _>(text.clone().into()));
        assert_eq!(outcome.unwrap_err().to_string(), text, "the caller gets all of it");
        assert_eq!(recorded_error(&database, &job), text.chars().take(kept).collect::<String>());
    }
}

#[test]
fn a_panic_is_recorded_as_a_failure_and_propagates() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("panic").at_most_every(HOUR));
    let panic = catch_unwind(AssertUnwindSafe(|| {
        job.run(&mut conn, |conn| -> Result<(), JobError> {
            begin(conn)?;
            resume_unwind(Box::new(String::from("out of paper")))
        })
    }));
    assert_eq!(panic.unwrap_err().downcast_ref::<String>().map(String::as_str), Some("out of paper"));
    assert_eq!(recorded_error(&database, &job), "panicked: out of paper");
    assert_eq!(holder(job.name().as_str()), None);
    assert_eq!(run(&job, &mut conn).unwrap(), RAN, "on the same connection");
}

/// If the lock were released before the end is recorded, the next caller would see the run as abandoned.
#[test]
fn the_lock_is_held_until_the_end_is_recorded() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("held").at_most_every(HOUR));
    let (own, name) = (id(&mut conn), job.name().clone());
    let holders = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&holders);
    conn.set_instrumentation(move |event: InstrumentationEvent<'_>| match event {
        InstrumentationEvent::FinishQuery { query, .. } if query.to_string().contains("UPDATE named_lock_ledger") => {
            seen.lock().unwrap().push(holder(name.as_str()));
        }
        _ => {}
    });
    assert_eq!(run(&job, &mut conn).unwrap(), RAN);
    assert_eq!(*holders.lock().unwrap(), [Some(own)]);
    assert_free(job.name().as_str());
}

#[test]
fn a_transaction_left_open_is_rolled_back_before_the_end_is_recorded() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("open").at_most_every(HOUR));
    conn.batch_execute("CREATE TABLE written (id INT)").unwrap();
    let outcome = job.run(&mut conn, |conn| {
        begin(conn)?;
        conn.batch_execute("INSERT INTO written VALUES (1)")?;
        Ok::<_, JobError>(())
    });
    assert_matches!(outcome, Err(JobError::Lock(NamedLockError::TransactionLeftOpen { depth: Some(1), .. })));
    assert!(recorded_error(&database, &job).contains("left a transaction open"));
    assert_eq!(number(&mut conn, "SELECT COUNT(*) AS number FROM written"), Some(0));
}

#[test]
fn inside_a_test_transaction_a_job_runs_and_commits_nothing() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("test_transaction").at_most_every(HOUR));
    conn.begin_test_transaction().unwrap();
    assert_eq!(run(&job, &mut conn).unwrap(), RAN);
    assert_matches!(job.status(&mut conn).unwrap().unwrap().state, JobState::Succeeded { .. });
    assert_eq!(job.status(&mut database.connect()).unwrap(), None);
}

#[test]
fn a_success_that_cannot_be_recorded_returns_not_recorded() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("unrecorded").at_most_every(HOUR));
    let outcome = job.run(&mut conn, |conn| {
        conn.batch_execute("DELETE FROM named_lock_ledger")?;
        Ok::<_, JobError>(())
    });
    assert_matches!(outcome, Err(JobError::NotRecorded { source: DieselError::NotFound, .. }));
    let outcome = job.run(&mut conn, |_| {
        database.undo_migration();
        Ok::<_, JobError>(())
    });
    let error = outcome.unwrap_err();
    assert_matches!(error, JobError::NotRecorded { .. });
    assert!(error.to_string().contains("has run and succeeded"), "{error}");
    assert_free(job.name().as_str());
}

#[test]
fn the_closures_error_takes_precedence_over_a_ledger_error() {
    let database = database_with_ledger();
    let job = job("wins").at_most_every(HOUR);
    let outcome = job.run(&mut database.connect(), |_| {
        database.undo_migration();
        Err::<(), _>(AppError::NoPaper(3))
    });
    assert_matches!(outcome, Err(AppError::NoPaper(3)));
}

/// Another session locks the job's row, so that the job's `UPDATE` blocks until the test kills it.
#[test]
fn the_end_of_a_run_is_recorded_although_its_update_is_killed() {
    let database = database_with_ledger();
    let (mut conn, mut operator) = (database.connect(), database.connect());
    let (job, own) = (job("killed").at_most_every(HOUR), id(&mut conn));
    let outcome = thread::scope(|scope| {
        job.run(&mut conn, |_| {
            operator.batch_execute("BEGIN; UPDATE named_lock_ledger SET host = 'x'").unwrap();
            scope.spawn(move || {
                wait_until_running(own, "^UPDATE");
                kill_query(own);
                operator.batch_execute("ROLLBACK").unwrap();
            });
            Ok::<_, JobError>(())
        })
    });
    assert_eq!(outcome.unwrap(), RAN);
    assert_matches!(database.status(&job).state, JobState::Succeeded { .. });
}

/// An error whose `Display` implementation fails, panics or writes nothing.
#[derive(Debug)]
enum UnprintableError {
    Fails,
    Panics,
    Empty,
    Job(JobError),
}

impl std::fmt::Display for UnprintableError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Fails => f.write_str("before").and(Err(std::fmt::Error)),
            Self::Panics => panic_on_purpose(),
            Self::Empty => Ok(()),
            Self::Job(error) => error.fmt(f),
        }
    }
}

impl From<JobError> for UnprintableError {
    fn from(error: JobError) -> Self {
        Self::Job(error)
    }
}

/// If the failure were not recorded, the run would count as abandoned and the job would be due again at once.
#[test]
fn an_error_that_cannot_be_formatted_is_recorded_as_a_failure_and_returned() {
    let database = database_with_ledger();
    for error in [UnprintableError::Fails, UnprintableError::Panics, UnprintableError::Empty] {
        let (mut conn, job) = (database.connect(), job("untold").at_most_every(HOUR).no_retry_after_failure());
        let expected = format!("{error:?}");
        let outcome = job.run(&mut conn, |_| Err::<(), _>(error));
        assert_eq!(format!("{:?}", outcome.unwrap_err()), expected);
        assert_ne!(recorded_error(&database, &job), "", "{expected}");
        assert_ne!(run(&job, &mut conn).unwrap(), RAN, "{expected}");
    }
}

#[test]
fn with_custom_instrumentation_the_next_run_can_execute_a_cached_statement_that_failed() {
    assert_no_hang(|| {
        let (mut conn, job) = (connect(), job("failed_statement"));
        conn.set_instrumentation(|_: InstrumentationEvent<'_>| {});
        assert!(job.run(&mut conn, failing_query).is_err());
        assert_eq!(job.run(&mut conn, succeeding_query), Ok(JobOutcome::Ran(1.0)));
    });
}

#[test]
fn the_password_of_a_url_is_hidden_in_the_ledger_but_not_from_the_caller() {
    let database = database_with_ledger();
    let mut conn = database.connect();
    let padding = "x".repeat(980);
    for (message, stored) in [
        (
            "no route to mysql://app:s3cret@db.example/shop".to_owned(),
            "no route to mysql://app:***@db.example/shop".to_owned(),
        ),
        (
            "GET https://api.example/a?key=s3cret failed".to_owned(),
            "GET https://api.example/a?key=*** failed".to_owned(),
        ),
        (format!("{padding} mysql://app:s3cret-s3cret@db"), format!("{padding} mysql://app:***@db")),
    ] {
        let job = job("secret").once_for(1).lock_per_key();
        let error = job.run(&mut conn, |_| Err::<(), _>(anyhow::anyhow!(message.clone()))).unwrap_err();
        assert_eq!(error.to_string(), message);
        for job in [SingletonJob::new(job.name()).unwrap(), job] {
            let state = database.status(&job).state;
            assert_matches!(&state, JobState::Failed { error, .. } if *error == stored);
        }
    }
}
