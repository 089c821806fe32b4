//! Reads and changes Diesel's internal transaction state, for blocking and async connections alike. No other module
//! accesses that state directly.

use std::mem;

use diesel::{
    connection::{TransactionDepthChange, TransactionManagerStatus},
    result::{Error, QueryResult},
};

/// The part of a [`Driver`](super::Driver) that does no I/O. A driver supplies the first two methods, which Diesel and
/// diesel-async have in different traits.
pub(crate) trait TransactionStatus<C> {
    /// Whether the caller can stop waiting for a statement, by dropping its future or after a time limit.
    const IS_ASYNC: bool = false;

    fn status(conn: &mut C) -> &mut TransactionManagerStatus;

    /// Returns whether a pool would close the connection. That is the case in the error state, in any transaction but a
    /// test transaction, and after the future of a `BEGIN`, `COMMIT` or `ROLLBACK` was dropped.
    fn is_broken_transaction_manager(conn: &mut C) -> bool;

    /// Returns how many transactions and savepoints are open, as far as Diesel knows. A test transaction does not
    /// count.
    ///
    /// # Errors
    ///
    /// Returns `BrokenTransactionManager` if Diesel no longer knows the depth, because the connection is marked as
    /// broken or an async transaction statement was cancelled. After such a cancellation, a debug build of Diesel would
    /// panic on the next transaction statement.
    fn depth(conn: &mut C) -> QueryResult<u32> {
        if Self::IS_ASYNC {
            // Reset the status temporarily, so that only a cancelled statement can make the manager count as broken.
            let status = mem::take(Self::status(conn));
            let was_cancelled = Self::is_broken_transaction_manager(conn);
            *Self::status(conn) = status;
            (!was_cancelled).ok_or(Error::BrokenTransactionManager)?;
        }
        let depth = Self::status(conn).transaction_depth()?.map_or(0, u32::from);
        Ok(depth - u32::from(Self::is_in_test_transaction(conn)))
    }

    /// Returns whether Diesel's `begin_test_transaction` has opened a transaction.
    fn is_in_test_transaction(conn: &mut C) -> bool {
        matches!(Self::status(conn).transaction_depth(), Ok(Some(_))) && !Self::is_broken_transaction_manager(conn)
    }

    /// Returns whether Diesel has flagged the open transaction, after a deadlock or a failed rollback to a savepoint.
    fn requires_rollback(conn: &mut C) -> bool {
        let open = Self::status(conn).transaction_state().ok().and_then(|state| state.in_transaction.as_ref());
        open.is_some_and(|open| open.requires_rollback_maybe_up_to_top_level)
    }

    /// Tells Diesel that a transaction was begun or ended without Diesel's transaction manager.
    fn change_depth(conn: &mut C, change: TransactionDepthChange) -> QueryResult<()> {
        Self::status(conn).transaction_state()?.change_transaction_depth(change)
    }

    /// Makes Diesel believe that no transaction is open.
    fn set_no_transaction(conn: &mut C) {
        *Self::status(conn) = TransactionManagerStatus::default();
    }

    /// Marks the connection as broken, so that a pool closes it at check-in and this crate refuses to use it. No later
    /// statement can undo that.
    fn mark_broken(conn: &mut C) {
        Self::status(conn).set_in_error();
    }
}
