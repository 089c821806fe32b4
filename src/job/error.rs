//! The error of a job.

use std::{
    ops::Range,
    time::{Duration, SystemTime},
};

use jiff::fmt::friendly::SpanPrinter;

use super::report::{check_the_data, check_the_data_and_code, for_this_run, given_up, subject};
use crate::{
    driver::retry::Failed,
    error::{NamedLockError, recover, text::held_by},
    guide::Guide,
    name::{LockName, text::excerpt},
    nesting::Origin,
    timestamp::format_time,
    value_types::SessionInfo,
};

type Diesel = diesel::result::Error;

pub(super) const MAX_KEY_BYTES: usize = 255;

/// The advice for a missing ledger. It names the SQL, because a migration that is already recorded does not run again.
const CREATE_LEDGER: &str = "select the right database; if the table is missing, run this crate's \
                             `migrations/00000000000002-namedlock_create_named_lock_ledger/up.sql` (in an empty \
                             ledger, every job and key is due)";

/// An error of a [`SingletonJob`](crate::job::SingletonJob). The message names the job, and says what happened and what
/// to do.
///
/// | Has the closure run? | Variants |
/// |---|---|
/// | **No** | [`InvalidInterval`](Self::InvalidInterval), [`InvalidRetryTime`](Self::InvalidRetryTime), [`InvalidKey`](Self::InvalidKey), [`NoLedger`](Self::NoLedger), [`Ledger`](Self::Ledger), [`InvalidOptions`](Self::InvalidOptions), [`OutdatedLedger`](Self::OutdatedLedger), [`OtherKeyRunning`](Self::OtherKeyRunning), [`OtherWorkRunning`](Self::OtherWorkRunning), [`TwoSchedules`](Self::TwoSchedules), [`GivenUp`](Self::GivenUp), [`AlreadySucceeded`](Self::AlreadySucceeded), [`RunInProgress`](Self::RunInProgress), [`NoKey`](Self::NoKey), [`NoSchedule`](Self::NoSchedule), [`OtherSchedule`](Self::OtherSchedule), [`PeriodOver`](Self::PeriodOver), [`UnknownPeriod`](Self::UnknownPeriod) |
/// | **Yes**, but the run's result could not be recorded | [`NotRecorded`](Self::NotRecorded), [`CommitFailed`](Self::CommitFailed) |
/// | **Yes**, and it has failed after a part of its work was committed | [`CommittedEarly`](Self::CommittedEarly) |
/// | It depends on the inner error | [`Lock`](Self::Lock) |
///
/// You can use a job in a function that returns Diesel's error. Like a [`NamedLockError`], the `JobError` is then
/// wrapped in a [`QueryBuilderError`](diesel::result::Error::QueryBuilderError). Converting Diesel's error to a
/// `JobError`, for example with `?`, recovers the original error:
///
/// ```no_run
/// use diesel::{prelude::*, r2d2::{ConnectionManager, PooledConnection}};
/// use diesel_named_lock::job::{JobError, JobOutcome, SingletonJob};
/// # fn archive_old_carts(_: &mut MysqlConnection) -> QueryResult<usize> { todo!() }
///
/// fn clean_up(conn: &mut PooledConnection<ConnectionManager<MysqlConnection>>) -> QueryResult<JobOutcome<usize>> {
///     SingletonJob::new("shop:clean-up")?.once_for("2026-11-24").run_transaction(conn, |conn| archive_old_carts(conn))
/// }
///
/// fn needs_the_migration(error: diesel::result::Error) -> bool {
///     matches!(JobError::from(error), JobError::NoLedger { .. })
/// }
/// ```
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JobError {
    /// An error of the job's lock. [`NamedLockError::work_ran`] tells you whether the closure has run. If the closure's
    /// error type is `JobError`, this variant may also hold an error that the closure returned.
    #[error(transparent)]
    Lock(#[from] NamedLockError),

    /// The interval is zero or too long. No I/O took place.
    #[error(
        "job `{job}` has not run: invalid interval {given:?}: must be greater than zero and at most 1000 years",
        job = .job.escaped()
    )]
    #[non_exhaustive]
    InvalidInterval {
        /// The job.
        job: LockName,
        /// The interval as given.
        given: Duration,
    },

    /// The time that was passed to `retry_abandoned_after` is too long. No I/O took place.
    #[error(
        "job `{job}` has not run: invalid time {given:?} for `retry_abandoned_after`: must be at most 1000 years",
        job = .job.escaped()
    )]
    #[non_exhaustive]
    InvalidRetryTime {
        /// The job.
        job: LockName,
        /// The time as given.
        given: Duration,
    },

    /// The key is empty, or too long for the ledger. No I/O took place.
    #[error(
        "job `{job}` has not run: key {:?} has {} bytes: must be from 1 to {max}{}",
        excerpt(.key),
        .key.len(),
        if key.is_empty() { "" } else { "; shorten it, for example with `LockName::hashed`" },
        max = MAX_KEY_BYTES,
        job = .job.escaped()
    )]
    #[non_exhaustive]
    InvalidKey {
        /// The job.
        job: LockName,
        /// The key as given.
        key: String,
    },

    /// The ledger table does not exist, the account may not read it, or the connection has no current database. The
    /// closure has not run.
    #[error(
        "job `{job}` has not run: the connection has no database, or that has no table `named_lock_ledger` that this \
         account may see; {CREATE_LEDGER}; grant `SELECT, INSERT, UPDATE ON named_lock_ledger`",
        job = .job.escaped()
    )]
    #[non_exhaustive]
    NoLedger {
        /// The job.
        job: LockName,
        /// The server's error.
        source: Diesel,
    },

    /// The ledger could not be read, or the start of the run could not be written to it. The closure has not run.
    ///
    /// This error is also returned if the open transaction of a session without autocommit could not be committed. The
    /// server may have rolled back that transaction.
    ///
    /// If the connection broke while the start was being written, the ledger may show an abandoned run.
    #[error("job `{job}` has not run: its ledger can't be read or written: {source}", job = .job.escaped())]
    #[non_exhaustive]
    Ledger {
        /// The job.
        job: LockName,
        /// Diesel's error.
        r#source: Diesel,
        /// Whether the cause was a lost connection, an interrupt, a conflict with another transaction, or a read-only
        /// server.
        is_transient: bool,
        #[doc(hidden)]
        origin: Origin,
    },

    /// The closure has run and returned `Ok`, but the server did not confirm that the end of the run was written to the
    /// ledger. If the write was lost, the ledger shows the run as abandoned, and by default the job is immediately due
    /// again. Call [`status`](super::SingletonJob::status) to find out whether the end was recorded.
    ///
    /// [`run_transaction`](super::SingletonJob::run_transaction) avoids this error for work that consists of SQL.
    ///
    /// With autocommit off, the closure's uncommitted writes may have been rolled back, because they are committed
    /// together with the end of the run.
    ///
    /// If the work is complete, call [`mark_done`](super::SingletonJob::mark_done) for the run's key or
    /// [period](super::SingletonJob::for_period), to keep the job from running again. That call changes nothing if the
    /// end was recorded after all.
    ///
    /// This error can occur if the connection breaks. It also occurs if the closure leaves the session in one of these
    /// states, in which the end of the run can't be recorded:
    ///
    /// * `LOCK TABLES` is still in effect.
    /// * An XA transaction has ended but is not committed.
    /// * The transaction or the session is `READ ONLY`.
    /// * The current database was changed with `USE`.
    /// * `pseudo_thread_id` was changed, so the session is no longer recognised as the one that ran the job.
    /// * The server has rolled back a transaction that raw SQL began. The closure's writes in that transaction are
    ///   lost.
    #[error(
        "job `{job}` has run and succeeded{}, but its ledger did not confirm that: {source}; the job may run again; \
         check the data, and only if its work is stored, call `mark_done`{}",
        if key.is_some() || period.is_some() { format!(" for {}", subject(.key, .period)) } else { String::new() },
        if key.is_none() && period.is_none() {
            ", unless its status shows the success or a later run".to_owned()
        } else {
            for_this_run(key.is_some(), .period)
        },
        job = .job.escaped()
    )]
    #[non_exhaustive]
    NotRecorded {
        /// The job.
        job: LockName,
        /// The job's key, if it has one.
        key: Option<String>,
        /// The period of the run, if the job has periods.
        period: Option<Range<SystemTime>>,
        /// Diesel's error. It is [`NotFound`](diesel::result::Error::NotFound) if the ledger row of this run has been
        /// deleted, or now belongs to another run.
        r#source: Diesel,
    },

    /// The closure of [`run_transaction`](super::SingletonJob::run_transaction) has returned `Ok`, but its transaction
    /// was rolled back, or the server did not confirm the commit. It is safe to call the job again, because the ledger
    /// shows what was stored. If nothing was, the run counts as an attempt, so the job's options for retries apply.
    ///
    /// For example, this error occurs if the connection breaks during the commit, if a cluster rejects the commit, or
    /// if the closure has ignored an error that ends the transaction, such as a deadlock.
    #[error(
        "job `{job}` has run, but its commit failed or was not confirmed: {source}; call the job again, which repeats \
         the work only if it was not stored",
        job = .job.escaped()
    )]
    #[non_exhaustive]
    CommitFailed {
        /// The job.
        job: LockName,
        /// Diesel's error.
        r#source: Diesel,
    },

    /// A run of [`run_transaction`](super::SingletonJob::run_transaction) has failed, but [a part of its work may be
    /// stored](crate::docs::jobs#a-partly-committed-run), for example because `TRUNCATE` or a procedure has committed,
    /// or because a MyISAM table can't roll back. A retry could repeat that part, so the run's period, key or interval
    /// is given up until you [repair it](crate::docs::jobs#repairing-a-run).
    ///
    /// This error replaces the closure's own error.
    #[error(
        "job `{job}` has failed: {cause}; {}; {}",
        given_up(.key, .period, 1, true),
        check_the_data_and_code(.key.is_some(), .period),
        job = .job.escaped()
    )]
    #[non_exhaustive]
    CommittedEarly {
        /// The job.
        job: LockName,
        /// The job's key, if it has one.
        key: Option<String>,
        /// The period of the run, if the job has periods.
        period: Option<Range<SystemTime>>,
        /// The text of the error with which the run has failed.
        cause: String,
    },

    /// [`make_due`](super::SingletonJob::make_due) has changed nothing, because the key, period or interval has
    /// succeeded or is marked as done. For example, somebody else has already repaired the failure. Code that retries
    /// failed work can treat this error as the confirmation that the work is done.
    #[error(
        "job `{job}` was not changed: {} has already succeeded, {}{}",
        subject(.key, .period),
        if *repeat_pending {
            "and a repeat is pending; to cancel the repeat, call `mark_done`"
        } else {
            "so it needs no retry; only if you want its work done twice, call `allow_repeat`"
        },
        for_this_run(.key.is_some(), .period),
        job = .job.escaped()
    )]
    #[non_exhaustive]
    AlreadySucceeded {
        /// The job.
        job: LockName,
        /// The job's key, if it has one.
        key: Option<String>,
        /// The period that has succeeded, if the job has periods.
        period: Option<Range<SystemTime>>,
        /// Whether somebody has [asked for a repeat](super::JobStatus::repeat_pending), which the next call runs.
        repeat_pending: bool,
    },

    /// A repair, such as [`make_due`](super::SingletonJob::make_due) or [`mark_done`](super::SingletonJob::mark_done),
    /// has changed nothing, because a run is in progress.
    #[error(
        "job `{job}` was not changed: {} is running in {session}; try again when that run has ended{}",
        subject(.key, &None),
        .origin.warning(),
        job = .job.escaped()
    )]
    #[non_exhaustive]
    RunInProgress {
        /// The job.
        job: LockName,
        /// The job's key, if it has one.
        key: Option<String>,
        /// The session of the run.
        session: Box<SessionInfo>,
        #[doc(hidden)]
        origin: Origin,
    },

    /// [`make_due`](super::SingletonJob::make_due) or [`allow_repeat`](super::SingletonJob::allow_repeat) has changed
    /// nothing, because the call concerns neither a key nor a period, although the job's last run was for a key.
    #[error(
        "job `{job}` was not changed: it has run for keys, and the call names none; add `once_for` with the key that \
         needs the repair; work without a key becomes due without a repair",
        job = .job.escaped()
    )]
    #[non_exhaustive]
    NoKey {
        /// The job.
        job: LockName,
    },

    /// A repair has changed nothing, because it needs the job's schedule or key, which neither the job's options nor
    /// the ledger show. For example, the job has never run, or has run only for keys.
    #[error(
        "job `{job}` was not changed: the ledger has no period of it; for one of its keys, add `once_for`; otherwise \
         check the job's name and the database, then give the job its schedule, such as `once_per`",
        job = .job.escaped()
    )]
    #[non_exhaustive]
    NoSchedule {
        /// The job.
        job: LockName,
    },

    /// [`mark_done`](super::SingletonJob::mark_done) has changed nothing, because the job's `once_per` or `offset`
    /// differs from that of its last period. A success under another schedule could make the job skip a period.
    ///
    /// To settle a run that has failed, leave out both options, even if you have changed the schedule since. To skip
    /// the current period of a new schedule, [rename the job](crate::docs::jobs#renaming-a-job).
    #[error(
        "job `{job}` was not changed: its last run had another schedule, with periods of {} and an offset of {}; to \
         settle that run or keep its schedule, leave out `once_per` and `offset`; to skip a new schedule's current \
         period, rename the job; see {}",
        SpanPrinter::new().unsigned_duration_to_string(.period),
        SpanPrinter::new().unsigned_duration_to_string(.offset),
        Guide("jobs.md#renaming-a-job"),
        job = .job.escaped()
    )]
    #[non_exhaustive]
    OtherSchedule {
        /// The job.
        job: LockName,
        /// The length of the periods that the ledger shows.
        period: Duration,
        /// The offset of those periods.
        offset: Duration,
    },

    /// A repair has changed nothing, because the period that you [named](super::SingletonJob::for_period) is over. The
    /// job won't run for that period again. The ledger keeps only the last period, so it may not show that somebody
    /// else has repaired this one. Check the data, and run a [backfill](crate::docs::jobs#backfills) only if the
    /// work is missing.
    #[error(
        "job `{job}` was not changed: period {} is over, and won't run again; the ledger may no longer know whether its \
         work was done, so check the data, and run a backfill only if the work is missing; see {}",
        format_time(*.start),
        Guide("jobs.md#backfills"),
        job = .job.escaped()
    )]
    #[non_exhaustive]
    PeriodOver {
        /// The job.
        job: LockName,
        /// The start of the period, as given.
        start: SystemTime,
    },

    /// A repair has changed nothing, because the time that you gave to [`for_period`](super::SingletonJob::for_period)
    /// lies in the future, or is not the start of a period.
    #[error(
        "job `{job}` was not changed: none of its periods has begun at {}; name a period by its start, which is {} for \
         the current one",
        format_time(*.start),
        format_time(*.current),
        job = .job.escaped()
    )]
    #[non_exhaustive]
    UnknownPeriod {
        /// The job.
        job: LockName,
        /// The time as given.
        start: SystemTime,
        /// The start of the current period, by the server's clock.
        current: SystemTime,
    },

    /// A period, an offset or a limit of retries is invalid, or two options conflict. No I/O took place.
    #[error("job `{job}` has not run: {reason}", job = .job.escaped())]
    #[non_exhaustive]
    InvalidOptions {
        /// The job.
        job: LockName,
        /// What is wrong.
        reason: String,
    },

    /// The ledger table lacks the columns that this crate's migrations add to it. No job that needs the ledger can run
    /// until the table is upgraded. The closure has not run.
    #[error(
        "job `{job}` has not run: the table `named_lock_ledger` needs an upgrade, which keeps all rows; run this \
         crate's migration `00000000000004-namedlock_upgrade_named_lock_ledger` \
         (`diesel_named_lock::migration::MIGRATIONS`, feature `migrations`, or the SQL in its folder `migrations/`), \
         or `named-lock init --apply` if that migration is already recorded",
        job = .job.escaped()
    )]
    #[non_exhaustive]
    OutdatedLedger {
        /// The job.
        job: LockName,
    },

    /// The key still has to be run, but the job's lock could not be acquired in time, and its holder is not running
    /// this key. For example, the holder is running another key, a period, or the same job in another database. The
    /// closure has not run.
    #[error(
        "job `{job}` has not run for key {:?}: its lock is busy with {}{}; call it again{}",
        excerpt(.key),
        if *is_scheduled_run { "its scheduled run" } else { "other work" },
        held_by(.holder),
        match (is_scheduled_run, may_be_other_database) {
            (true, _) => " when that run has ended, or wait longer for the lock",
            (_, true) => ", wait longer for the lock, or use a lock per key and per database on all machines",
            _ => ", wait longer for the lock, or use a lock per key on all machines",
        },
        job = .job.escaped()
    )]
    #[non_exhaustive]
    OtherKeyRunning {
        /// The job.
        job: LockName,
        /// The key that has not run.
        key: String,
        /// The session that holds the lock, or `None` if the lock had just been released.
        holder: Option<Box<SessionInfo>>,
        /// Whether the holder is running the job for a period or an interval. No key can start during such a run, even
        /// with [`lock_per_key`](super::SingletonJob::lock_per_key).
        is_scheduled_run: bool,
        /// Whether the holder may be running the job in another database, which
        /// [`per_database`](super::SingletonJob::per_database) would allow at the same time.
        may_be_other_database: bool,
        #[doc(hidden)]
        origin: Origin,
    },

    /// The job is due for its period or interval, but its lock could not be acquired in time, and the holder is not
    /// doing that work. For example, the holder is running a backfill, the previous period, or the same job in another
    /// database. The closure has not run.
    #[error(
        "job `{job}` is due but has not run: its lock is busy with other work, such as a key{}{}; call it again{}",
        if *may_be_other_database { ", an earlier period or another database" } else { " or an earlier period" },
        held_by(.holder),
        if *may_be_other_database {
            ", wait longer for the lock, or use a lock per database on all machines"
        } else {
            " when that work has ended, or wait longer for the lock"
        },
        job = .job.escaped()
    )]
    #[non_exhaustive]
    OtherWorkRunning {
        /// The job.
        job: LockName,
        /// The session that holds the lock, or `None` if the lock had just been released.
        holder: Option<Box<SessionInfo>>,
        /// Whether the holder may be running the job in another database, which
        /// [`per_database`](super::SingletonJob::per_database) would allow at the same time.
        may_be_other_database: bool,
        #[doc(hidden)]
        origin: Origin,
    },

    /// The job is not due, but only because a schedule with shorter periods has recently run under the same name. As
    /// long as both schedules are in use, this one may never run. The closure has not run.
    ///
    /// If you have replaced the shorter schedule, this error ends within two of its periods after its last run.
    #[error(
        "job `{job}` has not run: a schedule with periods of {} uses the same name, and its runs count for this one; \
         give each schedule its own name; if you have replaced that schedule, this error ends within two of its periods",
        SpanPrinter::new().unsigned_duration_to_string(.other),
        job = .job.escaped()
    )]
    #[non_exhaustive]
    TwoSchedules {
        /// The job.
        job: LockName,
        /// The length of the other schedule's periods.
        other: Duration,
    },

    /// The job is given up: all the attempts that are allowed for its current period, key or interval have been made
    /// without success. The closure has not run in this call.
    ///
    /// A job without [`fail_if_given_up`](super::SingletonJob::fail_if_given_up) returns
    /// [`NotDue`](super::JobOutcome::NotDue) instead, and logs the error at `warn` level. But every job returns this
    /// error after a run that has [committed a part of its work](crate::docs::jobs#a-partly-committed-run).
    #[error(
        "job `{job}` has not run: {}{}{}",
        .next.map_or_else(String::new, |next| format!("not due before {}, by the server's clock: ", format_time(next))),
        given_up(.key, .period, *.attempts, *.committed_early),
        if *.committed_early {
            format!("; {}", check_the_data_and_code(.key.is_some(), .period))
        } else if *.rolled_back {
            "; fix the cause, then allow more attempts, or call `make_due`".to_owned()
                + &for_this_run(.key.is_some(), .period)
        } else {
            format!(", but its work may be done; {}", check_the_data(.key.is_some(), .period))
        },
        job = .job.escaped()
    )]
    #[non_exhaustive]
    GivenUp {
        /// The job.
        job: LockName,
        /// The job's key, if it has one.
        key: Option<String>,
        /// The period that is given up, if the job has periods.
        period: Option<Range<SystemTime>>,
        /// The number of runs that failed or were abandoned.
        attempts: u64,
        /// When the job is due again for its next period or interval, by the server's clock. `None` for a key.
        next: Option<SystemTime>,
        /// Whether the last run has committed a part of its work.
        committed_early: bool,
        /// Whether the last run has failed in `run_transaction`, and the server has shown no write that outlasted the
        /// rollback. Otherwise the work may be done, in part or in full, so [check the
        /// data](crate::docs::jobs#repairing-a-run) before you retry it.
        rolled_back: bool,
    },
}

