//! The `SELECT` of async connections, which a cancelled statement can't confuse.

use diesel::{
    query_builder::{AstPass, Query, QueryFragment, QueryId},
    result::QueryResult,
    sql_types::{BigInt, Nullable, Unsigned},
};

use super::{Statement, backend::NamedLockBackend, push_start};

/// Like [`Select`](super::Select), with a first column that repeats a nonce.
///
/// After a future was dropped, the connection may still have the result of an earlier query, which must not be taken for this one's.
pub(crate) struct SelectWithNonce<'a, S> {
    pub(crate) statement: &'a S,
    pub(crate) nonce: u64,
}

/// If a statement was cancelled while it was prepared, the driver takes it for the next one that it prepares. It then executes it with the
/// wrong values, unless the numbers of parameters differ. With this padding, a release has 31 and the query for a holder 29. An `INSERT` of
/// several rows and columns never has a prime number.
const PADDING_BINDS: usize = 27;

impl<DB: NamedLockBackend, S: Statement + QueryFragment<DB>> QueryFragment<DB> for SelectWithNonce<'_, S> {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        push_start(&mut out, self.statement);
        // MySQL takes a bare parameter for a string.
        out.push_sql("COALESCE(CAST(");
        DB::bind::<Unsigned<BigInt>, _>(&mut out, &self.nonce)?;
        out.push_sql(" AS UNSIGNED)");
        for _ in 0..PADDING_BINDS {
            out.push_sql(", ");
            DB::bind::<Nullable<Unsigned<BigInt>>, _>(&mut out, &None::<u64>)?;
        }
        out.push_sql("), ");
        self.statement.walk_ast(out.reborrow())?;
        out.push_sql(" LIMIT 1");
        Ok(())
    }
}

impl<S: Query> Query for SelectWithNonce<'_, S> {
    type SqlType = (Unsigned<BigInt>, S::SqlType);
}

impl<S: QueryId> QueryId for SelectWithNonce<'_, S> {
    type QueryId = SelectWithNonce<'static, S::QueryId>;
    const HAS_STATIC_QUERY_ID: bool = S::HAS_STATIC_QUERY_ID;
}
