//! Helpers that create a separate database with the ledger table for each test, and run jobs in it.

use std::time::{Duration, SystemTime};

use diesel::connection::SimpleConnection;
use diesel_named_lock::job::{JobError, JobOutcome, JobRun, JobState, JobStatus, SingletonJob};
pub use testkit::database::{Database, database};
use testkit::{backend::DbConnection, common::*};

pub const UP: &str = include_str!("../../migrations/00000000000002-namedlock_create_named_lock_ledger/up.sql");
pub const UPGRADE: &str = include_str!("../../migrations/00000000000004-namedlock_upgrade_named_lock_ledger/up.sql");
const DOWN: &str = include_str!("../../migrations/00000000000002-namedlock_create_named_lock_ledger/down.sql");

pub const SECOND: Duration = Duration::from_secs(1);
pub const MINUTE: Duration = Duration::from_mins(1);
pub const HOUR: Duration = Duration::from_hours(1);
pub const DAY: Duration = Duration::from_hours(24);

pub fn database_with_ledger() -> Database {
    let database = database();
    database.connect().batch_execute(&[UP, UPGRADE].concat()).expect("the migrations");
    database
}

pub trait Ledger {
    /// Reads the job's status on a new connection. Panics if the job has never run.
    fn status(&self, job: &SingletonJob) -> JobStatus;

    /// Returns the time of the job's last success, and the number of failures since then.
    fn health(&self, job: &SingletonJob) -> (Option<SystemTime>, u64) {
        let status = self.status(job);
        (status.last_success, status.failures)
    }

    fn undo_migration(&self);
}

impl Ledger for Database {
    #[track_caller]
    fn status(&self, job: &SingletonJob) -> JobStatus {
        job.status(&mut self.connect()).expect("the ledger").expect("a run in the ledger")
    }

    fn undo_migration(&self) {
        self.connect().batch_execute(DOWN).expect("the migration's way down");
    }
}

/// Returns a job with a unique name.
pub fn job(what: &str) -> SingletonJob {
    SingletonJob::new(unique_name(what)).expect("a valid name")
}

pub fn run(job: &SingletonJob, conn: &mut DbConnection) -> Result<JobOutcome<()>, JobError> {
    job.run(conn, |_| Ok(()))
}

/// Runs the job, asserts that it was due, and returns the [`JobRun`] that its closure received.
#[track_caller]
pub fn assert_runs(job: &SingletonJob, conn: &mut DbConnection) -> JobRun {
    match job.run_with(conn, |_, run| Ok::<_, JobError>(run)) {
        Ok(JobOutcome::Ran(run)) => run,
        other => panic!("{other:?}"),
    }
}

/// Calls `meanwhile` during a successful run on a new connection.
#[track_caller]
pub fn during_run(job: &SingletonJob, database: &Database, meanwhile: impl FnOnce()) {
    let outcome = job.run(&mut database.connect(), |_| {
        meanwhile();
        Ok::<_, JobError>(())
    });
    assert_eq!(outcome.unwrap(), RAN);
}

pub fn run_and_fail(job: &SingletonJob, conn: &mut DbConnection) {
    let failed = job.run(conn, |_| Err::<(), _>(JobError::from(diesel::result::Error::NotFound)));
    assert!(failed.is_err(), "{failed:?}");
}

/// Leaves an abandoned run in the ledger by killing the session while the closure runs.
pub fn abandon(job: &SingletonJob, database: &Database) {
    let mut conn = database.connect();
    let (own, lock) = (id(&mut conn), job.lock_name_on(&mut conn).unwrap());
    let lost = job.run(&mut conn, |_| {
        kill(own);
        wait_until("the killed session to be gone", || !is_alive(own));
        Ok::<_, JobError>(())
    });
    assert!(lost.is_err(), "{lost:?}");
    wait_until("the lock to be free", || holder(lock.as_str()).is_none());
    assert_eq!(database.status(job).state, JobState::Abandoned);
}

pub const RAN: JobOutcome<()> = JobOutcome::Ran(());

/// An outcome to compare a [`JobOutcome`] with, because only the library can construct `JobOutcome::NotDue`.
#[derive(Debug, Clone, Copy)]
pub enum Expected {
    Ran,
    NotDue { next: Option<SystemTime> },
}

impl PartialEq<Expected> for JobOutcome<()> {
    fn eq(&self, expected: &Expected) -> bool {
        match expected {
            Expected::Ran => *self == RAN,
            Expected::NotDue { next: expected } => matches!(self, Self::NotDue { next, .. } if next == expected),
        }
    }
}

pub fn not_before(next: SystemTime) -> Expected {
    Expected::NotDue { next: Some(next) }
}

pub const NEVER_AGAIN: Expected = Expected::NotDue { next: None };

/// The timeout can't be much shorter, because a busy machine may delay a ping by several seconds.
pub const SHORT_WAIT_TIMEOUT: &str = "SET wait_timeout = 10";

/// Returns once the server has ended an idle session whose `wait_timeout` is longer than [`SHORT_WAIT_TIMEOUT`].
pub fn outlast_wait_timeout() {
    let name = unique_name("idle");
    let mut idle = hold_elsewhere(&name);
    idle.conn.batch_execute("SET wait_timeout = 11").unwrap();
    assert_eq!(get_lock(&mut connect(), &name, PATIENCE.as_secs() as u32), Some(1));
}

/// A midnight (UTC) in 2030, as the time since the Unix epoch. Tests set the server's clock relative to this time.
const MIDNIGHT: Duration = Duration::from_secs(1_900_022_400);

/// Returns the time that is `after` past [`MIDNIGHT`].
pub fn time(after: Duration) -> SystemTime {
    SystemTime::UNIX_EPOCH + MIDNIGHT + after
}

/// Sets the session's clock to `after` past [`MIDNIGHT`], and returns that time.
pub fn set_clock(conn: &mut DbConnection, after: Duration) -> SystemTime {
    conn.batch_execute(&clock_at(after)).expect("the session's clock");
    time(after)
}

pub fn clock_at(after: Duration) -> String {
    format!("SET timestamp = {}.{:06}", (MIDNIGHT + after).as_secs(), after.subsec_micros())
}

/// Returns the period that the advice in `message` names, by evaluating the argument that it gives for `for_period`.
#[track_caller]
pub fn advised_period(message: &str) -> SystemTime {
    testkit::manual::assert_short(message);
    let argument = message.split_once("`for_period(UNIX_EPOCH + Duration::from_secs(");
    let seconds = argument.and_then(|(_, rest)| rest.split_once("))`")).expect(message).0;
    SystemTime::UNIX_EPOCH + Duration::from_secs(seconds.parse().unwrap())
}
