//! The queries that `run` needs and that the library does not provide.

use std::time::Duration;

use diesel::{
    QueryResult,
    dsl::sql,
    sql_types::{BigInt, Bool, Nullable, Text, Unsigned},
};
use diesel_async::{AsyncMysqlConnection, RunQueryDsl, SimpleAsyncConnection};
use diesel_named_lock::{
    LockName,
    cli_support::{ACCEPT_TRANSPORT, is_read_only},
};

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

/// Returns whether the session with the connection id `id` is executing a statement. That session must belong to the
/// same account as `conn`, so that the query needs no privilege.
pub async fn is_executing(conn: &mut AsyncMysqlConnection, id: u64) -> QueryResult<bool> {
    let query = format!(
        "SELECT COUNT(*) > 0 FROM information_schema.PROCESSLIST WHERE ID = {id} AND COMMAND IN ('Query', 'Prepare', 'Execute') LIMIT 1"
    );
    sql::<Bool>(&query).get_result(conn).await
}

/// The connection limits that apply to a session, and the hashes from which the module `seats` builds its lock names.
pub struct Limits {
    pub for_server: u64,
    pub for_account: Option<u64>,
    pub account_hash: u64,
    pub name_hash: Option<u64>,
}

pub async fn limits(conn: &mut AsyncMysqlConnection, name: Option<&LockName>) -> QueryResult<Limits> {
    // The session's `max_user_connections` is the account's own limit, or else the server's limit for each account.
    let query = sql::<(Unsigned<BigInt>, BigInt, Unsigned<BigInt>, Nullable<Unsigned<BigInt>>)>(
        "SELECT CAST(@@GLOBAL.max_connections AS UNSIGNED), CAST(@@SESSION.max_user_connections AS SIGNED), \
         CAST(CRC32(CURRENT_USER()) AS UNSIGNED), CAST(CRC32(",
    );
    let query = query.bind::<Nullable<Text>, _>(name.map(LockName::as_str)).sql(") AS UNSIGNED) LIMIT 1");
    let (for_server, for_account, account_hash, name_hash): (_, i64, _, _) = query.get_result(conn).await?;
    let for_account = u64::try_from(for_account).ok().filter(|&limit| limit > 0);
    Ok(Limits { for_server, for_account, account_hash, name_hash })
}

/// Acquires the first lock of `names` that is free, and returns its name. The names must need no escaping.
pub async fn acquire_any(conn: &mut AsyncMysqlConnection, names: Vec<String>) -> QueryResult<Option<String>> {
    let cases = names.iter().enumerate().map(|(index, name)| format!("WHEN GET_LOCK('{name}', 0) THEN {index} "));
    let query = format!("SELECT CAST(CASE {}END AS UNSIGNED) LIMIT 1", cases.collect::<String>());
    let index: Option<u64> = sql::<Nullable<Unsigned<BigInt>>>(&query).get_result(conn).await?;
    Ok(index.and_then(|index| names.into_iter().nth(index as usize)))
}

/// Releases the locks `names`, which must need no escaping.
pub async fn release_all(conn: &mut AsyncMysqlConnection, names: &[String]) -> QueryResult<()> {
    let calls: Vec<_> = names.iter().map(|name| format!("RELEASE_LOCK('{name}')")).collect();
    conn.batch_execute(&format!("DO {}", calls.join(", "))).await
}
