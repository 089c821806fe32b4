//! Timeouts, deadlines and the backoff between attempts.

use std::{
    hash::{BuildHasher, Hasher, RandomState},
    time::{Duration, Instant},
};

/// How long an acquire may wait. Zero tries once and does not wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Timeout {
    After(Duration),
    Never,
}

impl Timeout {
    /// Starts the timeout now.
    pub(crate) fn start(self) -> Deadline {
        Deadline { start: Instant::now(), timeout: self }
    }

    #[cfg(test)]
    pub(crate) fn start_at(self, start: Instant) -> Deadline {
        Deadline { start, timeout: self }
    }
}

/// A timeout that has started. It covers everything that the caller waits for: a queue, a connection, every lock.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Deadline {
    start: Instant,
    timeout: Timeout,
}

impl Deadline {
    pub(crate) fn elapsed(self) -> Duration {
        self.start.elapsed()
    }

    pub(crate) fn remaining(self) -> Timeout {
        match self.timeout {
            Timeout::After(timeout) => Timeout::After(timeout.saturating_sub(self.start.elapsed())),
            Timeout::Never => Timeout::Never,
        }
    }

    /// Returns `limit`, or the remaining time if that is less.
    pub(crate) fn at_most(self, limit: Duration) -> Duration {
        match self.remaining() {
            Timeout::After(remaining) => remaining.min(limit),
            Timeout::Never => limit,
        }
    }

    /// `None` means never.
    pub(crate) fn instant(self) -> Option<Instant> {
        match self.timeout {
            Timeout::After(timeout) => self.start.checked_add(timeout),
            Timeout::Never => None,
        }
    }

    /// Whether the caller waits for a lock that is not free.
    pub(crate) fn waits(self) -> bool {
        self.timeout != Timeout::After(Duration::ZERO)
    }

    /// Whether the caller has waited in vain. One that does not wait always gets its one attempt.
    pub(crate) fn has_expired(self) -> bool {
        self.waits() && self.has_passed()
    }

    pub(crate) fn has_passed(self) -> bool {
        self.remaining() == Timeout::After(Duration::ZERO)
    }
}

const FIRST_PAUSE: Duration = Duration::from_millis(50);

pub(crate) struct Backoff {
    next: Duration,
    longest: Duration,
}

impl Backoff {
    pub(crate) fn new(longest: Duration) -> Self {
        Self { next: FIRST_PAUSE, longest: longest.max(FIRST_PAUSE) }
    }

    /// Returns the next pause. Each is twice as long as the one before, and shortened by up to a half at random, so
    /// that not all come at once when a server is back.
    pub(crate) fn next(&mut self) -> Duration {
        let pause = self.next;
        self.next = (2 * pause).min(self.longest);
        let random = RandomState::new().build_hasher().finish();
        pause / 2 + (pause / 2).mul_f64(random as f64 / u64::MAX as f64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn started_two_seconds_ago(timeout: Timeout) -> Deadline {
        timeout.start_at(Instant::now() - Duration::from_secs(2))
    }

    #[test]
    fn the_remaining_time_never_falls_below_zero() {
        let late = started_two_seconds_ago(Timeout::After(Duration::from_secs(1)));
        assert_eq!(late.remaining(), Timeout::After(Duration::ZERO));
        assert!(late.has_passed());
        let endless = started_two_seconds_ago(Timeout::Never);
        assert_eq!(endless.remaining(), Timeout::Never);
        assert!(!endless.has_passed());
    }

    #[test]
    fn at_most_is_capped_by_the_remaining_time() {
        let deadline = started_two_seconds_ago(Timeout::After(Duration::from_secs(5)));
        assert_eq!(deadline.at_most(Duration::from_secs(1)), Duration::from_secs(1));
        assert!(deadline.at_most(Duration::from_secs(60)) <= Duration::from_secs(3));
        assert_eq!(started_two_seconds_ago(Timeout::Never).at_most(Duration::from_secs(60)), Duration::from_secs(60));
    }

    #[test]
    fn a_timeout_that_overflows_the_clock_has_no_instant() {
        assert_eq!(Timeout::After(Duration::MAX).start().instant(), None);
    }
}
