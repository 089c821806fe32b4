//! The SQL statements of sections, with their parameters and the meaning of their responses.
//!
//! Each statement is a type that writes its own SQL through Diesel's `QueryFragment`. This module does no I/O, because
//! a `Driver` sends the statements. Features such as jobs and fences keep their own statements in their `sql` modules.
//!
//! A query that returns one row implements [`Statement`]. Such a query writes only the text that follows `SELECT`, and
//! converts its row to a *response* such as "granted" or "busy". The blocking driver wraps the query in [`Select`], and
//! the async driver wraps it in `nonce::SelectWithNonce`.
//!
//! `acquire` and `release` handle one lock, `several` handles a batch of locks, and `slots` handles permits. `holder`
//! finds out who holds a lock. `diagnostics`, `kill`, `leftovers`, `ping`, `read_only`, `timeouts` and `transaction`
//! deal with the session itself. `state` adds the session's state to another query, and `transport` finds out how the
//! session is connected. `backend` lets each statement work with both of Diesel's backends. `tokens` splits the
//! application's SQL into words, from which `classify` decides whether to ask the server about a transaction.
//!
//! Some statements contain a comment of the form `/*M! … */`. MariaDB executes the text in such a comment and MySQL
//! ignores it, so one statement can behave differently on the two servers.

pub(crate) mod acquire;
pub(crate) mod backend;
mod bytes;
pub(crate) mod classify;
pub(crate) mod diagnostics;
pub(crate) mod holder;
#[cfg(feature = "job")]
pub(crate) mod job_transaction;
pub(crate) mod kill;
pub(crate) mod leftovers;
#[cfg(feature = "async")]
pub(crate) mod nonce;
pub(crate) mod ping;
pub(crate) mod read_only;
pub(crate) mod release;
pub(crate) mod several;
pub(crate) mod slots;
pub(crate) mod state;
pub(crate) mod timeouts;
pub(crate) mod tokens;
pub(crate) mod transaction;
pub(crate) mod transport;

use std::time::Duration;

use diesel::{
    query_builder::{AstPass, Query, QueryFragment, QueryId},
    result::QueryResult,
};

use self::backend::{FromRow, NamedLockBackend, SqlQuery};
pub(crate) use self::bytes::push_bytes;
#[cfg(test)]
use crate::driver::test_doubles::script::Scripted;
use crate::name::LockName;

/// An empty stand-in for the trait through which unit tests fake the responses to a statement.
#[cfg(not(test))]
pub(crate) trait Scripted {}

#[cfg(not(test))]
impl<T> Scripted for T {}

/// A query that returns exactly one row, and the interpretation of that row.
///
/// The query's SQL consists of the columns and any clauses after them. A driver adds the rest, as in [`Select`].
pub(crate) trait Statement: SqlQuery + Scripted {
    type Row: FromRow<Self::SqlType>;
    type Response: 'static;

    /// Returns the longest time for which the statement may wait for a lock.
    fn wait(&self) -> Duration {
        Duration::ZERO
    }

    /// Returns whether Diesel may keep the prepared statement in its cache.
    fn is_cached(&self) -> bool {
        true
    }

    /// Returns the statement's `MAX_EXECUTION_TIME` hint in milliseconds, which only MySQL obeys.
    fn time_limit(&self) -> Option<u32> {
        None
    }

    fn read(&self, row: Self::Row) -> Self::Response;
}

pub(crate) fn push_name<'b, DB: NamedLockBackend>(
    out: &mut AstPass<'_, 'b, DB>,
    name: &'b LockName,
) -> QueryResult<()> {
    push_bytes(out, name.as_str().as_bytes())
}

/// Pushes SQL that names a table in the current database, and prevents the statement from being cached. A cached
/// statement would keep using its original database after a `USE`.
pub(crate) fn push_table<DB: NamedLockBackend>(out: &mut AstPass<'_, '_, DB>, sql: &str) {
    out.unsafe_to_cache_prepared();
    out.push_sql(sql);
}

/// Implements `QueryId` so that Diesel caches each statement under the given type.
macro_rules! cached {
    ($($statement:ty => $id:ty),* $(,)?) => {$(
        impl diesel::query_builder::QueryId for $statement {
            type QueryId = $id;
            const HAS_STATIC_QUERY_ID: bool = true;
        }
    )*};
}
pub(crate) use cached;

/// Implements `QueryId` without a static id. Diesel then caches the statement by its SQL text, unless the statement
/// calls `unsafe_to_cache_prepared` or its `is_cached` returns `false`.
macro_rules! no_static_query_id {
    ($($statement:ty),* $(,)?) => {$(
        impl diesel::query_builder::QueryId for $statement {
            type QueryId = ();
            const HAS_STATIC_QUERY_ID: bool = false;
        }
    )*};
}
pub(crate) use no_static_query_id;

/// Wraps a [`Statement`] in `SELECT … LIMIT 1`.
///
/// The `LIMIT` makes the query return its row even in a session whose `sql_select_limit` is 0.
pub(crate) struct Select<'a, S>(pub(crate) &'a S);

fn push_start<S: Statement, DB: NamedLockBackend>(out: &mut AstPass<'_, '_, DB>, statement: &S) {
    if !statement.is_cached() {
        out.unsafe_to_cache_prepared();
    }
    out.push_sql("SELECT ");
    if let Some(millis) = statement.time_limit() {
        out.push_sql(&format!("/*+ MAX_EXECUTION_TIME({millis}) */ "));
    }
}

impl<DB: NamedLockBackend, S: Statement + QueryFragment<DB>> QueryFragment<DB> for Select<'_, S> {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        push_start(&mut out, self.0);
        self.0.walk_ast(out.reborrow())?;
        out.push_sql(" LIMIT 1");
        Ok(())
    }
}

impl<S: Query> Query for Select<'_, S> {
    type SqlType = S::SqlType;
}

impl<S: QueryId> QueryId for Select<'_, S> {
    type QueryId = Select<'static, S::QueryId>;
    const HAS_STATIC_QUERY_ID: bool = S::HAS_STATIC_QUERY_ID;
}
