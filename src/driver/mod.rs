//! Sends statements over blocking and async connections, and accesses Diesel's internal state.
//!
//! The crate's protocols are written once, as `async fn` over the [`Driver`] trait. `blocking::Blocking` implements the
//! trait for Diesel's connections, and its futures are always ready, so `blocking::ready` can run a protocol without a
//! runtime. `nonblocking::Nonblocking` implements the trait for diesel-async. The unit tests use the fake driver in
//! `test_doubles`.
//!
//! Each of the two real drivers has its own hazard:
//!
//! - On a blocking connection, a cached statement that has failed may hang or fail when it is executed again. `cache`
//!   clears Diesel's statement cache to prevent that, and `hook` detects failures of the application's statements.
//! - On an async connection, a dropped future leaves its response unread, and the next statement receives that
//!   response. The driver detects the mismatch with a nonce and a time limit (`out_of_sync`, `idle_scope`). `close`
//!   closes the socket of a cancelled section.
//!
//! Both drivers use `retry` to retry failed statements and to read the server's error number, `abort` to recognise the
//! error that a retry must not hide, and `kill` to end their own session. `connection` defines the public connection
//! traits, and `access` lets a section reach a connection that is borrowed, owned or wrapped.
//! `transaction` and `prepared_transaction` send transaction statements without Diesel's transaction manager, and
//! `transaction_manager` reads and changes the state of that manager.
//!
//! `open_transaction` is the only module that answers whether the server has a transaction open, from the state that
//! a query returns or from a test statement. The `hook` keeps the `section_history`, which includes the last answer
//! and the `abort_counts`.
//!
//! # Terms
//!
//! - A connection is *marked as broken* by putting Diesel's transaction manager into its error state
//!   (`transaction_manager`). That needs no I/O, and makes most pools close the connection. `kind` recognises the pools
//!   that are known to do so.
//! - A connection is *out of sync* if its responses can no longer be matched to its queries.
//! - A *hook* is the `Instrumentation` of a connection. An application's hook runs during every statement, so any
//!   statement may panic.

pub(crate) mod abort;
pub(crate) mod abort_counts;
pub(crate) mod access;
pub(crate) mod blocking;
pub(crate) mod cache;
#[cfg(feature = "async")]
pub(crate) mod close;
pub(crate) mod connection;
pub(crate) mod hook;
#[cfg(feature = "async")]
pub(crate) mod idle_scope;
pub(crate) mod kill;
pub(crate) mod kind;
#[cfg(feature = "async")]
pub(crate) mod nonblocking;
pub(crate) mod open_transaction;
pub(crate) mod out_of_sync;
#[cfg(feature = "blocking")]
pub(crate) mod prepared_transaction;
pub(crate) mod proxysql;
pub(crate) mod retry;
pub(crate) mod section_history;
pub(crate) mod state_query;
#[cfg(test)]
pub(crate) mod test_doubles;
pub(crate) mod transaction;
pub(crate) mod transaction_manager;

use std::time::Duration;

use diesel::result::QueryResult;

use self::{
    retry::{Failed, error_number},
    section_history::SectionHistory,
    transaction_manager::TransactionStatus,
};
use crate::statement::{
    Statement,
    backend::{FromRow, Sql, SqlQuery},
    kill::KillOwn,
};

/// How long to wait for a response before the connection counts as dead. Any time that the statement may spend waiting
/// for a lock is added to this limit.
pub(crate) const RESPONSE_LIMIT: Duration = Duration::from_secs(10);

/// The target of all log messages.
pub(crate) const TARGET: &str = "diesel_named_lock";

/// The operations that the protocols need on a connection of type `C`.
///
/// The implementing types are empty, and each method takes the connection as an argument. If a driver borrowed the
/// connection instead, the futures of async callers would not be `Send` (rust-lang/rust#100013).
pub(crate) trait Driver<C>: TransactionStatus<C> {
    /// Sends a query and reads its response. If a cached query fails, the blocking driver clears the statement cache.
    async fn query<S: Statement>(conn: &mut C, statement: &S) -> QueryResult<S::Response>;

    /// Sends a query like `query`. If the query fails, also reads the server's error number.
    async fn query_diagnosed<S: Statement>(conn: &mut C, statement: &S) -> Result<S::Response, Failed>
    where
        Self: Sized,
    {
        match Self::query(conn, statement).await {
            Ok(response) => Ok(response),
            Err(mut error) => Err(Failed { number: error_number::<Self, C>(conn, &mut error).await, error }),
        }
    }

    /// Returns whether the [`batch`](Self::batch) that has just failed received error 1213, although the error has
    /// another kind. Queries the server's record of errors, and returns `false` if the record can't be read.
    async fn batch_hid_deadlock(conn: &mut C) -> bool
    where
        Self: Sized,
    {
        abort::has_recorded_deadlock::<Self, C>(conn).await
    }

    /// Executes a statement that returns no rows.
    async fn execute<S: Sql + 'static>(conn: &mut C, statement: S) -> QueryResult<()>;

    /// Sends a query that is not cached, and reads all its rows.
    async fn rows<Q, R>(conn: &mut C, query: Q) -> QueryResult<Vec<R>>
    where
        Q: SqlQuery,
        R: FromRow<Q::SqlType>;

    /// Executes a statement that may wait for locks of other sessions, and returns the number of rows that it affects.
    async fn change<S: Sql>(conn: &mut C, statement: S) -> QueryResult<usize>;

    /// Clears the statement cache. If a cached statement has failed in `execute` or `change`, read its error number and
    /// then call this method. Without this call, libmysqlclient would return the same error forever.
    fn clear_cache(_conn: &mut C) {}

    /// Clears the statement cache if the hook has seen a statement fail.
    fn clear_cache_if_failed(_conn: &mut C) {}

    /// Starts to watch the connection's statements, unless the application has its own hook.
    ///
    /// Returns `true` if the driver has only now started to watch. In that case, send a cached query that is never sent
    /// before this call, and then call [`after_first_query`](Self::after_first_query), before any code of the
    /// application can use the connection.
    fn start_watching(_conn: &mut C) -> bool {
        false
    }

    /// Clears the statement cache, in case a statement failed before the driver started to watch for failures.
    fn after_first_query(_conn: &mut C) {}

    /// Calls `access` with what the crate remembers about the session. Returns `None` before the connection's first
    /// section, and if the application has installed its own hook.
    fn with_history<T>(_conn: &mut C, _access: impl FnOnce(&mut SectionHistory) -> T) -> Option<T> {
        None
    }

    /// Returns whether mysql_async sends the connection's statements.
    fn uses_mysql_async() -> bool {
        Self::IS_ASYNC
    }

    /// Keeps a prepared `SET` from breaking the application's batches behind ProxySQL.
    fn prepare_for_set(_conn: &mut C) {}

    /// Executes `sql` as plain text. Use this for statements that can't be prepared.
    async fn batch(conn: &mut C, sql: &str) -> QueryResult<()>;

    /// Makes one attempt to kill this connection's own session. Returns `false` if another attempt is useless,
    /// because this one has timed out or has found the connection closed.
    ///
    /// Errors are ignored, because a successful `statement` may end the session before it responds.
    async fn kill_own(conn: &mut C, statement: KillOwn) -> bool;

    /// Makes one attempt to roll back the innermost open transaction or savepoint.
    async fn roll_back_innermost(conn: &mut C) -> QueryResult<()>;

    async fn pause(time: Duration);
}
