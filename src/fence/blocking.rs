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

/// Returns the next token of a named lock that this session holds. Call it first in the closure of a section on that
/// lock.
///
/// The token is committed when this function returns. So it is spent, even if the closure fails, panics, or rolls back.
/// A transaction that raw SQL has begun in this session is committed, too. Five round trips when warm.
///
/// A transaction on the same server that has called [`check`] for this lock delays the token until that transaction
/// ends, for at most `innodb_lock_wait_timeout`. So never wait for a token inside such a transaction on another
/// connection.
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
///   writes, a token may have been spent.
/// * Returns [`FenceError::NoTable`] or [`FenceError::NoToken`] if no token can be issued. On a Galera node that is
///   behind the others, call it again after a pause.
pub fn next_token<C: AnyConnection>(
    conn: &mut C,
    name: impl TryInto<LockName, Error: Into<NamedLockError>>,
) -> Result<FencingToken, FenceError> {
    ready(protocol::next_token::<Blocking, C>(conn, name.try_into().map_err(Into::into)?))
}

/// Checks that `token` is still the newest token of this lock. For a closure that holds the lock on one connection and
/// writes to this same database on another.
///
/// Call it inside the writer's transaction, before it reads or writes anything else. Until that transaction ends, no
/// newer token is issued: the next holder waits, and then sees what was written. Other checks of this lock wait, too.
/// If the newer token comes from another node of a Galera cluster, nobody waits: this transaction fails, at the latest
/// at its `COMMIT`. Two round trips if the check passes.
///
/// Transactions that check several locks may deadlock. The server ends that with an error (Diesel's
/// [`SerializationFailure`](diesel::result::DatabaseErrorKind::SerializationFailure)). To avoid it, always check in the
/// same order. The account needs the right to update the table, because the check is counted there.
///
/// ```no_run
/// # use diesel::{MysqlConnection, prelude::*};
/// # use diesel_named_lock::fence::FencingToken;
/// use diesel_named_lock::fence::{self, FenceError};
///
/// fn write(other: &mut MysqlConnection, token: FencingToken) -> Result<(), FenceError> {
///     other.transaction(|other| {
///         fence::check(other, "nightly-report", token)?;
///         diesel::sql_query("INSERT INTO reports VALUES (CURRENT_DATE, 17)").execute(other)?;
///         Ok(())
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
