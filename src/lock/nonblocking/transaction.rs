//! Runs a transaction, and recovers if its `COMMIT` fails or its `ROLLBACK` is interrupted.

use std::{panic::resume_unwind, pin::pin};

use diesel::result::{Error, QueryResult};
use diesel_async::TransactionManager;
use scopeguard::ScopeGuard;

use super::{
    cancel::{AsyncAccess, poison},
    section::ActiveSection,
    work::{AsyncWork, catch_panic},
};
use crate::{
    driver::{
        connection::nonblocking::AnyConnection, nonblocking::Nonblocking, transaction_manager::TransactionStatus,
    },
    error::NamedLockError,
    name::LockName,
    nesting,
    section::{
        after_panic::Enclosing,
        ignored_errors::{has_aborted, watch},
        queries::{roll_back_after_failed_commit, roll_back_raw_sql},
    },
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
/// Returns [`NamedLockError::TransactionAborted`] for the lock `name` if `work` returns `Ok` after an error that has
/// rolled the transaction back, such as a deadlock.
///
/// Returns Diesel's error if `BEGIN` or `COMMIT` fails. Also returns Diesel's error if a savepoint could not be rolled
/// back, because the enclosing transaction might then commit what `work` has written.
pub(crate) async fn transaction<C, T, E, F>(conn: &mut C, name: &LockName, work: F) -> Result<T, E>
where
    C: AnyConnection,
    T: Send,
    E: From<Error> + Send,
    for<'r> F: AsyncFnOnce(&'r mut C) -> Result<T, E> + AsyncWork<&'r mut C, Result<T, E>, Future: Send> + Send,
{
    // Close the connection if this future is dropped, but not if the drop is caused by a panic. After a panic, the
    // guard or the release of the lock rolls the transaction back.
    let mut conn = scopeguard::guard_on_success(conn, poison);
    let done = run(&mut **conn, name, work).await;
    ScopeGuard::into_inner(conn);
    done
}

/// Runs `work` inside a transaction on behalf of a guard. After a panic, rolls back before the panic resumes.
pub(crate) async fn guards_transaction<P, T, E, F>(active: &mut ActiveSection<P>, work: F) -> Result<T, E>
where
    P: AsyncAccess,
    T: Send,
    E: From<Error> + Send,
    for<'r> F: AsyncFnOnce(&'r mut P::Target) -> Result<T, E>
        + AsyncWork<&'r mut P::Target, Result<T, E>, Future: Send>
        + Send,
{
    let (name, scope, conn) = (active.locks().first().clone(), active.idle_scope(), active.conn());
    let enclosing = Enclosing::of::<Nonblocking, _>(conn);
    let outcome = scope
        .run(pin!(async {
            let outcome = catch_panic(transaction(&mut *conn, &name, work)).await;
            if outcome.is_err() {
                enclosing.roll_back_to::<Nonblocking, _>(conn).await;
            }
            outcome
        }))
        .await;
    active.tracker().note_failure(!matches!(outcome, Ok(Ok(_))));
    outcome.unwrap_or_else(|panic| resume_unwind(panic))
}

async fn run<C, T, E, F>(conn: &mut C, name: &LockName, work: F) -> Result<T, E>
where
    C: AnyConnection,
    T: Send,
    E: From<Error> + Send,
    for<'r> F: AsyncFnOnce(&'r mut C) -> Result<T, E> + AsyncWork<&'r mut C, Result<T, E>, Future: Send> + Send,
{
    // Fail early if the connection is broken. If an earlier `BEGIN`, `COMMIT` or `ROLLBACK` was cancelled, Diesel would
    // panic on the next such statement in a debug build.
    Nonblocking::depth(conn)?;
    C::TransactionManager::begin_transaction(conn).await?;
    let earlier = watch::<Nonblocking, C>(conn);
    let result = nesting::poll(pin!(work(&mut *conn))).await;
    match result {
        Ok(_) if has_aborted::<Nonblocking, C>(conn, earlier).await => {
            roll_back(conn).await?;
            Err(Error::from(NamedLockError::TransactionAborted { name: name.clone() }).into())
        }
        Ok(value) => {
            Nonblocking::depth(conn)?;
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
    let Ok(depth) = Nonblocking::depth(conn) else { return Ok(()) };
    let Err(interruption) = C::TransactionManager::rollback_transaction(conn).await else { return Ok(()) };
    if Nonblocking::depth(conn).is_ok() {
        return Err(interruption);
    }
    if depth == 1 && roll_back_raw_sql::<Nonblocking, C>(conn).await.is_ok() {
        Nonblocking::set_no_transaction(conn);
    }
    Ok(())
}
