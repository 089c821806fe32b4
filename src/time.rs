//! Timeouts, deadlines and the backoff between attempts.

use std::{
    hash::{BuildHasher, Hasher, RandomState},
    time::{Duration, Instant},
};

/// How long a caller may wait to acquire a lock. With a duration of zero, the caller tries once and does not wait.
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

/// A timeout that has started to run. One deadline covers all of a caller's waits: in a pool's queue, for a connection,
/// and for every lock.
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

    /// Returns the instant at which the timeout expires. Returns `None` if it never expires, or if `Instant` can't
    /// represent the time.
    pub(crate) fn instant(self) -> Option<Instant> {
        match self.timeout {
            Timeout::After(timeout) => self.start.checked_add(timeout),
            Timeout::Never => None,
        }
    }

    /// Returns whether the caller is willing to wait for a lock that is not free. This is `false` only if the timeout
    /// is zero.
    pub(crate) fn waits(self) -> bool {
        self.timeout != Timeout::After(Duration::ZERO)
    }

    /// Returns whether a non-zero timeout has run out. Unlike [`has_passed`](Self::has_passed), this method returns
    /// `false` for a timeout of zero, because a caller that doesn't wait must still get its one attempt.
    pub(crate) fn has_timed_out_waiting(self) -> bool {
        self.waits() && self.has_passed()
    }

    /// Returns whether no time remains. This is always true for a timeout of zero.
    pub(crate) fn has_passed(self) -> bool {
        self.remaining() == Timeout::After(Duration::ZERO)
    }
}

const FIRST_PAUSE: Duration = Duration::from_millis(50);

/// Exponential backoff with jitter, for the pauses between attempts.
pub(crate) struct Backoff {
    next: Duration,
    longest: Duration,
}

impl Backoff {
    pub(crate) fn new(longest: Duration) -> Self {
        Self { next: FIRST_PAUSE, longest: longest.max(FIRST_PAUSE) }
    }

    /// Returns the next pause. The base length doubles with each call, up to `longest`. Each pause is then randomly
    /// shortened by up to half, so that clients don't all retry at the same moment when a server comes back.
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
        assert!(deadline.at_most(Duration::from_mins(1)) <= Duration::from_secs(3));
        assert_eq!(started_two_seconds_ago(Timeout::Never).at_most(Duration::from_mins(1)), Duration::from_mins(1));
    }

    #[test]
    fn a_timeout_that_overflows_the_clock_has_no_instant() {
        assert_eq!(Timeout::After(Duration::MAX).start().instant(), None);
    }
}
