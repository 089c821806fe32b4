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
    /// Whether MariaDB's `max_statement_time` is set.
    pub limits_statements: bool,
}

/// Only MariaDB reads `/*M! */`, and only MySQL `/*!50700 */`. A MariaDB without InnoDB would refuse
/// `@@innodb_read_only`.
pub async fn session(conn: &mut AsyncMysqlConnection) -> QueryResult<Session> {
    let query = sql::<(Unsigned<BigInt>, Unsigned<BigInt>, Bool, Bool)>(
        "SELECT CAST(CONNECTION_ID() AS UNSIGNED), @@SESSION.wait_timeout, CAST(@@GLOBAL.read_only AS CHAR) NOT IN ('0', 'OFF') \
         /*!50700 OR @@GLOBAL.innodb_read_only */ /*M! OR EXISTS (SELECT 1 FROM information_schema.GLOBAL_VARIABLES \
         WHERE VARIABLE_NAME = 'INNODB_READ_ONLY' AND VARIABLE_VALUE = 'ON') */, 0 /*M! < @@max_statement_time */ LIMIT 1",
    );
    let (id, seconds, is_read_only, limits_statements) = query.get_result(conn).await?;
    Ok(Session { id, idle_limit: Duration::from_secs(seconds), is_read_only, limits_statements })
}

/// Omits MariaDB's `innodb_read_only`, which changes only with a restart, and whose query would fill the slow log.
pub async fn has_become_read_only(conn: &mut AsyncMysqlConnection) -> QueryResult<bool> {
    let query =
        "SELECT CAST(@@GLOBAL.read_only AS CHAR) NOT IN ('0', 'OFF') /*!50700 OR @@GLOBAL.innodb_read_only */ LIMIT 1";
    sql::<Bool>(query).get_result(conn).await
}

/// MariaDB's limit would end the wait for the lock. The library overrides MySQL's by itself.
pub async fn lift_statement_limit(conn: &mut AsyncMysqlConnection) -> QueryResult<()> {
    conn.batch_execute("SET SESSION max_statement_time = 0").await
}

/// Limits each wait for a locked table or row. A limit in the client alone would leave the session waiting, with its
/// named locks.
pub async fn limit_table_waits(conn: &mut AsyncMysqlConnection, limit: Duration) -> QueryResult<()> {
    let seconds = limit.as_secs().clamp(2, MAX_TABLE_WAIT);
    let for_tables = format!("SET SESSION lock_wait_timeout = {seconds}");
    match conn.batch_execute(&format!("{for_tables}, innodb_lock_wait_timeout = {seconds}")).await {
        Ok(()) => Ok(()),
        // The server may have no InnoDB.
        Err(_) => conn.batch_execute(&for_tables).await,
    }
}

/// Lets the server end the session. diesel-async would only close the socket, for which MariaDB logs a warning.
pub async fn disconnect(mut conn: AsyncMysqlConnection) {
    let _ = conn.batch_execute("ROLLBACK AND NO CHAIN RELEASE").await;
}

/// Returns whether a session of the same account is executing a statement, which needs no privilege.
pub async fn is_executing(conn: &mut AsyncMysqlConnection, id: u64) -> QueryResult<bool> {
    let query = format!(
        "SELECT COUNT(*) > 0 FROM information_schema.PROCESSLIST WHERE ID = {id} AND COMMAND IN ('Query', 'Prepare', 'Execute') LIMIT 1"
    );
    sql::<Bool>(&query).get_result(conn).await
}
