//! Calls a real job, and translates its results into the terms of the model.

use std::time::{Duration, SystemTime};

use diesel::{connection::SimpleConnection, result::Error::NotFound};
use diesel_named_lock::job::{self, JobError, JobOutcome, JobRun, JobState, NotDueReason, SingletonJob};
use testkit::{backend::DbConnection, common::*};

use super::rules::*;
use crate::database::*;

/// What the closure of a run does after it has written one row.
#[derive(Debug, Clone, Copy)]
pub struct Work {
    pub took: Duration,
    pub end: End,
    pub is_in_transaction: bool,
    pub commits: bool,
    /// Whether an abandoned run keeps its session, and ends with `NotRecorded`. Otherwise the session is killed.
    pub keeps_session: bool,
}

/// The last run of a job or key: its start, its period, its end, the last success, whether it is given up, and whether
/// a repeat is pending.
pub type Status = (Duration, Option<Duration>, End, Option<Duration>, bool, bool);

pub struct Site {
    pub database: Database,
    /// The job without any options.
    pub by_name: SingletonJob,
    pub kind: Kind,
    pub retries: Retries,
    pub is_per_database: bool,
}

fn since_midnight(instant: SystemTime) -> Duration {
    instant.duration_since(time(Duration::ZERO)).unwrap()
}

fn start_of(period: Option<std::ops::Range<SystemTime>>) -> Option<Duration> {
    period.map(|period| since_midnight(period.start))
}

fn refusal(error: JobError) -> Refusal {
    match error {
        JobError::NoKey { .. } => Refusal::NoKey,
        JobError::NoSchedule { .. } => Refusal::NoSchedule,
        JobError::PeriodOver { .. } => Refusal::PeriodOver,
        JobError::UnknownPeriod { .. } => Refusal::UnknownPeriod,
        JobError::RunInProgress { .. } => Refusal::RunInProgress,
        JobError::AlreadySucceeded { .. } => Refusal::AlreadySucceeded,
        error => panic!("{error}"),
    }
}

impl Site {
    /// Returns the job as the application defines it.
    pub fn job(&self, key: Option<&str>) -> SingletonJob {
        let Retries { max_attempts, has_backoff, stops_after_failure } = self.retries;
        let mut job = match self.kind {
            Kind::Periods if key.is_none() => self.by_name.clone().once_per(LENGTH).offset(OFFSET),
            Kind::Periods | Kind::Keys => self.by_name.clone(),
            Kind::Interval => self.by_name.clone().at_most_every(LENGTH),
        };
        job = key.into_iter().fold(job, SingletonJob::once_for).fail_if_given_up();
        job = max_attempts.into_iter().fold(job, |job, max| job.max_attempts(max as u32));
        job = if has_backoff { job.retry_backoff(BACKOFF.0, BACKOFF.1) } else { job };
        job = if stops_after_failure { job.no_retry_after_failure() } else { job };
        if self.is_per_database { job.per_database() } else { job }
    }

    fn target(&self, Target { key, period, has_schedule }: Target) -> SingletonJob {
        let job = if has_schedule {
            self.job(key)
        } else {
            key.into_iter().fold(self.by_name.clone(), SingletonJob::once_for)
        };
        period.map(time).into_iter().fold(job, SingletonJob::for_period)
    }

