//! The `SELECT` wrapper for async connections, which guards against the effects of an earlier, cancelled statement.

use diesel::{
    mysql::MysqlType,
    query_builder::{AstPass, Query, QueryFragment, QueryId, bind_collector::RawBytesBindCollector},
    result::QueryResult,
    sql_types::{BigInt, Unsigned},
};

use super::{Statement, backend::NamedLockBackend, push_start};

/// Wraps a statement like [`Select`](super::Select), and adds a first column that echoes a nonce.
///
/// After a future was dropped, the connection may still have an unread response to an earlier query. The nonce keeps
/// the driver from mistaking that response for the response to this query.
pub(crate) struct SelectWithNonce<'a, S> {
    pub(crate) statement: &'a S,
    pub(crate) nonce: u64,
}

/// Extra placeholders, whose only purpose is to give our queries an unusual number of parameters.
///
/// If a statement is cancelled while it is being prepared, mysql_async confuses that statement with the next statement
/// to be prepared. mysql_async then executes the cancelled statement with the new statement's values, unless the two
/// have different numbers of parameters.
///
/// With this padding, a release has 31 parameters and the query for a holder has 29. Both numbers are prime, so neither
/// can equal the number of parameters in an `INSERT` of several rows and several columns.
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
        // The cast is needed because MySQL treats a bare parameter as a string.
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
