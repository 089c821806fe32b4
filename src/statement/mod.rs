//! SQL as data: each statement, its parameters, and the meaning of its response.
//!
//! These are the statements of sections. A feature's own are in its module `sql`. A driver sends them.

pub(crate) mod acquire;
pub(crate) mod backend;
mod bytes;
pub(crate) mod holder;
#[cfg(feature = "async")]
pub(crate) mod nonce;
pub(crate) mod release;
pub(crate) mod session;
pub(crate) mod several;
pub(crate) mod slots;

use std::time::Duration;

use diesel::{
    query_builder::{AstPass, Query, QueryFragment, QueryId},
    result::QueryResult,
};

use self::backend::{FromRow, NamedLockBackend, Sql};
pub(crate) use self::bytes::push_bytes;
#[cfg(test)]
use crate::driver::test_doubles::script::Scripted;
use crate::name::LockName;

/// Only tests construct responses.
#[cfg(not(test))]
pub(crate) trait Scripted {}

#[cfg(not(test))]
impl<T> Scripted for T {}

/// A query whose result is one row: its columns, what follows them, and what the row means. A driver sends it inside a
/// [`Select`].
pub(crate) trait Statement: Query + Sql + Scripted {
    type Row: FromRow<Self::SqlType>;
    type Response: 'static;

    /// How long the statement waits for a lock, at most.
    fn wait(&self) -> Duration {
        Duration::ZERO
    }

    /// Whether Diesel keeps it prepared.
    fn is_cached(&self) -> bool {
        true
    }

    /// How long MySQL may execute it, in milliseconds.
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

/// Pushes SQL that names a table of the current database. It is never cached, since it would stay in its first database
/// after `USE`.
pub(crate) fn push_table<DB: NamedLockBackend>(out: &mut AstPass<'_, '_, DB>, sql: &str) {
    out.unsafe_to_cache_prepared();
    out.push_sql(sql);
}

/// Statements that stay in the cache, each under its own type.
macro_rules! cached {
    ($($statement:ty => $id:ty),* $(,)?) => {$(
        impl diesel::query_builder::QueryId for $statement {
            type QueryId = $id;
            const HAS_STATIC_QUERY_ID: bool = true;
        }
    )*};
}
pub(crate) use cached;

/// Statements that are prepared for one execution.
macro_rules! not_cached {
    ($($statement:ty),* $(,)?) => {$(
        impl diesel::query_builder::QueryId for $statement {
            type QueryId = ();
            const HAS_STATIC_QUERY_ID: bool = false;
        }
    )*};
}
pub(crate) use not_cached;

/// `SELECT`, the columns of the statement, `LIMIT 1`.
///
/// The limit has an effect only in a session whose `sql_select_limit` is 0.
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
