//! The outcome of a call, and the state of the last run in the ledger.

use std::{fmt, ops::Range, time::SystemTime};

use humantime::format_rfc3339_seconds;

use crate::session::{ConnectionId, SessionInfo};

/// The outcome of [`SingletonJob::run`](crate::job::SingletonJob::run). It is no error if there was nothing to do.
///
/// Its text, for a log, says whether the closure has run, and if not, why.
///
/// ```
/// use std::time::{Duration, SystemTime};
///
/// use diesel_named_lock::job::JobOutcome;
///
/// let next = SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000);
/// let outcome = JobOutcome::<()>::NotDue { next: Some(next) };
/// assert_eq!(outcome.to_string(), "not run: not due before 2027-01-15T08:00:00Z, by the server's clock");
///
/// match outcome {
///     JobOutcome::Ran(()) => println!("done"),
///     JobOutcome::Busy(_) => println!("its lock is held"),
///     JobOutcome::NotDue { next: Some(_) } => println!("not due yet"),
///     JobOutcome::NotDue { next: None } => println!("never due again"),
/// }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use = "the closure may not have run"]
pub enum JobOutcome<T> {
    /// The closure ran in this call, alone to its end, and returned this value.
    Ran(T),
    /// Another session holds the job's lock, described as far as the server shows it. `None` if the lock was free again
    /// when the server was asked. The closure has not run. The other session runs the job, or is finding out whether it
    /// is due.
    ///
    /// **It may be running another key**, unless the job has [`lock_per_key`](crate::job::SingletonJob::lock_per_key)
    /// or [`wait_for_lock`](crate::job::SingletonJob::wait_for_lock).
    Busy(Option<SessionInfo>),
    /// The job is not due. The closure has not run.
    ///
    /// **That does not mean that it has succeeded.** It may be waiting for a retry, or it was given up and lacks
    /// [`fail_if_given_up`](crate::job::SingletonJob::fail_if_given_up).
    NotDue {
        /// When it is due next, by the server's clock. `None` if this key has succeeded or has had its last attempt.
        next: Option<SystemTime>,
    },
}

impl<T> fmt::Display for JobOutcome<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ran(_) => write!(f, "run"),
            Self::Busy(Some(holder)) => write!(f, "not run: its lock is held by {holder}"),
            Self::Busy(None) => write!(f, "not run: its lock was held by another session"),
            Self::NotDue { next: Some(next) } => {
                write!(f, "not run: not due before {}, by the server's clock", format_rfc3339_seconds(*next))
            }
            Self::NotDue { next: None } => {
                write!(f, "not run: this key is done (it has succeeded, or used up its attempts)")
            }
        }
    }
}

/// What a run is for. [`SingletonJob::run_with`](crate::job::SingletonJob::run_with) passes it to the closure.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobRun {
    /// The [period](crate::job::SingletonJob::once_per), if the job has periods. It has begun, by the server's clock.
    pub period: Option<Range<SystemTime>>,
    /// The [key](crate::job::SingletonJob::once_for), if the job has one.
    pub key: Option<String>,
    /// The number of this attempt for the period, key or interval, on all machines together. The first one is 1.
    ///
    /// For an interval, it stops at 2 until the ledger is upgraded.
    pub attempt: u64,
}

/// The last run of a job, as [`SingletonJob::status`](crate::job::SingletonJob::status) reads it. Its times are the
/// server's.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobStatus {
    /// The number of runs that were started, for the key that was requested or for the job. Once a job has periods,
    /// keys no longer add to it.
    pub runs: u64,
    /// When the last run started.
    pub started: SystemTime,
    /// The state of that run.
    pub state: JobState,
    /// The name of the host that it ran on, as that host reports it.
    pub host: String,
    /// The id of its process, on that host.
    pub process_id: u32,
    /// Its connection id, which `KILL` accepts while it runs.
    pub connection_id: ConnectionId,
    /// When the last successful run ended.
    ///
    /// A ledger that is not upgraded, and a process of an older release, record only the last run. This field and the
    /// next one miss such a run once another one of that kind has replaced it.
    pub last_success: Option<SystemTime>,
    /// The number of runs that failed or were abandoned since then.
    pub failures: u64,
    /// Whether the run failed or was abandoned, and was the last attempt for its period, key or interval.
    ///
    /// It stays true until the next run starts, or until [`make_due`](crate::job::SingletonJob::make_due). Older
    /// releases, and a ledger that is not upgraded, don't record a last attempt. Their runs are judged only by the
    /// options of the job whose status is read.
    pub given_up: bool,
}

/// The state of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum JobState {
    /// It has not ended, and its session holds the lock.
    Running,
    /// It has not ended, and its session does not hold the lock: its process or its session was killed, or its end
    /// could not be recorded. If only the session was killed, the closure may still run.
    Abandoned,
    /// The closure returned `Ok`.
    #[non_exhaustive]
    Succeeded {
        /// When it ended.
        ended: SystemTime,
    },
    /// The closure returned an error, panicked, lost its lock, or left a transaction open.
    #[non_exhaustive]
    Failed {
        /// When it ended.
        ended: SystemTime,
        /// The error's text, its first 1,000 characters.
        error: String,
    },
}

/// One row of the ledger, as [`read_ledger`](crate::job::read_ledger) returns it: the last run of a job, or of one of
/// its keys.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LedgerEntry {
    /// The name of the job, which is that of its lock.
    pub job: String,
    /// What the run was for ([`once_for`](crate::job::SingletonJob::once_for)). `None` for the job itself: its last
    /// period, or without periods its last run for any key.
    pub key: Option<String>,
    /// The run.
    pub status: JobStatus,
}
