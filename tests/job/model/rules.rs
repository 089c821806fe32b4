//! A model of one job, which follows docs/jobs.md and the API reference. It knows nothing of the ledger's rows. Times
//! count from the midnight that [`time`] uses.

use std::{collections::BTreeMap, time::Duration};

use crate::database::*;

/// The length of a period or an interval.
pub const LENGTH: Duration = DAY;
pub const OFFSET: Duration = Duration::from_hours(2);
pub const BACKOFF: (Duration, Duration) = (HOUR, Duration::from_hours(3));
/// The limit that the monitor passes to `alarms`.
pub const LIMIT: Duration = Duration::from_hours(26);

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Kind {
    /// `once_per`, with keys as backfills.
    Periods,
    Keys,
    Interval,
}

#[derive(Debug, Clone, Copy)]
pub struct Retries {
    pub max_attempts: Option<u64>,
    pub has_backoff: bool,
    pub stops_after_failure: bool,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum End {
    Succeeded,
    Failed,
    Abandoned,
}

#[derive(Debug, Clone, Copy)]
pub struct Run {
    pub started: Duration,
    pub ended: Duration,
    pub end: End,
    pub is_partly_committed: bool,
}

/// What is known about the runs for the job's periods, for its interval, or for one key.
#[derive(Debug, Clone, Default)]
pub struct History {
    pub last: Option<Run>,
    pub last_success: Option<Duration>,
    pub failures: u64,
    attempt: u64,
    is_made_due: bool,
    was_made_due_after_failure: bool,
}

#[derive(Debug, PartialEq)]
pub enum Call {
    Runs { attempt: u64, period: Option<Duration> },
    NotDue { has_succeeded: bool, next: Option<Duration> },
    GivenUp { period: Option<Duration>, is_partly_committed: bool },
}

#[derive(Debug, PartialEq)]
pub enum Refusal {
    NoKey,
    NoSchedule,
    PeriodOver,
    UnknownPeriod,
    RunInProgress,
    AlreadySucceeded,
}

#[derive(Debug, PartialEq)]
pub struct Mark {
    pub changed: bool,
    pub period: Option<Duration>,
    pub started: Duration,
    pub still_due: Option<Duration>,
}

#[derive(Debug, PartialEq)]
pub enum Alarm {
    NeverRan,
    NoRecentSuccess,
    GivenUp { period: Option<Duration>, is_partly_committed: bool },
    KeyGivenUp(String),
    KeyFailing(String),
}

/// The subject of a repair.
#[derive(Debug, Clone, Copy)]
pub struct Target {
    pub key: Option<&'static str>,
    pub period: Option<Duration>,
    /// Whether the caller gives the job's schedule, which the program `named-lock` usually does not.
    pub has_schedule: bool,
}

pub struct Model {
    pub kind: Kind,
    pub retries: Retries,
    pub now: Duration,
    /// The runs for periods, or else the runs for any key or for none.
    pub job: History,
    pub keys: BTreeMap<&'static str, History>,
    /// The key of the last run in `job`.
    last_key: Option<&'static str>,
}

pub fn period_of(time: Duration) -> Duration {
    OFFSET + LENGTH * ((time - OFFSET).as_secs() / LENGTH.as_secs()) as u32
}

impl History {
    fn record(&mut self, run: Run, attempt: u64) {
        (self.last, self.attempt, self.is_made_due) = (Some(run), attempt, false);
        self.failures += 1;
        if run.end == End::Succeeded {
            (self.last_success, self.failures, self.was_made_due_after_failure) = (Some(run.ended), 0, false);
        }
    }

    fn make_due(&mut self) {
        self.is_made_due = self.last.is_some();
        self.was_made_due_after_failure |= self.failures > 0;
    }

    /// Returns the last run, unless `make_due` or `allow_repeat` has been called since.
    fn binding_run(&self) -> Option<Run> {
        self.last.filter(|_| !self.is_made_due)
    }

