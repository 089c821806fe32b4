//! Prints progress messages while `run` waits for the lock.

use std::time::Duration;

use diesel_named_lock::{
    SessionInfo,
    nonblocking::{NamedLock, operator::holders},
};
use tokio::time::{Instant, sleep};

use super::sql;
use crate::{failure::Failure, output::spawn_print_stderr, server::Address};

const FIRST_PAUSE: Duration = Duration::from_millis(500);
const LONGEST_PAUSE: Duration = Duration::from_mins(1);

/// Prints who holds the lock and for how long, at growing intervals, until the task is aborted.
///
/// The queries use separate connections, because the main connection is blocked in the server's queue for the lock.
pub async fn report(address: Address, lock: NamedLock) {
    let (name, start) = (&lock.names()[0], Instant::now());
    let mut first_seen = (None, start);
    let (mut pause, mut has_failed) = (FIRST_PAUSE, false);
    loop {
        sleep(pause).await;
        pause *= 2;
        let holders = query_holders(&address, &lock).await;
        if !has_failed && let Err(failure) = &holders {
            spawn_print_stderr(format!("waiting for `{name}`; could not determine its holder: {failure}"));
        }
        has_failed = holders.is_err();
        let Ok(holders) = holders else { continue };
        // Cap the pause only after a successful query. After failures, the pause keeps growing, because the server
        // blocks a host that leaves too many handshakes unfinished.
        pause = pause.min(LONGEST_PAUSE);
        let held = holders.first().map_or_else(String::new, |holder| {
            if first_seen.0 != Some(holder.connection_id) {
                first_seen = (Some(holder.connection_id), Instant::now());
            }
            let others = match holders.len() - 1 {
                0 => String::new(),
                others => format!(", and by {others} more"),
            };
            format!(
                "; held for {} or longer by {}{others}",
                seconds_since(first_seen.1),
                holder.clone().without_values()
            )
        });
        let _ = spawn_print_stderr(format!("waiting for `{name}` for {}{held}", seconds_since(start))).await;
    }
}

async fn query_holders(address: &Address, lock: &NamedLock) -> Result<Vec<SessionInfo>, Failure> {
    let mut conn = address.connect_unless_denied().await?;
    let holders = holders(&mut conn, lock).await.map_err(Failure::unavailable);
    sql::disconnect(conn).await;
    holders
}

fn seconds_since(start: Instant) -> humantime::FormattedDuration {
    humantime::format_duration(Duration::from_secs(start.elapsed().as_secs()))
}
