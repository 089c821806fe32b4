//! Queries that find out which session holds a lock, which server it is on, and what that session is doing.

use std::time::Duration;

use diesel::{
    QueryableByName,
    query_builder::{AstPass, Query, QueryFragment},
    result::QueryResult,
    sql_types::{BigInt, Binary, Integer, Nullable, Text, Unsigned},
};

use super::{Statement, backend::NamedLockBackend, cached, no_static_query_id, push_name};
use crate::{
    name::LockName,
    value_types::{ConnectionId, SessionInfo},
};

/// The holder of a lock, together with the identity and state of the session that sent the query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LockOwnership {
    /// The value of `CONNECTION_ID()`.
    pub(crate) own_session: ConnectionId,
    pub(crate) holder: Option<ConnectionId>,
    /// Whether this session is inside a transaction, including one that raw SQL began. This is `None` on MySQL, which
    /// has no `@@in_transaction` variable.
    pub(crate) in_transaction: Option<bool>,
}

impl LockOwnership {
    pub(crate) fn is_free(self) -> bool {
        self.holder.is_none()
    }

    pub(crate) fn is_own_session(self) -> bool {
        self.holder == Some(self.own_session)
    }
}

pub(crate) struct WhoHolds<'a> {
    pub(crate) name: &'a LockName,
}

impl<DB: NamedLockBackend> QueryFragment<DB> for WhoHolds<'_> {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.push_sql("CONNECTION_ID(), IS_USED_LOCK(");
        push_name(&mut out, self.name)?;
        out.push_sql("), 0 /*M! + 1 + @@in_transaction */");
        Ok(())
    }
}

impl Query for WhoHolds<'_> {
    type SqlType = (Unsigned<BigInt>, Nullable<Unsigned<BigInt>>, Integer);
}

cached!(WhoHolds<'_> => WhoHolds<'static>);

impl Statement for WhoHolds<'_> {
    type Row = (u64, Option<u64>, i32);
    type Response = LockOwnership;

    fn read(&self, (own_session, holder, state): Self::Row) -> LockOwnership {
        let (own_session, holder) = (ConnectionId::from(own_session), holder.map(ConnectionId::from));
        LockOwnership { own_session, holder, in_transaction: (state != 0).then_some(state == 2) }
    }
}

/// The same query as [`WhoHolds`], but with a separate entry in the statement cache.
///
/// A re-entrant acquire may send no other statement. `driver::cache` needs a connection's first acquire to add a
/// statement to the cache, but `WhoHolds` may already be cached by then.
pub(crate) struct WhoHoldsAtAcquire<'a>(pub(crate) WhoHolds<'a>);

impl<DB: NamedLockBackend> QueryFragment<DB> for WhoHoldsAtAcquire<'_> {
    fn walk_ast<'b>(&'b self, out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        self.0.walk_ast(out)
    }
}

impl Query for WhoHoldsAtAcquire<'_> {
    type SqlType = <WhoHolds<'static> as Query>::SqlType;
}

cached!(WhoHoldsAtAcquire<'_> => WhoHoldsAtAcquire<'static>);

impl Statement for WhoHoldsAtAcquire<'_> {
    type Row = <WhoHolds<'static> as Statement>::Row;
    type Response = LockOwnership;

    fn read(&self, row: Self::Row) -> LockOwnership {
        self.0.read(row)
    }
}

/// Identifies one run of a server process, from its start to its shutdown, as observed by one query.
///
/// A session id is meaningful only within such a run. After a restart, or on another server, a different session may
/// have the same id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ServerIncarnation {
    port_and_host: Vec<u8>,
    /// The server's start time according to `UUID_SHORT()`, in seconds since 1970 by the server's clock.
    started: u64,
    /// The time of the query, in seconds since 1970 by the server's clock.
    seen: u64,
}

