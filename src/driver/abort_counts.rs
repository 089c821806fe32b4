//! Counts the events after which the server may have rolled back the open transaction. The connection's `hook` stores
//! the counts, so that the crate notices such an event even if the application ignores its error.

use diesel::result::Error;

use super::{
    abort::is_serialization_failure,
    retry::{GENERAL_ERROR, has_state},
};
use crate::statement::classify::Class;

// Diesel reports no error number, and errors 1020 and 1205 share their SQLSTATE with hundreds of others. Their texts
// matter only where the server can't tell whether the transaction has survived (see `section::ignored_errors`).
const NEWER_THAN_SNAPSHOT: &str = "Record has changed since last read";
const LOCK_WAIT_TIMEOUT: &str = "Lock wait timeout exceeded";

#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct AbortCounts {
    /// Whether a locked transaction is running, so that the hook counts `locking_reads` and `possible_commits`.
    pub(crate) is_watched: bool,
    /// The errors that are known to end a transaction: a deadlock, and error 1020 in English.
    pub(crate) certain: u64,
    /// The errors with a deadlock's SQLSTATE, which `SIGNAL` can also raise. For a batch, a blocking connection
    /// reports nothing more precise.
    pub(crate) possible_deadlocks: u64,
    /// The application's errors that have no specific SQLSTATE, such as 1020 and 1205.
    pub(crate) general_errors: u64,
    /// Those of the `general_errors` that are error 1205 in English. By default, it leaves the transaction open.
    pub(crate) timeouts: u64,
    /// The statements that may fail after diesel-async has reported them as finished.
    pub(crate) locking_reads: u64,
    pub(crate) possible_commits: u64,
}

impl AbortCounts {
    pub(super) fn record_statement(&mut self, class: Class) {
        self.locking_reads += u64::from(class == Class::LockingRead);
        self.possible_commits += u64::from(class >= Class::Other);
    }

    pub(super) fn record_failure(&mut self, error: &Error, is_applications: bool) {
        let has_text = |text| matches!(error, Error::DatabaseError(_, info) if info.message().starts_with(text));
        self.certain += u64::from(is_serialization_failure(error) || has_text(NEWER_THAN_SNAPSHOT));
        self.possible_deadlocks += u64::from(has_state(error, "40001"));
        self.general_errors += u64::from(is_applications && has_state(error, GENERAL_ERROR));
        self.timeouts += u64::from(has_text(LOCK_WAIT_TIMEOUT));
    }
}
