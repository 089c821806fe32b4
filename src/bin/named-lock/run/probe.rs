//! Queries the state of a run's lock on a second connection, while the run's own connection is busy with a statement.

use diesel_named_lock::{
    SessionInfo,
    nonblocking::{NamedLock, operator::holders},
};

use super::sql::is_executing;
use crate::{
    failure::Failure,
    server::{Address, ConnectError},
    sql::disconnect,
};

/// Queries the holders of `lock` on a new connection. The outer error is that of the login.
pub async fn query_holders(
    address: &Address,
    lock: &NamedLock,
) -> Result<Result<Vec<SessionInfo>, Failure>, ConnectError> {
    let mut conn = address.connect_periodically().await?;
    let holders = holders(&mut conn, lock).await.map_err(Failure::unavailable);
    disconnect(conn).await;
    Ok(holders)
}

/// Returns `true` if `lock` is free and the session with the id `waiter` is not waiting for it on the server. This can
/// happen after a failover, for example, when new connections reach a different server than the waiting connection did.
pub async fn is_waiter_gone(address: &Address, lock: &NamedLock, waiter: u64) -> Result<bool, ConnectError> {
    let mut conn = address.connect_periodically().await?;
    // Also require that the lock is free, because the process list alone is unreliable behind a proxy. Until we request
    // a lock, a proxy may move us to another session, so `waiter` may be out of date.
    let is_free = holders(&mut conn, lock).await.is_ok_and(|holders| holders.is_empty());
    let is_gone = is_free && is_executing(&mut conn, waiter).await == Ok(false);
    disconnect(conn).await;
    Ok(is_gone)
}
