//! Reports an [abort](crate::driver::abort) of the outer transaction that a re-entrant section has received while it
//! was ending. The section first completes its clean-up, so that the session stays usable.

use super::tracker::LockTracker;
use crate::{
    driver::{Driver, abort::kill_session},
    error::NamedLockError,
};

impl LockTracker {
    /// Returns the error to report for a failed acquire. An abort replaces `error`, because a caller might handle that
    /// error and continue its transaction. Call this after the timeouts have been restored.
    pub(crate) fn abort_or(&mut self, error: NamedLockError) -> NamedLockError {
        self.abort.take().filter(|_| !self.killed).map_or(error, NamedLockError::Database)
    }

    /// Makes an abort the section's `error`. Call this after the timeouts have been restored.
    ///
    /// Kills the session instead if the caller would not receive the abort. That is the case unless
    /// `is_error_returned` is set, and also if `error` has to report the loss of a lock.
    pub(crate) async fn report_abort<D: Driver<C>, C>(
        &mut self,
        conn: &mut C,
        error: &mut Option<NamedLockError>,
        is_error_returned: bool,
    ) {
        let Some(abort) = self.abort.take() else { return };
        let was_held = matches!(error, None | Some(NamedLockError::TransactionLeftOpen { .. }));
        if is_error_returned && was_held {
            *error = Some(NamedLockError::Database(abort));
            return;
        }
        kill_session::<D, C>(conn, &self.names.to_string(), &abort).await;
        self.killed = true;
        if was_held {
            *error = Some(self.lost(0, Some(abort)));
        }
    }
}
