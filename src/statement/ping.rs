//! The query that tests whether a session is alive.

use diesel::{
    query_builder::{AstPass, Query, QueryFragment},
    result::QueryResult,
    sql_types::Integer,
};

use super::{Statement, backend::NamedLockBackend, cached};

pub(crate) struct Ping;

impl<DB: NamedLockBackend> QueryFragment<DB> for Ping {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.push_sql("1");
        Ok(())
    }
}

impl Query for Ping {
    type SqlType = (Integer,);
}

cached!(Ping => Ping);

impl Statement for Ping {
    type Row = (i32,);
    type Response = ();

    fn read(&self, _: Self::Row) {}
}
