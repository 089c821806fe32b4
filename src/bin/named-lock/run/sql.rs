//! The queries for which the library has no function.

use std::time::Duration;

use diesel::{
    QueryResult,
    dsl::sql,
    sql_types::{BigInt, Bool, Unsigned},
};
use diesel_async::{AsyncMysqlConnection, RunQueryDsl, SimpleAsyncConnection};

/// The largest `lock_wait_timeout`, in seconds.
const MAX_TABLE_WAIT: u64 = 365 * 24 * 60 * 60;

pub struct Session {
    pub id: u64,
    /// The server's setting may be shorter than `--idle-limit`.
    pub idle_limit: Duration,
    pub is_read_only: bool,
}

pub async fn session(conn: &mut AsyncMysqlConnection) -> QueryResult<Session> {
    let query = sql::<(Unsigned<BigInt>, Unsigned<BigInt>, Bool)>(
        "SELECT CAST(CONNECTION_ID() AS UNSIGNED), @@SESSION.wait_timeout, CAST(@@GLOBAL.read_only AS CHAR) NOT IN ('0', 'OFF') \
         OR CAST(@@GLOBAL.innodb_read_only AS CHAR) NOT IN ('0', 'OFF') LIMIT 1",
    );
    let (id, seconds, is_read_only) = query.get_result(conn).await?;
    Ok(Session { id, idle_limit: Duration::from_secs(seconds), is_read_only })
}

/// Limits each wait for a locked table or row. A limit in the client alone would leave the session waiting, with its named locks.
pub async fn limit_table_waits(conn: &mut AsyncMysqlConnection, limit: Duration) -> QueryResult<()> {
    let seconds = limit.as_secs().clamp(2, MAX_TABLE_WAIT);
    conn.batch_execute(&format!("SET SESSION lock_wait_timeout = {seconds}, innodb_lock_wait_timeout = {seconds}"))
        .await
}

/// Returns whether a session of the same account is executing a statement, which needs no privilege.
pub async fn is_executing(conn: &mut AsyncMysqlConnection, id: u64) -> QueryResult<bool> {
    let query = format!(
        "SELECT COUNT(*) > 0 FROM information_schema.PROCESSLIST WHERE ID = {id} AND COMMAND IN ('Query', 'Prepare', 'Execute') LIMIT 1"
    );
    sql::<Bool>(&query).get_result(conn).await
}
