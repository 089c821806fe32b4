//! Runs a section either with this crate or with hand-written locking, which may be deliberately wrong.

use std::time::Duration;

use clap::ValueEnum;
use diesel::r2d2::PooledConnection;
use diesel_named_lock::{NamedLock, NamedLockError, pool::NamedLockPool};

use crate::{by_hand, guards, history::Outcome, manager::Manager, subject::Subject, workload::Guarded};

pub type Conn = PooledConnection<Manager>;
pub type Locks = NamedLockPool<Manager>;

/// The API through which a section gets its connection and its lock.
pub enum SectionMode<'p> {
    Closure(&'p mut Conn),
    /// A closure runs on a connection from the `NamedLockPool`. The previous section may hand that connection over with
    /// the lock still held.
    PoolClosure(&'p Locks),
    Guard(Conn, Guarded),
    PoolGuard(&'p Locks, Guarded),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Locking {
    /// Uses this crate.
    Ours,
    /// Uses hand-written SQL, which is correct as long as no statement or session is killed.
    ByHand,
    /// Skips the release, so the connection returns to its pool with the lock still held.
    ReleaseSkipped,
    /// Releases before the commit, so the next holder can miss the update.
    ReleasedBeforeCommit,
    /// Assumes that the lock is not held after an acquire or a release has failed, and doesn't release it.
    NoReleaseAfterError,
    /// Kills the session when a release is interrupted, instead of retrying the release.
    KilledWhenInterrupted,
    /// Ignores the result of `GET_LOCK`.
    ResponsesIgnored,
    /// Admits one more holder than there are permits.
    OnePermitTooMany,
    /// Keeps the turnstile (the lock on which waiters queue) when the wait for a permit times out.
    TurnstileKept,
    /// Lets an exclusive section block new sections, but doesn't make it wait for the shared sections that are running.
    ExclusiveBesideShared,
}

impl Locking {
    /// Returns whether this variant has a bug that only affects permits and shared locks.
    pub fn is_permit_bug(self) -> bool {
        matches!(self, Self::OnePermitTooMany | Self::TurnstileKept | Self::ExclusiveBesideShared)
    }
}

#[derive(Debug, Clone)]
pub struct LockRequest {
    pub subject: Subject,
    /// `None` means that the section waits forever.
    pub timeout: Option<Duration>,
    pub reentrant: bool,
    pub transaction: bool,
}

impl LockRequest {
    pub fn lock(&self) -> Result<NamedLock, NamedLockError> {
        let mut lock = self.subject.lock()?;
        lock = self.timeout.map_or(lock.clone().wait_forever(), |timeout| lock.timeout(timeout));
        Ok(if self.reentrant { lock.reentrant() } else { lock })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SectionResult {
    pub outcome: Outcome,
    /// Whether the result confirms that the lock was held for the whole duration of the work.
    pub alone: bool,
}

#[derive(Debug)]
pub enum WorkError {
    Lock(NamedLockError),
    /// A statement failed.
    Database,
    /// The plan required the work to fail.
    Planned,
}

pub type Work<'w> = dyn FnMut(&mut Conn) -> Result<(), WorkError> + Send + 'w;

pub fn section(locking: Locking, mode: SectionMode<'_>, request: &LockRequest, work: &mut Work<'_>) -> SectionResult {
    match (locking, mode) {
        (Locking::Ours, mode) => ours(mode, request, work).unwrap_or_else(|error| result_of_error(&error)),
        (by_hand, SectionMode::Closure(conn)) => by_hand::section(by_hand, conn, request, work),
        _ => unreachable!("no queue and no guard by hand"),
    }
}

fn ours(mode: SectionMode<'_>, request: &LockRequest, work: &mut Work<'_>) -> Result<SectionResult, NamedLockError> {
    let (lock, transaction) = (request.lock()?, request.transaction);
    let section = match mode {
        SectionMode::Closure(conn) if transaction => {
            return Ok(result_of_transaction(&lock.run_transaction(conn, work)));
        }
        SectionMode::PoolClosure(locks) if transaction => {
            return Ok(result_of_transaction(&locks.run_transaction(&lock, work)));
        }
        SectionMode::Closure(conn) => lock.section(conn, work)?,
        SectionMode::PoolClosure(locks) => locks.section(&lock, work)?,
        SectionMode::Guard(conn, Guarded { watched }) => {
            let guard = lock.acquire(conn).map_err(|failed| failed.error)?;
            return Ok(guards::section(guard, watched, transaction, work));
        }
        SectionMode::PoolGuard(locks, Guarded { watched }) => {
            return Ok(guards::section(locks.acquire(&lock)?, watched, transaction, work));
        }
    };
    Ok(result_of_section(&section.value, section.error.as_ref()))
}

/// Converts the result of `run_transaction`. An error from the work hides any error from the lock, so the caller can't
/// tell in that case whether the lock was held to the end.
pub fn result_of_transaction(outcome: &Result<(), WorkError>) -> SectionResult {
    match outcome {
        Ok(()) => SectionResult { outcome: Outcome::Ok, alone: true },
        Err(WorkError::Lock(error)) => result_of_error(error),
        Err(error) => SectionResult { outcome: outcome_of_work_error(error), alone: false },
    }
}

pub fn result_of_section(value: &Result<(), WorkError>, error: Option<&NamedLockError>) -> SectionResult {
    match (value, error) {
        (_, Some(error)) => result_of_error(error),
        (Ok(()), None) => SectionResult { outcome: Outcome::Ok, alone: true },
        (Err(error), None) => SectionResult { outcome: outcome_of_work_error(error), alone: true },
    }
}

pub fn outcome_of_work_error(error: &WorkError) -> Outcome {
    match error {
        WorkError::Lock(error) => result_of_error(error).outcome,
        WorkError::Database => Outcome::WorkBroke,
        WorkError::Planned => Outcome::WorkFailed,
    }
}

pub fn result_of_error(error: &NamedLockError) -> SectionResult {
    let outcome = match error {
        NamedLockError::Timeout { .. } | NamedLockError::NoConnection { .. } => Outcome::Timeout,
        NamedLockError::AlreadyHeld { .. } => Outcome::AlreadyHeld,
        NamedLockError::OpenTransaction { .. } => Outcome::OpenTransaction,
        NamedLockError::TransactionLeftOpen { .. } => Outcome::LeftOpen,
        NamedLockError::Deadlock { .. } => Outcome::Deadlock,
        NamedLockError::Interrupted { .. } => Outcome::Interrupted,
        NamedLockError::Lost { .. } => Outcome::Lost,
        NamedLockError::ConnectionSwapped { .. } => Outcome::Swapped,
        NamedLockError::Broken { .. } => Outcome::Broken,
        NamedLockError::Database(_) => Outcome::WorkBroke,
        _ => Outcome::Refused,
    };
    SectionResult { outcome, alone: false }
}

impl From<NamedLockError> for WorkError {
    fn from(error: NamedLockError) -> Self {
        match error {
            NamedLockError::Database(_) => Self::Database,
            error => Self::Lock(error),
        }
    }
}

impl From<diesel::result::Error> for WorkError {
    fn from(_: diesel::result::Error) -> Self {
        Self::Database
    }
}
