//! The blocking guard, which holds a lock and owns the connection.

use std::{
    fmt,
    ops::{Deref, DerefMut},
    thread,
    time::Duration,
};

use super::{
    keep_alive::{self, WatchedGuard},
    section::{self, ActiveSection},
};
use crate::{
    driver::connection::AnyConnection,
    error::{
        NamedLockError,
        guard::{GuardError, KeepAliveError},
    },
    lock::{NamedLock, owned::Owned},
    name::LockName,
    value_types::ConnectionId,
};

/// A guard that holds a named lock and owns the connection.
///
/// [`NamedLock::acquire`] returns this guard. The guard dereferences to the connection, so you can use all of Diesel on
/// it. You can also run sections for other locks on it, with [`with_named_lock`](crate::NamedLockExt::with_named_lock).
/// The guard can be moved to another thread.
///
/// # When it is dropped
///
/// Dropping the guard releases the lock in the same way as [`release`](Self::release), even during a panic. `drop`
/// can't return an error, so errors are logged at level `warn`, with the lock's name and the connection's id. After the
/// release, the connection is dropped, which puts it back into its pool.
///
/// # What it does not promise
///
/// The limitations of [`NamedLock::run`] also apply to a guard. In addition:
///
/// * A guard does not notice by itself that its lock was lost, although `release` reports the loss. To find out
///   earlier, call [`still_holds`](Self::still_holds) or use [`keep_alive`](Self::keep_alive).
/// * A guard that is never dropped never releases its lock. This happens if you pass the guard to `mem::forget`, store
///   it in a `static`, or call `process::exit`. The connection is then never returned to its pool, so the pool can't
///   hand out a connection that holds the lock. The server frees the lock once the process has ended.
/// * If your `Instrumentation` hook panics while `drop` releases the lock, the panic propagates out of `drop`. Before
///   the panic propagates, the crate releases the lock or kills the session.
#[must_use = "the lock is released when the guard is dropped"]
pub struct NamedLockGuard<C: AnyConnection> {
    /// The section that holds the lock, or `None` once the lock has been released.
    active: Option<ActiveSection<Owned<C>>>,
}

impl NamedLock {
    /// Acquires the lock and returns a guard that owns the connection. You can pass a connection that you opened
    /// yourself, one from an r2d2 pool, or one from your own connection manager.
    ///
    /// Use a guard if the lock must outlive a function or move to another thread. Otherwise, prefer [`run`](Self::run),
    /// which ends the section for you when the closure returns. If your pool has few connections to spare, use
    /// [`NamedLockPool::acquire`](crate::pool::NamedLockPool::acquire).
    ///
    /// ```no_run
    /// use diesel::{MysqlConnection, prelude::*, r2d2::{ConnectionManager, Pool}};
    /// use diesel_named_lock::NamedLock;
    /// # fn import_orders(_: &mut MysqlConnection) -> QueryResult<()> { todo!() }
    ///
    /// fn import(pool: &Pool<ConnectionManager<MysqlConnection>>) -> Result<(), Box<dyn std::error::Error>> {
    ///     let lock = NamedLock::new("import")?;
    ///     let mut guard = lock.acquire(pool.get()?)?;
    ///     import_orders(&mut *guard)?;
    ///     let conn = guard.release()?;
    ///     drop(conn); // Returns to the pool.
    ///     Ok(())
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns a [`GuardError`] if the lock was not acquired. The error contains the connection and a
    /// [`NamedLockError`], which can be any variant for which [`work_ran`](NamedLockError::work_ran) returns `false`.
    /// A [re-entrant](Self::reentrant) lock inside a transaction can also fail with `Database`. After a failure, none
    /// of the locks that this call acquired is still held.
    pub fn acquire<C: AnyConnection>(&self, conn: C) -> Result<NamedLockGuard<C>, GuardError<C>> {
        self.acquire_without_holder_query(conn).map_err(|failed| {
            let (mut conn, error) = failed.into_parts();
            let error = section::with_holder(error, &mut conn);
            GuardError::new(conn, error)
        })
    }

