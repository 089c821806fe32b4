//! The async guard, which holds a lock and owns the connection.

use std::{
    fmt,
    ops::{Deref, DerefMut},
    time::Duration,
};

use super::{
    NamedLock,
    cancel::AnyOwnedConnection,
    keep_alive::{self, Watchable, WatchedGuard},
    section::{self, ActiveSection, Finished},
    transaction::guards_transaction,
    work::AsyncWork,
};
use crate::{
    error::{
        NamedLockError,
        guard::{GuardError, KeepAliveError},
    },
    lock::owned::Owned,
    name::LockName,
    value_types::ConnectionId,
};

/// A guard that holds a named lock and owns the connection.
///
/// [`NamedLock::acquire`] returns this guard. The guard dereferences to the connection, so you can use all of Diesel on
/// it. You can also run sections for other locks on it, with
/// [`with_named_lock`](crate::nonblocking::NamedLockExt::with_named_lock). The guard can be moved to another task.
///
/// # When it is dropped
///
/// Dropping the guard closes its connection, because `drop` can't await a release. To keep the connection, await
/// [`release`](Self::release) instead.
///
/// When the server notices that the connection is closed, it rolls back any open transaction and frees the lock. The
/// server notices within milliseconds or, if a statement is running, when that statement ends. If the connection came
/// from a pool, the pool opens a new one.
///
/// # What it does not promise
///
/// The limitations of [`NamedLock::run`](crate::NamedLock::run) also apply to a guard. In addition:
///
/// * A guard does not notice by itself that its lock was lost, although `release` reports the loss. To find out
///   earlier, call [`still_holds`](Self::still_holds) or use [`keep_alive`](Self::keep_alive).
/// * A guard that is never dropped never releases its lock. This happens if you pass the guard to `mem::forget`, store
///   it in a `static`, or call `process::exit`. The connection is then never returned to its pool, so the pool can't
///   hand out a connection that holds the lock. The server frees the lock once the process has ended.
#[must_use = "the lock is released when the guard is dropped, and the connection is closed"]
pub struct NamedLockGuard<C: AnyOwnedConnection>(pub(crate) ActiveSection<Owned<C>>);

impl NamedLock {
    /// Acquires the lock and returns a guard that owns the connection. You can pass a connection that you opened
    /// yourself, one from bb8's `get_owned()`, or one from deadpool.
    ///
    /// Use a guard if the lock must outlive a function or move to another task. Otherwise, prefer [`run`](Self::run),
    /// which ends the section for you when the closure returns.
    ///
    /// ```no_run
    /// use diesel_async::{AsyncConnection, AsyncMysqlConnection};
    /// use diesel_named_lock::nonblocking::NamedLock;
    /// # async fn import_orders(_: &mut AsyncMysqlConnection) -> diesel::QueryResult<()> { todo!() }
    ///
    /// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
    /// let conn = AsyncMysqlConnection::establish("mysql://app@127.0.0.1/shop?prefer_socket=false").await?;
    /// let mut guard = NamedLock::new("import")?.acquire(conn).await?;
    /// import_orders(&mut *guard).await?;
    /// let conn = guard.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// If you drop the future, the connection is closed. The server notices within a second, and removes the session
    /// from the lock's queue.
    ///
    /// # Errors
    ///
    /// Returns a [`GuardError`] if the lock was not acquired. The error contains the connection and a
    /// [`NamedLockError`], which can be any variant for which [`work_ran`](NamedLockError::work_ran) returns `false`.
    /// A [re-entrant](Self::reentrant) lock inside a transaction can also fail with `Database`. After a failure, none
    /// of the locks that this call acquired is still held.
    pub fn acquire<C: AnyOwnedConnection>(
        &self,
        conn: C,
    ) -> impl Future<Output = Result<NamedLockGuard<C>, GuardError<C>>> + Send + use<C> {
        let lock = self.clone();
        async move {
            let (names, request) = match lock.into_request() {
                Ok(request) => request,
                Err(error) => return Err(GuardError::new(conn, error)),
            };
            match section::begin(Owned(conn), names, request).await {
                Ok(active) => Ok(NamedLockGuard(active)),
                Err(failure) => {
                    let (Owned(conn), error) = failure.with_holder().await.into_parts();
                    Err(GuardError::new(conn, error))
                }
            }
        }
    }
}