impl JobError {
    /// Returns whether the closure has run, or may have run. This is true for [`NotRecorded`](Self::NotRecorded),
    /// [`CommitFailed`](Self::CommitFailed) and [`CommittedEarly`](Self::CommittedEarly). For [`Lock`](Self::Lock), it
    /// is the result of [`NamedLockError::work_ran`].
    ///
    /// It is also true for a transient error of a nested job or section, once the closure around it has ended.
    ///
    /// ```
    /// # use diesel_named_lock::job::SingletonJob;
    /// let error = SingletonJob::new("").unwrap_err();
    /// assert!(!error.work_ran() && !error.is_transient());
    /// ```
    #[must_use]
    pub fn work_ran(&self) -> bool {
        match self {
            Self::Lock(error) => error.work_ran(),
            Self::NotRecorded { .. } | Self::CommitFailed { .. } | Self::CommittedEarly { .. } => true,
            _ => self.origin().is_some_and(Origin::has_ended),
        }
    }

    /// Returns `true` if the closure has not run and the same call may succeed later or on another connection.
    ///
    /// Transient errors are [`OtherKeyRunning`](Self::OtherKeyRunning), [`OtherWorkRunning`](Self::OtherWorkRunning),
    /// [`RunInProgress`](Self::RunInProgress), some cases of [`Ledger`](Self::Ledger), and the lock errors for which
    /// [`NamedLockError::is_transient`] is true. An error of a nested job is transient only until the closure
    /// around it has ended.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Lock(error) => error.is_transient(),
            _ => self.origin().is_some_and(|origin| !origin.has_ended()),
        }
    }

    /// Returns `None` unless the error is of a transient kind.
    fn origin(&self) -> Option<&Origin> {
        match self {
            Self::OtherKeyRunning { origin, .. }
            | Self::OtherWorkRunning { origin, .. }
            | Self::RunInProgress { origin, .. }
            | Self::Ledger { is_transient: true, origin, .. } => Some(origin),
            _ => None,
        }
    }
}

