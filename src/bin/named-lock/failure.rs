//! The error type of the program. Some of the library's errors give advice that is meant for Rust programmers, so the
//! conversions to this type reword those errors.

use std::fmt::Display;

use diesel_named_lock::{LockName, NamedLockError, job::JobError};

use crate::{exit_status, output::print_stderr};

/// The message and the exit status with which the program ends when it can't do what the user asked for.
#[derive(Debug, PartialEq, thiserror::Error)]
#[error("{text}")]
pub struct Failure {
    pub status: u8,
    pub text: String,
}

impl Failure {
    pub fn usage(text: impl Display) -> Self {
        Self { status: exit_status::USAGE, text: text.to_string() }
    }

    pub fn unavailable(text: impl Display) -> Self {
        Self { status: exit_status::UNAVAILABLE, text: text.to_string() }
    }

    pub fn disconnected(name: &LockName) -> Self {
        Self::unavailable(format!("the connection to the server broke while waiting for `{name}`: nothing has run"))
    }

    pub fn no_response() -> Self {
        Self::unavailable("the server does not respond: it is unreachable or overloaded, or a table is locked")
    }

    pub fn no_table(subject: impl Display, table: &str) -> Self {
        Self::unavailable(format!(
            "{subject} needs a database with an up-to-date table `{table}` that this account may use: run `named-lock init --apply`"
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
            NamedLockError::Broken { name, .. } => return Self::disconnected(name),
            NamedLockError::Timeout { .. } => exit_status::NOT_ACQUIRED,
            NamedLockError::Lost { .. } => exit_status::LOST,
            _ => exit_status::UNAVAILABLE,
        };
        Self { status, text: error.to_string() }
    }
}

impl From<JobError> for Failure {
    fn from(error: JobError) -> Self {
        match error {
            JobError::Lock(error) => error.into(),
            JobError::GivenUp { job, key, attempts, .. } => {
                let what = if key.is_some() { "key" } else { "period" };
                let text = format!(
                    "job `{job}` has failed for this {what}, and is given up after attempt {attempts} (--max-attempts)"
                );
                Self { status: exit_status::NOT_ACQUIRED, text }
            }
            JobError::OtherKeyRunning { .. } => Self { status: exit_status::NOT_ACQUIRED, text: error.to_string() },
            JobError::NoLedger { job, .. } | JobError::OutdatedLedger { job, .. } => {
                Self::no_table(format!("job `{job}`"), "named_lock_ledger")
            }
            error => Self::unavailable(error),
        }
    }
}
