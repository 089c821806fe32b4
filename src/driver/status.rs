//! Reads and changes Diesel's internal transaction state of a blocking connection. No other module accesses that state
//! directly.

#[cfg(feature = "async")]
pub(crate) mod nonblocking;

use diesel::{
    connection::{Instrumentation, TransactionDepthChange, TransactionManager, TransactionManagerStatus},
    result::QueryResult,
};

use super::connection::AnyConnection;

/// Returns how many transactions and savepoints are open, as far as Diesel knows. A test transaction does not count.
///
/// # Errors
///
/// Returns `BrokenTransactionManager` if the connection is marked as broken, because Diesel then no longer knows the
/// depth.
pub(crate) fn depth<C: AnyConnection>(conn: &mut C) -> QueryResult<u32> {
    let depth = depth_with_test(conn)?;
    Ok(depth - u32::from(is_in_test_transaction(conn)))
}

/// Returns whether Diesel's `begin_test_transaction` has opened a transaction.
pub(crate) fn is_in_test_transaction<C: AnyConnection>(conn: &mut C) -> bool {
    // `is_broken_transaction_manager` returns `true` for any open transaction, except for a test transaction.
    depth_with_test(conn).is_ok_and(|depth| depth > 0) && !C::TransactionManager::is_broken_transaction_manager(conn)
}

fn depth_with_test<C: AnyConnection>(conn: &mut C) -> QueryResult<u32> {
    let depth = C::TransactionManager::transaction_manager_status_mut(conn).transaction_depth()?;
    Ok(depth.map_or(0, Into::into))
}

/// Returns whether Diesel has flagged the open transaction, after a deadlock or a failure to roll back to a savepoint.
pub(super) fn requires_rollback<C: AnyConnection>(conn: &mut C) -> bool {
    is_flagged(C::TransactionManager::transaction_manager_status_mut(conn))
}

fn is_flagged(status: &mut TransactionManagerStatus) -> bool {
    let open = status.transaction_state().ok().and_then(|state| state.in_transaction.as_ref());
    open.is_some_and(|open| open.requires_rollback_maybe_up_to_top_level)
}

/// Tells Diesel that a transaction was begun or ended without Diesel's transaction manager.
pub(super) fn change_depth<C: AnyConnection>(conn: &mut C, change: TransactionDepthChange) -> QueryResult<()> {
    C::TransactionManager::transaction_manager_status_mut(conn).transaction_state()?.change_transaction_depth(change)
}

/// Makes Diesel believe that no transaction is open.
pub(crate) fn set_no_transaction<C: AnyConnection>(conn: &mut C) {
    *C::TransactionManager::transaction_manager_status_mut(conn) = TransactionManagerStatus::default();
}

/// Marks the connection as broken, so that a pool closes it at check-in. This function does no I/O, and no later
/// statement can undo its effect.
pub(crate) fn mark_broken<C: AnyConnection>(conn: &mut C) {
    C::TransactionManager::transaction_manager_status_mut(conn).set_in_error();
}

/// Removes the application's instrumentation hook from the connection. Call this after the hook has panicked.
pub(crate) fn remove_hooks<C: AnyConnection>(conn: &mut C) {
    conn.set_instrumentation(None::<Box<dyn Instrumentation>>);
}
