//! The subcommands `make-due` and `mark-done`, which change whether a job or one of its keys is due.

use std::time::{Duration, SystemTime};

use clap::Args;
use diesel_async::AsyncMysqlConnection;
use diesel_named_lock::{
    LockName,
    nonblocking::job::{JobError, JobState, LedgerCursor, SingletonJob},
};

use crate::{
    exit_status,
    failure::Failure,
    jobs::next_page,
    output::print_line,
    server::{ServerOptions, with_response_limit},
    sql::connect_for_ledger,
    values::{duration, period, period_start, positional_name},
};

const MAKE_DUE_HELP: &str = "\
Exit status:
   0  the job or key is due again
   1  nothing was changed, because the work has already succeeded, no run of that job or key is
      recorded, the job has only keys and none is given, or --period is not the current period
  64  the command line is wrong, or names no server
  69  the server can't be reached, or refused the login or a query
  75  nothing was changed, because a run is in progress";

const MARK_DONE_HELP: &str = "\
Exit status:
   0  the success is recorded, now or earlier
   1  nothing was changed, because the job's schedule is unknown or differs from --once-per
      and --offset, or --period is neither the current period nor that of the last run
  64  the command line is wrong, or names no server
  69  the server can't be reached, or refused the login or a query
  75  nothing was changed, because a run is in progress";

/// Lets a job that has failed run again in its current period, or for one of its keys
///
/// The next `run` of the job executes its command, even if the job has used up its attempts. For a period, that run
/// must start before the period ends, and the output says when that is. This command runs nothing itself. It refuses
/// work that has succeeded or is running, in case somebody else has already repaired the failure.
///
/// A command that has failed or was killed may have done its work, so check the data first. If the work is complete,
/// use `mark-done` instead.
#[derive(Args)]
#[command(after_help = MAKE_DUE_HELP)]
pub struct MakeDueOptions {
    /// Do the work a second time, even if it has succeeded. A run in progress continues, and the job is due when it
    /// has ended. Don't use this option after a failure, which somebody else may have repaired in the meantime
    #[arg(long)]
    repeat: bool,

    #[command(flatten)]
    target: Target,
}

/// Records a success of a job, or of one of its keys, without running anything
///
/// Without --period, the job's last run decides. If that run has failed or was not recorded, the success counts for the
/// period of that run, so a later period stays due. If a success was recorded during the current period, nothing
/// changes. Otherwise the success counts for the current period. The output names the period that is done. Attempts and
/// backoff don't matter.
#[derive(Args)]
#[command(after_help = MARK_DONE_HELP)]
pub struct MarkDoneOptions {
    /// The length of the job's periods, as for `run`. Needed only if the job has never run for a period, and
    /// refused if the last run had another schedule
    #[arg(long, value_name = "TIME", value_parser = period, conflicts_with = "once_for")]
    once_per: Option<Duration>,

    /// The offset of the job's periods, as for `run`
    #[arg(long, value_name = "TIME", value_parser = duration, requires = "once_per", conflicts_with = "once_for")]
    offset: Option<Duration>,

    #[command(flatten)]
    target: Target,
}

#[derive(Args)]
struct Target {
    /// The name of the job
    #[arg(value_parser = positional_name)]
    name: LockName,

    /// Change only the period that begins at this time, such as 2027-01-01T02:00:00Z. `jobs`, error messages and
    /// NAMED_LOCK_PERIOD show that value
    #[arg(long, value_name = "START", value_parser = period_start, conflicts_with = "once_for")]
    period: Option<SystemTime>,

    /// Change this key, and not the job's period
    #[arg(long, value_name = "KEY")]
    once_for: Option<String>,

    #[command(flatten)]
    server: ServerOptions,
}

impl Target {
    /// Narrows `job` to the key or period. Returns it with the words that name it in messages, and a connection.
    async fn open(&self, job: SingletonJob) -> Result<(SingletonJob, String, AsyncMysqlConnection), Failure> {
        let name = &self.name;
        let (job, subject) = match &self.once_for {
            Some(key) => (job.once_for(key), format!("key {key:?} of job `{name}`")),
            None => (job, format!("job `{name}`")),
        };
        job.check().map_err(Failure::usage)?;
        let job = match self.period {
            Some(start) => job.for_period(start),
            None => job,
        };
        Ok((job, subject, connect_for_ledger(&self.server).await?))
    }

    /// Returns a reminder if the job has keys and the user has named no key or period. A user who has forgotten the key
    /// must not believe that the key was changed.
    async fn reminder_of_keys(&self, conn: &mut AsyncMysqlConnection) -> Result<&'static str, Failure> {
        let has_keys = self.once_for.is_none()
            && self.period.is_none()
            && next_page(conn, &mut LedgerCursor::one_job(self.name.as_str()))
                .await?
                .iter()
                .any(|entry| entry.key.is_some());
        Ok(if has_keys { "; that does not apply to its keys, so add --once-for KEY to change one of them" } else { "" })
    }
}

pub async fn make_due(MakeDueOptions { repeat, target }: &MakeDueOptions) -> Result<u8, Failure> {
    let (job, subject, mut conn) = target.open(SingletonJob::new(&target.name)?).await?;
    let Some(last) = with_response_limit(job.status(&mut conn)).await?? else {
        let text = format!("{subject} has never run in this database, so nothing was changed; `jobs` lists the runs");
        return Err(Failure::unchanged(text));
    };
    let reminder = target.reminder_of_keys(&mut conn).await?;
    let made_due = match repeat {
        true => with_response_limit(job.allow_repeat(&mut conn)).await?,
        false => with_response_limit(job.make_due(&mut conn)).await?,
    };
    let made_due = made_due.map_err(|error| match error {
        JobError::AlreadySucceeded { .. } => Failure::unchanged(format!("{}{reminder}", Failure::from(error))),
        error => error.into(),
    })?;
    let is_running = *repeat && last.state == JobState::Running;
    let when = if is_running { "; it can run once its current run has ended" } else { "" };
    print_line(&format!("{subject} is {made_due}{when}{reminder}"))?;
    Ok(exit_status::OK)
}

pub async fn mark_done(MarkDoneOptions { once_per, offset, target }: &MarkDoneOptions) -> Result<u8, Failure> {
    let mut job = SingletonJob::new(&target.name)?;
    if let Some(period) = *once_per {
        job = job.once_per(period).offset(offset.unwrap_or_default());
    }
    let (job, subject, mut conn) = target.open(job).await?;
    let is_new = with_response_limit(job.status(&mut conn)).await??.is_none();
    let marked = with_response_limit(job.mark_done(&mut conn)).await??;
    let spelling = if is_new { "; it has never run in this database, so check the spelling with `jobs`" } else { "" };
    print_line(&format!("{subject} is {marked}{spelling}{}", target.reminder_of_keys(&mut conn).await?))?;
    Ok(exit_status::OK)
}