    /// Acquires the lock like [`acquire`](Self::acquire), but if the wait times out, does not query which session holds
    /// the lock.
    pub(crate) fn acquire_without_holder_query<C: AnyConnection>(
        &self,
        conn: C,
    ) -> Result<NamedLockGuard<C>, GuardError<C>> {
        let request = match self.request() {
            Ok(request) => request,
            Err(error) => return Err(GuardError::new(conn, error)),
        };
        match section::begin(Owned(conn), self.locks().clone(), request) {
            Ok(active) => Ok(NamedLockGuard { active: Some(active) }),
            Err((Owned(conn), error)) => Err(GuardError::new(conn, error)),
        }
    }
}

impl<C: AnyConnection> NamedLockGuard<C> {
    /// Rolls back any open transaction that Diesel began, releases the lock, waits for the server's confirmation, and
    /// returns the connection.
    ///
    /// # Errors
    ///
    /// Returns a [`GuardError`], which contains the connection and one of these errors:
    ///
    /// * [`Lost`](NamedLockError::Lost) or [`ConnectionSwapped`](NamedLockError::ConnectionSwapped) if the lock was not
    ///   held until the release. The session has been killed, or no longer holds any of the guard's locks.
    /// * [`TransactionLeftOpen`](NamedLockError::TransactionLeftOpen) if a transaction was still open. The transaction
    ///   has been rolled back, and the lock was held until the release.
    /// * [`Database`](NamedLockError::Database) if a re-entrant guard was acquired inside a transaction, and Galera has
    ///   [aborted that transaction](crate::docs::servers_and_proxies#aborted-transactions).
    pub fn release(mut self) -> Result<C, GuardError<C>> {
        let (Owned(conn), section) = self.active.take().expect(NOT_RELEASED).finish(());
        match section.error {
            None => Ok(conn),
            Some(error) => Err(GuardError::new(conn, error)),
        }
    }

    /// Runs `work` inside a transaction, as Diesel's `transaction` does.
    ///
    /// As in [`run_transaction`](NamedLock::run_transaction), the crate retries an interrupted `ROLLBACK`, and
    /// [clears the statement cache](crate::docs::transactions#after-a-failed-statement) after a failed statement. So
    /// `work` may retry a query that has failed directly on the guard.
    ///
    /// With [your own `Instrumentation`](crate::docs::transactions#with-your-own-instrumentation), the crate can't see
    /// that a query has failed directly on the guard, so clear the cache yourself before that query runs again.
    ///
    /// If `work` panics, the transaction is rolled back before the panic resumes, so the guard stays usable.
    ///
    /// # Errors
    ///
    /// Returns the error of `work`, and Diesel's own errors from `BEGIN`, `COMMIT` and `ROLLBACK TO SAVEPOINT`. If
    /// `work` ignores an error that ends the transaction, such as a deadlock, the error is a Diesel error that wraps
    /// [`TransactionAborted`](NamedLockError::TransactionAborted).
    pub fn transaction<T, E, F>(&mut self, work: F) -> Result<T, E>
    where
        E: From<diesel::result::Error>,
        F: FnOnce(&mut C) -> Result<T, E>,
    {
        self.active_mut().transaction(work)
    }

    /// Queries the server to check whether the session currently holds all of the guard's locks. This takes one round
    /// trip.
    ///
    /// The result is `false` if the server has become read-only, unless the lock has
    /// [`allow_read_only`](NamedLock::allow_read_only). Even if the result is `true`, the lock may be lost right after
    /// the server has responded.
    ///
    /// # Errors
    ///
    /// Returns [`NamedLockError::Database`] if the server does not respond, in which case the lock is probably lost.
    ///
    /// Also returns `Database` if Galera has [aborted the open
    /// transaction](crate::docs::servers_and_proxies#aborted-transactions). That does not release the lock.
    pub fn still_holds(&mut self) -> Result<bool, NamedLockError> {
        self.active_mut().still_holds()
    }

