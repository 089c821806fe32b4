//! Counts the errors after which the server may have rolled back the open transaction. The connection's `hook` stores
//! the counts, so that the crate notices such an error even if the application ignores it.

use diesel::result::Error;

use super::{abort::is_serialization_failure, retry::has_state};

// Diesel reports no error number, and the server has forgotten the number by the time the closure returns. Errors 1020
// and 1205 also share their SQLSTATE with hundreds of others. So, as an exception, they are recognised by their text,
// and are missed in a session whose `lc_messages` is not English.
const NEWER_THAN_SNAPSHOT: &str = "Record has changed since last read";
const LOCK_WAIT_TIMEOUT: &str = "Lock wait timeout exceeded";

#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct AbortCounts {
    /// Deadlocks, and conflicts under MariaDB's snapshot isolation (error 1020).
    pub(crate) certain: u64,
    /// The errors with a deadlock's SQLSTATE, which `SIGNAL` can also raise. For a batch, a blocking connection reports
    /// nothing more precise.
    pub(crate) possible: u64,
    /// Timeouts of a wait for a row or a table (error 1205). By default, these leave the transaction open.
    pub(crate) timeouts: u64,
}

impl AbortCounts {
    pub(super) fn record(&mut self, error: &Error) {
        let has_text = |text| matches!(error, Error::DatabaseError(_, info) if info.message().starts_with(text));
        self.certain += u64::from(is_serialization_failure(error) || has_text(NEWER_THAN_SNAPSHOT));
        self.possible += u64::from(has_state(error, "40001"));
        self.timeouts += u64::from(has_text(LOCK_WAIT_TIMEOUT));
    }
}
