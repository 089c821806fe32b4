//! The driver for Diesel's blocking connections. Its methods block, so their futures are always ready.

use std::{
    mem,
    pin::pin,
    task::{Context, Poll, Waker},
    thread,
    time::Duration,
};

use diesel::{
    connection::{TransactionManager, TransactionManagerStatus},
    result::{Error, QueryResult},
};

use super::{
    Driver, cache,
    connection::AnyConnection,
    hook::{self, LockInstrumentation},
    kind::wraps_async,
    proxysql,
    retry::{Failed, error_number, may_be_closed},
    section_history::SectionHistory,
    transaction_manager::TransactionStatus,
};
use crate::statement::{
    Select, Statement,
    backend::{FromRow, NamedLockBackend, Sql, SqlQuery},
    kill::KillOwn,
};

pub(crate) struct Blocking;

impl<C: AnyConnection> Driver<C> for Blocking {
    async fn query<S: Statement>(conn: &mut C, statement: &S) -> QueryResult<S::Response> {
        query(conn, statement, |_, error| error)
    }

    /// Reads the error number before the statement cache is cleared, because clearing the cache overwrites the number.
    async fn query_diagnosed<S: Statement>(conn: &mut C, statement: &S) -> Result<S::Response, Failed> {
        query(conn, statement, |conn, mut error| Failed {
            number: ready(error_number::<Self, C>(conn, &mut error)),
            error,
        })
    }

    async fn execute<S: Sql + 'static>(conn: &mut C, statement: S) -> QueryResult<()> {
        hook::announce(conn.instrumentation());
        conn.execute_returning_count(&C::Backend::statement(statement)).map(drop)
    }

    async fn rows<Q, R>(conn: &mut C, query: Q) -> QueryResult<Vec<R>>
    where
        Q: SqlQuery,
        R: FromRow<Q::SqlType>,
    {
        hook::announce(conn.instrumentation());
        let rows = C::Backend::load(conn, query)?;
        rows.map(|row| C::Backend::read(&row?)).collect()
    }

    async fn change<S: Sql>(conn: &mut C, statement: S) -> QueryResult<usize> {
        hook::announce(conn.instrumentation());
        conn.execute_returning_count(&C::Backend::statement(statement))
    }

    fn clear_cache(conn: &mut C) {
        cache::clear(conn);
    }

    fn clear_cache_if_failed(conn: &mut C) {
        if hook::has_failed(conn.instrumentation()) == Some(true) {
            cache::clear(conn);
        }
    }

    fn start_watching(conn: &mut C) -> bool {
        if hook::is_unset(conn.instrumentation()) {
            conn.set_instrumentation(LockInstrumentation::alone());
        }
        // The cache of a wrapped async connection is not cleared after failures.
        hook::start(conn.instrumentation(), wraps_async::<C>()) && !wraps_async::<C>()
    }

    fn with_history<T>(conn: &mut C, access: impl FnOnce(&mut SectionHistory) -> T) -> Option<T> {
        hook::find(conn.instrumentation()).map(|hook| access(&mut hook.history))
    }

    fn uses_mysql_async() -> bool {
        wraps_async::<C>()
    }

    /// Does nothing if the application has its own hook, because the batch would then be repeated for each section.
    fn prepare_for_set(conn: &mut C) {
        let is_needed = match hook::find(conn.instrumentation()) {
            Some(hook) => !mem::replace(&mut hook.is_ready_for_set, true),
            None => hook::is_unset(conn.instrumentation()),
        };
        if is_needed && !wraps_async::<C>() {
            // The only error is an abort of Diesel's transaction, and the caller has none.
            let _ = proxysql::keep_batches_working(conn);
        }
    }

    fn after_first_query(conn: &mut C) {
        cache::clear_after_first_query(conn);
    }

    async fn batch(conn: &mut C, sql: &str) -> QueryResult<()> {
        hook::announce(conn.instrumentation());
        conn.batch_execute(sql)
    }

    async fn kill_own(conn: &mut C, statement: KillOwn) -> bool {
        // The server may refuse to prepare the statement (`max_prepared_stmt_count`), so also send it as text. If the
        // session was already killed, this second attempt fails at once.
        Self::execute(conn, statement).await.is_ok()
            || !conn.batch_execute(&statement.sql()).is_err_and(|error| may_be_closed(&error))
    }

    async fn roll_back_innermost(conn: &mut C) -> QueryResult<()> {
        C::TransactionManager::rollback_transaction(conn)
    }

    async fn pause(time: Duration) {
        if !time.is_zero() {
            thread::sleep(time);
        }
    }
}

impl<C: AnyConnection> TransactionStatus<C> for Blocking {
    fn status(conn: &mut C) -> &mut TransactionManagerStatus {
        C::TransactionManager::transaction_manager_status_mut(conn)
    }

    fn is_broken_transaction_manager(conn: &mut C) -> bool {
        C::TransactionManager::is_broken_transaction_manager(conn)
    }
}

/// Sends a query and reads its row. After a failure, `map_error` runs before the statement cache is cleared.
fn query<C: AnyConnection, S: Statement, E>(
    conn: &mut C,
    statement: &S,
    map_error: impl FnOnce(&mut C, Error) -> E,
) -> Result<S::Response, E> {
    let send = |conn: &mut C| first_row(conn, statement).map_err(|error| map_error(conn, error));
    let row = if statement.is_cached() { cache::clear_on_error(conn, send) } else { cache::ignore_failure(conn, send) };
    row.map(|row| statement.read(row))
}

fn first_row<C: AnyConnection, S: Statement>(conn: &mut C, statement: &S) -> QueryResult<S::Row> {
    hook::announce(conn.instrumentation());
    let row = C::Backend::load(conn, Select(statement))?.next().ok_or(Error::NotFound)??;
    C::Backend::read(&row)
}

/// Returns the output of a future that never waits, like those of [`Blocking`].
pub(crate) fn ready<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(outcome) => outcome,
        Poll::Pending => unreachable!("a blocking driver never waits"),
    }
}
