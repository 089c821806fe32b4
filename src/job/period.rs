//! Fixed periods of the server's clock.

use std::{
    ops::Range,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// The key of the period row, which [`snapshot`](super::snapshot) explains.
pub(super) const PERIOD_KEY: &str = "#named-lock:period";

const MAX_TOLERANCE: Duration = Duration::from_secs(10);

/// Both times are whole milliseconds, and the offset is less than the length.
#[derive(Debug, Clone, Copy)]
pub(super) struct Periods {
    pub(super) length: Duration,
    pub(super) offset: Duration,
}

impl Periods {
    /// Returns the period that a call at `time` is for. A timer that fires a little early means the next period.
    pub(super) fn at(self, time: SystemTime) -> Range<SystemTime> {
        let time = time + MAX_TOLERANCE.min(self.length / 10);
        let since_first = time.duration_since(UNIX_EPOCH).unwrap_or_default() + self.length - self.offset;
        let whole = since_first.as_millis() / self.length.as_millis() * self.length.as_millis();
        let end = UNIX_EPOCH + self.offset + Duration::from_millis(whole as u64);
        end - self.length..end
    }

    /// Returns the period that a run counts for if it `started` under the `recorded` periods.
    ///
    /// After a change of the offset, that is the period which overlaps most with the one that it ran for.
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

    /// Returns the text for `key_lock` in the period row. Because of the NUL, no release takes it for the name of a
    /// lock.
    pub(super) fn encode(self) -> String {
        format!("{}\0{}", self.length.as_millis(), self.offset.as_millis())
    }

    pub(super) fn decode(text: &str) -> Option<Self> {
        let (length, offset) = text.split_once('\0')?;
        let [length, offset] = [length.parse().ok()?, offset.parse().ok()?].map(Duration::from_millis);
        (offset < length).then_some(Self { length, offset })
    }
}
