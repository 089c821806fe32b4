//! The subcommand `holder`, which prints the session that holds a lock.

use std::time::Duration;

use clap::Args;
use diesel_async::AsyncMysqlConnection;
use diesel_named_lock::{
    LockName,
    nonblocking::{
        job::{JobError, JobState, SingletonJob},
        operator,
    },
};

use crate::{
    exit_status,
    failure::Failure,
    free::describe_free_lock,
    output::{print_line, print_stderr},
    server::{ServerOptions, with_response_limit},
    sql::limit_table_waits,
    values::positional_name,
};

/// How long to wait for a ledger that is locked, for example by a backup.
const LEDGER_WAIT: Duration = Duration::from_secs(2);

const HELP: &str = "\
Exit status:
   0  the lock is held, or a key of the job is running under its own lock
   1  the lock is free
  64  the command line is wrong, or names no server
  69  the server can't be reached, or refused the login or a query";

/// Prints which session currently holds a lock
///
/// Each permit has its own lock name, and so does each holder of a shared lock. To look up such a lock, give the name
/// that `list` prints for it.
///
/// For a job with --lock-per-key, give the job's name and a URL that names its database. The command then prints a line
/// for each key that is running.
#[derive(Args)]
#[command(after_help = HELP)]
pub struct HolderOptions {
    /// The name of the lock as `list` prints it, such as mail, mail:permit#2 or mail:shared#1
    #[arg(value_parser = positional_name)]
    pub name: LockName,

    #[command(flatten)]
    pub server: ServerOptions,
}

pub async fn holder(options: &HolderOptions) -> Result<u8, Failure> {
    let mut conn = options.server.address()?.connect().await?;
    if let Some(holder) = operator::holder(&mut conn, &options.name).await.map_err(Failure::unavailable)? {
        print_line(&holder.to_string())?;
        return Ok(exit_status::OK);
    }
    let free = describe_free_lock(&mut conn, &options.name).await?;
    let runs = describe_running_keys(conn, &options.name).await;
    if runs.is_empty() {
        print_line(&free)?;
        return Ok(exit_status::NEGATIVE_RESULT);
    }
    runs.iter().try_for_each(|run| print_line(run))?;
    Ok(exit_status::OK)
}

/// Describes each run of the job `name` that holds the lock of its key. Only the ledger shows which keys these are, so
/// the result is empty if the connection's database has no ledger that the account may read.
///
/// Most locks don't belong to a job, so a ledger that is locked or slow only causes a warning. The connection may be
/// unusable after that.
pub async fn describe_running_keys(mut conn: AsyncMysqlConnection, name: &LockName) -> Vec<String> {
    let runs = with_response_limit(find_running_keys(&mut conn, name)).await.flatten();
    runs.unwrap_or_else(|failure| {
        print_stderr(format!("warning: could not check for keys that run under their own locks: {failure}"));
        Vec::new()
    })
}

async fn find_running_keys(conn: &mut AsyncMysqlConnection, name: &LockName) -> Result<Vec<String>, Failure> {
    limit_table_waits(conn, LEDGER_WAIT).await.map_err(Failure::unavailable)?;
    let job = SingletonJob::new(name)?;
    let entries = match job.unsuccessful_keys(conn).await {
        Err(JobError::NoLedger { .. }) => return Ok(Vec::new()),
        entries => entries?,
    };
    // The lock of a key is derived from the job's lock, so a job that is named after that lock has the same key locks.
    let in_database = SingletonJob::new(job.clone().per_database().lock_name_on(conn).await?)?;
    let mut runs = Vec::new();
    for entry in entries {
        let Some(key) = entry.key.filter(|_| entry.status.state == JobState::Running) else { continue };
        for job in [&job, &in_database] {
            let lock = job.clone().once_for(&key).lock_per_key().lock_name_on(conn).await?;
            let holder = operator::holder(conn, &lock).await.map_err(Failure::unavailable)?;
            if let Some(holder) = holder.filter(|holder| holder.connection_id == entry.status.connection_id) {
                runs.push(format!("key {key:?} is running under the lock `{lock}`, held by {holder}"));
            }
        }
    }
    Ok(runs)
}
