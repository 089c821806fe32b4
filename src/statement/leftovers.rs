//! The query that releases all locks of a session, and reads what else its last user has left in it.

use diesel::{
    query_builder::{AstPass, Query, QueryFragment},
    result::QueryResult,
    sql_types::{BigInt, Unsigned},
};

use super::{Statement, backend::NamedLockBackend, cached};
use crate::value_types::ConnectionId;

/// Whether autocommit is on in a session, and in the server's default for new sessions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Autocommit {
    pub(crate) session: bool,
    pub(crate) global: bool,
}

/// The response to [`ReleaseAllLocks`], which describes what was left in the session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Leftovers {
    pub(crate) session: ConnectionId,
    /// The number of locks that were released. A lock that was acquired twice counts twice.
    pub(crate) locks: u64,
    /// Whether the session is inside a transaction. This is `None` on MySQL, which has no `@@in_transaction` variable.
    pub(crate) in_transaction: Option<bool>,
    pub(crate) autocommit: Autocommit,
}

/// Releases every named lock of the session, and reads the other [`Leftovers`].
///
/// The last column is always 0 on MySQL. On MariaDB, it is 1 outside a transaction and 2 inside one.
pub(crate) struct ReleaseAllLocks;

impl<DB: NamedLockBackend> QueryFragment<DB> for ReleaseAllLocks {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.push_sql("CONNECTION_ID(), RELEASE_ALL_LOCKS(), @@autocommit, @@global.autocommit, ");
        out.push_sql("0 /*M! + 1 + @@in_transaction */");
        Ok(())
    }
}

impl Query for ReleaseAllLocks {
    type SqlType = (Unsigned<BigInt>, Unsigned<BigInt>, BigInt, BigInt, BigInt);
}

cached!(ReleaseAllLocks => ReleaseAllLocks);

impl Statement for ReleaseAllLocks {
    type Row = (u64, u64, i64, i64, i64);
    type Response = Leftovers;

    fn read(&self, (session, locks, autocommit, global_autocommit, state): Self::Row) -> Leftovers {
        let in_transaction = (state != 0).then_some(state == 2);
        let autocommit = Autocommit { session: autocommit != 0, global: global_autocommit != 0 };
        Leftovers { session: ConnectionId::from(session), locks, in_transaction, autocommit }
    }
}
