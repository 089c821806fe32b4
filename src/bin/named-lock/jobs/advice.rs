//! Words the advice for a run that needs a repair. Each command in the advice names the run's key or period, so that it
//! can't apply to a later run if the user follows the advice late.

use std::{fmt, ops::Range, time::SystemTime};

use super::format_time;

/// The work that a run was for. The `Display` text names that work.
pub enum Work {
    Key(String),
    /// The period that begins at this time.
    Period(SystemTime),
    /// An interval, which only an application's job can have.
    Interval,
}

impl Work {
    pub fn new(key: Option<String>, period: Option<Range<SystemTime>>) -> Self {
        key.map(Self::Key).or(period.map(|period| Self::Period(period.start))).unwrap_or(Self::Interval)
    }

    /// Returns the risk and the advice for a command that has succeeded, but whose success may be missing from the
    /// ledger.
    pub fn record_success(&self) -> String {
        format!("the job may run again; to prevent that, use {}", self.commands(&["mark-done"]))
    }

    /// Describes a run that has used the last attempt, and says how to get new attempts.
    pub fn given_up(&self, attempts: u64) -> String {
        let make_due = self.commands(&["make-due"]);
        format!("{self} was given up after attempt {attempts} (--max-attempts); fix the cause, then use {make_due}")
    }

    /// Describes a run that has committed a part of its work, and says how to settle it.
    pub fn partly_committed(&self) -> String {
        format!(
            "{self} was given up, with its work perhaps partly committed; check the data, then use {}; see \
             docs/jobs.md#a-partly-committed-run in diesel-named-lock",
            self.commands(&["make-due", "mark-done"])
        )
    }

    fn commands(&self, subcommands: &[&str]) -> String {
        let (option, limit) = match self {
            Self::Key(key) => (format!(" --once-for={}", shell_word(key)), ""),
            Self::Period(start) => (format!(" --period {}", format_time(*start)), ""),
            Self::Interval => (String::new(), " before the next run is due"),
        };
        Vec::from_iter(subcommands.iter().map(|subcommand| format!("`{subcommand}{option}`"))).join(" or ") + limit
    }
}

impl fmt::Display for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Key(key) => write!(f, "key {key:?}"),
            Self::Period(start) => write!(f, "period {}", format_time(*start)),
            Self::Interval => write!(f, "its last run"),
        }
    }
}

/// Quotes `text` for a POSIX shell, unless it needs no quotes.
fn shell_word(text: &str) -> String {
    match text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:/".contains(c)) {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}