    /// Calls `job` at the time `now`. If the job runs, `meanwhile` is called at the start of its closure.
    pub fn call(
        &self,
        conn: &mut DbConnection,
        job: &SingletonJob,
        now: Duration,
        work: Work,
        meanwhile: impl FnOnce(),
    ) -> Call {
        let (session, mut ran) = (id(conn), None);
        let closure = |conn: &mut DbConnection, run: JobRun| -> Result<(), JobError> {
            ran = Some(Call::Runs { attempt: run.attempt, period: start_of(run.period) });
            meanwhile();
            conn.batch_execute("INSERT INTO charges VALUES ()")?;
            if work.commits {
                conn.batch_execute("COMMIT")?;
            }
            set_clock(conn, now + work.took);
            match work.end {
                End::Succeeded => {}
                End::Failed => return Err(NotFound.into()),
                End::Abandoned if work.keeps_session => conn.batch_execute("SET SESSION TRANSACTION READ ONLY")?,
                End::Abandoned => {
                    kill(session);
                    wait_until("the killed session to be gone", || !is_alive(session));
                }
            }
            Ok(())
        };
        let outcome = match work.is_in_transaction {
            true => job.run_transaction_with(conn, closure),
            false => job.run_with(conn, closure),
        };
        let Some(ran) = ran else {
            return match outcome {
                Ok(JobOutcome::NotDue { reason, next, .. }) => {
                    Call::NotDue { has_succeeded: reason == NotDueReason::Succeeded, next: next.map(since_midnight) }
                }
                Err(JobError::GivenUp { period, committed_early, .. }) => {
                    Call::GivenUp { period: start_of(period), is_partly_committed: committed_early }
                }
                outcome => panic!("{outcome:?}"),
            };
        };
        assert_eq!(outcome.is_ok(), work.end == End::Succeeded, "{outcome:?}");
        if work.end == End::Abandoned && work.keeps_session {
            conn.batch_execute("SET SESSION TRANSACTION READ WRITE").unwrap();
        } else if work.end == End::Abandoned {
            *conn = self.database.connect();
            assert_free_soon(job.lock_name_on(conn).unwrap().as_str());
        }
        ran
    }

    pub fn make_due(&self, conn: &mut DbConnection, target: Target) -> Result<bool, Refusal> {
        self.target(target).make_due(conn).map(|made_due| made_due.changed).map_err(refusal)
    }

    pub fn allow_repeat(&self, conn: &mut DbConnection, target: Target) -> Result<bool, Refusal> {
        self.target(target).allow_repeat(conn).map(|made_due| made_due.changed).map_err(refusal)
    }

    pub fn mark_done(&self, conn: &mut DbConnection, target: Target) -> Result<Mark, Refusal> {
        let marked = self.target(target).mark_done(conn).map_err(refusal)?;
        assert_eq!(marked.key.as_deref(), target.key);
        Ok(Mark {
            changed: marked.changed,
            period: start_of(marked.period),
            started: since_midnight(marked.started),
            still_due: start_of(marked.still_due),
        })
    }

    pub fn charges(&self, conn: &mut DbConnection) -> i64 {
        number(conn, "SELECT COUNT(*) AS number FROM charges").unwrap()
    }
}

/// Returns the status, and the number of failures since the last success.
pub fn status(conn: &mut DbConnection, job: &SingletonJob) -> Option<(Status, u64)> {
    let status = job.status(conn).unwrap()?;
    let end = match status.state {
        JobState::Succeeded { .. } => End::Succeeded,
        JobState::Failed { .. } => End::Failed,
        JobState::Abandoned => End::Abandoned,
        state => panic!("{state:?}"),
    };
    let (started, success) = (since_midnight(status.started), status.last_success.map(since_midnight));
    Some(((started, start_of(status.period), end, success, status.given_up, status.repeat_pending), status.failures))
}

pub fn alarms(conn: &mut DbConnection, job: &SingletonJob) -> Vec<Alarm> {
    let translate = |alarm| match alarm {
        job::Alarm::NeverRan { .. } => Alarm::NeverRan,
        job::Alarm::NoRecentSuccess { .. } => Alarm::NoRecentSuccess,
        job::Alarm::GivenUp { period, .. } => Alarm::GivenUp { period: start_of(period), is_partly_committed: false },
        job::Alarm::CommittedEarly { period, .. } => {
            Alarm::GivenUp { period: start_of(period), is_partly_committed: true }
        }
        job::Alarm::KeyGivenUp { key, .. } => Alarm::KeyGivenUp(key),
        job::Alarm::KeyFailing { key, .. } => Alarm::KeyFailing(key),
        alarm => panic!("{alarm}"),
    };
    job.alarms(conn, LIMIT).unwrap().into_iter().map(translate).collect()
}
