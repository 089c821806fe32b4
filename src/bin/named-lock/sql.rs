//! The SQL that several subcommands share and that the library does not provide.

use std::time::Duration;

use diesel::QueryResult;
use diesel_async::{AsyncMysqlConnection, SimpleAsyncConnection};

use crate::{
    failure::Failure,
    server::{RESPONSE_LIMIT, ServerOptions, with_response_limit},
};

/// The largest `lock_wait_timeout`, in seconds.
const MAX_TABLE_WAIT: u64 = 365 * 24 * 60 * 60;

/// Opens a connection for a subcommand that uses the ledger. MySQL does not notice that a client has given up while its
/// session waits for a locked table. Without the server's own limit, each call of a monitor would leave a session
/// behind.
pub async fn connect_for_ledger(server: &ServerOptions) -> Result<AsyncMysqlConnection, Failure> {
    let mut conn = server.address()?.connect().await?;
    with_response_limit(limit_table_waits(&mut conn, RESPONSE_LIMIT)).await?.map_err(Failure::unavailable)?;
    Ok(conn)
}

/// Sets the server's timeouts for waiting on a locked table or row. A timeout in the client would not be enough,
/// because the session would keep waiting on the server and keep its named locks.
pub async fn limit_table_waits(conn: &mut AsyncMysqlConnection, limit: Duration) -> QueryResult<()> {
    let seconds = limit.as_secs().clamp(1, MAX_TABLE_WAIT);
    let for_tables = format!("SET SESSION lock_wait_timeout = {seconds}");
    match conn.batch_execute(&format!("{for_tables}, innodb_lock_wait_timeout = {seconds}")).await {
        Ok(()) => Ok(()),
        // The server may not have InnoDB, so retry without the InnoDB variable.
        Err(_) => conn.batch_execute(&for_tables).await,
    }
}

/// Disconnects by asking the server to end the session. Dropping the connection would only close the socket, and
/// MariaDB logs a warning when that happens.
pub async fn disconnect(mut conn: AsyncMysqlConnection) {
    let _ = conn.batch_execute("ROLLBACK AND NO CHAIN RELEASE").await;
}
