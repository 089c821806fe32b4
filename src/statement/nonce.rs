//! The `SELECT` of async connections, which a cancelled statement can't confuse.

use diesel::{
    mysql::MysqlType,
    query_builder::{AstPass, Query, QueryFragment, QueryId, bind_collector::RawBytesBindCollector},
    result::QueryResult,
    sql_types::{BigInt, Unsigned},
};

use super::{Statement, backend::NamedLockBackend, push_start};

/// Like [`Select`](super::Select), with a first column that repeats a nonce.
///
/// After a future was dropped, the connection may still have the result of an earlier query, which must not be taken
/// for this one's.
pub(crate) struct SelectWithNonce<'a, S> {
    pub(crate) statement: &'a S,
    pub(crate) nonce: u64,
}

/// If a statement was cancelled while it was prepared, the driver takes it for the next one that it prepares. It then
/// executes it with the wrong values, unless the numbers of parameters differ. With this padding, a release has 31 and
/// the query for a holder 29. An `INSERT` of several rows and columns never has a prime number.
const PADDING: &str = ", ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?";

/// Returns a NULL for each parameter of the padding.
pub(super) fn padding<DB: NamedLockBackend>() -> RawBytesBindCollector<DB> {
    let (mut nulls, count) = (RawBytesBindCollector::new(), PADDING.matches('?').count());
    nulls.metadata.resize(count, MysqlType::UnsignedLongLong);
    nulls.binds.resize(count, None);
    nulls
}

impl<DB: NamedLockBackend, S: Statement + QueryFragment<DB>> QueryFragment<DB> for SelectWithNonce<'_, S> {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        push_start(&mut out, self.statement);
        // MySQL takes a bare parameter for a string.
        out.push_sql("COALESCE(CAST(");
        DB::bind::<Unsigned<BigInt>, _>(&mut out, &self.nonce)?;
        out.push_sql(" AS UNSIGNED)");
        out.push_sql(PADDING);
        out.push_bind_collector_data(DB::padding())?;
        out.push_sql(") nonce, ");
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
