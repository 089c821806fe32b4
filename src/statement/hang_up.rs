//! A statement that can't be sent, so that the client closes its connection.

use diesel::{
    mysql::Mysql,
    query_builder::{AstPass, QueryFragment, QueryId, bind_collector::RawBytesBindCollector},
    result::QueryResult,
};

use super::{SelectWithNonce, Statement, backend::NamedLockBackend};

/// Looks like a question that the connection has prepared, but its parameters have no types.
///
/// So `diesel-async` passes none of them on. mysql_async notices that before any I/O, also while rows arrive, and closes the connection.
pub(crate) struct WithoutTypes<'a, S>(pub(crate) &'a S);

impl<DB: NamedLockBackend, S: Statement> QueryFragment<DB> for WithoutTypes<'_, S> {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        // If the connection has not prepared it, nothing may be sent. mysql_async refuses a text with both kinds of placeholders.
        out.push_sql("DO ?, :close_connection");
        let mut parameters = RawBytesBindCollector::new();
        SelectWithNonce { statement: self.0, number: 0 }.collect_binds(&mut parameters, &mut (), &Mysql)?;

        let mut untyped = RawBytesBindCollector::<DB>::new();
        untyped.binds = parameters.binds;
        out.push_bind_collector_data(&untyped)
    }
}

impl<S: QueryId> QueryId for WithoutTypes<'_, S> {
    type QueryId = <SelectWithNonce<'static, S> as QueryId>::QueryId;
    const HAS_STATIC_QUERY_ID: bool = true;
}
