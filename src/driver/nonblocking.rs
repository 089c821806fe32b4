//! The driver for the connections of `diesel-async`.

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use diesel::{
    connection::TransactionManagerStatus,
    result::{Error, QueryResult},
    row::Row,
    sql_types::{BigInt, Unsigned},
};
use diesel_async::{AsyncConnection, TransactionManager};
use futures_core::Stream;
use tokio::time::{sleep, timeout};

use super::{
    Driver,
    abort::is_abort,
    close::Handle,
    connection::nonblocking::AnyConnection,
    hook::{self, LockInstrumentation},
    idle_scope::response_limit,
    kill::kill_own,
    out_of_sync::OutOfSync,
    retry::{may_be_closed, pauses},
    section_history::SectionHistory,
    transaction_manager::TransactionStatus,
};
use crate::statement::{
    Statement,
    backend::{FromRow, NamedLockBackend, Sql, SqlQuery},
    kill::KillOwn,
    nonce::SelectWithNonce,
    ping::Ping,
    transaction::ROLLBACK,
};

/// How long to wait after telling a session to kill itself. If the server has not received the statement within this
/// time, it never will.
const KILL_LIMIT: Duration = Duration::from_secs(1);

/// The async driver. Dropping one of its futures before the response has arrived leaves the connection [out of
/// sync](OutOfSync).
pub(crate) struct Nonblocking;

impl<C: AnyConnection, H: Handle<Conn = C>> Driver<H> for Nonblocking {
    async fn query<S: Statement>(handle: &mut H, statement: &S) -> QueryResult<S::Response> {
        let nonce = next_nonce();
        let query = SelectWithNonce { statement, nonce };
        handle.remember(&query);
        let limit = response_limit(handle.conn());
        let row = first_row(handle.conn(), query);
        let error = match await_response(statement.wait(), limit, row).await {
            Ok((returned_nonce, row)) if returned_nonce == nonce => return Ok(statement.read(row)),
            Ok(_) => OutOfSync::OtherResponse.into(),
            Err(error) => error,
        };
        Err(check_error(handle.conn(), error).await)
    }

    /// diesel-async gives an error the right kind, however the statement was sent.
    async fn batch_hid_deadlock(_: &mut H) -> bool {
        false
    }

    async fn execute<S: Sql + 'static>(handle: &mut H, statement: S) -> QueryResult<()> {
        let limit = response_limit(handle.conn());
        hook::announce(handle.conn().instrumentation());
        let executed = await_response(
            Duration::ZERO,
            limit,
            handle.conn().execute_returning_count(C::Backend::statement(statement)),
        )
        .await;
        let Err(error) = executed else { return Ok(()) };
        Err(check_error(handle.conn(), error).await)
    }

    /// Sends a ping first, to check that the connection is in sync.
    ///
    /// An arbitrary query can't be relied on to echo a nonce, and it may return no rows at all. The ping is sufficient,
    /// because no other future can use the connection between the ping and the query.
    async fn rows<Q, R>(handle: &mut H, query: Q) -> QueryResult<Vec<R>>
    where
        Q: SqlQuery,
        R: FromRow<Q::SqlType>,
    {
        Self::query::<Ping>(handle, &Ping).await?;
        hook::announce(handle.conn().instrumentation());
        let mut rows = pin!(C::Backend::load_async(handle.conn(), query).await?);
        let mut read = Vec::new();
        // Read all rows, because unread rows would block the next statement.
        while let Some(row) = poll_fn(|cx| rows.as_mut().poll_next(cx)).await {
            read.push(C::Backend::read(&row?));
        }
        read.into_iter().collect()
    }

    async fn change<S: Sql>(handle: &mut H, statement: S) -> QueryResult<usize> {
        hook::announce(handle.conn().instrumentation());
        handle.conn().execute_returning_count(C::Backend::statement(statement)).await
    }

    fn start_watching(handle: &mut H) -> bool {
        if hook::is_unset(handle.conn().instrumentation()) {
            handle.conn().set_instrumentation(LockInstrumentation::alone());
        }
        hook::start(handle.conn().instrumentation(), true);
        false
    }

    fn with_history<T>(handle: &mut H, access: impl FnOnce(&mut SectionHistory) -> T) -> Option<T> {
        hook::find(handle.conn().instrumentation()).map(|hook| access(&mut hook.history))
    }

    /// A [`ROLLBACK`] has no time limit, because undoing a large transaction can take a long time.
    async fn batch(handle: &mut H, sql: &str) -> QueryResult<()> {
        hook::announce(handle.conn().instrumentation());
        if sql == ROLLBACK {
            return handle.conn().batch_execute(sql).await;
        }
        let limit = response_limit(handle.conn());
        let Err(error) = await_response(Duration::ZERO, limit, handle.conn().batch_execute(sql)).await else {
            return Ok(());
        };
        Err(check_error(handle.conn(), error).await)
    }

    /// Sends the statement as text first, because preparing it may hang forever if the connection is out of sync.
    async fn kill_own(handle: &mut H, statement: KillOwn) -> bool {
        match timeout(KILL_LIMIT, handle.conn().batch_execute(&statement.async_sql())).await {
            Err(_) => {
                // The statement may never have been sent, because mysql_async first reads any outstanding rows.
                handle.close_or_kill();
                return false;
            }
            Ok(Err(_)) => return !Self::execute(handle, statement).await.is_err_and(|error| may_be_closed(&error)),
            Ok(Ok(())) => {}
        }
        true
    }

    async fn roll_back_innermost(handle: &mut H) -> QueryResult<()> {
        C::TransactionManager::rollback_transaction(handle.conn()).await
    }

    async fn pause(time: Duration) {
        if !time.is_zero() {
            sleep(time).await;
        }
    }
}

