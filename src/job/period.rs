//! Divides the server's time into the fixed periods of `once_per`.

use std::{
    ops::Range,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// The reserved key of the ledger row that records a job's last period. [`snapshot`](super::snapshot) explains why this
/// row exists.
pub(super) const PERIOD_KEY: &str = "#named-lock:period";

/// The longest time by which a call may be early and still count for the next period.
const MAX_TOLERANCE: Duration = Duration::from_secs(10);

/// The schedule of a job with `once_per`. `length` and `offset` are whole milliseconds, and `offset` is less than
/// `length`.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Periods {
    pub(super) length: Duration,
    pub(super) offset: Duration,
}

impl Periods {
    /// Returns the period that a call at `time` counts for. A call shortly before the end of a period counts for the
    /// next period, because timers may fire a little early.
    pub(super) fn at(self, time: SystemTime) -> Range<SystemTime> {
        let time = time + self.tolerance();
        let since_first = time.duration_since(UNIX_EPOCH).unwrap_or_default() + self.length - self.offset;
        let whole = since_first.as_millis() / self.length.as_millis() * self.length.as_millis();
        let end = UNIX_EPOCH + self.offset + Duration::from_millis(whole as u64);
        end - self.length..end
    }

    /// Returns how early a call may be and still count for the next period.
    pub(super) fn tolerance(self) -> Duration {
        MAX_TOLERANCE.min(self.length / 10)
    }

    /// Returns the period of this schedule that a past run counts for. `recorded` is the schedule that the run used, if
    /// it is known.
    ///
    /// If the offset has changed since the run, the result is the new period that overlaps most with the run's original
    /// period.
    pub(super) fn of_run(self, started: SystemTime, recorded: Option<Self>) -> Range<SystemTime> {
        let Some(old) = recorded.filter(|old| old.length == self.length) else { return self.at(started) };
        let start = old.at(started).start + self.offset - old.offset;
        let start = match self.offset.abs_diff(old.offset) > self.length / 2 {
            true if self.offset > old.offset => start - self.length,
            true => start + self.length,
            false => start,
        };
        start..start + self.length
    }

    /// Encodes the schedule for the period row, which stores it in the column `key_lock`. The text contains a NUL, so
    /// it can't be mistaken for the name of a lock.
    pub(super) fn encode(self) -> String {
        format!("{}\0{}", self.length.as_millis(), self.offset.as_millis())
    }

    pub(super) fn decode(text: &str) -> Option<Self> {
        let (length, offset) = text.split_once('\0')?;
        let [length, offset] = [length.parse().ok()?, offset.parse().ok()?].map(Duration::from_millis);
        (offset < length).then_some(Self { length, offset })
    }
}