impl<C: AnyOwnedConnection> NamedLockGuard<C> {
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
    pub async fn release(self) -> Result<C, GuardError<C>> {
        let Finished { conn: Owned(conn), section, .. } = self.0.finish(()).await;
        match section.error {
            None => Ok(conn),
            Some(error) => Err(GuardError::new(conn, error)),
        }
    }

    /// Runs `work` inside a transaction, as Diesel's `transaction` does.
    ///
    /// Like [`run_transaction`](NamedLock::run_transaction), this method retries a `ROLLBACK` that `KILL QUERY` has
    /// interrupted. Diesel's method does not.
    ///
    /// If you drop the future, the connection is closed, which frees the lock.
    ///
    /// If `work` panics, the transaction is rolled back before the panic resumes, so the guard stays usable.
    ///
    /// # Errors
    ///
    /// Returns the error of `work`, and Diesel's own errors from `BEGIN`, `COMMIT` and `ROLLBACK TO SAVEPOINT`. If
    /// `work` ignores an error that ends the transaction, such as a deadlock, the error is a Diesel error that wraps
    /// [`TransactionAborted`](NamedLockError::TransactionAborted).
    pub fn transaction<'a, 'c, T, E, F>(&'c mut self, work: F) -> impl Future<Output = Result<T, E>> + Send
    where
        T: Send + 'a,
        E: From<diesel::result::Error> + Send + 'a,
        for<'r> F:
            AsyncFnOnce(&'r mut C) -> Result<T, E> + AsyncWork<&'r mut C, Result<T, E>, Future: Send> + Send + 'a,
        'a: 'c,
    {
        guards_transaction(&mut self.0, work)
    }

    /// Queries the server to check whether the session currently holds all of the guard's locks. This takes one round
    /// trip.
    ///
    /// Even if the result is `true`, the lock may be lost right after the server has responded. If you drop the future,
    /// the connection is closed, which frees the lock.
    ///
    /// # Errors
    ///
    /// Returns [`NamedLockError::Database`] if the server does not respond, in which case the lock is probably lost.
    ///
    /// Also returns `Database` if Galera has [aborted the open
    /// transaction](crate::docs::servers_and_proxies#aborted-transactions). That does not release the lock.
    pub fn still_holds(&mut self) -> impl Future<Output = Result<bool, NamedLockError>> + Send {
        self.0.still_holds()
    }

    /// Moves the connection to a new task, which pings the session immediately and then every `interval`. The pings
    /// keep the session from being idle for too long, and detect the loss of the lock.
    ///
    /// A good interval is a third of the time that the session may be idle. Such an interval leaves room for a late
    /// ping. A non-zero interval below one millisecond is treated as one millisecond. This method takes one round trip,
    /// to read the session's `wait_timeout`.
    ///
    /// # Errors
    ///
    /// Returns a [`KeepAliveError`] if `interval` is zero, if `interval` is not less than the session's `wait_timeout`,
    /// or if the query for `wait_timeout` fails. The error contains the guard.
    ///
    /// # Panics
    ///
    /// Panics if called outside a tokio runtime.
    pub fn keep_alive(
        self,
        interval: Duration,
    ) -> impl Future<Output = Result<WatchedGuard<Self>, KeepAliveError<Self>>> + Send {
        keep_alive::keep_alive(self, interval)
    }

    /// Returns the lock names without duplicates, in the order in which they were acquired.
    #[must_use]
    pub fn names(&self) -> &[LockName] {
        self.0.locks().as_slice()
    }

    /// Returns the id of the session that acquired the lock.
    #[must_use]
    pub fn connection_id(&self) -> ConnectionId {
        self.0.session()
    }
}

impl<C: AnyOwnedConnection> Watchable for NamedLockGuard<C> {
    fn active(&mut self) -> &mut ActiveSection<Owned<Self::Target>> {
        &mut self.0
    }
}

impl<C: AnyOwnedConnection> Deref for NamedLockGuard<C> {
    type Target = C;

    fn deref(&self) -> &C {
        self.0.conn_ref()
    }
}

impl<C: AnyOwnedConnection> DerefMut for NamedLockGuard<C> {
    fn deref_mut(&mut self) -> &mut C {
        self.0.conn()
    }
}

impl<C: AnyOwnedConnection> fmt::Debug for NamedLockGuard<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (names, connection_id) = (self.names(), self.connection_id());
        f.debug_struct("NamedLockGuard")
            .field("names", &names)
            .field("connection_id", &connection_id)
            .finish_non_exhaustive()
    }
}
