//! Prints progress messages while `run` waits for the lock.

use std::time::Duration;

use diesel_async::AsyncMysqlConnection;
use diesel_named_lock::{
    LockName, SessionInfo,
    nonblocking::{NamedLock, operator::holders},
};
use tokio::time::{Instant, sleep};

use super::probe::query_holders;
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
        let holders = query_holders(&address, &lock).await.map_err(Failure::from).flatten();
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
            format!("; held for {} or longer by {}", seconds_since(first_seen.1), describe(holder, holders.len()))
        });
        let _ = spawn_print_stderr(format!("waiting for `{name}` for {}{held}", seconds_since(start))).await;
    }
}

/// Tells the user that the run of the lock `name` has no seat. Names the holder of the first of `locks` that is held,
/// or else quotes `busy`, which says what the run is waiting for.
pub async fn report_no_seat(conn: &mut AsyncMysqlConnection, name: &LockName, locks: &[NamedLock], busy: &Failure) {
    let mut obstacle = busy.to_string();
    for lock in locks {
        if let Ok(holders @ [first, ..]) = holders(conn, lock).await.as_deref() {
            obstacle = format!("it is held by {}", describe(first, holders.len()));
            break;
        }
    }
    spawn_print_stderr(format!(
        "waiting for `{name}` without a connection, because too many runs wait on the server; {obstacle}; check \
         whether a job hangs; add -n to skip such runs, or raise the connection limit"
    ));
}

/// Describes the `first` of `count` holders.
fn describe(first: &SessionInfo, count: usize) -> String {
    let others = if count > 1 { &format!(", and by {} more", count - 1) } else { "" };
    format!("{}{others}", first.clone().without_values())
}

fn seconds_since(start: Instant) -> humantime::FormattedDuration {
    humantime::format_duration(Duration::from_secs(start.elapsed().as_secs()))
}
