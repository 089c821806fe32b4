//! The ways in which an attempt can end, and the messages for a run whose command has started.

use diesel_named_lock::{ConnectionId, LockName, NamedLockError, job::JobError};

use super::{heartbeat::CommandOutcome, options::RunOptions};
use crate::{exit_status, failure::Failure, jobs::advice::Work, output::print_stderr};

/// The reason why an attempt ended without running the command.
pub enum NotRun {
    /// The lock was not free in time, or the job is not due.
    Skipped(String),
    /// The job has already succeeded for this period or key.
    Done(String),
    /// The job was skipped, although its work is not done and no other process is doing that work. This variant is
    /// separate from `Skipped`, so that `--conflict-exit-code 0` can't make this outcome look like a success.
    NotDone(Failure),
    /// The lock or the ledger is busy, and too many other runs are waiting on the server. The run must poll.
    NoSeat(Failure),
    /// The server is unreachable or read-only. Another attempt may succeed.
    Disconnected(Failure),
    /// Any other error. The run ends without another attempt.
    Refused(Failure),
}

impl NotRun {
    /// Returns the end of a run whose time is up while `failure` is still in its way.
    pub fn timed_out(failure: Failure, options: &RunOptions) -> Self {
        match failure.status {
            exit_status::NOT_ACQUIRED if options.job.is_given() => Self::NotDone(failure),
            exit_status::NOT_ACQUIRED => Self::Skipped(failure.text),
            _ => Self::Refused(failure),
        }
    }
}

/// The error of a section or of a job's run. It keeps the library's error intact, so that the caller can check the
/// variant.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error(transparent)]
    Lock(#[from] NamedLockError),
    #[error(transparent)]
    Job(#[from] JobError),
    #[error(transparent)]
    Work(#[from] Failure),
}

impl RunError {
    /// Returns the session that held the lock after a timeout, if it is known.
    pub fn holder(&self) -> Option<ConnectionId> {
        let Self::Lock(NamedLockError::Timeout { holder, .. }) = self else { return None };
        Some(holder.as_ref()?.connection_id)
    }

    /// Returns whether a try has failed because a lock was busy, or perhaps because the ledger was locked.
    pub fn is_cured_by_waiting(&self) -> bool {
        matches!(
            self,
            Self::Lock(NamedLockError::Timeout { .. }) | Self::Job(JobError::Ledger { is_transient: true, .. })
        )
    }
}

/// Prints any error that occurred while running the command or releasing the lock, and returns the program's exit
/// status.
pub fn report(
    command_outcome: CommandOutcome,
    released: Result<(), Failure>,
    name: &LockName,
    work: Option<&Work>,
) -> u8 {
    let status = command_outcome.status.unwrap_or_else(Failure::report);
    match released {
        Ok(()) if !command_outcome.is_lost => status,
        Err(failure) if !command_outcome.is_lost && failure.status != exit_status::LOST => {
            report_loss(&failure.text, status)
        }
        // The lock was lost. Use our own message, because the library's message may contain an internal lock name, such
        // as a slot of the shared lock or a hash.
        _ => {
            let retry =
                work.filter(|_| status == 0).map(|work| format!("; {}", work.record_success())).unwrap_or_default();
            let overlap = "the command has run, but another one may have overlapped with it";
            report_loss(&format!("named lock `{name}` was lost: {overlap}{retry}"), status)
        }
    }
}

pub fn report_loss(text: &str, status: u8) -> u8 {
    print_stderr(format!("{text} (the command ended with status {status})"));
    exit_status::LOST
}