impl<H: Handle> TransactionStatus<H> for Nonblocking {
    const IS_ASYNC: bool = true;

    fn status(handle: &mut H) -> &mut TransactionManagerStatus {
        <H::Conn as AsyncConnection>::TransactionManager::transaction_manager_status_mut(handle.conn())
    }

    fn is_broken_transaction_manager(handle: &mut H) -> bool {
        <H::Conn as AsyncConnection>::TransactionManager::is_broken_transaction_manager(handle.conn())
    }
}

/// Returns the error to report for a failed statement, and closes the connection if it is out of sync. The
/// application's next statement would otherwise read the response to an earlier one.
///
/// An error carries no nonce, so an [abort](super::abort) may be the response to a cancelled statement. The caller
/// would then retry its transaction on a connection whose responses arrive one statement late. So unless a ping shows
/// that the connection is in sync, this function kills the session and returns [`OutOfSync`] instead of the abort.
///
/// The future is boxed because it is recursive, and to keep the futures of callers small.
fn check_error<C: AnyConnection>(conn: &mut C, error: Error) -> Pin<Box<dyn Future<Output = Error> + Send + '_>> {
    Box::pin(async move {
        if OutOfSync::is(&error) {
            Nonblocking::mark_broken(conn);
            conn.close_socket();
        } else if is_abort::<Nonblocking, C>(conn, &error)
            && let Err(out_of_sync) = check_in_sync(conn).await
        {
            kill_own::<Nonblocking, C>(conn).await;
            return out_of_sync;
        }
        error
    })
}

/// Sends a ping, and retries it after an error. Returns [`OutOfSync`] unless a response echoes its ping's nonce.
async fn check_in_sync<C: AnyConnection>(conn: &mut C) -> QueryResult<()> {
    for pause in pauses() {
        let (nonce, limit) = (next_nonce(), response_limit(conn));
        let row = first_row(conn, SelectWithNonce { statement: &Ping, nonce });
        match await_response(Duration::ZERO, limit, row).await {
            Ok((returned_nonce, _)) if returned_nonce == nonce => return Ok(()),
            Ok(_) => break,
            Err(error) if OutOfSync::is(&error) => return Err(error),
            Err(_) => <Nonblocking as Driver<C>>::pause(pause).await,
        }
    }
    Err(OutOfSync::OtherResponse.into())
}

/// Returns a number that is unique among the queries of this process. The number is too large for an `i32`, so a pool
/// can't mistake a stale response for the result of its `SELECT 1`.
fn next_nonce() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1 << 48);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

async fn first_row<C: AnyConnection, S: Statement>(
    conn: &mut C,
    query: SelectWithNonce<'_, S>,
) -> QueryResult<(u64, S::Row)> {
    hook::announce(conn.instrumentation());
    let mut rows = pin!(C::Backend::load_async(conn, query).await?);
    let mut response = Err(Error::NotFound);
    // Read all rows, because unread rows would block the next statement.
    while let Some(row) = poll_fn(|cx| rows.as_mut().poll_next(cx)).await {
        response = read::<S, _>(&row?);
    }
    response
}

fn read<'a, S: Statement, DB: NamedLockBackend>(row: &impl Row<'a, DB>) -> QueryResult<(u64, S::Row)> {
    Ok((DB::read::<Unsigned<BigInt>, _>(&row.partial_row(0..1))?, DB::read(&row.partial_row(1..row.field_count()))?))
}

/// Awaits the response to a statement for at most `wait + limit`, where `wait` is how long the statement may wait for a
/// lock.
///
/// The time is split into consecutive timeouts. The first one leaves out `wait`, so that it is equally long for an
/// acquire and a release. tokio makes a system call if a new timer expires before the previous one would have.
///
/// If the process is suspended until the other timeouts have expired, a response may arrive during the suspension. The
/// last timeout gives the process time to read that response.
async fn await_response<T>(
    wait: Duration,
    limit: Duration,
    response: impl Future<Output = QueryResult<T>>,
) -> QueryResult<T> {
    const GRACE: Duration = Duration::from_secs(1);
    let mut response = pin!(response);
    for part in [limit - GRACE, wait, GRACE] {
        if let Ok(response) = timeout(part, &mut response).await {
            return response;
        }
    }
    Err(OutOfSync::NoResponse { seconds: limit.as_secs() }.into())
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::driver::RESPONSE_LIMIT;

    const ROUND_TRIP: Duration = Duration::from_millis(1);

    #[tokio::test(start_paused = true)]
    async fn a_suspended_process_still_reads_a_response_that_has_arrived() {
        let response = await_response(Duration::ZERO, RESPONSE_LIMIT, async {
            sleep(ROUND_TRIP).await;
            advance(10 * RESPONSE_LIMIT).await;
            sleep(ROUND_TRIP).await;
            Ok("read")
        });
        assert_eq!(response.await, Ok("read"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_missing_response_times_out_as_out_of_sync() {
        let response = await_response(Duration::ZERO, RESPONSE_LIMIT, async {
            sleep(2 * RESPONSE_LIMIT).await;
            Ok(())
        });
        assert!(OutOfSync::is(&response.await.unwrap_err()));
    }
}
