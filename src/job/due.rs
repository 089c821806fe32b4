//! Decides whether a job is due, based on its options and past runs. This module does no I/O.

use std::time::{Duration, SystemTime};

use super::period::Periods;

/// The options of a job that determine when it may run again.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(super) struct Policy {
    /// The minimum time from the start of a successful run to the start of the next (`at_most_every`).
    pub(super) interval: Option<Duration>,
    /// The minimum time from the start of an abandoned run to its retry (`retry_abandoned_after`).
    pub(super) abandoned_after: Duration,
    pub(super) no_retry_after_failure: bool,
    pub(super) period: Option<Duration>,
    pub(super) offset: Option<Duration>,
    /// The first and the longest delay after a failure.
    pub(super) backoff: Option<(Duration, Duration)>,
    pub(super) max_attempts: Option<u32>,
}

/// How a run ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RunEnd {
    Succeeded,
    Failed,
    Abandoned,
}

/// A run that has ended or was abandoned.
#[derive(Debug, Clone, Copy)]
pub(super) struct PastRun {
    /// When the run started, according to the server's clock at that time.
    pub(super) started: SystemTime,
    /// Normally equal to `started`. If the server's clock has been set back to before `started`, this is the time at
    /// which a later call first noticed the change.
    pub(super) counts_from: SystemTime,
    /// The duration of the run, or zero if it was abandoned.
    pub(super) took: Duration,
    pub(super) end: RunEnd,
    /// Whether the run has committed a part of its work without succeeding.
    pub(super) committed_early: bool,
    pub(super) attempt: u64,
    /// The length and offset of the job's periods at the time of the run, if the ledger recorded them.
    pub(super) periods: Option<Periods>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Due,
    /// The job is not due until the given time. `None` means that it will never be due again.
    NotDue(Option<SystemTime>),
}

impl PastRun {
    /// Returns the time at which `wait` has passed since the start of the run, allowing for a clock that was set back.
    fn start_plus(self, now: SystemTime, wait: Duration) -> SystemTime {
        // If the run seems to start in the future, the clock was set back. By the new clock, the run had already
        // started when a call first noticed the change, so count from that moment. But the clock may reach the recorded
        // start before the wait is over, for example because the clock is corrected. In that case, count from the
        // recorded start.
        let set_back = self.counts_from.min(now) + wait;
        if now < self.started && set_back < self.started { set_back } else { self.started + wait }
    }

    /// Returns the end of the period that the run counts for, or `None` if that period is over. A clock that was set
    /// back is handled as in [`start_plus`](Self::start_plus).
    fn period_end(self, now: SystemTime, periods: Periods) -> Option<SystemTime> {
        let (own, current) = (periods.of_run(self.started, self.periods), periods.at(now));
        let set_back = periods.at(self.counts_from.min(now)).end;
        let end = if current.start < own.start && set_back < own.start { set_back } else { own.end };
        (current.start < end).then_some(end)
    }
}

impl Policy {
    pub(super) fn periods(&self) -> Option<Periods> {
        self.period.map(|length| Periods { length, offset: self.offset.unwrap_or_default() })
    }

    pub(super) fn limits_retries(&self) -> bool {
        self.backoff.is_some() || self.max_attempts.is_some()
    }

    /// Decides whether the job is due at `now`. `last` is the last run for the job's key, periods or interval.
    pub(super) fn verdict(&self, now: SystemTime, last: PastRun) -> Verdict {
        match self.next_due(now, last) {
            Some(next) if next <= now => Verdict::Due,
            next => Verdict::NotDue(next),
        }
    }

    /// Returns the earliest time at which another run may follow the run `past`, or `None` if no run may ever follow.
    fn next_due(&self, now: SystemTime, past: PastRun) -> Option<SystemTime> {
        let next = self.retry_delay(past).or(self.interval).map(|wait| past.start_plus(now, wait));
        let Some(periods) = self.periods() else { return next };
        let Some(end) = past.period_end(now, periods) else { return Some(now) };
        // After a change of the offset or the clock, the period of the past run may not have begun yet. Delay a retry
        // until that period begins, because an earlier retry would count for the previous period.
        let start = end - periods.length;
        let earliest = if periods.at(now).start < start { start } else { now };
        Some(next.map_or(end, |next| next.max(earliest).min(end)))
    }

