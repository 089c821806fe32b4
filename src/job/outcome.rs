//! The outcome of a call, and the state of the last run in the ledger.

use std::{fmt, ops::Range, time::SystemTime};

use crate::{
    timestamp::format_time,
    value_types::{ConnectionId, SessionInfo},
};

/// The outcome of [`SingletonJob::run`](crate::job::SingletonJob::run). A job that is busy or not due is reported here
/// rather than as an error.
///
/// The `Display` text of an outcome is meant for logs. It says whether the closure has run, and if not, why.
///
/// ```
/// use diesel_named_lock::job::{JobOutcome, NotDueReason};
///
/// /// Returns whether a consumer may acknowledge the message for which it has called a job.
/// fn is_done(outcome: &JobOutcome<()>) -> bool {
///     match outcome {
///         JobOutcome::Ran(()) => true,
///         JobOutcome::Busy(_) => false,
///         JobOutcome::NotDue { reason, .. } => *reason == NotDueReason::Succeeded,
///     }
/// }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use = "the closure may not have run"]
#[expect(clippy::exhaustive_enums, reason = "the work has run here, is running elsewhere, or is not due")]
pub enum JobOutcome<T> {
    /// The closure ran in this call, had exclusive access until it finished, and returned this value.
    Ran(T),
    /// The closure has not run, because another session is doing the same work: the same key, period or interval, in
    /// the same database. That run may yet fail, or may just have failed. If the lock's holder is doing anything else,
    /// the call returns an error instead.
    ///
    /// A job without a ledger can't tell what the holder is doing, and is busy whenever its lock is held.
    ///
    /// The value describes the holder of the lock, as far as the server shows it. It is `None` if the lock had been
    /// released by the time the holder was looked up, or if the lookup failed.
    Busy(Option<SessionInfo>),
    /// The job is not due. The closure has not run.
    #[non_exhaustive]
    NotDue {
        /// Why the job is not due. Only [`Succeeded`](NotDueReason::Succeeded) means that the work is done.
        reason: NotDueReason,
        /// When the job is due next, according to the server's clock. `None` for a key that has succeeded or is given
        /// up.
        next: Option<SystemTime>,
    },
}

/// Why a job is [not due](JobOutcome::NotDue) for its key, period or interval.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum NotDueReason {
    /// A run has succeeded, or [`mark_done`](crate::job::SingletonJob::mark_done) has recorded a success.
    Succeeded,
    /// The last run has failed or was abandoned, and its retry is not due yet. If the next period begins first, that
    /// period runs instead.
    AwaitingRetry,
    /// The last allowed attempt has failed or was abandoned. A job with
    /// [`fail_if_given_up`](crate::job::SingletonJob::fail_if_given_up) returns an error instead.
    GivenUp,
}

impl fmt::Display for NotDueReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Succeeded => "it has already succeeded",
            Self::AwaitingRetry => "its last run has not succeeded, and it is waiting for a retry",
            Self::GivenUp => "its last run has not succeeded, and it is given up",
        })
    }
}

impl<T> fmt::Display for JobOutcome<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ran(_) => write!(f, "run"),
            Self::Busy(Some(holder)) => write!(f, "not run: its lock is held by {holder}"),
            Self::Busy(None) => write!(f, "not run: its lock was held by another session"),
            Self::NotDue { reason, next: Some(next) } => {
                write!(f, "not run: not due before {}, by the server's clock: {reason}", format_time(*next))
            }
            Self::NotDue { reason, next: None } => write!(f, "not run for this key: {reason}"),
        }
    }
}

/// Describes a run: which period or key it is for, and which attempt it is.
/// [`SingletonJob::run_with`](crate::job::SingletonJob::run_with) passes this value to the closure.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobRun {
    /// The [period](crate::job::SingletonJob::once_per) that the run is for, if the job has periods. The period has
    /// already begun according to the server's clock, but is not over. So a report should cover the period before
    /// `period.start`.
    pub period: Option<Range<SystemTime>>,
    /// The [key](crate::job::SingletonJob::once_for), if the job has one.
    pub key: Option<String>,
    /// The attempt number. It is 1 for the first run for a period, key or interval, and increases with each retry.
    /// Attempts are counted across all machines.
    pub attempt: u64,
}

