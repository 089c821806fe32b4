//! The subcommand `make-due`, which lets a job or one of its keys run again.

use clap::Args;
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

const HELP: &str = "\
Exit status:
   0  the job or key is due again
   1  nothing was changed, because no run of that job or key is recorded
  64  the command line is wrong, or names no server
  69  the server can't be reached, or refused the login or a query";

/// Lets a job run again in its current period, or for one of its keys
///
/// The next `run` of the job executes its command, even if the job has already succeeded or has used up its attempts.
/// This command runs nothing itself, and does not stop a run that is in progress.
#[derive(Args)]
#[command(after_help = HELP)]
pub struct MakeDueOptions {
    /// The name of the job
    #[arg(value_parser = positional_name)]
    name: LockName,

    /// Make this key due, and not the current period
    #[arg(long, value_name = "KEY")]
    once_for: Option<String>,

    #[command(flatten)]
    server: ServerOptions,
}

pub async fn make_due(options: &MakeDueOptions) -> Result<u8, Failure> {
    let (job, name) = (SingletonJob::new(&options.name)?, &options.name);
    let (job, subject) = match &options.once_for {
        Some(key) => (job.once_for(key), format!("key {key:?} of job `{name}`")),
        None => (job, format!("job `{name}`")),
    };
    job.check().map_err(Failure::usage)?;
    let mut conn = options.server.address()?.connect().await?;
    let Some(last) = with_response_limit(job.status(&mut conn)).await?? else {
        let text = format!("{subject} has never run in this database, so nothing was changed; `jobs` lists the runs");
        return Err(Failure { status: exit_status::NEGATIVE_RESULT, text });
    };
    with_response_limit(job.make_due(&mut conn)).await??;
    let when = if last.state == JobState::Running { ", once its current run has ended" } else { "" };
    // A user who has forgotten the key must not believe that the key will run again.
    let has_keys = options.once_for.is_none()
        && next_page(&mut conn, &mut LedgerCursor::one_job(name.as_str()))
            .await?
            .iter()
            .any(|entry| entry.key.is_some());
    let keys =
        if has_keys { "; that does not apply to its keys, so add --once-for KEY to run one of them again" } else { "" };
    print_line(&format!("{subject} is due again{when}{keys}"))?;
    Ok(exit_status::OK)
}
