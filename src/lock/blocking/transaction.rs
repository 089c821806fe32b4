//! Runs a transaction, and recovers if its `COMMIT` fails or its `ROLLBACK` is interrupted.

use diesel::{connection::TransactionManager, result::Error};

use crate::{
    driver::{
        blocking::{Blocking, ready},
        connection::AnyConnection,
        prepared_transaction,
        transaction_manager::TransactionStatus,
    },
    error::NamedLockError,
    name::LockName,
    nesting,
    section::{
        ignored_errors::{has_aborted, watch},
        queries::{roll_back_after_failed_commit, roll_back_raw_sql},
    },
};

/// Runs `work` inside a transaction, like Diesel's `transaction`, but retries a `ROLLBACK` that `KILL QUERY` has
/// interrupted. Diesel does not retry the `ROLLBACK`, and treats the connection as broken instead.
///
/// # Errors
///
/// Returns the error of `work`, even if the rollback then fails. The failed rollback is reported later, when the
/// section releases its lock.
///
/// Returns [`NamedLockError::TransactionAborted`] for the lock `name` if `work` returns `Ok` after an error that has
/// rolled the transaction back, such as a deadlock.
///
/// Returns Diesel's error if `BEGIN` or `COMMIT` fails. Also returns Diesel's error if a savepoint could not be rolled
/// back, because the enclosing transaction might then commit what `work` has written.
pub(crate) fn transaction<C, T, E, F>(conn: &mut C, name: &LockName, is_prepared: bool, work: F) -> Result<T, E>
where
    C: AnyConnection,
    E: From<Error>,
    F: FnOnce(&mut C) -> Result<T, E>,
{
    let is_test = Blocking::is_in_test_transaction(conn);
    // A nested transaction is a savepoint, which only Diesel can create. So prepared statements are used only for the
    // outermost transaction.
    let is_outermost = !is_test && Blocking::depth(conn) == Ok(0);
    let (mut error, mut was_healthy) = (None, false);
    let work = |conn: &mut C| {
        let earlier = watch::<Blocking, C>(conn);
        let mut value = nesting::call(|| work(conn));
        if value.is_ok() && ready(has_aborted::<Blocking, C>(conn, earlier)) {
            value = Err(Error::from(NamedLockError::TransactionAborted { name: name.clone() }).into());
        }
        let value = value.map_err(|work_error| {
            error = Some(work_error);
            Error::RollbackTransaction
        });
        was_healthy = Blocking::depth(conn).is_ok();
        value
    };
    let outcome =
        if is_prepared && is_outermost { prepared_transaction::run(conn, work) } else { conn.transaction(work) };
    // If the server refuses to release a savepoint, Diesel still counts the savepoint as open, and its rollback ends
    // only that savepoint. The next transaction would then become a savepoint too, so roll back until nothing is open.
    // The loop ends because each rollback either lowers the depth or marks the connection as broken.
    while is_outermost && outcome.is_err() && matches!(Blocking::depth(conn), Ok(1..)) {
        let _ = C::TransactionManager::rollback_transaction(conn);
    }
    // If the connection was healthy when the closure returned and is broken now, a `ROLLBACK` must have failed.
    let failed_to_roll_back = was_healthy && !is_test && Blocking::depth(conn).is_err();
    if failed_to_roll_back && ready(roll_back_raw_sql::<Blocking, C>(conn)).is_ok() {
        Blocking::set_no_transaction(conn);
    }
    let failed_to_commit = was_healthy && outcome.is_err() && error.is_none();
    if failed_to_commit {
        // The connection may be an `AsyncConnectionWrapper`. After a refused `COMMIT`, diesel-async assumes that the
        // transaction has ended, but the transaction is still open on the server. So roll it back explicitly.
        ready(roll_back_after_failed_commit::<Blocking, C>(conn));
    }
    match (outcome, error) {
        (Ok(value), _) => Ok(value),
        (Err(Error::RollbackTransaction), Some(work_error)) => Err(work_error),
        (Err(_), Some(work_error)) if failed_to_roll_back || Blocking::depth(conn).is_err() => Err(work_error),
        (Err(diesel_error), _) => Err(diesel_error.into()),
    }
}
