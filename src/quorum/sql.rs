//! The query that reads a server's identity, its read-only state and the session's timeouts.

use diesel::{
    query_builder::{AstPass, Query, QueryFragment, QueryId},
    result::QueryResult,
    sql_types::{BigInt, Binary, Nullable},
};

use crate::statement::{
    Statement,
    backend::NamedLockBackend,
    cached,
    holder::{SERVER_INCARNATION, ServerIncarnation, ServerIncarnationRow, ServerIncarnationSqlType},
    session::{ReadTimeouts, Timeouts, push_is_read_only},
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
    pub(crate) timeouts: Timeouts,
}

/// A server's host name, port, data directory, `server_id` and, on MySQL, `server_uuid`. They are combined because two
/// servers can share any one of them. Even the UUID is the same if the data directory was copied.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct ServerId(pub(crate) String);

/// The query that returns a [`ServerInfo`]. With `ASSUMES_INNODB`, it is faster, but fails on a server that has no
/// `innodb_read_only` variable.
pub(crate) struct ReadServerInfo<const ASSUMES_INNODB: bool>;

impl<DB: NamedLockBackend, const ASSUMES_INNODB: bool> QueryFragment<DB> for ReadServerInfo<ASSUMES_INNODB> {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        // MariaDB has no `@@server_uuid`. The `/*!80000 ... */` comment hides the variable from MariaDB, which ignores
        // any versioned comment that requires MySQL 5.7 or later (see "Comment Syntax" in its manual).
        out.push_sql(
            "CAST(CONCAT(@@hostname, ':', @@port, ' ', @@datadir, ' server_id ', @@server_id \
             /*!80000 , ' ', @@server_uuid */) AS BINARY), ",
        );
        out.push_sql(SERVER_INCARNATION);
        out.push_sql(", ");
        push_is_read_only(&mut out, ASSUMES_INNODB);
        out.push_sql(", ");
        ReadTimeouts.walk_ast(out.reborrow())?;
        Ok(())
    }
}

impl<const ASSUMES_INNODB: bool> Query for ReadServerInfo<ASSUMES_INNODB> {
    type SqlType = (Nullable<Binary>, ServerIncarnationSqlType, Nullable<BigInt>, <ReadTimeouts as Query>::SqlType);
}

cached!(ReadServerInfo<true> => ReadServerInfo<true>, ReadServerInfo<false> => ReadServerInfo<false>);

impl<const ASSUMES_INNODB: bool> Statement for ReadServerInfo<ASSUMES_INNODB>
where
    Self: QueryId,
{
    type Row = (Option<Vec<u8>>, ServerIncarnationRow, Option<i64>, <ReadTimeouts as Statement>::Row);
    type Response = ServerInfo;

    fn read(&self, (id, incarnation, read_only, timeouts): Self::Row) -> ServerInfo {
        let id = ServerId(String::from_utf8_lossy(&id.unwrap_or_default()).into_owned());
        let (incarnation, timeouts) = (ServerIncarnation::read(incarnation), ReadTimeouts.read(timeouts));
        ServerInfo { id, incarnation, is_read_only: read_only == Some(1), timeouts }
    }
}

#[cfg(test)]
impl<const ASSUMES_INNODB: bool> crate::driver::test_doubles::script::Scripted for ReadServerInfo<ASSUMES_INNODB> {}
