//! The subcommand `list`, which prints the server's named locks with their holders and waiters.

use diesel_async::AsyncMysqlConnection;
use diesel_named_lock::{nonblocking::operator::named_locks, operator::GroupedLocks};

use crate::{
    exit_status,
    failure::Failure,
    json,
    lock_rows::{HEADER, merge_exclusive_runs, rows, sort_by_contention},
    options::ListOptions,
    output::print,
    run::is_seat,
    table::table,
};

pub async fn list(options: &ListOptions) -> Result<u8, Failure> {
    let mut conn = options.server.address()?.connect().await?;
    let mut listing = read_locks(&mut conn).await?;
    sort_by_contention(&mut listing);
    match (options.json, rows(&merge_exclusive_runs(listing.clone()))) {
        (true, _) => print(format!("{:#}\n", json::locks(&listing)))?,
        (false, rows) if rows.is_empty() => print("no named lock is held\n")?,
        (false, rows) => print(table(HEADER, &rows))?,
    }
    Ok(exit_status::OK)
}

/// Reads the server's named locks. Leaves out the seats of waiting runs, since those runs are listed as waiters.
pub async fn read_locks(conn: &mut AsyncMysqlConnection) -> Result<GroupedLocks, Failure> {
    let mut listing = named_locks(conn).await.map_err(Failure::unavailable)?;
    listing.locks.retain(|lock| !is_seat(&lock.name));
    Ok(listing.grouped())
}