/// Lets you use `?` on Diesel's errors in the closure. If Diesel's error wraps an error of this crate, the original
/// error is recovered.
impl From<Diesel> for JobError {
    fn from(error: Diesel) -> Self {
        recover(error, |error| Self::Lock(error.into()))
    }
}

/// Lets you run a job in a function that returns Diesel's error. See the example at [`JobError`].
impl From<JobError> for Diesel {
    fn from(error: JobError) -> Self {
        match error {
            JobError::Lock(error) => error.into(),
            error => Self::QueryBuilderError(Box::new(error)),
        }
    }
}

/// The error of [`read_ledger`](crate::job::read_ledger).
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LedgerError {
    /// The ledger table does not exist, the account may not read it, or the connection has no current database.
    #[error(
        "the connection has no database, or that has no table `named_lock_ledger` that this account may see; \
         {CREATE_LEDGER}; grant `SELECT ON named_lock_ledger`"
    )]
    #[non_exhaustive]
    NoTable {
        /// The server's error.
        source: Diesel,
    },

    /// Any other error of Diesel or the server.
    #[error("the ledger of jobs can't be read: {0}")]
    Database(Diesel),
}

impl From<Failed> for LedgerError {
    fn from(failed: Failed) -> Self {
        match failed.is_missing_table() {
            true => Self::NoTable { source: failed.error },
            false => Self::Database(failed.error),
        }
    }
}

impl From<JobError> for LedgerError {
    fn from(error: JobError) -> Self {
        match error {
            JobError::NoLedger { source, .. } => Self::NoTable { source },
            JobError::Ledger { source, .. } => Self::Database(source),
            error => Self::Database(error.into()),
        }
    }
}
