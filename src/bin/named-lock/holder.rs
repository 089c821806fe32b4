//! The subcommand `holder`, which prints the session that holds a lock.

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
    output::print_line,
    server::{ServerOptions, with_response_limit},
    values::positional_name,
};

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
    let holders = match operator::holder(&mut conn, &options.name).await.map_err(Failure::unavailable)? {
        Some(holder) => vec![holder.to_string()],
        None => describe_running_keys(&mut conn, &options.name).await?,
    };
    if holders.is_empty() {
        print_line(&describe_free_lock(&mut conn, &options.name).await?)?;
        return Ok(exit_status::NEGATIVE_RESULT);
    }
    holders.iter().try_for_each(|holder| print_line(holder))?;
    Ok(exit_status::OK)
}

/// Describes each run of the job `name` that holds the lock of its key. Only the ledger shows which keys these are, so
/// the result is empty if the connection's database has no ledger that the account may read.
pub async fn describe_running_keys(conn: &mut AsyncMysqlConnection, name: &LockName) -> Result<Vec<String>, Failure> {
    let job = SingletonJob::new(name)?;
    let entries = match with_response_limit(job.unsuccessful_keys(conn)).await? {
        Err(JobError::NoLedger { .. }) => Vec::new(),
        entries => entries?,
    };
    let mut runs = Vec::new();
    for entry in entries {
        let Some(key) = entry.key.filter(|_| entry.status.state == JobState::Running) else { continue };
        let job = job.clone().once_for(&key).lock_per_key();
        for lock in [job.lock_name(), job.per_database().lock_name_on(conn).await?] {
            let holder = operator::holder(conn, &lock).await.map_err(Failure::unavailable)?;
            if let Some(holder) = holder.filter(|holder| holder.connection_id == entry.status.connection_id) {
                runs.push(format!("key {key:?} is running under the lock `{lock}`, held by {holder}"));
            }
        }
    }
    Ok(runs)
}
