//! Diesel's inner state of a connection: the one place that touches it.

#[cfg(feature = "async")]
pub(crate) mod nonblocking;

use diesel::{
    connection::{
        Instrumentation, LoadConnection, TransactionDepthChange, TransactionManager, TransactionManagerStatus,
    },
    mysql::Mysql,
    result::QueryResult,
};

use crate::statement::backend::NamedLockBackend;

/// A Diesel connection to MySQL or MariaDB: plain, pooled by r2d2, or of a manager of your own.
///
/// Implemented for every such connection. There is nothing to implement by hand. Use it as the bound of functions that
/// accept any of them:
///
/// ```
/// use std::time::Duration;
///
/// use diesel_named_lock::{NamedLockConnection, NamedLockError, NamedLockExt};
///
/// fn restock(conn: &mut impl NamedLockConnection) -> Result<(), NamedLockError> {
///     conn.with_named_lock("shop:stock", Duration::from_secs(5), |conn| Ok(()))
/// }
/// ```
///
/// It implies the backend `Mysql`, so such a function can send its own queries. For `MariadbConnection`, write
/// `NamedLockConnection<Mariadb>`, and for both, [`AnyConnection`].
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a blocking Diesel connection that supports named locks",
    note = "pass a connection from `pool.get()?`, not the pool itself",
    note = "for a `MultiConnection`, or a struct around a connection, use `NamedLock::run_within`",
    note = "in generic code, write the bound `C: NamedLockConnection`, or `C: MigrationExt` for migrations",
    note = "`acquire` takes the connection by value; for a borrowed one, use `run`",
    note = "for `diesel-async`, use the module `nonblocking` (feature `async`), and for migrations its `AsyncConnectionWrapper`",
    note = "for `MariadbConnection`, enable the feature `mariadb` of diesel-named-lock"
)]
pub trait NamedLockConnection<DB: NamedLockBackend = Mysql>: LoadConnection<Backend = DB> {}

impl<C: AnyConnection> NamedLockConnection<C::Backend> for C {}

/// A [`NamedLockConnection`] of any supported backend: `Mysql`, or with the feature `mariadb` also `Mariadb`.
///
/// The functions of this crate take it. There is nothing to implement.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a blocking Diesel connection that supports named locks",
    note = "pass a connection from `pool.get()?`, not the pool itself",
    note = "for a `MultiConnection`, or a struct around a connection, use `NamedLock::run_within`",
    note = "in generic code, write the bound `C: NamedLockConnection`, or `C: MigrationExt` for migrations",
    note = "`acquire` takes the connection by value; for a borrowed one, use `run`",
    note = "for `diesel-async`, use the module `nonblocking` (feature `async`), and for migrations its `AsyncConnectionWrapper`",
    note = "for `MariadbConnection`, enable the feature `mariadb` of diesel-named-lock"
)]
pub trait AnyConnection: LoadConnection<Backend: NamedLockBackend> {}

impl<C: LoadConnection<Backend: NamedLockBackend>> AnyConnection for C {}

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
