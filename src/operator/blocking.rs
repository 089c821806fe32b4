//! The `operator` functions for blocking connections.

use diesel::result::QueryResult;

use super::{NamedLocks, ServerReport, error::OperatorError, protocol};
use crate::{
    driver::{
        blocking::{Blocking, ready},
        connection::AnyConnection,
    },
    lock::NamedLock,
    name::LockName,
    section::queries::{describe_holder, who_holds},
    value_types::{ConnectionId, SessionInfo},
};

/// Kills the session that holds the named lock, and returns a description of that session. Returns `None` if no session
/// was killed, because the lock was free or its holder released it first.
///
/// **This function is dangerous, and is meant for operators.** If you can, stop the holder's program first.
///
/// The holder's program is not notified. The server rolls back the session's open transaction and frees all of its
/// named locks. The next waiter gets the lock immediately, while the killed holder's closure may still be running. The
/// killed holder's program notices the loss only when its next statement fails, or when its section ends with
/// [`NamedLockError::Lost`](crate::NamedLockError::Lost). So stop that program first, even if its session looks idle.
///
/// This function looks up the holder, and sends `KILL` until that session no longer holds the lock. Before each `KILL`,
/// it checks that the session is still the holder. When the function returns `Ok`, that session does not hold the lock,
/// but another session may have acquired it.
///
/// # What it does not promise
///
/// You can't break permits or a shared lock by the name that you created them with, because their locks on the server
/// have different names. Use [`named_locks`](super::named_locks) to find those names.
///
/// The session may release the lock between the last check and the `KILL`. The session is then killed anyway, whatever
/// it is doing at that moment. The `KILL` can't hit a different session, because a running server does not reuse
/// connection ids.
///
/// ```no_run
/// # use diesel::MysqlConnection;
/// use diesel_named_lock::{LockName, operator::{OperatorError, break_lock}};
///
/// # fn unblock(conn: &mut MysqlConnection, name: &LockName) -> Result<(), OperatorError> {
/// match break_lock(conn, name)? {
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
/// * Returns [`OperatorError::Denied`] after one second if your account may not kill the session. No session was
///   killed. An account needs no privilege to kill its own sessions. To kill another account's session, it needs
///   `CONNECTION_ADMIN` on MySQL, `CONNECTION ADMIN` on MariaDB, or `SUPER` on old versions. On MySQL, it also needs
///   `SYSTEM_USER` if the holder's account has that privilege.
/// * Returns [`OperatorError::Database`] if the session was killed, but still holds the lock ten seconds later. The
///   session may be rolling back a transaction, so try again.
pub fn break_lock<C: AnyConnection>(conn: &mut C, name: &LockName) -> Result<Option<SessionInfo>, OperatorError> {
    ready(protocol::break_lock::<Blocking, C>(conn, name))
}

/// Kills the session `connection_id` if it holds the named lock, and returns whether the session was killed.
///
/// Use this function instead of [`break_lock`] if you have already looked up the holder. It kills no other session,
/// even if another session has acquired the lock in the meantime.
///
/// ```no_run
/// # use diesel::MysqlConnection;
/// use diesel_named_lock::{LockName, operator::{OperatorError, kill_holder}};
///
/// # fn unblock(conn: &mut MysqlConnection, name: &LockName) -> Result<(), OperatorError> {
/// let Some(holder) = name.holder(conn)? else { return Ok(()) };
/// println!("held by {holder}");
/// if !kill_holder(conn, name, holder.connection_id)? {
///     println!("that session no longer holds `{name}`");
/// }
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// Returns the errors of [`break_lock`].
pub fn kill_holder<C: AnyConnection>(
    conn: &mut C,
    name: &LockName,
    connection_id: ConnectionId,
) -> Result<bool, OperatorError> {
    ready(protocol::kill_holder::<Blocking, C>(conn, name, connection_id))
}

