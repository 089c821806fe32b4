//! Decides whether a job has missed work that someone should look at.

use std::{
    fmt,
    ops::Range,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use crate::{
    driver::{Driver, retry::Failed},
    job::{
        JobError, JobStatus, LedgerEntry, SingletonJob, ledger,
        report::{check_the_data, subject},
    },
};

/// A reason why a job needs attention, as [`SingletonJob::alarms`] returns it.
///
/// The `Display` text is a clause without the job's name, such as `key "acme" was given up`.
///
/// Every variant may gain fields, so end each pattern with `..`, as in `Alarm::NeverRan { .. }`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Alarm {
    /// The ledger has no run of the job. Either nothing calls the job, or the name or the database is wrong.
    #[non_exhaustive]
    NeverRan,
    /// The job has not succeeded within the limit.
    #[non_exhaustive]
    NoRecentSuccess,
    /// The job's last run is [given up](JobStatus::given_up), because it was the last allowed attempt.
    #[non_exhaustive]
    GivenUp {
        /// The period of that run, if the job has periods.
        period: Option<Range<SystemTime>>,
    },
    /// The job's last run is given up, because it has [committed a part of its work](JobStatus::committed_early).
    #[non_exhaustive]
    CommittedEarly {
        /// The period of that run, if the job has periods.
        period: Option<Range<SystemTime>>,
    },
    /// A key is [given up](JobStatus::given_up), for either reason.
    #[non_exhaustive]
    KeyGivenUp {
        /// The key.
        key: String,
        /// The key's last run.
        status: JobStatus,
    },
    /// A key has failed or was abandoned, and has not succeeded within the limit, or since it was made due.
    #[non_exhaustive]
    KeyFailing {
        /// The key.
        key: String,
        /// The key's last run, which may be a retry that is in progress.
        status: JobStatus,
    },
}

const COMMITTED_EARLY: &str = "was given up, and may be partly committed";

impl fmt::Display for Alarm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NeverRan => write!(f, "it never ran"),
            Self::NoRecentSuccess => write!(f, "it has no recent success"),
            Self::GivenUp { period } => write!(f, "{} was given up", last_run(period)),
            Self::CommittedEarly { period } => {
                write!(f, "{} {COMMITTED_EARLY}; {}", last_run(period), check_the_data(false, period))
            }
            Self::KeyGivenUp { key, status } if status.committed_early => {
                write!(f, "key {key:?} {COMMITTED_EARLY}; {}", check_the_data(true, &None))
            }
            Self::KeyGivenUp { key, .. } => write!(f, "key {key:?} was given up"),
            Self::KeyFailing { key, status } if status.has_waived_failure => {
                write!(f, "key {key:?} was made due, but has not succeeded yet; run the job for that key")
            }
            Self::KeyFailing { key, status } => {
                write!(f, "key {key:?} has no recent success (failed or abandoned runs: {})", status.failures)
            }
        }
    }
}

fn last_run(period: &Option<Range<SystemTime>>) -> String {
    if period.is_some() { subject(&None, period) } else { "its last run".to_owned() }
}

/// A job's alarms, with the facts from which the job itself was judged.
#[derive(Debug)]
#[cfg_attr(not(feature = "cli"), expect(dead_code, reason = "only the program reports the facts"))]
pub struct Health {
    pub alarms: Vec<Alarm>,
    pub last_run: Option<JobStatus>,
    /// The time of the server's clock.
    pub now: SystemTime,
}

impl SingletonJob {
    pub(super) async fn find_health<D: Driver<C>, C>(&self, conn: &mut C, limit: Duration) -> Result<Health, JobError> {
        self.check_values()?;
        let now = ledger::server_time::<D, C>(conn).await;
        let now = now.map_err(|error| self.read_error::<D, C>(conn, Failed { number: None, error }))?;
        let earliest = now.checked_sub(limit).unwrap_or(UNIX_EPOCH);
        let last_run = self.last_run::<D, C>(conn).await?;
        let of_job = match &last_run {
            None => Some(Alarm::NeverRan),
            Some(status) if status.committed_early => Some(Alarm::CommittedEarly { period: status.period.clone() }),
            Some(status) if status.given_up => Some(Alarm::GivenUp { period: status.period.clone() }),
            Some(status) => (status.last_success < Some(earliest)).then_some(Alarm::NoRecentSuccess),
        };
        let keys = self.find_unsuccessful_keys::<D, C>(conn).await?;
        let of_keys = keys.into_iter().filter_map(|entry| key_alarm(entry, earliest));
        Ok(Health { alarms: of_job.into_iter().chain(of_keys).collect(), last_run, now })
    }
}

/// Judges a key whose last run has not succeeded. `earliest` is the earliest time that is within the limit.
fn key_alarm(LedgerEntry { key, status, .. }: LedgerEntry, earliest: SystemTime) -> Option<Alarm> {
    let key = key?;
    if status.given_up {
        return Some(Alarm::KeyGivenUp { key, status });
    }
    let is_overdue = match status.failures {
        0 => false,
        // Leave time for a retry.
        1 => status.started < earliest,
        // The ledger stores only the last run, so the first failure may be of any age. If we waited for the last run to
        // get old, a key that is retried more often than the limit would never be reported.
        _ => true,
    };
    // A waiver erases the flag that shows whether the key was given up. Nothing may ever call the job for that key
    // again, so the alarm must last.
    let is_failing = status.has_waived_failure || is_overdue && status.last_success < Some(earliest);
    is_failing.then_some(Alarm::KeyFailing { key, status })
}
