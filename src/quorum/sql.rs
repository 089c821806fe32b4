//! The queries that describe a server and a session, and the statements that wait for a cluster's node to catch up.

use diesel::{
    query_builder::{AstPass, Query, QueryFragment, QueryId},
    result::QueryResult,
    sql_types::{BigInt, Binary, Nullable},
};

use crate::driver::{
    Driver,
    blocking::{Blocking, ready},
    connection::AnyConnection,
    transaction_manager::TransactionStatus,
};
use crate::statement::{
    Statement,
    backend::NamedLockBackend,
    cached,
    holder::{SERVER_INCARNATION, ServerIncarnation, ServerIncarnationRow, ServerIncarnationSqlType},
    read_only::push_is_read_only,
    timeouts::{ReadTimeouts, Timeouts},
    transaction::ROLLBACK,
};

/// Information about the server and the session behind a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ServerInfo {
    /// The server's identity, which stays the same across restarts.
    pub(crate) id: ServerId,
    /// The identity of the running server process, which changes with every restart.
    pub(crate) incarnation: ServerIncarnation,
    /// Whether the server refuses writes from ordinary accounts.
    pub(crate) is_read_only: bool,
    /// The kind of cluster that the server belongs to, if any.
    pub(crate) cluster: Option<Cluster>,
    pub(crate) timeouts: Timeouts,
}

/// A kind of cluster in which a writable node can lag behind the commits of another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cluster {
    Galera,
    /// Group Replication, on MySQL 8.0.14 or later. An older server has no way to wait for its group.
    Group,
}

/// Waits until the server has applied everything that its cluster has committed so far. If this fails, discard the
/// connection, because its settings may not have been restored.
pub(crate) fn catch_up<C: AnyConnection>(conn: &mut C, cluster: Cluster) -> QueryResult<()> {
    let wait = match cluster {
        // `wsrep_dirty_reads` would switch the wait off.
        Cluster::Galera => "SET STATEMENT wsrep_sync_wait = 1, wsrep_dirty_reads = 0 FOR SELECT 1",
        // A statement waits only if it reads a table, and every account may read this one. MySQL 8.0.14 to
        // 8.0.26 would not wait for a `DO`.
        Cluster::Group => {
            "SET @named_lock_consistency = @@session.group_replication_consistency, \
                 SESSION group_replication_consistency = 'BEFORE'; \
             SELECT 1 FROM information_schema.ENGINES LIMIT 1 INTO @named_lock_waited; \
             SET SESSION group_replication_consistency = @named_lock_consistency, @named_lock_consistency = NULL, \
                 @named_lock_waited = NULL"
        }
    };
    // Only the first statement of a transaction waits, and with chained commits, a transaction is always open.
    let sql = if Blocking::is_in_test_transaction(conn) { wait.to_owned() } else { format!("{ROLLBACK}; {wait}") };
    ready(Blocking::batch(conn, &sql))
}

/// A server's host name, port, data directory, `server_id` and, on MySQL, `server_uuid`. They are combined because two
/// servers can share any one of them. Even the UUID is the same if the data directory was copied.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct ServerId(pub(crate) String);

/// The query that returns a [`ServerInfo`]. With `IS_FAST`, it fails on a MariaDB that lacks InnoDB or was built
/// without Galera.
///
/// This query reports [`Cluster::Group`] for any MySQL in GTID mode, which a group needs. [`HasGroupName`] tells
/// whether that is true, but is too slow to run for every section.
pub(crate) struct ReadServerInfo<const IS_FAST: bool>;

impl<DB: NamedLockBackend, const IS_FAST: bool> QueryFragment<DB> for ReadServerInfo<IS_FAST> {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        // MariaDB has no `@@server_uuid`. The `/*!80000 ... */` comment hides the variable from MariaDB, which ignores
        // any versioned comment that requires MySQL 5.7 or later (see "Comment Syntax" in its manual).
        out.push_sql(
            "CAST(CONCAT(@@hostname, ':', @@port, ' ', @@datadir, ' server_id ', @@server_id \
             /*!80000 , ' ', @@server_uuid */) AS BINARY), ",
        );
        out.push_sql(SERVER_INCARNATION);
        out.push_sql(", ");
        push_is_read_only(&mut out, IS_FAST);
        out.push_sql(", CAST(/*!80014 2 * (@@global.gtid_mode = 'ON') + */ ");
        out.push_sql(if IS_FAST {
            "/*M! @@global.wsrep_on + */"
        } else {
            "/*M! EXISTS (SELECT 1 FROM information_schema.GLOBAL_VARIABLES \
             WHERE VARIABLE_NAME = 'WSREP_ON' AND VARIABLE_VALUE = 'ON') + */"
        });
        out.push_sql(" 0 AS SIGNED), ");
        ReadTimeouts.walk_ast(out.reborrow())?;
        Ok(())
    }
}

impl<const IS_FAST: bool> Query for ReadServerInfo<IS_FAST> {
    type SqlType = (
        Nullable<Binary>,
        ServerIncarnationSqlType,
        Nullable<BigInt>,
        Nullable<BigInt>,
        <ReadTimeouts as Query>::SqlType,
    );
}

cached!(ReadServerInfo<true> => ReadServerInfo<true>, ReadServerInfo<false> => ReadServerInfo<false>);

impl<const IS_FAST: bool> Statement for ReadServerInfo<IS_FAST>
where
    Self: QueryId,
{
    type Row = (Option<Vec<u8>>, ServerIncarnationRow, Option<i64>, Option<i64>, <ReadTimeouts as Statement>::Row);
    type Response = ServerInfo;

    fn read(&self, (id, incarnation, read_only, cluster, timeouts): Self::Row) -> ServerInfo {
        let id = ServerId(String::from_utf8_lossy(&id.unwrap_or_default()).into_owned());
        let (incarnation, timeouts) = (ServerIncarnation::read(incarnation), ReadTimeouts.read(timeouts));
        let cluster = match cluster {
            Some(1) => Some(Cluster::Galera),
            Some(2) => Some(Cluster::Group),
            _ => None,
        };
        ServerInfo { id, incarnation, is_read_only: read_only == Some(1), cluster, timeouts }
    }
}

/// Queries whether a MySQL server is set up for Group Replication.
///
/// Naming the plugin's variable would fail on a server without the plugin. Every account may read this table, and
/// unlike `information_schema`, a member that lags does not hold back queries of it.
pub(crate) struct HasGroupName;

impl<DB: NamedLockBackend> QueryFragment<DB> for HasGroupName {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.push_sql(
            "(SELECT COUNT(*) FROM performance_schema.global_variables \
             WHERE VARIABLE_NAME = 'group_replication_group_name' AND VARIABLE_VALUE <> '')",
        );
        Ok(())
    }
}

impl Query for HasGroupName {
    type SqlType = Nullable<BigInt>;
}

cached!(HasGroupName => HasGroupName);

impl Statement for HasGroupName {
    type Row = Option<i64>;
    type Response = bool;

    fn read(&self, count: Option<i64>) -> bool {
        count != Some(0)
    }
}

#[cfg(test)]
impl crate::driver::test_doubles::script::Scripted for HasGroupName {}

#[cfg(test)]
impl<const IS_FAST: bool> crate::driver::test_doubles::script::Scripted for ReadServerInfo<IS_FAST> {}