impl NamedLock {
    /// Returns the sessions that currently hold this lock, without duplicates. The list is empty if the lock is free.
    ///
    /// For a set of locks ([`all_of`](Self::all_of)), the list contains the holder of each lock. For
    /// [`Permits`](crate::permits::Permits), it contains every session that holds a permit. For a
    /// [`SharedLock`](crate::permits::SharedLock), it contains the sessions that share the lock, or the exclusive
    /// holder. A session that is still waiting as the [first in line](crate::operator::LockFamily::first_in_line) is
    /// not included.
    ///
    /// This method costs one round trip for each lock or permit (65 for a shared lock), plus two round trips to
    /// describe each holder. The result is not a consistent snapshot, because locks may change hands during the call.
    ///
    /// Without the `PROCESS` privilege, you see only the connection id of a session that belongs to another account.
    ///
    /// ```no_run
    /// # use diesel::MysqlConnection;
    /// # use diesel_named_lock::{NamedLockError, permits::Permits};
    /// # fn show(conn: &mut MysqlConnection) -> Result<(), Box<dyn std::error::Error>> {
    /// let renderers = Permits::new("renderers", 3)?;
    /// println!("{} of {} run", renderers.permit().holders(conn)?.len(), renderers.count());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns Diesel's error if the server does not respond, or if Galera has [aborted the open
    /// transaction](crate::docs::servers_and_proxies#aborted-transactions).
    pub fn holders<C: AnyConnection>(&self, conn: &mut C) -> QueryResult<Vec<SessionInfo>> {
        ready(protocol::holders::<Blocking, C>(conn, self))
    }
}

/// Returns all named locks of the server that `conn` is connected to, with holders and waiters.
///
/// The list comes from `performance_schema.metadata_locks` (MySQL manual, "The metadata_locks Table"). On MariaDB, that
/// table is switched off by default. If it is off, the list comes from `information_schema.METADATA_LOCK_INFO`, which
/// the plugin `metadata_lock_info` provides (MariaDB manual, "Metadata Lock Info Plugin"). The plugin lists only
/// holders, so all waiters are then reported in [`NamedLocks::unassigned_waiters`].
///
/// This function runs four to six statements, which get slower as the number of metadata locks on the server grows.
/// It is meant for operators, so don't call it as part of a section.
///
/// # What it does not promise
///
/// * The list is not a consistent snapshot. A lock that changes hands during the call may be shown without a holder, or
///   its new holder may be shown as a waiter.
/// * If a lock was acquired while the instrument `wait/lock/metadata/sql/mdl` was off, the Performance Schema omits
///   that lock for as long as it is held.
/// * Waiters are sorted by the start time of their statements. For this crate's sections, that order matches the
///   server's queue. The order may be wrong for a statement that does something slow before `GET_LOCK`, such as
///   `SLEEP(5)`. If MySQL's consumer `events_statements_current` is off, waiters that arrived in the same second are
///   sorted by connection id.
///
/// ```no_run
/// # use diesel::MysqlConnection;
/// use diesel_named_lock::operator::{OperatorError, named_locks};
///
/// # fn show(conn: &mut MysqlConnection) -> Result<(), OperatorError> {
/// for lock in named_locks(conn)?.in_scope("shop") {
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
/// This function returns an error rather than an incomplete list:
///
/// * Returns [`OperatorError::ListUnavailable`] if the server can't list its locks.
/// * Returns [`OperatorError::Denied`] if your account may not see all locks. On MySQL, the account needs `SELECT` on
///   `performance_schema`. On MariaDB, it needs `PROCESS`, and also `SELECT` on `performance_schema` if the list is to
///   come from there.
/// * Returns [`OperatorError::Database`] if the session has a `sql_select_limit`, which could hide rows.
pub fn named_locks<C: AnyConnection>(conn: &mut C) -> Result<NamedLocks, OperatorError> {
    ready(protocol::named_locks::<Blocking, C>(conn))
}

