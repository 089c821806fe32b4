//! The operator's functions on blocking connections.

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
    session::{ConnectionId, SessionInfo},
};

/// Kills the session that holds the named lock, and returns its description. Returns `None` if no session was killed:
/// none held the lock, or its holder released it first.
///
/// **For an operator, and dangerous.** The holder's program is not notified. Its open transaction is rolled back, and
/// its other named locks are freed, too. The next waiter gets the lock at once, while the closure of the broken section
/// may still run. That closure learns only from its next statement, or at its end by
/// [`NamedLockError::Lost`](crate::NamedLockError::Lost), that it is no longer alone. Stop the program first, if you
/// can.
///
/// The session is looked up, checked to still hold the lock, and killed, until it no longer holds the lock. When this
/// function returns `Ok`, that session does not hold the lock. Another session may.
///
/// # What it does not promise
///
/// Permits and shared locks have other names than the one that they were made with: see
/// [`named_locks`](super::named_locks).
///
/// Between the last check and the `KILL`, the session may have released the lock by itself. It is killed nevertheless,
/// whatever it does at that moment. It is never another session: a server does not reuse a connection id while it runs.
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
/// * Returns [`OperatorError::HeldHere`] if `conn` itself holds the lock. Nothing was done.
/// * Returns [`OperatorError::Denied`], after a second, if this account may not kill the session. To kill sessions of
///   another account, it needs `CONNECTION_ADMIN` (MySQL; also `SYSTEM_USER`, if the holder's account has it),
///   `CONNECTION ADMIN` (MariaDB), or `SUPER` (old versions). To kill sessions of its own account, it needs no
///   privilege. Nothing was killed.
/// * Returns [`OperatorError::Database`] if the session was killed, but still holds the lock ten seconds later. It may
///   be rolling back. Try again.
pub fn break_lock<C: AnyConnection>(conn: &mut C, name: &LockName) -> Result<Option<SessionInfo>, OperatorError> {
    ready(protocol::break_lock::<Blocking, C>(conn, name))
}

/// Kills this session if it holds the named lock, and returns whether it did. Like [`break_lock`], for a holder that
/// was looked up before: no other session is killed, even if the lock has passed on.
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
    /// Returns the sessions that hold this lock at this moment, each once. It is empty if the lock is free.
    ///
    /// Of several locks ([`all_of`](Self::all_of)), these are the holders of each. Of
    /// [`Permits`](crate::permits::Permits) or a [`SharedLock`](crate::permits::SharedLock), they are all sessions that
    /// hold permits or share the lock, or the one that holds it exclusively. A session that is first in line is not
    /// among them.
    ///
    /// Costs a round trip for each lock or permit, 65 for a shared lock, and two for the description of each holder.
    /// For sessions of other accounts, the server shows more than the connection id only with the `PROCESS` privilege.
    /// It is no snapshot: locks may change hands during the call.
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
    /// Returns Diesel's error if the server does not respond.
    pub fn holders<C: AnyConnection>(&self, conn: &mut C) -> QueryResult<Vec<SessionInfo>> {
        ready(protocol::holders::<Blocking, C>(conn, self))
    }
}

/// Returns all named locks of the server that `conn` is connected to, with holders and waiters.
///
/// The list comes from `performance_schema.metadata_locks` (MySQL manual, "The metadata_locks Table"). On MariaDB, that
/// table is switched off by default; then the list comes from `information_schema.METADATA_LOCK_INFO` of the plugin
/// `metadata_lock_info` (MariaDB manual, "Metadata Lock Info Plugin"). The plugin lists holders only, so the waiters
/// are in [`NamedLocks::unassigned_waiters`].
///
/// Costs three to five statements, which take longer the more metadata locks there are. It is for operators, not for
/// sections.
///
/// # What it does not promise
///
/// * It is no snapshot. A lock that changes hands during the call may be shown without a holder, or its new holder may
///   be shown as a waiter.
/// * The Performance Schema does not list a lock that was acquired while the instrument `wait/lock/metadata/sql/mdl`
///   was off, for as long as that lock is held.
/// * Waiters are in the order in which their statements began. For sections, that is the order of the server's queue.
///   The order may be wrong for a statement that does something slow before `GET_LOCK`, such as `SLEEP(5)`. If MySQL's
///   consumer `events_statements_current` is off, waiters that came in the same second are in the order of their
///   connection ids.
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
/// Returns [`OperatorError::ListUnavailable`] if the server does not list its locks, and [`OperatorError::Denied`] if
/// this account may not see all of them. It never returns a shorter list instead, and refuses a session with a
/// `sql_select_limit`. On MySQL, the account needs `SELECT` on `performance_schema`. On MariaDB, it needs `PROCESS`,
/// and for the Performance Schema that `SELECT`, too.
pub fn named_locks<C: AnyConnection>(conn: &mut C) -> Result<NamedLocks, OperatorError> {
    ready(protocol::named_locks::<Blocking, C>(conn))
}

/// Checks whether named locks are safe on the server that `conn` is connected to.
///
/// The report says:
///
/// - which server this is, and whether a session can hold several locks at once (MySQL from 5.7.5, MariaDB from
///   10.0.2);
/// - whether it is a replica or refuses writes;
/// - whether it is a node of a cluster (Galera, Group Replication), has left it, or has lost its majority;
/// - whether statements commit nothing by themselves (`autocommit`), and whether sessions share few threads;
/// - which timeouts would cut a long section short;
/// - whether a proxy is in between.
///
/// The guide "servers and proxies" says more about each. This function runs about a dozen statements and changes
/// nothing. If this account may not see something, a finding says so and has the `GRANT`.
///
/// `named-lock doctor` prints it (feature `cli`).
///
/// # What it does not promise
///
/// It sees one server, from one session, at this moment. A server that is a primary today may be a replica tomorrow. It
/// does not notice a proxy that gives every client a server connection of its own and does not say its name, nor a
/// firewall that drops idle connections.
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
/// Returns Diesel's error if the server does not respond to the simplest of the queries, or if the session has a
/// `sql_select_limit`, which would hide rows.
pub fn server_report<C: AnyConnection>(conn: &mut C) -> QueryResult<ServerReport> {
    ready(protocol::server_report::<Blocking, C>(conn))
}

/// Queries about one lock, which need no privilege.
impl LockName {
    /// Returns whether this lock is free at this moment. One round trip.
    ///
    /// The result may be outdated when you get it. To acquire the lock if it is free, use
    /// [`try_with_named_lock`](crate::NamedLockExt::try_with_named_lock). The permits, and the shared lock, of this
    /// name are other locks: see [`NamedLock::holders`](crate::NamedLock::holders).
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
    /// Returns Diesel's error if the server does not respond.
    pub fn is_free<C: AnyConnection>(&self, conn: &mut C) -> QueryResult<bool> {
        Ok(ready(who_holds::<Blocking, C>(conn, self))?.is_free())
    }

    /// Returns the session that holds this lock at this moment. `None` if the lock is free.
    ///
    /// Costs one round trip for the connection id, and two for the rest of the description. For sessions of other
    /// accounts, the server shows the rest only with the `PROCESS` privilege.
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
    /// Returns Diesel's error if the server does not respond.
    pub fn holder<C: AnyConnection>(&self, conn: &mut C) -> QueryResult<Option<SessionInfo>> {
        ready(describe_holder::<Blocking, C>(conn, self))
    }
}
