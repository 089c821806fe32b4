//! Whether the server refuses the writes of ordinary accounts.

use diesel::{
    mysql::Mysql,
    query_builder::{AstPass, Query, QueryFragment},
    result::QueryResult,
    sql_types::BigInt,
};

use super::{Statement, cached};

pub(crate) struct IsReadOnly;

impl QueryFragment<Mysql> for IsReadOnly {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, Mysql>) -> QueryResult<()> {
        // The variable is a number, or from MariaDB 12 on one of several words.
        out.push_sql("CAST(CAST(@@global.read_only AS CHAR) NOT IN ('0', 'OFF') AS SIGNED)");
        Ok(())
    }
}

impl Query for IsReadOnly {
    type SqlType = BigInt;
}

cached!(IsReadOnly => IsReadOnly);

impl Statement for IsReadOnly {
    type Row = i64;
    type Answer = bool;

    fn read(&self, is_read_only: i64) -> bool {
        is_read_only != 0
    }
}
