//! The results of `make_due`, `allow_repeat` and `mark_done`.

use std::{fmt, ops::Range, time::SystemTime};

use crate::timestamp::format_time;

/// The result of [`SingletonJob::make_due`](crate::job::SingletonJob::make_due) and
/// [`allow_repeat`](crate::job::SingletonJob::allow_repeat): the work that is now due.
///
/// The `Display` text is a phrase without the job's name, such as `due again`. For a job with periods, it also says by
/// when the job must be called.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MadeDue {
    /// Whether the call has changed the ledger. If not, the work has had no run, or was already due.
    pub changed: bool,
    /// Whether the ledger has a run of the job or key. If not, its name may be misspelt, or the database may be wrong.
    pub has_run: bool,
    /// The key that is due, if the job has one.
    pub key: Option<String>,
    /// The period that is due, if the job has periods.
    pub period: Option<Range<SystemTime>>,
    /// The time by which the job must be called, according to the server's clock, if the job has periods. A later call
    /// counts for the next period.
    pub call_before: Option<SystemTime>,
}

impl fmt::Display for MadeDue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.has_run {
            return f.write_str("unchanged: it has never run in this database, so check the spelling");
        }
        f.write_str(if self.changed { "due again" } else { "unchanged: it was already due" })?;
        let (Some(period), Some(deadline)) = (&self.period, self.call_before) else { return Ok(()) };
        write!(
            f,
            " for period {}; call it before {}, by the server's clock, or that period won't run",
            format_time(period.start),
            format_time(deadline)
        )
    }
}

/// The result of [`SingletonJob::mark_done`](crate::job::SingletonJob::mark_done): the work that now counts as done.
///
/// The `Display` text is a phrase without the job's name, such as `marked as done for period 2027-01-15T02:00:00Z`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MarkedDone {
    /// Whether the call has recorded a success. If not, the work was already done, and the call has changed nothing.
    pub changed: bool,
    /// The key that is done, if the job has one.
    pub key: Option<String>,
    /// The period that is done, if the job has periods.
    pub period: Option<Range<SystemTime>>,
    /// The start of the successful run, from which an [interval](crate::job::SingletonJob::at_most_every) counts.
    pub started: SystemTime,
    /// The current period, if it is later than `period`. The job's next call runs it.
    pub still_due: Option<Range<SystemTime>>,
}

impl fmt::Display for MarkedDone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.changed { "marked as done" } else { "unchanged: it was already done" })?;
        match &self.period {
            Some(period) => write!(f, " for period {}", format_time(period.start))?,
            None if self.key.is_none() => write!(f, " for the interval that began at {}", format_time(self.started))?,
            None => {}
        }
        let Some(current) = &self.still_due else { return Ok(()) };
        write!(f, "; the current period, {}, is still due", format_time(current.start))
    }
}