/// The columns from which a [`ServerIncarnation`] is read. `UUID_SHORT()` returns a number that contains the server's
/// start time, in seconds, above the lowest 24 bits (MySQL and MariaDB manuals, "Miscellaneous Functions").
pub(crate) const SERVER_INCARNATION: &str = "CAST(CONCAT_WS(' ', @@port, @@hostname) AS BINARY), (UUID_SHORT() >> 24) & 0xFFFFFFFF, \
                                     CAST(UNIX_TIMESTAMP(SYSDATE()) AS UNSIGNED)";

pub(crate) type ServerIncarnationSqlType = (Nullable<Binary>, Unsigned<BigInt>, Nullable<Unsigned<BigInt>>);
pub(crate) type ServerIncarnationRow = (Option<Vec<u8>>, u64, Option<u64>);

impl ServerIncarnation {
    pub(crate) fn read((port_and_host, started, seen): ServerIncarnationRow) -> Self {
        Self { port_and_host: port_and_host.unwrap_or_default(), started, seen: seen.unwrap_or_default() }
    }

    /// Returns whether `self` is the same run of the same server as `before`, which was observed earlier.
    ///
    /// The start times need not be equal. Every call of `UUID_SHORT()`, including an application's, increments a
    /// counter that eventually carries over into the start time. A restarted server can still be recognised, because
    /// its start time is later than `before.seen`.
    ///
    /// Equal start times are accepted in any case, because the server's clock may have been set back since the start.
    pub(crate) fn is_same_as(&self, before: &Self) -> bool {
        self.port_and_host == before.port_and_host && (self.started == before.started || self.started <= before.seen)
    }
}

/// Queries the holder of a lock, like [`WhoHolds`], and also the [`ServerIncarnation`].
pub(crate) struct HeldOn<'a>(WhoHolds<'a>);

impl<'a> HeldOn<'a> {
    pub(crate) fn new(name: &'a LockName) -> Self {
        Self(WhoHolds { name })
    }
}

impl<DB: NamedLockBackend> QueryFragment<DB> for HeldOn<'_> {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        self.0.walk_ast(out.reborrow())?;
        out.push_sql(", ");
        out.push_sql(SERVER_INCARNATION);
        Ok(())
    }
}

impl Query for HeldOn<'_> {
    type SqlType = (<WhoHolds<'static> as Query>::SqlType, ServerIncarnationSqlType);
}

cached!(HeldOn<'_> => HeldOn<'static>);

impl Statement for HeldOn<'_> {
    type Row = (<WhoHolds<'static> as Statement>::Row, ServerIncarnationRow);
    type Response = (LockOwnership, ServerIncarnation);

    fn read(&self, (ownership, server): Self::Row) -> Self::Response {
        (self.0.read(ownership), ServerIncarnation::read(server))
    }
}

/// Finds this session's real id, even if `pseudo_thread_id` is set. The statement acquires a lock with a unique name,
/// reads the lock's holder, and releases the lock. It is safe to retry with the same name.
pub(crate) struct WhoAmI {
    name: LockName,
}

impl WhoAmI {
    pub(crate) fn new() -> Self {
        Self { name: LockName::unused("who am i") }
    }
}

impl<DB: NamedLockBackend> QueryFragment<DB> for WhoAmI {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.push_sql("GET_LOCK(");
        push_name(&mut out, &self.name)?;
        out.push_sql(", 0), IS_USED_LOCK(");
        push_name(&mut out, &self.name)?;
        out.push_sql("), RELEASE_LOCK(");
        push_name(&mut out, &self.name)?;
        out.push_sql(")");
        Ok(())
    }
}

impl Query for WhoAmI {
    type SqlType = (Nullable<Integer>, Nullable<Unsigned<BigInt>>, Nullable<Integer>);
}

cached!(WhoAmI => WhoAmI);

impl Statement for WhoAmI {
    type Row = (Option<i32>, Option<u64>, Option<i32>);
    type Response = Option<ConnectionId>;

