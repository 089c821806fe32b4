//! Runs the command as one of the library's singleton jobs.

use std::time::Duration;

use clap::Args;
use diesel_async::AsyncMysqlConnection;
use diesel_named_lock::{
    LockName,
    nonblocking::job::{JobRun, JobState, SingletonJob},
};
use humantime::format_rfc3339_seconds;

use super::command::Variables;
use crate::{
    exit_status,
    failure::Failure,
    values::{duration, positive_duration},
};

const MAX_BACKOFF_FACTOR: u32 = 32;

#[derive(Args)]
#[command(next_help_heading = "Job (needs `named-lock init --apply`)")]
#[group(conflicts_with = "several")]
pub struct JobOptions {
    /// Run until the first success in each period of this length, on all hosts together. Periods follow the server's clock, in UTC
    #[arg(long, value_name = "TIME", value_parser = positive_duration, group = "job")]
    once_per: Option<Duration>,

    /// Shift the periods: with --once-per 1d, 2h makes them begin at 02:00 UTC. Weeks begin on Thursday, or with 4d on Monday
    #[arg(long, value_name = "TIME", value_parser = duration, requires = "once_per", conflicts_with = "once_for")]
    offset: Option<Duration>,

    /// Run until the first success for this key, such as a version or a date
    #[arg(long, value_name = "KEY", group = "job")]
    pub once_for: Option<String>,

    /// Lock the key instead of the name, so that different keys run in parallel
    #[arg(long, requires = "once_for", conflicts_with_all = ["once_per", "exclusive"])]
    pub lock_per_key: bool,

    /// After a failure, the job is not due for this time. It doubles with each failure, five times at most. Each call makes one attempt
    #[arg(long, value_name = "TIME", value_parser = positive_duration, requires = "job")]
    retry_backoff: Option<Duration>,

    /// Give a period or a key up after N attempts, on all hosts together [default: no limit]
    #[arg(long, value_name = "N", requires = "job")]
    max_attempts: Option<u32>,
}

impl JobOptions {
    /// Returns `None` for a run that is no job.
    pub fn build(&self, name: &LockName) -> Result<Option<SingletonJob>, Failure> {
        let job = SingletonJob::new(name)?;
        let mut job = match (self.once_per, &self.once_for) {
            (Some(period), _) => job.once_per(period).offset(self.offset.unwrap_or_default()),
            (_, Some(key)) if self.lock_per_key => job.once_for(key).lock_per_key(),
            (_, Some(key)) => job.once_for(key),
            (None, None) => return Ok(None),
        };
        if let Some(first) = self.retry_backoff {
            job = job.retry_backoff(first, first.saturating_mul(MAX_BACKOFF_FACTOR));
        }
        if let Some(attempts) = self.max_attempts {
            job = job.max_attempts(attempts);
        }
        job.check().map_err(Failure::usage)?;
        Ok(Some(job))
    }
}

pub fn variables(run: Option<&JobRun>) -> Variables {
    let period = run.and_then(|run| run.period.as_ref());
    vec![
        ("NAMED_LOCK_PERIOD", period.map(|period| format_rfc3339_seconds(period.start).to_string())),
        ("NAMED_LOCK_KEY", run.and_then(|run| run.key.clone())),
        ("NAMED_LOCK_ATTEMPT", run.map(|run| run.attempt.to_string())),
    ]
}

/// Fails if the job's key is not due only because of its failures.
pub async fn check_key_succeeded(conn: &mut AsyncMysqlConnection, job: &SingletonJob) -> Result<(), Failure> {
    if let Some(JobState::Succeeded { .. }) = job.status(conn).await?.map(|status| status.state) {
        return Ok(());
    }
    let text = format!(
        "job `{}` has failed for this key, and --retry-backoff or --max-attempts allows no retry now",
        job.name()
    );
    Err(Failure { status: exit_status::NOT_ACQUIRED, text })
}
