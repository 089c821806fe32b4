//! Runs a transaction, and recovers if its `COMMIT` fails or its `ROLLBACK` is interrupted.

use diesel::result::{Error, QueryResult};
use diesel_async::TransactionManager;
use scopeguard::ScopeGuard;

use super::{cancel::poison, work::AsyncWork};
use crate::{
    driver::{connection::nonblocking::AnyConnection, nonblocking::Nonblocking, status::nonblocking as status},
    section::queries::{roll_back_after_failed_commit, roll_back_raw_sql},
};

/// Runs `work` inside a transaction, like Diesel's `transaction`, but retries a `ROLLBACK` that `KILL QUERY` has
/// interrupted. Diesel does not retry the `ROLLBACK`, and treats the connection as broken instead.
///
/// If the future is dropped for any reason other than a panic, the connection is closed. The transaction is still open
/// in that case, and a response from the server may be outstanding.
///
/// # Errors
///
/// Returns the error of `work`, even if the rollback then fails. The failed rollback is reported later, when the
/// section releases its lock.
///
/// Returns Diesel's error if `BEGIN` or `COMMIT` fails. Also returns Diesel's error if a savepoint could not be rolled
/// back, because the enclosing transaction might then commit what `work` has written.
pub(crate) async fn transaction<C, T, E, F>(conn: &mut C, work: F) -> Result<T, E>
where
    C: AnyConnection,
    T: Send,
    E: From<Error> + Send,
    for<'r> F: AsyncFnOnce(&'r mut C) -> Result<T, E> + AsyncWork<&'r mut C, Result<T, E>, Future: Send> + Send,
{
    // Close the connection if this future is dropped, but not if the drop is caused by a panic. After a panic, the
    // transaction is rolled back when the section releases its lock.
    let mut conn = scopeguard::guard_on_success(conn, poison);
    let done = run(&mut **conn, work).await;
    ScopeGuard::into_inner(conn);
    done
}

async fn run<C, T, E, F>(conn: &mut C, work: F) -> Result<T, E>
where
    C: AnyConnection,
    T: Send,
    E: From<Error> + Send,
    for<'r> F: AsyncFnOnce(&'r mut C) -> Result<T, E> + AsyncWork<&'r mut C, Result<T, E>, Future: Send> + Send,
{
    // Fail early if the connection is broken. If an earlier `BEGIN`, `COMMIT` or `ROLLBACK` was cancelled, Diesel would
    // panic on the next such statement in a debug build.
    status::depth(conn)?;
    C::TransactionManager::begin_transaction(conn).await?;
    match work(&mut *conn).await {
        Ok(value) => {
            status::depth(conn)?;
            if let Err(refused) = C::TransactionManager::commit_transaction(conn).await {
                roll_back_after_failed_commit::<Nonblocking, C>(conn).await;
                return Err(refused.into());
            }
            Ok(value)
        }
        Err(work_error) => {
            roll_back(conn).await?;
            Err(work_error)
        }
    }
}

/// Rolls back the innermost transaction or savepoint. Returns an error only if a savepoint could not be rolled back.
async fn roll_back<C: AnyConnection>(conn: &mut C) -> QueryResult<()> {
    let Ok(depth) = status::depth(conn) else { return Ok(()) };
    let Err(interruption) = C::TransactionManager::rollback_transaction(conn).await else { return Ok(()) };
    if status::depth(conn).is_ok() {
        return Err(interruption);
    }
    if depth == 1 && roll_back_raw_sql::<Nonblocking, C>(conn).await.is_ok() {
        status::set_no_transaction(conn);
    }
    Ok(())
}
