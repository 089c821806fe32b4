//! The error type of the program. Some of the library's errors give advice that is meant for Rust programmers, so the
//! conversions to this type reword those errors.

use std::{fmt::Display, time::Duration};

use diesel_named_lock::{
    LockName, NamedLockError,
    cli_support::{Guide, is_late_response},
    job::JobError,
};

use crate::{
    exit_status,
    jobs::{advice::Work, format_time},
    output::print_stderr,
};

/// The message and the exit status with which the program ends when it can't do what the user asked for.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub struct Failure {
    pub status: u8,
    pub text: String,
    pub kind: FailureKind,
}

/// Distinguishes the failures that may be over when `run` connects again.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum FailureKind {
    /// The connection has broken.
    Disconnected,
    /// The server has not responded in time.
    NoResponse,
    /// The server is read-only.
    ReadOnly,
    Other,
}

impl Failure {
    pub fn new(status: u8, text: impl Display) -> Self {
        Self { status, text: text.to_string(), kind: FailureKind::Other }
    }

    pub fn usage(text: impl Display) -> Self {
        Self::new(exit_status::USAGE, text)
    }

    pub fn unavailable(text: impl Display) -> Self {
        Self::new(exit_status::UNAVAILABLE, text)
    }

    /// Reports that `make-due` or `mark-done` has found nothing that it could change.
    pub fn unchanged(text: impl Display) -> Self {
        Self::new(exit_status::NEGATIVE_RESULT, text)
    }

    pub fn disconnected(name: &LockName) -> Self {
        let text = format!("the connection to the server broke while waiting for `{name}`: nothing has run");
        Self { kind: FailureKind::Disconnected, ..Self::unavailable(text) }
    }

    pub fn no_response() -> Self {
        let text = "the server does not respond: it is unreachable or overloaded, or a table is locked";
        Self { kind: FailureKind::NoResponse, ..Self::unavailable(text) }
    }

    /// Reports that a run of the lock `name` has reached the read-only `server`.
    pub fn read_only(server: &str, name: &LockName) -> Self {
        let text = format!(
            "the server at {server} is read-only, so its lock `{name}` excludes no run on the primary: use the \
             primary's address, or add --allow-read-only to lock on this server"
        );
        Self { kind: FailureKind::ReadOnly, ..Self::unavailable(text) }
    }

    pub fn no_ledger(subject: impl Display, privileges: &str) -> Self {
        Self::unavailable(format!(
            "{subject} needs a database with an up-to-date table `named_lock_ledger` that this account may use: name \
             the right database; if the table was dropped, every job and key will be due again; as an administrator, \
             run `named-lock init --apply` and grant `{privileges} ON named_lock_ledger`"
        ))
    }

    /// Reports that the table of fencing tokens can't be used for a run of the lock `name`.
    pub fn no_fences(name: &LockName, cause: impl Display) -> Self {
        Self::unavailable(format!(
            "--fenced for `{name}` needs a table `named_lock_fences` that this account may write to: {cause}; check \
             the database and the grant `SELECT, INSERT, UPDATE ON named_lock_fences`; on first use, run \
             `named-lock init --apply`; recreating a dropped table repeats old tokens; see {}",
            Guide("fencing.md#repairing-the-table-of-tokens")
        ))
    }

    /// Prints the message, and returns the exit status.
    pub fn report(self) -> u8 {
        print_stderr(self.text);
        self.status
    }
}

impl From<NamedLockError> for Failure {
    fn from(error: NamedLockError) -> Self {
        let status = match &error {
            NamedLockError::Broken { source, .. } if is_late_response(source) => return Self::no_response(),
            NamedLockError::Broken { name, .. } => return Self::disconnected(name),
            NamedLockError::Timeout { .. } => exit_status::NOT_ACQUIRED,
            NamedLockError::Lost { .. } => exit_status::LOST,
            _ => exit_status::UNAVAILABLE,
        };
        Self::new(status, error)
    }
}

impl From<JobError> for Failure {
    fn from(error: JobError) -> Self {
        match error {
            JobError::Lock(error) => error.into(),
            JobError::GivenUp { job, key, period, attempts, committed_early, .. } => {
                let work = Work::new(&job, key, period);
                let reason = if committed_early { work.partly_committed() } else { work.given_up(attempts) };
                Self::new(exit_status::NOT_ACQUIRED, format!("job `{job}` has not run: {reason}"))
            }
            JobError::AlreadySucceeded { job, key, period, repeat_pending, .. } => Self::unchanged(format!(
                "job `{job}` was not changed: {}",
                Work::new(&job, key, period).already_succeeded(repeat_pending)
            )),
            JobError::OtherSchedule { job, period, offset, .. } => Self::unchanged(format!(
                "job `{job}` was not changed: its last run had another schedule, `--once-per {} --offset {}`; to \
                 settle that run or keep its schedule, leave out both options; to skip a new schedule's current \
                 period, rename the job; see {}",
                in_one_unit(period),
                in_one_unit(offset),
                Guide("jobs.md#renaming-a-job")
            )),
            JobError::NoKey { job, .. } => Self::unchanged(format!(
                "job `{job}` was not changed: it has run for keys, and none is given; add --once-for KEY"
            )),
            JobError::NoSchedule { job, .. } => Self::unchanged(format!(
                "job `{job}` was not changed: it has not run for a period in this database; for a key, add --once-for \
                 KEY; otherwise check its name with `jobs`; for a job without periods, leave out --period; for a new \
                 job, give `mark-done` its --once-per and --offset"
            )),
            JobError::PeriodOver { job, start, .. } => Self::unchanged(format!(
                "job `{job}` was not changed: period {} is over, and won't run again; the ledger may no longer know \
                 whether its work was done, so check the data, and run a backfill only if the work is missing; see {}",
                format_time(start),
                Guide("cli.md#running-a-job-again")
            )),
            JobError::UnknownPeriod { .. } => Self::unchanged(error),
            JobError::OtherKeyRunning { .. } | JobError::OtherWorkRunning { .. } | JobError::RunInProgress { .. } => {
                Self::new(exit_status::NOT_ACQUIRED, error)
            }
            JobError::NoLedger { job, .. } => Self::no_ledger(format!("job `{job}`"), "SELECT, INSERT, UPDATE"),
            JobError::OutdatedLedger { job, .. } => Self::unavailable(format!(
                "job `{job}` has not run: the table `named_lock_ledger` needs an upgrade, which keeps all rows; as an \
                 administrator, run `named-lock init --apply`"
            )),
            JobError::NotRecorded { job, key, period, source, .. } => Self::unavailable(format!(
                "job `{job}` has run and succeeded, but its ledger did not confirm that: {source}; {}",
                Work::new(&job, key, period).record_success()
            )),
            error => Self::unavailable(error),
        }
    }
}

/// Formats `time` in the largest unit that divides it. humantime would use months, which `--once-per` refuses.
fn in_one_unit(time: Duration) -> String {
    let (millis, units) = (time.as_millis(), [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1000, "s")]);
    let (size, unit) = units.into_iter().find(|&(size, _)| millis.is_multiple_of(size)).unwrap_or((1, "ms"));
    format!("{}{unit}", millis / size)
}