    /// Returns when the last run is retried, if ever.
    fn retry(&self, retries: Retries) -> Option<Duration> {
        let run = self.binding_run().filter(|run| !run.is_partly_committed)?;
        let from = match run.end {
            _ if Some(self.attempt) == retries.max_attempts => return None,
            End::Failed if !retries.stops_after_failure => run.ended,
            End::Abandoned => run.started,
            End::Failed | End::Succeeded => return None,
        };
        let backoff = BACKOFF.1.min(BACKOFF.0 * 2_u32.pow(self.attempt.min(10) as u32 - 1));
        Some(if retries.has_backoff { from + backoff } else { from })
    }

    fn next_attempt(&self, retries: Retries) -> u64 {
        self.retry(retries).map_or(1, |_| self.attempt + 1)
    }

    fn has_succeeded(&self) -> bool {
        self.last.is_some_and(|run| run.end == End::Succeeded)
    }

    pub fn is_given_up(&self, retries: Retries) -> bool {
        self.binding_run().is_some_and(|run| run.end != End::Succeeded) && self.retry(retries).is_none()
    }
}

impl Model {
    pub fn new(kind: Kind, retries: Retries) -> Self {
        Self { kind, retries, now: 10 * DAY, job: History::default(), keys: BTreeMap::new(), last_key: None }
    }

    pub fn history(&self, key: Option<&str>) -> History {
        key.map_or(Some(&self.job), |key| self.keys.get(key)).cloned().unwrap_or_default()
    }

    /// Returns the period that contains `time`, if the work for `key` has periods.
    pub fn period(&self, key: Option<&str>, time: Duration) -> Option<Duration> {
        (self.kind == Kind::Periods && key.is_none()).then(|| period_of(time))
    }

    pub fn call(&self, key: Option<&str>) -> Call {
        let (own, period) = (self.history(key), self.period(key, self.now));
        let Some(last) = own.binding_run().filter(|run| self.period(key, run.started) == period) else {
            return Call::Runs { attempt: 1, period };
        };
        let retry = own.retry(self.retries);
        let next = match (key, period) {
            (Some(_), _) => retry,
            (None, Some(start)) => Some(retry.unwrap_or(Duration::MAX).min(start + LENGTH)),
            (None, None) => Some(retry.unwrap_or(last.started + LENGTH)),
        };
        if next.is_some_and(|next| next <= self.now) {
            Call::Runs { attempt: own.next_attempt(self.retries), period }
        } else if own.is_given_up(self.retries) {
            Call::GivenUp { period, is_partly_committed: last.is_partly_committed }
        } else {
            Call::NotDue { has_succeeded: last.end == End::Succeeded, next }
        }
    }

    pub fn record(&mut self, key: Option<&'static str>, run: Run, attempt: u64) {
        let Some(key) = key else { return self.job.record(run, attempt) };
        let own = self.keys.entry(key).or_default();
        if self.kind != Kind::Periods {
            // Only the key is given up if it has committed a part of its work.
            self.job.record(Run { is_partly_committed: false, ..run }, attempt);
            self.last_key = Some(key);
        }
        own.record(run, attempt);
    }

    /// Checks a named period. Returns whether it is the period of the last run.
    fn is_last_period(&self, start: Duration, has_schedule: bool) -> Result<bool, Refusal> {
        match self.job.last.map(|run| period_of(run.started)) {
            None if !has_schedule => Err(Refusal::NoSchedule),
            Some(last) if last == start => Ok(true),
            _ if start == period_of(self.now) => Ok(false),
            _ if start + LENGTH <= period_of(self.now) => Err(Refusal::PeriodOver),
            _ => Err(Refusal::UnknownPeriod),
        }
    }

    /// Returns whether the call changes anything.
    pub fn make_due(&mut self, target @ Target { key, period, has_schedule }: Target) -> Result<bool, Refusal> {
        let own = self.history(key);
        let Some(success) = own.last.filter(|_| own.has_succeeded() && !self.lacks_key(key)) else {
            return self.allow_repeat(target);
        };
        let is_meant = match self.period(key, success.started) {
            Some(start) => start == period.unwrap_or(period_of(self.now)),
            None => key.is_some() || !has_schedule || self.now < success.started + LENGTH,
        };
        match (is_meant, period) {
            (true, _) => Err(Refusal::AlreadySucceeded),
            (false, Some(_)) => self.allow_repeat(target),
            (false, None) => Ok(false),
        }
    }

