//! The queries that `run` needs and that the library does not provide.

use std::time::Duration;

use diesel::{
    QueryResult,
    dsl::sql,
    sql_types::{BigInt, Bool, Unsigned},
};
use diesel_async::{AsyncMysqlConnection, RunQueryDsl, SimpleAsyncConnection};
use diesel_named_lock::program::{ACCEPT_TRANSPORT, is_read_only};

pub struct Session {
    pub id: u64,
    pub wait_timeout: Duration,
    pub is_read_only: bool,
    /// Whether MariaDB's `max_statement_time` is set.
    pub limits_statements: bool,
}

/// Queries the connection id and the settings of the current session.
///
/// This function also tells the library that the connection is the one that the user asked for. That saves the six
/// round trips with which the library would look for a switch to a local socket, which the program makes only if its
/// URL asks for it.
pub async fn session(conn: &mut AsyncMysqlConnection) -> QueryResult<Session> {
    conn.batch_execute(ACCEPT_TRANSPORT).await?;
    // Only MariaDB executes the `/*M! */` comments. The library's test for a read-only server omits MariaDB's
    // `innodb_read_only`. We look it up in `information_schema`, because a server without InnoDB would reject
    // `@@innodb_read_only`.
    let query = sql::<(Unsigned<BigInt>, Unsigned<BigInt>, Bool, Bool)>(
        "SELECT CAST(CONNECTION_ID() AS UNSIGNED), @@SESSION.wait_timeout, 0 /*M! OR EXISTS (SELECT 1 \
         FROM information_schema.GLOBAL_VARIABLES WHERE VARIABLE_NAME = 'INNODB_READ_ONLY' \
         AND VARIABLE_VALUE = 'ON') */, 0 /*M! < @@max_statement_time */ LIMIT 1",
    );
    let (id, seconds, is_innodb_read_only, limits_statements) = query.get_result(conn).await?;
    let is_read_only = is_innodb_read_only || is_read_only(conn).await?;
    Ok(Session { id, wait_timeout: Duration::from_secs(seconds), is_read_only, limits_statements })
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
