//! How a section takes its locks: with this crate, or wrongly on purpose.

use std::time::Duration;

use clap::ValueEnum;
use diesel::r2d2::PooledConnection;
use diesel_named_lock::{NamedLock, NamedLockError, pool::NamedLockPool};

use crate::{by_hand, guards, history::Outcome, manager::Manager, subject::Subject, workload::Guarded};

pub type Conn = PooledConnection<Manager>;
pub type Locks = NamedLockPool<Manager>;

/// On which connection a section runs.
pub enum SectionMode<'p> {
    Closure(&'p mut Conn),
    /// On the one that comes with its turn in the queue of the process, perhaps with the lock.
    PoolClosure(&'p Locks),
    /// By a guard.
    Guard(Conn, Guarded),
    PoolGuard(&'p Locks, Guarded),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Locking {
    /// This crate.
    Ours,
    /// `GET_LOCK` by hand, without a mistake as long as nobody kills anything.
    ByHand,
    /// The lock goes back into the pool with its connection.
    ReleaseSkipped,
    /// The next holder gets in before the update is there.
    ReleasedBeforeCommit,
    /// After an error, of the acquire or of the release, nothing is released.
    NoReleaseAfterError,
    /// A release that is interrupted once is not requested again: the session is killed.
    KilledWhenInterrupted,
    /// What the server returns for `GET_LOCK` is not looked at.
    ResponsesIgnored,
    /// There is one slot more than there are permits.
    OnePermitTooMany,
    /// Who gets no permit in time leaves the turnstile closed behind itself.
    TurnstileKept,
    /// An exclusive section keeps others out, and does not wait for those that are inside.
    ExclusiveBesideShared,
}

impl Locking {
    /// Whether it is wrong with permits and shared locks only.
    pub fn is_permit_bug(self) -> bool {
        matches!(self, Self::OnePermitTooMany | Self::TurnstileKept | Self::ExclusiveBesideShared)
    }
}

/// What the caller asks for.
#[derive(Debug, Clone)]
pub struct LockRequest {
    pub subject: Subject,
    /// `None`: for ever.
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

/// What the caller is told.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SectionResult {
    pub outcome: Outcome,
    /// Nobody else had the lock from before the work to after it.
    pub alone: bool,
}

#[derive(Debug)]
pub enum WorkError {
    Lock(NamedLockError),
    /// A statement failed.
    Database,
    /// The work was to fail.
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

/// The work's error wins over that of the lock: who gets it learns nothing of the lock.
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