    /// Returns the time from the start of a run to its retry, or `None` if the run is not retried.
    fn retry_delay(&self, past: PastRun) -> Option<Duration> {
        let backoff = self.backoff.map_or(Duration::ZERO, |(first, max)| {
            let doubled = (1..past.attempt.min(100)).fold(first, |delay, _| max.min(2 * delay));
            past.took + doubled
        });
        match past.end {
            _ if past.committed_early || self.is_last_attempt(past.attempt) => None,
            RunEnd::Abandoned => Some(backoff.max(self.abandoned_after)),
            RunEnd::Failed if !self.no_retry_after_failure => Some(backoff),
            RunEnd::Failed | RunEnd::Succeeded => None,
        }
    }

    /// Returns the length of the periods of the run `past`, if they are shorter than this job's period or interval and
    /// may still be in use. Each run of such a schedule counts for this job too, so this job might never be due.
    ///
    /// The ledger can't show whether a schedule was added or replaced. A schedule that is in use runs again in its next
    /// period, so it counts as replaced once that period is over.
    pub(super) fn shorter_schedule(&self, now: SystemTime, past: PastRun) -> Option<Duration> {
        let (own, other) = (self.period.or(self.interval)?, past.periods?);
        (other.length < own && now < other.at(past.counts_from).end + other.length).then_some(other.length)
    }

    pub(super) fn is_last_attempt(&self, attempt: u64) -> bool {
        self.max_attempts.is_some_and(|max| attempt >= max.into())
    }

    pub(super) fn is_last_if_failed(&self, attempt: u64) -> bool {
        self.no_retry_after_failure || self.is_last_attempt(attempt)
    }

    /// Returns whether `past` is a failed or abandoned run that will not be retried.
    pub(super) fn gives_up(&self, past: PastRun) -> bool {
        past.end != RunEnd::Succeeded && self.retry_delay(past).is_none()
    }

