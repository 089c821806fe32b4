//! Diesel's inner state of a connection: the one place that touches it.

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
/// Returns `BrokenTransactionManager` if Diesel no longer knows.
pub(crate) fn depth<C: AnyConnection>(conn: &mut C) -> QueryResult<u32> {
    let depth = depth_with_test(conn)?;
    Ok(depth - u32::from(is_in_test_transaction(conn)))
}

/// Returns whether Diesel's `begin_test_transaction` has opened a transaction.
pub(crate) fn is_in_test_transaction<C: AnyConnection>(conn: &mut C) -> bool {
    // Diesel calls a connection with an open transaction "not broken" only in this case.
    depth_with_test(conn).is_ok_and(|depth| depth > 0) && !C::TransactionManager::is_broken_transaction_manager(conn)
}

fn depth_with_test<C: AnyConnection>(conn: &mut C) -> QueryResult<u32> {
    let depth = C::TransactionManager::transaction_manager_status_mut(conn).transaction_depth()?;
    Ok(depth.map_or(0, Into::into))
}

/// Tells Diesel that a transaction was begun or ended without its transaction manager.
pub(super) fn change_depth<C: AnyConnection>(conn: &mut C, change: TransactionDepthChange) -> QueryResult<()> {
    C::TransactionManager::transaction_manager_status_mut(conn).transaction_state()?.change_transaction_depth(change)
}

/// Makes Diesel believe that no transaction is open.
pub(crate) fn set_no_transaction<C: AnyConnection>(conn: &mut C) {
    *C::TransactionManager::transaction_manager_status_mut(conn) = TransactionManagerStatus::default();
}

/// Makes a pool close this connection at check-in. No I/O, and no statement can undo it.
pub(crate) fn mark_broken<C: AnyConnection>(conn: &mut C) {
    C::TransactionManager::transaction_manager_status_mut(conn).set_in_error();
}

/// Removes the application's hooks from the connection, because one of them panics.
pub(crate) fn silence<C: AnyConnection>(conn: &mut C) {
    conn.set_instrumentation(None::<Box<dyn Instrumentation>>);
}
