//! Fencing tokens on async connections.

use super::{FenceError, FencingToken, protocol};
use crate::{
    driver::{connection::nonblocking::AnyConnection, nonblocking::Nonblocking},
    error::NamedLockError,
    lock::nonblocking::cancel::{disarm_poison, poison_on_drop},
    name::LockName,
};

/// Issues the next fencing token for a named lock that this session holds. Call it at the beginning of the closure that
/// runs under that lock.
///
/// The token is already committed when this function returns. It is therefore never issued again, even if the closure
/// fails, panics, rolls back or is dropped. In a session without autocommit, the open transaction is also committed.
/// The call takes five round trips on a connection with a warm statement cache.
///
/// If a transaction on the same server has called [`check`] for this lock, `next_token` waits until that transaction
/// ends, for at most `innodb_lock_wait_timeout`. So never request a token on one connection while your own transaction
/// on another connection has checked the same lock and is still open.
///
/// If the future is dropped before it completes, the call may have used up a token, which is never issued again. The
/// connection is closed, and a section around this call fails.
///
/// ```no_run
/// # use std::time::Duration;
/// # use diesel_async::AsyncMysqlConnection;
/// use diesel_named_lock::nonblocking::{NamedLockExt, fence::{self, FenceError, FencingToken}};
///
/// # async fn upload(_: &str, _: FencingToken) {}
/// # async fn render(_: &mut AsyncMysqlConnection) -> Result<String, FenceError> { Ok(String::new()) }
/// # async fn publish(conn: &mut AsyncMysqlConnection) -> Result<(), FenceError> {
/// conn.with_named_lock("nightly-report", Duration::from_secs(10), async |conn| {
///     let token = fence::next_token(conn, "nightly-report").await?;
///     let report = render(conn).await?;
///     upload(&report, token).await;
///     Ok(())
/// })
/// .await
/// # }
/// ```
///
/// # Errors
///
/// * Returns [`NamedLockError::InvalidName`] or [`FenceError::InTransaction`], before any I/O.
/// * Returns [`FenceError::NotHeld`] if this session does not hold the lock. The failed call may still have used up a
///   token.
/// * Returns [`FenceError::NoTable`] or [`FenceError::NoToken`] if no token can be issued.
pub fn next_token<C: AnyConnection>(
    conn: &mut C,
    name: impl TryInto<LockName, Error: Into<NamedLockError>>,
) -> impl Future<Output = Result<FencingToken, FenceError>> + Send {
    let name = name.try_into().map_err(Into::into);
    async move {
        let (name, mut conn) = (name?, poison_on_drop(conn));
        let token = protocol::next_token::<Nonblocking, C>(&mut conn, name).await;
        disarm_poison(conn, token)
    }
}

/// Like [`next_token`], for a session that holds both of the locks `names`. The token is larger than all earlier tokens
/// of either lock, and becomes the newest token of both.
#[cfg(feature = "cli")]
pub async fn next_common_token<C: AnyConnection>(
    conn: &mut C,
    names: [&LockName; 2],
) -> Result<FencingToken, FenceError> {
    let mut conn = poison_on_drop(conn);
    let token = protocol::next_common_token::<Nonblocking, C>(&mut conn, names).await;
    disarm_poison(conn, token)
}

/// Checks that `token` is still the newest token of this lock. Use this function if you hold the lock on one connection
/// and write to the same database on another connection.
///
/// Call `check` inside the transaction that writes, before that transaction reads or writes anything else. No newer
/// token is issued until the transaction ends. See the blocking [`fence::check`](crate::fence::check) for details. A
/// check that passes takes three round trips.
///
/// **On a cluster with several writable nodes, rely on `check` only if tokens are issued and checked on the same
/// node.** Even then, [a stale write can commit](crate::docs::fencing#on-a-cluster) if the cluster aborts the
/// transaction, for example because of another node's write, or an `ALTER` on Galera.
///
/// If the future is dropped before it completes, the connection is closed.
///
/// ```no_run
/// use diesel_async::{AsyncConnection, AsyncMysqlConnection};
/// use diesel_named_lock::nonblocking::fence::{self, FenceError, FencingToken};
/// # async fn store_report(_: &mut AsyncMysqlConnection) -> Result<(), FenceError> { todo!() }
///
/// async fn write(other: &mut AsyncMysqlConnection, token: FencingToken) -> Result<(), FenceError> {
///     other
///         .transaction(async |other| {
///             fence::check(other, "nightly-report", token).await?;
///             store_report(other).await
///         })
///         .await
/// }
/// ```
///
/// # Errors
///
/// * Returns [`FenceError::NoTransaction`] or [`NamedLockError::InvalidName`], before any I/O.
/// * Returns [`FenceError::Stale`] or [`FenceError::Unknown`] if the token is not the newest one.
/// * Returns [`FenceError::NoTable`] or [`FenceError::OutdatedTable`] if a migration is missing, and
///   [`FenceError::Database`] for any other error of the server.
pub fn check<C: AnyConnection>(
    conn: &mut C,
    name: impl TryInto<LockName, Error: Into<NamedLockError>>,
    token: FencingToken,
) -> impl Future<Output = Result<(), FenceError>> + Send {
    let name = name.try_into().map_err(Into::into);
    async move {
        let (name, mut conn) = (name?, poison_on_drop(conn));
        let checked = protocol::check::<Nonblocking, C>(&mut conn, name, token).await;
        disarm_poison(conn, checked)
    }
}