    /// Returns the attempt number for a run that starts at `now`. The number is 1 unless that run is a retry of `past`.
    pub(super) fn next_attempt(&self, now: SystemTime, past: PastRun) -> u64 {
        let is_same_period = self.periods().is_none_or(|periods| past.period_end(now, periods).is_some());
        if is_same_period && self.retry_delay(past).is_some() { past.attempt.saturating_add(1) } else { 1 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_hours(1);
    const NOW: SystemTime = SystemTime::UNIX_EPOCH;
    const SUCCESS: PastRun = PastRun {
        started: NOW,
        counts_from: NOW,
        took: Duration::ZERO,
        end: RunEnd::Succeeded,
        committed_early: false,
        attempt: 1,
        periods: None,
    };

    fn hourly() -> Policy {
        Policy { interval: Some(HOUR), ..Policy::default() }
    }

    fn past(end: RunEnd, ago: Duration) -> PastRun {
        PastRun { started: NOW - ago, counts_from: NOW - ago, end, ..SUCCESS }
    }

    #[test]
    fn an_interval_is_over_to_the_microsecond() {
        const MICROSECOND: Duration = Duration::from_micros(1);
        let ran = |ago| hourly().verdict(NOW, past(RunEnd::Succeeded, ago));
        assert_eq!(ran(HOUR - MICROSECOND), Verdict::NotDue(Some(NOW + MICROSECOND)));
        assert_eq!(ran(HOUR), Verdict::Due);
    }

    #[test]
    fn a_key_that_succeeded_is_never_due_again() {
        let ran = past(RunEnd::Succeeded, 1000 * HOUR);
        assert_eq!(Policy::default().verdict(NOW, ran), Verdict::NotDue(None));
    }

    #[test]
    fn a_failed_run_is_due_again_at_once_unless_retries_are_off() {
        let failed = past(RunEnd::Failed, HOUR / 2);
        let no_retry = Policy { no_retry_after_failure: true, ..hourly() };
        assert_eq!(hourly().verdict(NOW, failed), Verdict::Due);
        assert_eq!(no_retry.verdict(NOW, failed), Verdict::NotDue(Some(NOW + HOUR / 2)));
        assert_eq!(Policy { interval: None, ..no_retry }.verdict(NOW, failed), Verdict::NotDue(None));
    }

    #[test]
    fn an_abandoned_run_is_due_again_at_once_or_after_the_configured_time() {
        let abandoned = past(RunEnd::Abandoned, HOUR / 2);
        let later = Policy { abandoned_after: 2 * HOUR, ..hourly() };
        assert_eq!(hourly().verdict(NOW, abandoned), Verdict::Due);
        assert_eq!(later.verdict(NOW, abandoned), Verdict::NotDue(Some(NOW + HOUR * 3 / 2)));
        assert_eq!(
            Policy { interval: None, ..later }.verdict(NOW, abandoned),
            Verdict::NotDue(Some(NOW + HOUR * 3 / 2))
        );
    }

    #[test]
    fn a_run_far_in_the_future_counts_from_when_it_was_first_seen() {
        let seen = |counts_from| {
            let ahead = PastRun { started: NOW + 1000 * HOUR, counts_from, ..SUCCESS };
            hourly().verdict(NOW, ahead)
        };
        assert_eq!(seen(NOW + 1000 * HOUR), Verdict::NotDue(Some(NOW + HOUR)), "now");
        assert_eq!(seen(NOW + HOUR / 4), Verdict::NotDue(Some(NOW + HOUR)), "before the clock was set back again");
        assert_eq!(seen(NOW - HOUR / 4), Verdict::NotDue(Some(NOW + HOUR * 3 / 4)));
        assert_eq!(seen(NOW - HOUR), Verdict::Due);
    }

    #[test]
    fn a_run_that_seemed_to_be_in_the_future_counts_from_its_start_once_the_clock_is_right() {
        let verdict =
            |started: SystemTime| hourly().verdict(NOW, PastRun { started, counts_from: NOW - HOUR * 3, ..SUCCESS });
        assert_eq!(verdict(NOW - HOUR / 4), Verdict::NotDue(Some(NOW + HOUR * 3 / 4)));
        assert_eq!(verdict(NOW - HOUR), Verdict::Due);
    }

    #[test]
    fn a_run_less_than_an_interval_in_the_future_counts_from_its_start() {
        let started = NOW + HOUR / 4;
        let soon = PastRun { started, counts_from: NOW, ..SUCCESS };
        assert_eq!(hourly().verdict(NOW, soon), Verdict::NotDue(Some(started + HOUR)));
    }

    #[test]
    fn the_backoff_stays_at_its_limit_after_any_number_of_attempts() {
        let policy = Policy { backoff: Some((HOUR, 5 * HOUR)), ..Policy::default() };
        for attempt in [4, 32, 33, u64::MAX] {
            assert_eq!(policy.retry_delay(PastRun { end: RunEnd::Failed, attempt, ..SUCCESS }), Some(5 * HOUR));
        }
    }

    proptest::proptest! {
        #![proptest_config(proptest::test_runner::Config { failure_persistence: None, ..Default::default() })]

        /// Each step lets some minutes pass, may set the clock back, and then calls the job.
        #[test]
        fn runs_stay_one_to_about_two_intervals_apart_when_the_clock_is_set_back(
            steps in proptest::collection::vec((1..40_u32, proptest::prop_oneof![8 => 0..1_u32, 1 => 1..300_u32]), 1..100)
        ) {
            const MINUTE: Duration = Duration::from_mins(1);
            let (mut clock, mut past) = (NOW, None::<PastRun>);
            // Both durations are in real time, not clock time. `undisturbed` is the time since the last run or the last
            // change of the clock, whichever came later.
            let (mut since_run, mut undisturbed) = (HOUR, Duration::ZERO);
            for (minutes, back) in steps {
                clock = clock + MINUTE * minutes - MINUTE * back;
                since_run += MINUTE * minutes;
                undisturbed = if back > 0 { Duration::ZERO } else { undisturbed + MINUTE * minutes };
                if past.is_none_or(|past| hourly().verdict(clock, past) == Verdict::Due) {
                    assert!(since_run >= HOUR, "the next run after {since_run:?}");
                    past = Some(PastRun { started: clock, counts_from: clock, ..SUCCESS });
                    (since_run, undisturbed) = (Duration::ZERO, Duration::ZERO);
                } else if let Some(past) = &mut past {
                    past.counts_from = past.counts_from.min(clock);
                }
                assert!(undisturbed < 2 * HOUR + MINUTE * 40, "no run for {undisturbed:?}");
            }
        }
    }
}
