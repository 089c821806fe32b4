//! The queries that find out whether the server refuses writes.

use diesel::{
    query_builder::{AstPass, Query, QueryFragment},
    result::QueryResult,
    sql_types::BigInt,
};

use super::{Statement, backend::NamedLockBackend, cached};

/// A condition that is true if `read_only` is set. The variable is compared as text, because in MariaDB 12 and later
/// its value is one of several words instead of a number.
const READ_ONLY_IS_SET: &str = "CAST(@@global.read_only AS CHAR) NOT IN ('0', 'OFF')";

/// Pushes an expression that is 1 if the server refuses writes.
///
/// With `assumes_innodb`, the expression reads `@@innodb_read_only` directly, which fails on a MariaDB without InnoDB.
/// Without `assumes_innodb`, the expression also works on such a server, but is slower on MariaDB.
pub(crate) fn push_is_read_only<DB: NamedLockBackend>(out: &mut AstPass<'_, '_, DB>, assumes_innodb: bool) {
    out.push_sql("CAST(");
    out.push_sql(READ_ONLY_IS_SET);
    // Also check `innodb_read_only`, because an Aurora reader instance sets only that variable.
    out.push_sql(if assumes_innodb {
        " OR @@global.innodb_read_only"
    } else {
        // Only MySQL reads `/*!50700 */`, and only MariaDB `/*M! */`.
        " /*!50700 OR @@global.innodb_read_only */ /*M! OR EXISTS (SELECT 1 FROM information_schema.GLOBAL_VARIABLES \
         WHERE VARIABLE_NAME = 'INNODB_READ_ONLY' AND VARIABLE_VALUE = 'ON') */"
    });
    out.push_sql(" AS SIGNED)");
}

/// Queries whether the server is read-only, also by MariaDB's `innodb_read_only`.
pub(crate) struct IsReadOnly;

impl<DB: NamedLockBackend> QueryFragment<DB> for IsReadOnly {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        push_is_read_only(&mut out, false);
        Ok(())
    }
}

impl Query for IsReadOnly {
    type SqlType = BigInt;
}

cached!(IsReadOnly => IsReadOnly);

impl Statement for IsReadOnly {
    type Row = i64;
    type Response = bool;

    fn read(&self, is_read_only: i64) -> bool {
        is_read_only != 0
    }
}
