//! The `operator` functions for async connections.
#![expect(clippy::manual_async_fn, reason = "`Send` is part of the signature, also for generic callers")]

use diesel::result::QueryResult;

use super::{NamedLocks, OperatorError, ServerReport, protocol};
use crate::{
    driver::{connection::nonblocking::AnyConnection, nonblocking::Nonblocking},
    lock::nonblocking::{
        NamedLock,
        cancel::{disarm_poison, poison_on_drop},
    },
    name::LockName,
    section::queries::{describe_holder, who_holds},
    value_types::{ConnectionId, SessionInfo},
};

/// Returns whether the named lock is currently free. This function costs one round trip. See the blocking
/// [`LockName::is_free`] for details.
///
/// # Errors
///
/// Returns Diesel's error if the server does not respond, or if Galera has [aborted the open
/// transaction](crate::docs::servers_and_proxies#aborted-transactions).
pub fn is_free<C: AnyConnection>(conn: &mut C, name: &LockName) -> impl Future<Output = QueryResult<bool>> + Send {
    async move {
        let mut conn = poison_on_drop(conn);
        let found = who_holds::<Nonblocking, C>(&mut conn, name).await;
        disarm_poison(conn, found.map(|found| found.is_free()))
    }
}

/// Returns the session that currently holds the named lock. Returns `None` if the lock is free. See the blocking
/// [`LockName::holder`] for details.
///
/// ```no_run
/// # use diesel_async::AsyncMysqlConnection;
/// use diesel_named_lock::{LockName, nonblocking::operator::holder};
///
/// # async fn show(conn: &mut AsyncMysqlConnection) -> Result<(), Box<dyn std::error::Error>> {
/// if let Some(holder) = holder(conn, &LockName::new("nightly-report")?).await? {
///     println!("being made by {holder}");
/// }
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// Returns Diesel's error if the server does not respond, or if Galera has [aborted the open
/// transaction](crate::docs::servers_and_proxies#aborted-transactions).
pub fn holder<C: AnyConnection>(
    conn: &mut C,
    name: &LockName,
) -> impl Future<Output = QueryResult<Option<SessionInfo>>> + Send {
    async move {
        let mut conn = poison_on_drop(conn);
        let holder = describe_holder::<Nonblocking, C>(&mut conn, name).await;
        disarm_poison(conn, holder)
    }
}

/// Returns the sessions that currently hold `lock`, without duplicates. The list is empty if the lock is free. See the
/// blocking [`NamedLock::holders`](crate::NamedLock::holders) for details.
///
/// ```no_run
/// # use diesel_async::AsyncMysqlConnection;
/// use diesel_named_lock::nonblocking::{operator::holders, permits::Permits};
///
/// # async fn show(conn: &mut AsyncMysqlConnection) -> Result<(), Box<dyn std::error::Error>> {
/// let renderers = Permits::new("renderers", 3)?;
/// println!("{} of {} run", holders(conn, &renderers.permit()).await?.len(), renderers.count());
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// Returns Diesel's error if the server does not respond, or if Galera has [aborted the open
/// transaction](crate::docs::servers_and_proxies#aborted-transactions).
pub fn holders<C: AnyConnection>(
    conn: &mut C,
    lock: &NamedLock,
) -> impl Future<Output = QueryResult<Vec<SessionInfo>>> + Send {
    async move {
        let mut conn = poison_on_drop(conn);
        let holders = protocol::holders::<Nonblocking, C>(&mut conn, &lock.clone().into()).await;
        disarm_poison(conn, holders)
    }
}

