//! The subcommands `make-due` and `mark-done`, which change whether a job or one of its keys is due.

use clap::Args;
use diesel_async::AsyncMysqlConnection;
use diesel_named_lock::{
    LockName,
    nonblocking::job::{JobState, LedgerCursor, SingletonJob},
};

use crate::{
    exit_status,
    failure::Failure,
    jobs::next_page,
    output::print_line,
    server::{ServerOptions, with_response_limit},
    values::positional_name,
};

const MAKE_DUE_HELP: &str = "\
Exit status:
   0  the job or key is due again
   1  nothing was changed, because no run of that job or key is recorded
  64  the command line is wrong, or names no server
  69  the server can't be reached, or refused the login or a query
  75  nothing was changed, because an application is running the job in a transaction";

const MARK_DONE_HELP: &str = "\
Exit status:
   0  the success is recorded
  64  the command line is wrong, or names no server
  69  the server can't be reached, or refused the login or a query
  75  nothing was changed, because a run is in progress";

/// Lets a job run again in its current period, or for one of its keys
///
/// The next `run` of the job executes its command, even if the job has already succeeded or has used up its attempts.
/// This command runs nothing itself, and does not stop a run that is in progress.
#[derive(Args)]
#[command(after_help = MAKE_DUE_HELP)]
pub struct MakeDueOptions {
    #[command(flatten)]
    target: Target,
}

/// Records a success of a job, or of one of its keys, without running anything
///
/// If the job's last run has failed or was not recorded, the success counts for the period of that run, so a later
/// period stays due. Otherwise it counts for the current period. Attempts and backoff don't matter.
#[derive(Args)]
#[command(after_help = MARK_DONE_HELP)]
pub struct MarkDoneOptions {
    #[command(flatten)]
    target: Target,
}

#[derive(Args)]
struct Target {
    /// The name of the job
    #[arg(value_parser = positional_name)]
    name: LockName,

    /// Change this key, and not the job's period
    #[arg(long, value_name = "KEY")]
    once_for: Option<String>,

    #[command(flatten)]
    server: ServerOptions,
}

impl Target {
    /// Returns the job, the words that name it in messages, and a connection.
    async fn open(&self) -> Result<(SingletonJob, String, AsyncMysqlConnection), Failure> {
        let (job, name) = (SingletonJob::new(&self.name)?, &self.name);
        let (job, subject) = match &self.once_for {
            Some(key) => (job.once_for(key), format!("key {key:?} of job `{name}`")),
            None => (job, format!("job `{name}`")),
        };
        job.check().map_err(Failure::usage)?;
        Ok((job, subject, self.server.address()?.connect().await?))
    }

    /// Returns a reminder if the job has keys and the user has named none. A user who has forgotten the key must not
    /// believe that the key was changed.
    async fn reminder_of_keys(&self, conn: &mut AsyncMysqlConnection) -> Result<&'static str, Failure> {
        let has_keys = self.once_for.is_none()
            && next_page(conn, &mut LedgerCursor::one_job(self.name.as_str()))
                .await?
                .iter()
                .any(|entry| entry.key.is_some());
        Ok(if has_keys { "; that does not apply to its keys, so add --once-for KEY to change one of them" } else { "" })
    }
}

pub async fn make_due(MakeDueOptions { target }: &MakeDueOptions) -> Result<u8, Failure> {
    let (job, subject, mut conn) = target.open().await?;
    let Some(last) = with_response_limit(job.status(&mut conn)).await?? else {
        let text = format!("{subject} has never run in this database, so nothing was changed; `jobs` lists the runs");
        return Err(Failure { status: exit_status::NEGATIVE_RESULT, text });
    };
    with_response_limit(job.make_due(&mut conn)).await??;
    let when = if last.state == JobState::Running { ", once its current run has ended" } else { "" };
    print_line(&format!("{subject} is due again{when}{}", target.reminder_of_keys(&mut conn).await?))?;
    Ok(exit_status::OK)
}

pub async fn mark_done(MarkDoneOptions { target }: &MarkDoneOptions) -> Result<u8, Failure> {
    let (job, subject, mut conn) = target.open().await?;
    let last = with_response_limit(job.status(&mut conn)).await??;
    with_response_limit(job.mark_done(&mut conn)).await??;
    let scope = match last.map(|last| last.state) {
        None => "; it has never run in this database, so check the spelling with `jobs`",
        Some(_) if target.once_for.is_some() => "",
        Some(JobState::Succeeded { .. }) => " for the current period",
        Some(_) => " for the period of its last run",
    };
    print_line(&format!("{subject} is marked as done{scope}{}", target.reminder_of_keys(&mut conn).await?))?;
    Ok(exit_status::OK)
}
