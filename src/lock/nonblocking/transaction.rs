//! A transaction whose rollback may be interrupted.

use diesel::result::{Error, QueryResult};
use diesel_async::TransactionManager;
use scopeguard::ScopeGuard;

use super::work::AsyncWork;
use crate::{
    driver::{connection::nonblocking::AnyConnection, nonblocking::Nonblocking, status::nonblocking as status},
    section::queries::{roll_back_plainly, roll_back_refused},
};

/// Runs `work` inside a transaction, like Diesel's `transaction`. But Diesel does not repeat a `ROLLBACK` that
/// `KILL QUERY` has interrupted, and treats the connection as broken.
///
/// If the future is dropped, except by a panic, the connection is marked broken: the transaction is still open, and a
/// response may be outstanding.
///
/// # Errors
///
/// Returns the error of `work`, also if the rollback fails: the release of the section's lock reports that. Returns
/// Diesel's error if `BEGIN` or `COMMIT` fails, or if a savepoint stays, because the transaction around it may commit
/// what `work` has written.
pub(crate) async fn transaction<C, T, E, F>(conn: &mut C, work: F) -> Result<T, E>
where
    C: AnyConnection,
    T: Send,
    E: From<Error> + Send,
    for<'r> F: AsyncFnOnce(&'r mut C) -> Result<T, E> + AsyncWork<&'r mut C, Result<T, E>, Future: Send> + Send,
{
    // Not after a panic: the release of the section's lock then rolls back.
    let mut conn = scopeguard::guard_on_success(conn, status::mark_broken);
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
    // After a transaction's own statement was dropped, Diesel's next one would panic in a debug build.
    status::depth(conn)?;
    C::TransactionManager::begin_transaction(conn).await?;
    match work(&mut *conn).await {
        Ok(value) => {
            status::depth(conn)?;
            if let Err(refused) = C::TransactionManager::commit_transaction(conn).await {
                roll_back_refused::<Nonblocking, C>(conn).await;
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

/// Returns an error only if a savepoint stays.
async fn roll_back<C: AnyConnection>(conn: &mut C) -> QueryResult<()> {
    let Ok(depth) = status::depth(conn) else { return Ok(()) };
    let Err(interruption) = C::TransactionManager::rollback_transaction(conn).await else { return Ok(()) };
    if status::depth(conn).is_ok() {
        return Err(interruption);
    }
    if depth == 1 && roll_back_plainly::<Nonblocking, C>(conn).await.is_ok() {
        status::set_no_transaction(conn);
    }
    Ok(())
}