    fn read(&self, (_, session, released): Self::Row) -> Option<ConnectionId> {
        session.filter(|_| released == Some(1)).map(ConnectionId::from)
    }
}

/// A session's row in the process list. All fields are `None` if the list does not show the session.
#[derive(Debug, Clone, QueryableByName, Default)]
pub(crate) struct Process {
    #[diesel(sql_type = Nullable<Text>)]
    user: Option<String>,
    #[diesel(sql_type = Nullable<Text>)]
    host: Option<String>,
    #[diesel(sql_type = Nullable<Text>)]
    db: Option<String>,
    #[diesel(sql_type = Nullable<Text>)]
    info: Option<String>,
    #[diesel(sql_type = Nullable<BigInt>)]
    time: Option<i64>,
}

impl Process {
    pub(crate) fn into_session_info(self, connection_id: ConnectionId) -> SessionInfo {
        let state_for = self.time.and_then(|seconds| u64::try_from(seconds).ok()).map(Duration::from_secs);
        SessionInfo {
            connection_id,
            user: self.user,
            host: self.host,
            database: self.db,
            statement: self.info,
            state_for,
        }
    }
}

/// Looks up a session in the process list, with as much detail as this account may see.
///
/// The query always returns a row. All columns are NULL if the account can't see the session because it lacks the
/// `PROCESS` privilege. They are also NULL if `KILL QUERY` interrupts the query.
pub(crate) struct DescribeSession {
    id: u64,
    list: ProcessList,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum ProcessList {
    /// Exists on both MySQL and MariaDB. On MySQL, querying this list fails while any session is running a statement
    /// that contains a character above U+FFFF.
    InformationSchema,
    /// Exists only on MySQL, and is empty if the Performance Schema is disabled.
    PerformanceSchema,
}

impl DescribeSession {
    pub(crate) fn of(session: ConnectionId, list: ProcessList) -> Self {
        Self { id: session.get(), list }
    }
}

impl<DB: NamedLockBackend> QueryFragment<DB> for DescribeSession {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.push_sql("MAX(USER), MAX(HOST), MAX(DB), MAX(LEFT(INFO, 1024)), MAX(TIME) FROM ");
        out.push_sql(match self.list {
            ProcessList::InformationSchema => "information_schema.PROCESSLIST",
            ProcessList::PerformanceSchema => "performance_schema.processlist",
        });
        out.push_sql(" WHERE ID = ");
        DB::bind::<Unsigned<BigInt>, _>(&mut out, &self.id)
    }
}

impl Query for DescribeSession {
    type SqlType = (Nullable<Text>, Nullable<Text>, Nullable<Text>, Nullable<Text>, Nullable<BigInt>);
}

// The SQL depends on which list is queried, so Diesel caches this statement by its text instead of by its type.
no_static_query_id!(DescribeSession);

impl Statement for DescribeSession {
    type Row = (Option<String>, Option<String>, Option<String>, Option<String>, Option<i64>);
    type Response = SessionInfo;

    fn read(&self, (user, host, db, info, time): Self::Row) -> SessionInfo {
        Process { user, host, db, info, time }.into_session_info(self.id.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(started: u64, seen: u64) -> ServerIncarnation {
        ServerIncarnation::read((Some(b"3306 db".to_vec()), started, Some(seen)))
    }

    #[test]
    fn an_overflow_of_the_uuid_counter_is_not_taken_for_a_restart() {
        let before = seen(1000, 5000);
        assert!(seen(1000, 5001).is_same_as(&before));
        assert!(seen(1003, 6000).is_same_as(&before));
        assert!(!seen(5002, 6000).is_same_as(&before));
        assert!(seen(9000, 5001).is_same_as(&seen(9000, 5000)));
        assert!(!ServerIncarnation::read((Some(b"3307 db".to_vec()), 1000, Some(5001))).is_same_as(&before));
    }
}
