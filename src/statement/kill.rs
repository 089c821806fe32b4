//! The statements that end a session, either the one that sends them or another one.

use diesel::{
    query_builder::{AstPass, Query, QueryFragment},
    result::QueryResult,
    sql_types::BigInt,
};

use super::{Statement, backend::NamedLockBackend, cached, no_static_query_id};
use crate::{name::LockName, value_types::ConnectionId};

/// A statement that kills the session that sends it.
///
/// The drivers send it both as text and prepared, because the server may refuse either form. Text counts towards the
/// account's `MAX_QUERIES_PER_HOUR`, and a prepared statement towards `max_prepared_stmt_count`.
#[derive(Clone, Copy)]
pub(crate) enum KillOwn {
    /// Ends the session without committing its open transaction.
    ///
    /// MariaDB executes a rollback that ends the session, because Galera commits the open transaction before it
    /// executes a `KILL`. MariaDB refuses that rollback inside an XA transaction.
    ///
    /// MySQL executes a `KILL`, because Group Replication can hold back a rollback on a member that lags or has no
    /// majority.
    WithoutCommit,
    /// Sends `KILL` to either server, which also works inside an XA transaction. On Galera, this commits the open
    /// transaction, so use it only as a last resort.
    ByKill,
}

impl KillOwn {
    pub(crate) fn sql(self) -> String {
        match self {
            // Only MariaDB reads `/*M! */`, and only MySQL `/*!50700 */`. MariaDB would also read the second comment if
            // its version number were lower.
            Self::WithoutCommit => format!("/*M! ROLLBACK AND NO CHAIN RELEASE */ /*!50700 {} */", Self::ByKill.sql()),
            Self::ByKill => {
                // Find the session's id by acquiring a lock with a unique name and reading the lock's holder.
                // `CONNECTION_ID()` could name an unrelated session, because it returns `pseudo_thread_id`, which
                // anybody may set.
                let name = LockName::unused("kill");
                format!("KILL IF(GET_LOCK('{name}', 0), IS_USED_LOCK('{name}'), 0)")
            }
        }
    }

    /// Returns the SQL to send as text on an async connection, where the response may stay unread.
    ///
    /// MariaDB without Galera responds to its rollback with OK, which the connection's next statement would take for
    /// its own success. A comment after a semicolon makes the server announce a further result, which never arrives, so
    /// that the next statement fails instead. MySQL Router's `connection_sharing` would refuse a real second statement.
    #[cfg(feature = "async")]
    pub(crate) fn async_sql(self) -> String {
        match self {
            Self::WithoutCommit => self.sql() + "; /* the session ends here */",
            Self::ByKill => self.sql(),
        }
    }
}

/// Sets `wait_timeout` to one second, so that the server soon ends a session that can't kill itself. A Galera node
/// without a majority refuses both kinds of [`KillOwn`] with error 1047, but accepts this statement.
pub(crate) struct ExpireOwn;

pub(crate) struct Kill(pub(crate) ConnectionId);

impl<DB: NamedLockBackend> QueryFragment<DB> for KillOwn {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.unsafe_to_cache_prepared();
        out.push_sql(&self.sql());
        Ok(())
    }
}

impl<DB: NamedLockBackend> QueryFragment<DB> for ExpireOwn {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.unsafe_to_cache_prepared();
        out.push_sql("SET SESSION wait_timeout = 1");
        Ok(())
    }
}

impl<DB: NamedLockBackend> QueryFragment<DB> for Kill {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.unsafe_to_cache_prepared();
        out.push_sql(&format!("KILL {}", self.0));
        Ok(())
    }
}

no_static_query_id!(KillOwn, ExpireOwn, Kill);

/// The statements to send as text before and after the `KILL` of another session, so that a Galera node without a
/// majority accepts the `KILL`. The statements set `wsrep_dirty_reads`, a variable that servers without Galera don't
/// have.
pub(crate) const ALLOW_KILL_WITHOUT_MAJORITY: [&str; 2] =
    ["SET SESSION wsrep_dirty_reads = ON", "SET SESSION wsrep_dirty_reads = DEFAULT"];

/// Queries whether the session has an open transaction on a Galera node, which commits it before it executes a `KILL`.
/// Unlike Diesel, the server also knows of a transaction that raw SQL has begun.
pub(crate) struct KillWouldCommit;

impl<DB: NamedLockBackend> QueryFragment<DB> for KillWouldCommit {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        // Only MariaDB reads `/*M! */`. Naming `@@wsrep_on` would fail on a MariaDB that was built without Galera.
        out.push_sql(
            "CAST(/*M! COUNT(*) * @@in_transaction + */ 0 AS SIGNED) \
             /*M! FROM information_schema.SESSION_VARIABLES \
             WHERE VARIABLE_NAME = 'WSREP_ON' AND VARIABLE_VALUE = 'ON' */",
        );
        Ok(())
    }
}

impl Query for KillWouldCommit {
    type SqlType = BigInt;
}

cached!(KillWouldCommit => KillWouldCommit);

impl Statement for KillWouldCommit {
    type Row = i64;
    type Response = bool;

    fn read(&self, commits: i64) -> bool {
        commits != 0
    }
}
