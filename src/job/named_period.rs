//! Finds the period that the caller of a repair has named with `for_period`.
//!
//! The ledger records only a job's last period, and a run always counts for the current one. So a repair can apply to
//! those two periods, and to no other.

use std::time::{SystemTime, UNIX_EPOCH};

use super::{due::Policy, error::JobError, period::Periods, row::Row, singleton::SingletonJob};

#[derive(Clone, Copy)]
pub(super) enum NamedPeriod<'a> {
    /// The period of the job's last run, which is in `row`.
    Recorded { row: &'a Row, is_over: bool },
    /// The current period, which has had no run.
    Due,
}

impl SingletonJob {
    /// Returns the periods that a repair refers to. If the caller gives none, they are those of the `last` run.
    pub(super) fn periods_to_repair(&self, last: Option<&Row>) -> Option<Periods> {
        self.policy.periods().filter(|_| self.key.is_none()).or(last.and_then(Row::periods))
    }

    pub(super) fn with_periods(&self, periods: Option<Periods>) -> Self {
        let (period, offset) = periods.map(|periods| (periods.length, periods.offset)).unzip();
        Self { policy: Policy { period, offset, ..self.policy.clone() }, ..self.clone() }
    }

    /// Finds the period that begins at `start`. `last` is the row of the job's last period.
    pub(super) fn find_period<'a>(
        &self,
        start: SystemTime,
        last: Option<&'a Row>,
        now: SystemTime,
    ) -> Result<NamedPeriod<'a>, JobError> {
        let periods = self.periods_to_repair(last).ok_or_else(|| self.no_schedule())?;
        let current = periods.at(now).start;
        let is_named = |other| seconds(other) == seconds(start);
        if let Some(row) = last {
            // After a change of the schedule, the period that the run was started for differs from the one that it
            // counts for.
            let started_for = row.periods().unwrap_or(periods).at(row.started.0).start;
            let counts_for = periods.of_run(row.started.0, row.periods()).start;
            if is_named(started_for) || is_named(counts_for) {
                return Ok(NamedPeriod::Recorded { row, is_over: counts_for < current });
            }
            // If the clock was set back, a later period has already run.
            if is_named(current) && current < counts_for {
                return Err(self.period_over(start));
            }
        }
        if is_named(current) {
            Ok(NamedPeriod::Due)
        } else if start <= current - periods.length {
            Err(self.period_over(start))
        } else {
            Err(JobError::UnknownPeriod { job: self.name().clone(), start, current })
        }
    }

    pub(super) fn period_over(&self, start: SystemTime) -> JobError {
        JobError::PeriodOver { job: self.name().clone(), start }
    }

    pub(super) fn no_schedule(&self) -> JobError {
        JobError::NoSchedule { job: self.name().clone() }
    }
}

/// Cuts `time` off at whole seconds, as messages and `NAMED_LOCK_PERIOD` do.
fn seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}
