//! Which server a connection leads to, and how long that one waits for it.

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

/// The server that a connection leads to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ServerInfo {
    /// This does not change with a restart.
    pub(crate) id: ServerId,
    pub(crate) incarnation: ServerIncarnation,
    /// Whether ordinary accounts can't write there.
    pub(crate) is_read_only: bool,
    pub(crate) timeouts: Timeouts,
}

/// A server's host, port, data folder and ids. Each alone may be the same on two servers: the UUID, too, if the data
/// folder was copied.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct ServerId(pub(crate) String);

pub(crate) struct ReadServerInfo<const ASSUMES_INNODB: bool>;

impl<DB: NamedLockBackend, const ASSUMES_INNODB: bool> QueryFragment<DB> for ReadServerInfo<ASSUMES_INNODB> {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        // MariaDB has no such variable, and skips comments of MySQL 5.7 and later ("Comment Syntax", in its manual).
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
