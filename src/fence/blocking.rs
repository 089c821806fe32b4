//! Fencing tokens on blocking connections.

use super::{FenceError, FencingToken, protocol};
use crate::{
    driver::{
        blocking::{Blocking, ready},
        connection::AnyConnection,
    },
    error::NamedLockError,
    name::LockName,
};

/// Issues the next fencing token for a named lock that this session holds. Call it at the beginning of the closure that
/// runs under that lock.
///
/// The token is already committed when this function returns. It is therefore never issued again, even if the closure
/// fails, panics or rolls back. In a session without autocommit, the open transaction is also committed. The call
/// takes five round trips on a connection with a warm statement cache.
///
/// If a transaction on the same server has called [`check`] for this lock, `next_token` waits until that transaction
/// ends, for at most `innodb_lock_wait_timeout`. So never request a token on one connection while your own transaction
/// on another connection has checked the same lock and is still open.
///
/// ```no_run
/// # use std::time::Duration;
/// # use diesel::MysqlConnection;
/// # use diesel_named_lock::fence::FencingToken;
/// use diesel_named_lock::{NamedLockExt, fence::{self, FenceError}};
///
/// # fn upload(_: &str, _: FencingToken) {}
/// # fn render(_: &mut MysqlConnection) -> Result<String, FenceError> { Ok(String::new()) }
/// # fn publish(conn: &mut MysqlConnection) -> Result<(), FenceError> {
/// conn.with_named_lock("nightly-report", Duration::from_secs(10), |conn| {
///     let token = fence::next_token(conn, "nightly-report")?;
///     let report = render(conn)?;
///     upload(&report, token);
///     Ok(())
/// })
/// # }
/// ```
///
/// # Errors
///
/// * Returns [`NamedLockError::InvalidName`] or [`FenceError::InTransaction`], before any I/O.
/// * Returns [`FenceError::NotHeld`] if this session does not hold the lock. Behind a proxy that splits reads from
///   writes, the failed call may still have used up a token.
/// * Returns [`FenceError::NoTable`] or [`FenceError::NoToken`] if no token can be issued. On a Galera node that lags
///   behind the rest of its cluster, try again after a pause.
pub fn next_token<C: AnyConnection>(
    conn: &mut C,
    name: impl TryInto<LockName, Error: Into<NamedLockError>>,
) -> Result<FencingToken, FenceError> {
    ready(protocol::next_token::<Blocking, C>(conn, name.try_into().map_err(Into::into)?))
}

/// Checks that `token` is still the newest token of this lock. Use this function if you hold the lock on one connection
/// and write to the same database on another connection. Also use it on the connection of a quorum, unless all
/// programs set the same `required_home`. On a cluster with several writable nodes, `check` is no substitute for
/// `required_home`.
///
/// Call `check` inside the transaction that writes, before that transaction reads or writes anything else. No newer
/// token is issued until the transaction ends. The next holder of the lock waits for its token, and then sees what you
/// wrote. Other checks for the same lock also wait. A check that passes takes two round trips.
///
/// In a cluster, a holder on another node does not wait for the checking transaction. If that holder gets a newer
/// token, the cluster aborts the checking transaction instead.
///
/// **On a cluster with several writable nodes, rely on `check` only if tokens are issued and checked on the same
/// node.** With a quorum, that means setting the same `required_home` in all programs. Galera and Group Replication can
/// both fail to report an abort, so a stale write can commit, or the transaction can return `Ok` although its writes
/// were rolled back. That can happen [even on one node](crate::docs::fencing#on-a-cluster), for example if another
/// node's write, or an `ALTER` on Galera, aborts the transaction.
///
/// Transactions that check several locks can deadlock, which the server resolves with an error (Diesel's
/// [`SerializationFailure`](diesel::result::DatabaseErrorKind::SerializationFailure)). To avoid deadlocks, always check
/// the locks in the same order.
///
/// The account needs the `UPDATE` privilege on `named_lock_fences`, because a check that passes increments a counter in
/// that table.
///
/// ```no_run
/// # use diesel::{MysqlConnection, prelude::*};
/// # use diesel_named_lock::fence::FencingToken;
/// use diesel_named_lock::fence::{self, FenceError};
/// # fn store_report(_: &mut MysqlConnection) -> Result<(), FenceError> { todo!() }
///
/// fn write(other: &mut MysqlConnection, token: FencingToken) -> Result<(), FenceError> {
///     other.transaction(|other| {
///         fence::check(other, "nightly-report", token)?;
///         store_report(other)
///     })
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
) -> Result<(), FenceError> {
    ready(protocol::check::<Blocking, C>(conn, name.try_into().map_err(Into::into)?, token))
}