/// Looks for dangers to named locks on the server that `conn` is connected to.
///
/// The report covers these questions:
///
/// - Which product is the server, and can a session hold several locks at once (MySQL from 5.7.5, MariaDB from 10.0.2)?
/// - Is the server a replica, or does it refuse writes?
/// - Is the server a node of a cluster (Galera, Group Replication)? Has it left the cluster, or lost contact with the
///   majority?
/// - Is `autocommit` off? Do sessions share a limited pool of server threads?
/// - Which timeouts would cut a long section short?
/// - Is there a proxy between the client and the server?
/// - Does one of this crate's tables in the current database need an upgrade?
///
/// The guide [servers and proxies](crate::docs::servers_and_proxies) explains most of these topics. This function runs
/// about a dozen statements and changes nothing on the server. If your account may not see the replication status or
/// the members of the server's group, the report contains a finding with the necessary `GRANT`. On MySQL 5.7, both
/// checks also need the Performance Schema, so the report contains a warning if that is off.
///
/// The command `named-lock doctor` (feature `cli`) prints this report.
///
/// # What it does not promise
///
/// The report describes one server, as one session sees it at this moment. A server that is a primary today may be a
/// replica tomorrow.
///
/// A clean report does not prove a proxy safe. The checks detect a proxy only if they recognise the product, or if
/// they see their session or server change. They did not recognise ProxySQL 2.7.1. Nor can they detect a firewall that
/// drops idle connections.
///
/// ```no_run
/// # use diesel::{MysqlConnection, QueryResult};
/// use diesel_named_lock::operator::{Severity, server_report};
///
/// # fn check(conn: &mut MysqlConnection) -> QueryResult<()> {
/// let report = server_report(conn)?;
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
pub fn server_report<C: AnyConnection>(conn: &mut C) -> QueryResult<ServerReport> {
    ready(protocol::server_report::<Blocking, C>(conn))
}

/// Methods that query the state of one lock. They need no privileges.
impl LockName {
    /// Returns whether this lock is currently free. This method costs one round trip.
    ///
    /// The result may already be outdated when you get it. To acquire the lock if it is free, use
    /// [`try_with_named_lock`](crate::NamedLockExt::try_with_named_lock).
    ///
    /// Permits and shared locks with the same name use different locks on the server, so this method doesn't see those
    /// locks. Use [`NamedLock::holders`](crate::NamedLock::holders) to query permits and shared locks.
    ///
    /// ```no_run
    /// # use diesel::{MysqlConnection, prelude::*};
    /// # use diesel_named_lock::LockName;
    /// # fn show(conn: &mut MysqlConnection) -> Result<(), Box<dyn std::error::Error>> {
    /// if LockName::new("nightly-report")?.is_free(conn)? {
    ///     println!("the report is not being made");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns Diesel's error if the server does not respond, or if Galera has [aborted the open
    /// transaction](crate::docs::servers_and_proxies#aborted-transactions).
    pub fn is_free<C: AnyConnection>(&self, conn: &mut C) -> QueryResult<bool> {
        Ok(ready(who_holds::<Blocking, C>(conn, self))?.is_free())
    }

    /// Returns the session that currently holds this lock, or `None` if the lock is free.
    ///
    /// This method costs one round trip to get the holder's connection id, and two more to get the details of the
    /// session. Without the `PROCESS` privilege, you see only the connection id of a session that belongs to another
    /// account.
    ///
    /// ```no_run
    /// # use diesel::MysqlConnection;
    /// # use diesel_named_lock::LockName;
    /// # fn show(conn: &mut MysqlConnection) -> Result<(), Box<dyn std::error::Error>> {
    /// if let Some(holder) = LockName::new("nightly-report")?.holder(conn)? {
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
    pub fn holder<C: AnyConnection>(&self, conn: &mut C) -> QueryResult<Option<SessionInfo>> {
        ready(describe_holder::<Blocking, C>(conn, self))
    }
}
