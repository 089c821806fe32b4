//! Fixed periods of the server's clock.

use std::{
    ops::Range,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

const MAX_TOLERANCE: Duration = Duration::from_secs(10);

/// Both times are whole milliseconds, and the offset is less than the length.
#[derive(Debug, Clone, Copy)]
pub(super) struct Periods {
    pub(super) length: Duration,
    pub(super) offset: Duration,
}

impl Periods {
    /// Returns the period that a run counts for if it starts at `time`. A timer that fires a little early means the next period.
    pub(super) fn at(self, time: SystemTime) -> Range<SystemTime> {
        let time = time + MAX_TOLERANCE.min(self.length / 10);
        let since_first = time.duration_since(UNIX_EPOCH).unwrap_or_default() + self.length - self.offset;
        let whole = since_first.as_millis() / self.length.as_millis() * self.length.as_millis();
        let end = UNIX_EPOCH + self.offset + Duration::from_millis(whole as u64);
        end - self.length..end
    }
}
