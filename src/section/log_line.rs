//! The log messages of a section.
//!
//! The durations and the connection id appear both as key-value pairs and in the text, because most loggers don't show
//! key-value pairs by default.

use std::{error::Error, time::Duration};

use log::{debug, warn};

use super::tracker::LockTracker;
pub(crate) use crate::driver::TARGET;
use crate::{error::NamedLockError, name::names::Names};

pub(crate) fn acquired(tracker: &LockTracker, waited: Duration) {
    let (names, connection) = (tracker.names(), tracker.session().get());
    debug!(
        target: TARGET, waited:?, connection;
        "acquired {names} on connection {connection}: waited {waited:.3?}"
    );
}

pub(crate) fn ended(tracker: &LockTracker, waited: Duration, held: Duration, error: Option<&NamedLockError>) {
    let (names, connection) = (tracker.names(), tracker.session().get());
    match error {
        None => debug!(
            target: TARGET, waited:?, held:?, connection;
            "released {names} on connection {connection}: waited {waited:.3?}, held {held:.3?}"
        ),
        Some(error) => warn!(
            target: TARGET, waited:?, held:?, connection;
            "{error}{} (connection {connection}: waited {waited:.3?}, held {held:.3?})", cause(error)
        ),
    }
}

/// Logs that a section has ended, and that its locks stay held for the next section on this connection.
pub(crate) fn kept(tracker: &LockTracker, waited: Duration, held: Duration) {
    let (names, connection) = (tracker.names(), tracker.session().get());
    debug!(
        target: TARGET, waited:?, held:?, connection;
        "keeping {names} on connection {connection} for the next section: waited {waited:.3?}, held {held:.3?}"
    );
}

/// Logs that locks were released because no waiter took them over. The locks had been kept for the next section.
pub(crate) fn hand_off_unclaimed(tracker: &LockTracker, released: &Result<(), NamedLockError>) {
    let (names, connection) = (tracker.names(), tracker.session().get());
    match released {
        Ok(()) => debug!(target: TARGET, connection; "released {names} on connection {connection}"),
        Err(error) => warn!(
            target: TARGET, connection;
            "{names} on connection {connection}, kept for a hand-off that no thread took: {error}{}", cause(error)
        ),
    }
}

/// Logs that a session was discarded after a failed acquire. The session was killed, unless its server is gone.
pub(crate) fn killed_session(names: &Names, error: &NamedLockError) {
    warn!(target: TARGET, "{names}: discarded the session, because it may have been granted the lock: {error}{}", cause(error));
}

/// Formats the source of `error` as a suffix for a log message. The error's own message does not include its source.
fn cause(error: &NamedLockError) -> String {
    error.source().map_or_else(String::new, |cause| format!(": {cause}"))
}

#[cfg(feature = "async")]
pub(crate) fn dropped(tracker: &LockTracker) {
    let (names, connection) = (tracker.names(), tracker.session().get());
    // The session's id is 0 until the server's first response has arrived.
    let on = if connection == 0 { String::new() } else { format!(" on connection {connection}") };
    warn!(target: TARGET, connection; "{names}: the future was dropped before the release{on}, so its session is being ended");
}