/// The last run of a job, as returned by [`SingletonJob::status`](crate::job::SingletonJob::status). All times come
/// from the server's clock.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobStatus {
    /// The number of runs that were started for the requested key, or for the whole job if no key was requested. Once
    /// a job has periods, the runs of its keys no longer add to the job's count.
    pub runs: u64,
    /// The [period](crate::job::SingletonJob::once_per) of the last run, if that run was for a period and the ledger
    /// has recorded which. To repair that run, pass `period.start` to
    /// [`for_period`](crate::job::SingletonJob::for_period).
    pub period: Option<Range<SystemTime>>,
    /// When the last run started.
    pub started: SystemTime,
    /// The state of the last run.
    pub state: JobState,
    /// The name of the host that started the run, as that host reports it.
    pub host: String,
    /// The id of the process that started the run, on `host`.
    pub process_id: u32,
    /// The connection id of the run's session. You can pass it to `KILL` while the run is in progress.
    pub connection_id: ConnectionId,
    /// When the last successful run ended.
    ///
    /// Of consecutive runs that were stored without the columns of the ledger's upgrade, `last_success` and `failures`
    /// include only the last, because the ledger has no record of how the others ended.
    pub last_success: Option<SystemTime>,
    /// The number of runs that failed or were abandoned since the last successful run.
    pub failures: u64,
    /// Whether the job is *given up*. This means that the run failed or was abandoned, and that no further attempt is
    /// allowed for the same period, key or interval.
    ///
    /// `given_up` stays true until the next run starts, or until you call
    /// [`make_due`](crate::job::SingletonJob::make_due) or [`mark_done`](crate::job::SingletonJob::mark_done).
    ///
    /// If the stored run does not show whether it was the last attempt, `given_up` depends only on the options of the
    /// job on which you call `status`.
    pub given_up: bool,
    /// Whether the job is given up because the run had [committed a part of its
    /// work](crate::docs::jobs#a-partly-committed-run). [Check the data](crate::docs::jobs#repairing-a-run) before you
    /// retry such a run.
    pub committed_early: bool,
    /// Whether the run has succeeded or is in progress, and [`allow_repeat`](crate::job::SingletonJob::allow_repeat)
    /// has made its work due again. This stays true until the next run starts, the run's period ends, or you call
    /// [`mark_done`](crate::job::SingletonJob::mark_done).
    pub repeat_pending: bool,
    /// Whether this is a key that was made due after a failure, and has not succeeded since.
    pub(super) has_waived_failure: bool,
}

/// The state of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum JobState {
    /// The run has not ended, and its session holds the lock.
    Running,
    /// The ledger shows no end for the run, but its session no longer holds the lock. Either its process or its session
    /// was killed, or its end could not be recorded. If only the session was killed, the closure may still be running.
    Abandoned,
    /// The closure returned `Ok`, or [`mark_done`](crate::job::SingletonJob::mark_done) has recorded a success.
    #[non_exhaustive]
    Succeeded {
        /// When the run ended.
        ended: SystemTime,
    },
    /// The closure returned an error, panicked, released its lock with raw SQL, or left a transaction open. A run whose
    /// session has ended is [`Abandoned`](Self::Abandoned) instead.
    #[non_exhaustive]
    Failed {
        /// When the run ended.
        ended: SystemTime,
        /// The first 1,000 characters of the error's text, without the passwords and the query values of URLs.
        error: String,
    },
}

/// One row of the ledger, as [`read_ledger`](crate::job::read_ledger) returns it: the last run of a job, or of one of
/// its keys.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LedgerEntry {
    /// The name of the job, which by default is also the name of its lock.
    pub job: String,
    /// The [key](crate::job::SingletonJob::once_for) of the run, or `None` in the entry for the job as a whole. The
    /// entry for the whole job shows the job's last period. If the job has no periods, that entry shows the last run
    /// for any key.
    pub key: Option<String>,
    /// The last run of the job or key.
    pub status: JobStatus,
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::{JobOutcome, NotDueReason::*};

    #[test]
    fn the_text_of_not_due_says_why_and_until_when() {
        let text = |reason, next| JobOutcome::<()>::NotDue { reason, next }.to_string();
        assert_eq!(
            text(Succeeded, Some(UNIX_EPOCH + Duration::from_secs(1_800_000_000))),
            "not run: not due before 2027-01-15T08:00:00Z, by the server's clock: it has already succeeded"
        );
        assert_eq!(text(GivenUp, None), "not run for this key: its last run has not succeeded, and it is given up");
    }
}