/// Returns all named locks of the server that `conn` is connected to, with holders and waiters.
///
/// See the blocking [`named_locks`](fn@crate::operator::named_locks) for the source of the list and for its
/// limitations.
///
/// ```no_run
/// # use diesel_async::AsyncMysqlConnection;
/// use diesel_named_lock::nonblocking::operator::{OperatorError, named_locks};
///
/// # async fn show(conn: &mut AsyncMysqlConnection) -> Result<(), OperatorError> {
/// for lock in named_locks(conn).await?.in_scope("shop") {
///     if let Some(holder) = &lock.holder {
///         println!("{}: {holder}, and {} wait", lock.name, lock.waiters.len());
///     }
/// }
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// Returns [`OperatorError::ListUnavailable`] if the server can't list its locks, and [`OperatorError::Denied`] if your
/// account may not see all locks. Returns [`OperatorError::Database`] if the session has a `sql_select_limit`, which
/// could hide rows. The function never hides these problems by returning an incomplete list.
pub fn named_locks<C: AnyConnection>(conn: &mut C) -> impl Future<Output = Result<NamedLocks, OperatorError>> + Send {
    async move {
        let mut conn = poison_on_drop(conn);
        let locks = protocol::named_locks::<Nonblocking, C>(&mut conn).await;
        disarm_poison(conn, locks)
    }
}

/// Kills the session that holds the named lock, and returns a description of that session. Returns `None` if no session
/// was killed, because the lock was free or its holder released it first.
///
/// **This function is dangerous, and is meant for operators.** See the blocking
/// [`break_lock`](fn@crate::operator::break_lock) for its risks and limitations. If you drop the future, the session
/// may or may not have been killed.
///
/// ```no_run
/// # use diesel_async::AsyncMysqlConnection;
/// use diesel_named_lock::{LockName, nonblocking::operator::{OperatorError, break_lock}};
///
/// # async fn unblock(conn: &mut AsyncMysqlConnection, name: &LockName) -> Result<(), OperatorError> {
/// match break_lock(conn, name).await? {
///     Some(holder) => println!("killed {holder}"),
///     None => println!("`{name}` was free"),
/// }
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// * Returns [`OperatorError::HeldHere`] if `conn` itself holds the lock. No session was killed.
/// * Returns [`OperatorError::InTransaction`] if `conn` has an open transaction on a Galera node. No session was
///   killed.
/// * Returns [`OperatorError::Denied`] after one second if your account may not kill the session.
/// * Returns [`OperatorError::Database`] if the session still holds the lock ten seconds after `KILL`. The session may
///   be rolling back a transaction, so try again.
pub fn break_lock<C: AnyConnection>(
    conn: &mut C,
    name: &LockName,
) -> impl Future<Output = Result<Option<SessionInfo>, OperatorError>> + Send {
    async move {
        let mut conn = poison_on_drop(conn);
        let broken = protocol::break_lock::<Nonblocking, C>(&mut conn, name).await;
        disarm_poison(conn, broken)
    }
}

/// Kills the session `connection_id` if it holds the named lock, and returns whether the session was killed. This is
/// the async version of [`kill_holder`](fn@crate::operator::kill_holder).
///
/// If you drop the future, the session may or may not have been killed.
///
/// # Errors
///
/// Returns the errors of [`break_lock`].
pub fn kill_holder<C: AnyConnection>(
    conn: &mut C,
    name: &LockName,
    connection_id: ConnectionId,
) -> impl Future<Output = Result<bool, OperatorError>> + Send {
    async move {
        let mut conn = poison_on_drop(conn);
        let killed = protocol::kill_holder::<Nonblocking, C>(&mut conn, name, connection_id).await;
        disarm_poison(conn, killed)
    }
}

/// Looks for dangers to named locks on the server that `conn` is connected to.
///
/// See the blocking [`server_report`](fn@crate::operator::server_report) for the list of checks and for their
/// limitations.
///
/// ```no_run
/// # use diesel::QueryResult;
/// # use diesel_async::AsyncMysqlConnection;
/// use diesel_named_lock::nonblocking::operator::{Severity, server_report};
///
/// # async fn check(conn: &mut AsyncMysqlConnection) -> QueryResult<()> {
/// let report = server_report(conn).await?;
/// println!("{report}");
/// assert!(report.max_severity() < Severity::Danger, "named locks protect nothing here");
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// Returns Diesel's error if one of the basic queries fails, such as the query for the server's version. Also returns
/// an error if the session has a `sql_select_limit`, which would hide rows.
pub fn server_report<C: AnyConnection>(conn: &mut C) -> impl Future<Output = QueryResult<ServerReport>> + Send {
    async move {
        let mut conn = poison_on_drop(conn);
        let report = protocol::server_report::<Nonblocking, C>(&mut conn).await;
        disarm_poison(conn, report)
    }
}