    /// Moves the connection to a new thread, which pings the session immediately and then every `interval`. The pings
    /// keep the session from being idle for too long, and detect the loss of the lock.
    ///
    /// A good interval is a third of the time that the session may be idle. Such an interval leaves room for a late
    /// ping. A non-zero interval below one millisecond is treated as one millisecond. This method takes one round trip,
    /// to read the session's `wait_timeout`.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use diesel::MysqlConnection;
    /// # use diesel_named_lock::NamedLock;
    /// # fn copy_one_file() -> bool { true }
    /// # fn run(conn: MysqlConnection) -> Result<(), Box<dyn std::error::Error>> {
    /// let lock = NamedLock::new("backup")?.idle_limit(Duration::from_secs(30));
    /// let watched = lock.acquire(conn)?.keep_alive(Duration::from_secs(10))?;
    /// while copy_one_file() {
    ///     if watched.is_lost() {
    ///         return Err("the backup is not complete: its lock was lost".into());
    ///     }
    /// }
    /// watched.into_guard().release()?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns a [`KeepAliveError`] if `interval` is zero, if `interval` is not less than the session's `wait_timeout`,
    /// or if the query for `wait_timeout` fails. The error contains the guard.
    ///
    /// # Panics
    ///
    /// Panics if the operating system can't start a thread. In that case, the lock is released.
    pub fn keep_alive(self, interval: Duration) -> Result<WatchedGuard<Self>, KeepAliveError<Self>>
    where
        C: Send + 'static,
    {
        let names_and_id = (self.active().locks().clone(), self.connection_id());
        keep_alive::keep_alive(self, interval, names_and_id, Self::still_holds)
    }

    /// Returns the lock names without duplicates, in the order in which they were acquired.
    #[must_use]
    pub fn names(&self) -> &[LockName] {
        self.active().locks().as_slice()
    }

    /// Returns the id of the session that acquired the lock.
    #[must_use]
    pub fn connection_id(&self) -> ConnectionId {
        self.active().session()
    }

    /// Releases the lock like [`release`](Self::release), but does not log errors.
    #[cfg(feature = "quorum")]
    pub(crate) fn release_quietly(mut self) -> Result<C, GuardError<C>> {
        self.active_mut().tracker().always_restore_autocommit();
        let (Owned(conn), _, section) = self.active.take().expect(NOT_RELEASED).finish_quietly(());
        match section.error {
            None => Ok(conn),
            Some(error) => Err(GuardError::new(conn, error)),
        }
    }

    /// Returns a `TransactionLeftOpen` error if a transaction is open. Also returns that error if the connection is
    /// marked as broken, because Diesel then can't tell whether a transaction is open.
    #[cfg(feature = "quorum")]
    pub(crate) fn transaction_left_open(&mut self) -> Option<NamedLockError> {
        let depth = self.active_mut().depth();
        let name = self.names()[0].clone();
        (!matches!(depth, Ok(0))).then(|| NamedLockError::TransactionLeftOpen { name, depth: depth.ok() })
    }

    fn active(&self) -> &ActiveSection<Owned<C>> {
        self.active.as_ref().expect(NOT_RELEASED)
    }

    pub(crate) fn active_mut(&mut self) -> &mut ActiveSection<Owned<C>> {
        self.active.as_mut().expect(NOT_RELEASED)
    }
}

const NOT_RELEASED: &str = "a guard holds its lock until it is released";

impl<C: AnyConnection> Deref for NamedLockGuard<C> {
    type Target = C;

    fn deref(&self) -> &C {
        self.active().conn_ref()
    }
}

impl<C: AnyConnection> DerefMut for NamedLockGuard<C> {
    fn deref_mut(&mut self) -> &mut C {
        self.active_mut().conn()
    }
}

impl<C: AnyConnection> Drop for NamedLockGuard<C> {
    fn drop(&mut self) {
        let Some(active) = self.active.take() else { return };
        // During a panic, just drop `active`. Its scope guard then releases the lock in a way that can't panic a second
        // time.
        if !thread::panicking() {
            active.finish_on_drop();
        }
    }
}

impl<C: AnyConnection> fmt::Debug for NamedLockGuard<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (names, connection_id) = (self.names(), self.connection_id());
        f.debug_struct("NamedLockGuard")
            .field("names", &names)
            .field("connection_id", &connection_id)
            .finish_non_exhaustive()
    }
}
