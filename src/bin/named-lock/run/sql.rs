//! The queries that `run` needs and that the library does not provide.

use std::time::Duration;

use diesel::{
    QueryResult,
    dsl::sql,
    sql_types::{BigInt, Bool, Unsigned},
};
use diesel_async::{AsyncMysqlConnection, RunQueryDsl, SimpleAsyncConnection};

/// A condition that is true on a read-only server, except for MariaDB's `innodb_read_only`. The library makes the same
/// test when it acquires a lock, but offers no way to make it before or after that.
const IS_READ_ONLY: &str =
    "CAST(@@GLOBAL.read_only AS CHAR) NOT IN ('0', 'OFF') /*!50700 OR @@GLOBAL.innodb_read_only */";

/// Tells the library that the connection is the one that the user asked for. That saves the six round trips with which
/// the library would look for a switch to a local socket, which the program makes only if its URL asks for it.
const DECLARE_SOCKET: &str = "SELECT 1 INTO @diesel_named_lock_socket FROM DUAL LIMIT 1";

pub struct Session {
    pub id: u64,
    pub wait_timeout: Duration,
    pub is_read_only: bool,
    /// Whether MariaDB's `max_statement_time` is set.
    pub limits_statements: bool,
}

/// Sends [`DECLARE_SOCKET`], and queries the connection id and the settings of the current session.
///
/// Only MariaDB executes the `/*M! */` comments in the query, and only MySQL executes `/*!50700 */`. On MariaDB, the
/// query looks up `innodb_read_only` in `information_schema`, because a server without InnoDB would reject
/// `@@innodb_read_only`.
pub async fn session(conn: &mut AsyncMysqlConnection) -> QueryResult<Session> {
    conn.batch_execute(DECLARE_SOCKET).await?;
    let query = format!(
        "SELECT CAST(CONNECTION_ID() AS UNSIGNED), @@SESSION.wait_timeout, {IS_READ_ONLY} /*M! OR EXISTS (SELECT 1 \
         FROM information_schema.GLOBAL_VARIABLES WHERE VARIABLE_NAME = 'INNODB_READ_ONLY' \
         AND VARIABLE_VALUE = 'ON') */, 0 /*M! < @@max_statement_time */ LIMIT 1"
    );
    let query = sql::<(Unsigned<BigInt>, Unsigned<BigInt>, Bool, Bool)>(&query);
    let (id, seconds, is_read_only, limits_statements) = query.get_result(conn).await?;
    Ok(Session { id, wait_timeout: Duration::from_secs(seconds), is_read_only, limits_statements })
}

/// Returns whether the server is now read-only. This check runs with each heartbeat, so it omits MariaDB's
/// `innodb_read_only`. That variable changes only with a restart, and querying it would fill the slow query log.
pub async fn has_become_read_only(conn: &mut AsyncMysqlConnection) -> QueryResult<bool> {
    sql::<Bool>(&format!("SELECT {IS_READ_ONLY} LIMIT 1")).get_result(conn).await
}

/// Disables MariaDB's `max_statement_time` for this session, because that limit would end the wait for the lock. The
/// library itself overrides MySQL's equivalent, `max_execution_time`.
pub async fn lift_statement_limit(conn: &mut AsyncMysqlConnection) -> QueryResult<()> {
    conn.batch_execute("SET SESSION max_statement_time = 0").await
}

/// Disconnects by asking the server to end the session. Dropping the connection would only close the socket, and
/// MariaDB logs a warning when that happens.
pub async fn disconnect(mut conn: AsyncMysqlConnection) {
    let _ = conn.batch_execute("ROLLBACK AND NO CHAIN RELEASE").await;
}

/// Returns whether the session with the connection id `id` is executing a statement. That session must belong to the
/// same account as `conn`, so that the query needs no privilege.
pub async fn is_executing(conn: &mut AsyncMysqlConnection, id: u64) -> QueryResult<bool> {
    let query = format!(
        "SELECT COUNT(*) > 0 FROM information_schema.PROCESSLIST WHERE ID = {id} AND COMMAND IN ('Query', 'Prepare', 'Execute') LIMIT 1"
    );
    sql::<Bool>(&query).get_result(conn).await
}
