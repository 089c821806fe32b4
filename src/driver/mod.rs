//! The drivers, which send statements, and the access to Diesel's inner state.

pub(crate) mod access;
pub(crate) mod blocking;
pub(crate) mod cache;
#[cfg(feature = "async")]
pub(crate) mod close;
pub(crate) mod connection;
pub(crate) mod hook;
#[cfg(feature = "async")]
pub(crate) mod idle_scope;
pub(crate) mod kind;
#[cfg(feature = "async")]
pub(crate) mod nonblocking;
pub(crate) mod out_of_sync;
#[cfg(feature = "blocking")]
pub(crate) mod prepared_transaction;
pub(crate) mod retry;
pub(crate) mod status;
#[cfg(test)]
pub(crate) mod test_doubles;
pub(crate) mod transaction;

use std::time::Duration;

use diesel::{expression::QueryMetadata, mysql::Mysql, query_builder::Query, result::QueryResult};

use self::retry::{Failed, error_number};
use crate::statement::{
    Statement,
    backend::{FromRow, Mariadb, Sql},
};

/// How long a server may take for a response, beyond a wait for a lock, before its connection counts as dead.
pub(crate) const RESPONSE_LIMIT: Duration = Duration::from_secs(10);

/// The operations that the protocol needs on a connection of type `C`.
///
/// The implementing types are empty, and the connection is an argument: a driver that borrowed the connection would
/// make the futures of async callers not `Send` (rust-lang/rust#100013).
pub(crate) trait Driver<C> {
    /// Whether a statement can be cancelled, or abandoned after a time limit.
    const IS_ASYNC: bool = false;

    /// Sends a query and reads its response. If it fails, what the connection has prepared is dropped.
    async fn query<S: Statement>(conn: &mut C, statement: &S) -> QueryResult<S::Response>
    where
        Mysql: QueryMetadata<S::SqlType>,
        Mariadb: QueryMetadata<S::SqlType>;

    /// Sends a query like `query`, and returns a failure with the server's error number.
    async fn query_diagnosed<S: Statement>(conn: &mut C, statement: &S) -> Result<S::Response, Failed>
    where
        Self: Sized,
        Mysql: QueryMetadata<S::SqlType>,
        Mariadb: QueryMetadata<S::SqlType>,
    {
        match Self::query(conn, statement).await {
            Ok(response) => Ok(response),
            Err(error) => Err(Failed { number: error_number::<Self, C>(conn, &error).await, error }),
        }
    }

    /// Executes a statement that returns no rows.
    async fn execute<S: Sql + 'static>(conn: &mut C, statement: S) -> QueryResult<()>;

    /// Sends a query that is not cached, and reads all its rows.
    async fn rows<Q, R>(conn: &mut C, query: Q) -> QueryResult<Vec<R>>
    where
        Q: Query + Sql,
        R: FromRow<Q::SqlType>,
        Mysql: QueryMetadata<Q::SqlType>,
        Mariadb: QueryMetadata<Q::SqlType>;

    /// Executes a statement that may wait for locks of other sessions, and returns the number of rows that it affects.
    async fn change<S: Sql>(conn: &mut C, statement: S) -> QueryResult<usize>;

    /// Call it after a cached statement has failed in `execute` or `change`, once its error number is read.
    /// libmysqlclient would otherwise return the same error for ever.
    fn clear_cache(_conn: &mut C) {}

    /// Clears the cache if a statement has failed since the last section, and watches for failures from now on.
    fn prepare_for_section(_conn: &mut C) {}

    /// Executes text, for statements that can't be prepared.
    async fn batch(conn: &mut C, sql: &str) -> QueryResult<()>;

    /// Kills the session of this connection. An error means nothing, because the session may die before its response.
    /// Returns `false` if the server is silent.
    async fn kill_own(conn: &mut C) -> bool;

    /// Rolls back the innermost of the open transactions and savepoints, once.
    async fn roll_back_innermost(conn: &mut C) -> QueryResult<()>;

    async fn pause(time: Duration);

    /// Returns how many transactions and savepoints are open, as far as Diesel knows. A test transaction does not
    /// count.
    ///
    /// # Errors
    ///
    /// `BrokenTransactionManager` if Diesel no longer knows.
    fn depth(conn: &mut C) -> QueryResult<u32>;

    /// Returns whether Diesel's `begin_test_transaction` has opened a transaction.
    fn is_in_test_transaction(conn: &mut C) -> bool;

    /// Makes Diesel believe that no transaction is open.
    fn set_no_transaction(conn: &mut C);

    /// Makes a pool close this connection at check-in. No I/O, and no statement can undo it.
    fn mark_broken(conn: &mut C);
}
