//! Runs the command as one of the library's singleton jobs.

use std::time::Duration;

use clap::Args;
use diesel_named_lock::{
    LockName,
    nonblocking::job::{JobRun, NotDueReason, SingletonJob},
};
use humantime::format_rfc3339_seconds;

use super::{command::Variables, outcome::NotRun};
use crate::{
    exit_status,
    failure::Failure,
    values::{duration, key, period, positive_duration},
};

/// The longest backoff, as a multiple of `--retry-backoff`. This factor allows the backoff to double five times.
const MAX_BACKOFF_FACTOR: u32 = 32;

#[derive(Args)]
#[command(next_help_heading = "Job (needs `named-lock init --apply`)")]
#[group(conflicts_with = "several")]
pub struct JobOptions {
    /// Skip the command if it has already succeeded in the current period, on any host. TIME is the length of a
    /// period. Periods follow the server's clock, in UTC. For months or years, give the date to --once-for instead.
    /// Give each schedule its own lock name. If an hourly and a daily job share a name, the daily job exits with 69.
    /// If the lock is busy, the call may take up to 12 seconds longer than -n or -w allows, in case the holder is
    /// just starting the same period
    #[arg(long, value_name = "TIME", value_parser = period, group = "job")]
    once_per: Option<Duration>,

    /// Shift the start of each period by this time. For example, --once-per 1d --offset 2h makes periods begin at
    /// 02:00 UTC. Weekly periods begin on Thursday by default, and on Monday with --offset 4d
    #[arg(long, value_name = "TIME", value_parser = duration, requires = "once_per", conflicts_with = "once_for")]
    offset: Option<Duration>,

    /// Skip the command if it has already succeeded for this key, such as a version or a date. If the lock is busy,
    /// the call may take up to 12 seconds longer than -n or -w allows, in case the holder is just starting the
    /// same key
    #[arg(long, value_name = "KEY", value_parser = key, group = "job")]
    pub once_for: Option<String>,

    /// Use a separate lock for each key of --once-for, so that commands with different keys can run in parallel
    #[arg(long, requires = "once_for", conflicts_with_all = ["once_per", "exclusive"])]
    pub lock_per_key: bool,

    /// Use a lock that is specific to the URL's database, so that the same job can run independently in another
    /// database. Runs with and without this option don't exclude each other. So add the option on all hosts, at a time
    /// when the job is not running. `break` needs the lock's full name, which `holder` shows. `jobs NAME` shows
    /// the host, process and connection of a running job
    #[arg(long, requires = "job", conflicts_with_all = ["exclusive", "fenced"])]
    pub per_database: bool,

    /// The exit status to use if the job has already succeeded for this period or key. A status of 0 also suppresses
    /// the message that says why the command was skipped [default: --conflict-exit-code]
    #[arg(long, value_name = "STATUS", requires = "job")]
    pub done_exit_code: Option<u8>,

    /// After a failure, skip the command until this time has passed. The time doubles with each further failure, up to
    /// 32 times its initial value. named-lock does not retry by itself: each invocation makes at most one attempt
    #[arg(long, value_name = "TIME", value_parser = positive_duration, requires = "job")]
    retry_backoff: Option<Duration>,

    /// Make at most N attempts for the same period or key, counted across all hosts [default: no limit]
    #[arg(long, value_name = "N", requires = "job")]
    max_attempts: Option<u32>,
}

impl JobOptions {
    pub fn is_given(&self) -> bool {
        self.once_per.is_some() || self.once_for.is_some()
    }

    /// Builds the job that the options describe. Returns `None` if neither `--once-per` nor `--once-for` is given.
    pub fn build(&self, name: &LockName, allows_read_only: bool) -> Result<Option<SingletonJob>, Failure> {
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
            job = job.max_attempts(attempts).fail_if_given_up();
        }
        if self.per_database {
            job = job.per_database();
        }
        if allows_read_only {
            job = job.allow_read_only();
        }
        job.check().map_err(Failure::usage)?;
        Ok(Some(job))
    }

    /// Returns the end of a run whose job is not due for `reason`. `text` is the message that says so.
    pub fn not_due(&self, reason: NotDueReason, text: String) -> NotRun {
        match reason {
            NotDueReason::Succeeded => NotRun::Done(text),
            // Later calls ask for the next period by themselves, but nobody may ask for this key again.
            _ if self.once_for.is_some() => NotRun::NotDone(Failure::new(exit_status::NOT_ACQUIRED, text)),
            _ => NotRun::Skipped(text),
        }
    }
}

/// Returns the environment variables that give the command information about a job's run. If `run` is `None`, all of
/// the variables are unset.
pub fn variables(run: Option<&JobRun>) -> Variables {
    let period = run.and_then(|run| run.period.as_ref());
    vec![
        ("NAMED_LOCK_PERIOD", period.map(|period| format_rfc3339_seconds(period.start).to_string())),
        ("NAMED_LOCK_KEY", run.and_then(|run| run.key.clone())),
        ("NAMED_LOCK_ATTEMPT", run.map(|run| run.attempt.to_string())),
    ]
}
