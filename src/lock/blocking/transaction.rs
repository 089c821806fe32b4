//! A transaction whose rollback may be interrupted.

use diesel::{connection::TransactionManager, result::Error};

use crate::{
    driver::{
        blocking::{Blocking, ready},
        connection::AnyConnection,
        prepared_transaction, status,
    },
    section::queries::{roll_back_plainly, roll_back_refused},
};

/// Runs `work` inside a transaction, like Diesel's `transaction`. But Diesel does not retry a `ROLLBACK` that
/// `KILL QUERY` has interrupted, and treats the connection as broken.
///
/// # Errors
///
/// Returns the error of `work`, also if the rollback fails: the release of the section's lock reports that. Returns
/// Diesel's error if `BEGIN` or `COMMIT` fails, or if a savepoint stays, because the transaction around it may commit
/// what `work` has written.
pub(crate) fn transaction<C, T, E, F>(conn: &mut C, is_prepared: bool, work: F) -> Result<T, E>
where
    C: AnyConnection,
    E: From<Error>,
    F: FnOnce(&mut C) -> Result<T, E>,
{
    let is_test = status::is_in_test_transaction(conn);
    // Inside another transaction this is a savepoint, which only Diesel can make.
    let is_outermost = !is_test && status::depth(conn) == Ok(0);
    let (mut error, mut was_healthy) = (None, false);
    let work = |conn: &mut C| {
        let value = work(conn).map_err(|work_error| {
            error = Some(work_error);
            Error::RollbackTransaction
        });
        was_healthy = status::depth(conn).is_ok();
        value
    };
    let outcome =
        if is_prepared && is_outermost { prepared_transaction::run(conn, work) } else { conn.transaction(work) };
    // Diesel still counts a savepoint whose release was refused, and before 2.3.14 also a refused `COMMIT`. The next
    // transaction would become a savepoint. Each rollback lowers the depth, or marks the connection broken.
    while is_outermost && outcome.is_err() && matches!(status::depth(conn), Ok(1..)) {
        let _ = C::TransactionManager::rollback_transaction(conn);
    }
    // After the closure, only a `ROLLBACK` can have done this.
    let failed_to_roll_back = was_healthy && !is_test && status::depth(conn).is_err();
    if failed_to_roll_back && ready(roll_back_plainly::<Blocking, C>(conn)).is_ok() {
        status::set_no_transaction(conn);
    }
    let failed_to_commit = was_healthy && outcome.is_err() && error.is_none();
    if failed_to_commit {
        // The connection may be diesel-async's `AsyncConnectionWrapper`.
        ready(roll_back_refused::<Blocking, C>(conn));
    }
    match (outcome, error) {
        (Ok(value), _) => Ok(value),
        (Err(Error::RollbackTransaction), Some(work_error)) => Err(work_error),
        (Err(_), Some(work_error)) if failed_to_roll_back || status::depth(conn).is_err() => Err(work_error),
        (Err(diesel_error), _) => Err(diesel_error.into()),
    }
}
