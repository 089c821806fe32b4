//! Reads and changes Diesel's internal transaction state of an async connection.

use std::mem;

use diesel::{
    connection::{Instrumentation, TransactionDepthChange, TransactionManagerStatus},
    result::{Error, QueryResult},
};
use diesel_async::TransactionManager;

use crate::driver::connection::nonblocking::AnyConnection;

/// Returns how many transactions and savepoints are open, as far as Diesel knows. A test transaction does not count.
///
/// # Errors
///
/// Returns `BrokenTransactionManager` if Diesel no longer knows the depth, because the connection is marked as broken
/// or a transaction statement was cancelled.
pub(crate) fn depth<C: AnyConnection>(conn: &mut C) -> QueryResult<u32> {
    if was_cancelled(conn) {
        return Err(Error::BrokenTransactionManager);
    }
    let depth = depth_with_test(conn)?;
    Ok(depth - u32::from(is_in_test_transaction(conn)))
}

/// Returns whether Diesel's `begin_test_transaction` has opened a transaction.
pub(crate) fn is_in_test_transaction<C: AnyConnection>(conn: &mut C) -> bool {
    // `is_broken_transaction_manager` returns `true` for any open transaction, except for a test transaction.
    depth_with_test(conn).is_ok_and(|depth| depth > 0) && !C::TransactionManager::is_broken_transaction_manager(conn)
}

/// Returns whether the future of a `BEGIN`, `COMMIT` or `ROLLBACK` was dropped before its response arrived. In debug
/// builds, Diesel would then panic on the next such statement.
fn was_cancelled<C: AnyConnection>(conn: &mut C) -> bool {
    // `is_broken_transaction_manager` also returns `true` for an open transaction or an error state. Reset the status
    // temporarily, so that a cancelled statement is the only possible cause.
    let status = mem::take(status(conn));
    let was_cancelled = C::TransactionManager::is_broken_transaction_manager(conn);
    *self::status(conn) = status;
    was_cancelled
}

fn depth_with_test<C: AnyConnection>(conn: &mut C) -> QueryResult<u32> {
    Ok(status(conn).transaction_depth()?.map_or(0, Into::into))
}

/// The async version of [`super::requires_rollback`].
pub(crate) fn requires_rollback<C: AnyConnection>(conn: &mut C) -> bool {
    super::is_flagged(status(conn))
}

/// Makes Diesel believe that a transaction has begun.
pub(crate) fn set_in_transaction<C: AnyConnection>(conn: &mut C) -> QueryResult<()> {
    status(conn).transaction_state()?.change_transaction_depth(TransactionDepthChange::IncreaseDepth)
}

/// Makes Diesel believe that no transaction is open.
pub(crate) fn set_no_transaction<C: AnyConnection>(conn: &mut C) {
    *status(conn) = TransactionManagerStatus::default();
}

/// Marks the connection as broken, so that a pool closes it and this crate refuses to use it. This function does no
/// I/O, and no later statement can undo its effect.
pub(crate) fn mark_broken<C: AnyConnection>(conn: &mut C) {
    status(conn).set_in_error();
}

/// Removes the application's instrumentation hook from the connection. Call this after the hook has panicked.
pub(crate) fn remove_hooks<C: AnyConnection>(conn: &mut C) {
    conn.set_instrumentation(None::<Box<dyn Instrumentation>>);
}

pub(in crate::driver) fn status<C: AnyConnection>(conn: &mut C) -> &mut TransactionManagerStatus {
    C::TransactionManager::transaction_manager_status_mut(conn)
}
