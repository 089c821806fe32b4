//! Words the advice for a run that needs a repair. Each command in the advice can be pasted into a shell. It names the
//! run's key or period, so that it can't apply to a later run if the user follows the advice late.

use std::{fmt, ops::Range, time::SystemTime};

use diesel_named_lock::{LockName, cli_support::Guide};

use super::format_time;
use crate::output::monitoring_line;

/// The work that a run was for. The `Display` text names that work, without the job.
pub struct Work {
    job: LockName,
    unit: Unit,
}

enum Unit {
    Key(String),
    /// The period that begins at this time.
    Period(SystemTime),
    /// An interval, which only an application's job can have.
    Interval,
}

impl Work {
    pub fn new(job: &LockName, key: Option<String>, period: Option<Range<SystemTime>>) -> Self {
        let unit = key.map(Unit::Key).or(period.map(|period| Unit::Period(period.start))).unwrap_or(Unit::Interval);
        Self { job: job.clone(), unit }
    }

    /// Returns the risk and the advice for a command that has exited with 0, but whose success may be missing from the
    /// ledger. If the lock was lost, the command may have exited only because it was told to stop.
    pub fn record_success(&self) -> String {
        let mark_done = self.command_and_limit("mark-done");
        format!("the job may run again; check the data, and only if its work is complete, use {mark_done}")
    }

    /// Describes a run that has used the last attempt, and says how to settle it. A command that has failed or was
    /// killed may have done any part of its work.
    pub fn given_up(&self, attempts: u64) -> String {
        let advice = self.check_the_data();
        format!("{self} was given up after attempt {attempts} (--max-attempts), but its work may be done; {advice}")
    }

    /// Describes a run that has committed a part of its work, and says how to settle it.
    pub fn partly_committed(&self) -> String {
        format!("{self} was given up, with its work perhaps partly committed; {}", self.check_the_data())
    }

    fn check_the_data(&self) -> String {
        let (mark_done, make_due) = (self.command("mark-done"), self.command_and_limit("make-due"));
        let guide = Guide("jobs.md#repairing-a-run");
        format!("check the data, then use {mark_done} or, after undoing the work, {make_due}; see {guide}")
    }

    /// Says why `make-due` has refused this work. This is the only advice that may name `--repeat`, because after a
    /// failure, two people who both follow it would do the work twice.
    pub fn already_succeeded(&self, repeat_pending: bool) -> String {
        let (advice, subcommand) = match repeat_pending {
            true => ("and a repeat is pending; to cancel the repeat", "mark-done"),
            false => ("so it needs no retry; only if you want its work done twice", "make-due --repeat"),
        };
        format!("{self} has already succeeded, {advice}, use {}", self.command_and_limit(subcommand))
    }

    /// The run of an interval has no name that the command could give, so its advice expires instead.
    fn command_and_limit(&self, subcommand: &str) -> String {
        let limit = if matches!(self.unit, Unit::Interval) { " before the next run is due" } else { "" };
        self.command(subcommand) + limit
    }

    fn command(&self, subcommand: &str) -> String {
        let option = match &self.unit {
            Unit::Key(key) => format!(" --once-for={}", shell_word(key)),
            Unit::Period(start) => format!(" --period {}", format_time(*start)),
            Unit::Interval => String::new(),
        };
        let name = shell_word(self.job.as_str());
        let arguments = match self.job.as_str().starts_with('-') {
            true => format!("{option} -- {name}"),
            false => format!(" {name}{option}"),
        };
        format!("`named-lock {subcommand}{arguments}`")
    }
}

impl fmt::Display for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.unit {
            Unit::Key(key) => write!(f, "key {key:?}"),
            Unit::Period(start) => write!(f, "period {}", format_time(*start)),
            Unit::Interval => write!(f, "its last run"),
        }
    }
}

/// Quotes `text` for a POSIX shell, unless it needs no quotes.
fn shell_word(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:/".contains(&byte);
    if text.bytes().all(is_plain) {
        text.to_owned()
    } else if monitoring_line(text) == text && !text.contains('`') {
        format!("'{}'", text.replace('\'', r"'\''"))
    } else {
        // The output would escape a character in a way that the shell does not undo, or a backtick would seem to end
        // the command. So use the shell's own escapes.
        let escape = |byte| if is_plain(byte) { char::from(byte).to_string() } else { format!(r"\{byte:03o}") };
        format!("$'{}'", String::from_iter(text.bytes().map(escape)))
    }
}
