//! The subcommand `holder`, which prints the session that holds a lock.

use clap::Args;
use diesel_named_lock::{LockName, nonblocking::operator};

use crate::{
    exit_status,
    failure::Failure,
    free::describe_free_lock,
    output::{one_line, print},
    server::ServerOptions,
    values::positional_name,
};

const HELP: &str = "\
Exit status:
   0  the lock is held
   1  the lock is free
  64  the command line is wrong, or names no server
  69  the server can't be reached, or refused the login or a query";

/// Prints which session currently holds a lock
///
/// Each permit has its own lock name, and so does each holder of a shared lock. To look up such a lock, give the name
/// that `list` prints for it.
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
    let holder = operator::holder(&mut conn, &options.name).await.map_err(Failure::unavailable)?;
    let (text, status) = match holder {
        Some(holder) => (holder.to_string(), exit_status::OK),
        None => (describe_free_lock(&mut conn, &options.name).await?, exit_status::NEGATIVE_RESULT),
    };
    print(format!("{}\n", one_line(&text)))?;
    Ok(status)
}