    fn lacks_key(&self, key: Option<&str>) -> bool {
        self.kind == Kind::Keys && key.is_none() && self.job.last.is_some()
    }

    pub fn is_repeat_pending(&self, key: Option<&str>) -> bool {
        let own = self.history(key);
        let is_current = |run: Run| self.period(key, run.started) == self.period(key, self.now);
        own.is_made_due && own.has_succeeded() && own.last.is_some_and(is_current)
    }

    /// Returns whether the call changes anything.
    pub fn allow_repeat(&mut self, Target { key, period, has_schedule }: Target) -> Result<bool, Refusal> {
        if self.lacks_key(key) {
            return Err(Refusal::NoKey);
        }
        if let Some(start) = period {
            let is_last = self.is_last_period(start, has_schedule)?;
            if start != period_of(self.now) {
                return Err(Refusal::PeriodOver);
            } else if !is_last {
                return Ok(false);
            }
        }
        let changes = self.history(key).binding_run().is_some();
        key.map_or(Some(&mut self.job), |key| self.keys.get_mut(key)).into_iter().for_each(History::make_due);
        Ok(changes)
    }

    pub fn mark_done(&mut self, Target { key, period, has_schedule }: Target) -> Result<Mark, Refusal> {
        let (own, now) = (self.history(key), self.now);
        let is_current = |success: &Run| match self.period(key, now) {
            Some(start) => success.ended >= start,
            None => key.is_some() || !has_schedule || now < success.ended + LENGTH,
        };
        let meant = match period {
            Some(start) => self.is_last_period(start, has_schedule)?.then_some(own.last).flatten(),
            None if key.is_none() && own.last.is_none() && !has_schedule => return Err(Refusal::NoSchedule),
            None => own.last.filter(|run| run.end != End::Succeeded || !own.is_made_due && is_current(run)),
        };
        let changed = meant.is_none_or(|run| run.end != End::Succeeded || own.is_made_due);
        let started = meant.map_or(now, |run| run.started);
        if changed {
            let success = Run { started, ended: now, end: End::Succeeded, is_partly_committed: false };
            // A key's success counts for the job as a whole only if it settles the job's last run.
            if key.is_none() || key == self.last_key {
                self.job.record(success, 1);
            }
            key.into_iter().for_each(|key| self.keys.entry(key).or_default().record(success, 1));
        }
        let (period, current) = (self.period(key, started), self.period(key, now));
        Ok(Mark { changed, period, started, still_due: current.filter(|_| current > period) })
    }

    pub fn remove_keys_older_than(&mut self, age: Duration) -> u64 {
        let end = |run: Run| if run.end == End::Abandoned { run.started } else { run.ended };
        let removed = self.keys.extract_if(.., |_, key| key.last.is_some_and(|run| end(run) + age < self.now)).count();
        self.last_key = self.last_key.filter(|key| self.keys.contains_key(key));
        removed as u64
    }

    pub fn alarms(&self) -> Vec<Alarm> {
        let is_old = |time: Option<Duration>| time.is_none_or(|time| time + LIMIT < self.now);
        let of_job = match self.job.last {
            None => Some(Alarm::NeverRan),
            Some(run) if self.kind != Kind::Keys && self.job.is_given_up(self.retries) => Some(Alarm::GivenUp {
                period: self.period(None, run.started),
                is_partly_committed: run.is_partly_committed,
            }),
            Some(_) => is_old(self.job.last_success).then_some(Alarm::NoRecentSuccess),
        };
        let of_keys = self.keys.iter().filter_map(|(&key, own)| {
            let is_overdue = own.failures > 1 || own.failures == 1 && is_old(own.last.map(|run| run.started));
            if own.is_given_up(self.retries) {
                Some(Alarm::KeyGivenUp(key.into()))
            } else {
                (own.was_made_due_after_failure || is_overdue && is_old(own.last_success))
                    .then(|| Alarm::KeyFailing(key.into()))
            }
        });
        of_job.into_iter().chain(of_keys).collect()
    }
}
