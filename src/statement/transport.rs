//! The statements that find out whether mysql_async has switched a connection from TCP to a Unix socket.

use diesel::{
    query_builder::{AstPass, Query, QueryFragment},
    result::QueryResult,
    sql_types::{BigInt, Binary, Nullable},
};

use super::{Statement, backend::NamedLockBackend, no_static_query_id};

/// Records in the session that its transport needs no check. An application declares its socket with the same variable.
pub const ACCEPT_TRANSPORT: &str = "SELECT 1 INTO @diesel_named_lock_socket FROM DUAL LIMIT 1";

/// Queries whether the session is known to use TCP.
///
/// `USER()` names the host `localhost` both for a socket and for TCP on the loopback interface. Only in that case does
/// the query read the process list, which is slower but shows a port for TCP.
pub(crate) struct UsesTcp;

impl<DB: NamedLockBackend> QueryFragment<DB> for UsesTcp {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.push_sql(
            "CAST(IF(USER() LIKE '%@localhost', \
             (SELECT HOST <> 'localhost' FROM information_schema.PROCESSLIST WHERE ID = CONNECTION_ID()), 1) AS SIGNED)",
        );
        Ok(())
    }
}

impl Query for UsesTcp {
    type SqlType = (Nullable<BigInt>,);
}

impl Statement for UsesTcp {
    type Row = (Option<i64>,);
    type Response = bool;

    fn is_cached(&self) -> bool {
        false
    }

    fn read(&self, (uses_tcp,): Self::Row) -> bool {
        uses_tcp == Some(1)
    }
}

/// Reads how many `SET` statements the session has executed. The row has the counter's name and its value in digits.
pub(crate) struct CountSets;

impl<DB: NamedLockBackend> QueryFragment<DB> for CountSets {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.unsafe_to_cache_prepared();
        out.push_sql("SHOW SESSION STATUS LIKE 'Com_set_option'");
        Ok(())
    }
}

impl Query for CountSets {
    type SqlType = (Binary, Binary);
}

no_static_query_id!(UsesTcp, CountSets);
