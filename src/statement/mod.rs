//! SQL as data: each statement, its parameters, and the meaning of its answer.
//!
//! No other module writes SQL. A driver sends it.

pub(crate) mod acquire;
pub(crate) mod backend;
#[cfg(feature = "async")]
pub(crate) mod hang_up;
pub(crate) mod holder;
pub(crate) mod release;
pub(crate) mod session;
pub(crate) mod several;
pub(crate) mod slots;

use std::time::Duration;

#[cfg(feature = "async")]
use diesel::sql_types::{BigInt, Nullable, Unsigned};
use diesel::{
    query_builder::{AstPass, Query, QueryFragment, QueryId},
    result::QueryResult,
    sql_types::Binary,
};

use self::backend::{FromRow, NamedLockBackend, Sql};
#[cfg(test)]
use crate::driver::script::Scripted;
use crate::name::LockName;

/// Only tests construct answers.
#[cfg(not(test))]
pub(crate) trait Scripted {}

#[cfg(not(test))]
impl<T> Scripted for T {}

/// A question with one row for an answer: its columns, what follows them, and what the row means. A driver sends it inside a
/// [`select`].
pub(crate) trait Statement: Query + Sql + Scripted {
    type Row: FromRow<Self::SqlType>;
    type Answer: 'static;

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

    fn read(&self, row: Self::Row) -> Self::Answer;
}

/// Bytes in UTF-8, whatever the session's character set. MySQL would read a text in the session's character set, so that `SET NAMES latin1`
/// would change the name.
pub(crate) fn push_name<'b, DB: NamedLockBackend>(
    out: &mut AstPass<'_, 'b, DB>,
    name: &'b LockName,
) -> QueryResult<()> {
    DB::bind::<Binary, _>(out, name.as_str().as_bytes())
}

/// Pushes SQL that names a table of the current database. It is never cached, since it would stay in its first database after `USE`.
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

/// The same, preceded by a number that no other question has. The answer repeats it.
///
/// After a future was dropped, a connection may still have the answer to an earlier question, which must not be taken for the answer to this
/// one. Nor must this answer be taken for the answer to a pool's `SELECT 1`: the number does not fit into an `i32`.
///
/// If the future was dropped while its statement was prepared, the driver takes that statement for this one and executes it, unless it has
/// another number of parameters. That is what the [`FILLERS`] are for.
#[cfg(feature = "async")]
pub(crate) struct SelectWithNonce<'a, S> {
    pub(crate) statement: &'a S,
    pub(crate) number: u64,
}

/// With them, a release has 31 parameters and the question who holds a lock has 29. An `INSERT` of several rows and columns never has a prime
/// number of them.
#[cfg(feature = "async")]
const FILLERS: u32 = 27;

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

#[cfg(feature = "async")]
impl<DB: NamedLockBackend, S: Statement + QueryFragment<DB>> QueryFragment<DB> for SelectWithNonce<'_, S> {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        push_start(&mut out, self.statement);
        // MySQL takes a bare parameter for a string.
        out.push_sql("COALESCE(CAST(");
        DB::bind::<Unsigned<BigInt>, _>(&mut out, &self.number)?;
        out.push_sql(" AS UNSIGNED)");
        for _ in 0..FILLERS {
            out.push_sql(", ");
            DB::bind::<Nullable<Unsigned<BigInt>>, _>(&mut out, &None::<u64>)?;
        }
        out.push_sql("), ");
        self.statement.walk_ast(out.reborrow())?;
        out.push_sql(" LIMIT 1");
        Ok(())
    }
}

#[cfg(feature = "async")]
impl<S: Query> Query for SelectWithNonce<'_, S> {
    type SqlType = (Unsigned<BigInt>, S::SqlType);
}

#[cfg(feature = "async")]
impl<S: QueryId> QueryId for SelectWithNonce<'_, S> {
    type QueryId = SelectWithNonce<'static, S::QueryId>;
    const HAS_STATIC_QUERY_ID: bool = S::HAS_STATIC_QUERY_ID;
}
