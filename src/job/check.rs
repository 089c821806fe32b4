//! Validates a job's options before any I/O.

use std::time::Duration;

use super::{due::Policy, error::JobError, period::PERIOD_KEY, singleton::SingletonJob};

impl SingletonJob {
    /// Validates the job's options without any I/O. Each run begins with this check. To find a mistake early, you can
    /// also call this method when your program starts.
    ///
    /// Some options depend on others, or exclude them:
    ///
    /// | option | needs | can't be combined with |
    /// |---|---|---|
    /// | `once_per` | | `once_for`, `at_most_every` |
    /// | `offset` | `once_per` | |
    /// | `once_for` | | `once_per`, `at_most_every` |
    /// | `lock_per_key` | `once_for` | |
    /// | `retry_backoff`, `max_attempts` | `once_per`, `once_for` or `at_most_every` | `no_retry_after_failure` |
    ///
    /// [`for_period`](Self::for_period) is only for repairs, so this check refuses it.
    ///
    /// # Errors
    ///
    /// Returns one of the variants of [`JobError`] whose name begins with `Invalid`, or
    /// [`InvalidIdleLimit`](crate::NamedLockError::InvalidIdleLimit).
    pub fn check(&self) -> Result<(), JobError> {
        self.check_values()?;
        let Policy { interval, period, offset, no_retry_after_failure, .. } = self.policy;
        let (has_key, retries) = (self.key.is_some(), self.policy.limits_retries());
        let conflicts = [
            (
                self.named_period.is_some(),
                "`for_period` is only for repairs, such as `make_due` and `mark_done`: run a past period as a key",
            ),
            (offset.is_some() && period.is_none(), "`offset` needs `once_per`"),
            (period.is_some() && interval.is_some(), "`once_per` excludes `at_most_every`: choose one"),
            (period.is_some() && has_key, "`once_per` excludes `once_for`: put the key into the job's name"),
            (
                interval.is_some() && has_key,
                "`once_for` excludes `at_most_every`: to pace the keys, give `at_most_every` to a second job with \
                 another name, and inside its `run`, call the keys until one has run",
            ),
            (self.has_key_lock && !has_key, "`lock_per_key` needs `once_for`"),
            (retries && !self.has_ledger(), "retries need `once_per`, `once_for` or `at_most_every`"),
            (retries && no_retry_after_failure, "`no_retry_after_failure` excludes `retry_backoff` and `max_attempts`"),
        ];
        conflicts
            .into_iter()
            .find(|(applies, _)| *applies)
            .map_or(Ok(()), |(_, reason)| self.invalid_options(reason.into()))
    }

    /// Validates the value of each option, but not how the options are combined. Operations other than a run need only
    /// this check. For example, they accept a job that has `lock_per_key` but no key.
    pub(super) fn check_values(&self) -> Result<(), JobError> {
        let Policy { interval, period, offset, backoff, max_attempts, abandoned_after, .. } = self.policy;
        let job = || self.name().clone();
        let is_in_range = |time: Duration| !time.is_zero() && time <= Self::MAX_INTERVAL;
        let is_whole = |time: Duration| time.subsec_nanos().is_multiple_of(1_000_000);
        if let Some(given) = interval.filter(|&time| !is_in_range(time)) {
            return Err(JobError::InvalidInterval { job: job(), given });
        }
        if abandoned_after > Self::MAX_INTERVAL {
            return Err(JobError::InvalidRetryTime { job: job(), given: abandoned_after });
        }
        if let Some(key) = self.key.as_ref().filter(|key| !(1..=Self::MAX_KEY_BYTES).contains(&key.len())) {
            return Err(JobError::InvalidKey { job: job(), key: key.clone() });
        }
        if self.key.as_deref() == Some(PERIOD_KEY) {
            return self.invalid_options(format!("the key {PERIOD_KEY:?} is reserved for the record of periods"));
        }
        if let Some(period) = period.filter(|&time| !is_in_range(time) || !is_whole(time)) {
            return self.invalid_options(format!(
                "invalid period {period:?}: must be whole milliseconds, from 1 ms to 1000 years"
            ));
        }
        if let Some((offset, _)) = offset.zip(period).filter(|&(offset, period)| offset >= period || !is_whole(offset))
        {
            return self.invalid_options(format!(
                "invalid offset {offset:?}: must be whole milliseconds, less than the period"
            ));
        }
        if let Some((first, max)) = backoff.filter(|&(first, max)| first.is_zero() || first > max || !is_in_range(max))
        {
            return self.invalid_options(format!(
                "invalid backoff from {first:?} to {max:?}: both must be greater than zero and at most 1000 years, the shorter first"
            ));
        }
        if self.named_period.is_some() && (self.key.is_some() || interval.is_some()) {
            return self.invalid_options("`for_period` excludes `once_for` and `at_most_every`".into());
        }
        if max_attempts == Some(0) {
            return self.invalid_options("the maximum of attempts must be at least 1".into());
        }
        self.lock.request()?;
        Ok(())
    }

    fn invalid_options(&self, reason: String) -> Result<(), JobError> {
        Err(JobError::InvalidOptions { job: self.name().clone(), reason })
    }
}
