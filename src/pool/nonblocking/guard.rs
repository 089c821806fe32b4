//! `PooledGuard`, which holds a lock and owns a connection of the pool.

use std::{
    fmt,
    ops::{Deref, DerefMut},
    time::Duration,
};

use diesel::mysql::Mysql;

use super::{NamedLockPool, connection_pool::ConnectionPool, hand_off::PooledLock, section::PooledSection};
use crate::{
    error::{NamedLockError, guard::KeepAliveError},
    lock::{
        nonblocking::{
            NamedLock,
            keep_alive::{self, Watchable, WatchedGuard},
            section::ActiveSection,
            transaction::guards_transaction,
            work::AsyncWork,
        },
        owned::Owned,
    },
    name::LockName,
    statement::backend::NamedLockBackend,
    value_types::ConnectionId,
};

/// A guard that holds a named lock and owns a connection of the pool.
///
/// [`NamedLockPool::acquire`] returns this guard. The guard behaves like
/// [`NamedLockGuard`](crate::nonblocking::NamedLockGuard). The difference is that releasing a `PooledGuard` hands off
/// the lock to the next task in the queue, if the pool's [limits](super::NamedLockPoolBuilder::max_hand_off_time) allow
/// it. If the guard is dropped without being released, its session is killed, and then the next task gets its turn.
#[must_use = "the lock is released when the guard is dropped, and the connection is closed"]
pub struct PooledGuard<P: ConnectionPool<DB>, DB: NamedLockBackend = Mysql> {
    pooled: PooledLock<P, DB>,
    locks: NamedLockPool<P, DB>,
    lock: NamedLock,
}

impl<P: ConnectionPool<DB>, DB: NamedLockBackend> NamedLockPool<P, DB> {
    /// Acquires the lock and returns a guard that owns a connection of the pool.
    ///
    /// Use a guard if the lock must outlive a function or move to another task. Otherwise prefer [`run`](Self::run).
    /// The lock's timeout covers the time spent in the queue, in the checkout and on the server.
    ///
    /// # Errors
    ///
    /// Returns any [`NamedLockError`] for which [`work_ran`](NamedLockError::work_ran) is `false`. No lock is held
    /// after an error.
    pub async fn acquire(&self, lock: &NamedLock) -> Result<PooledGuard<P, DB>, NamedLockError> {
        let pooled = PooledSection::new(self, lock.clone().into())?.enter().await?;
        Ok(PooledGuard { pooled, locks: self.clone(), lock: lock.clone() })
    }
}

impl<P: ConnectionPool<DB>, DB: NamedLockBackend> PooledGuard<P, DB> {
    /// Rolls back any open transaction that Diesel began, releases the lock, and puts the connection back into its
    /// pool. If another task is waiting in the queue, the lock and the connection may be handed off to that task
    /// instead.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`NamedLockGuard::release`](crate::nonblocking::NamedLockGuard::release).
    pub async fn release(self) -> Result<(), NamedLockError> {
        let Self { pooled, locks, lock } = self;
        pooled.release_or_hand_off(&locks.0.hand_offs, lock.names(), ()).await.error.map_or(Ok(()), Err)
    }

    /// Runs `work` inside a transaction. See
    /// [`NamedLockGuard::transaction`](crate::nonblocking::NamedLockGuard::transaction) for details.
    ///
    /// If the future is dropped, the connection is closed, which frees the lock.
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
        for<'r> F: AsyncFnOnce(&'r mut P::Connection) -> Result<T, E>
            + AsyncWork<&'r mut P::Connection, Result<T, E>, Future: Send>
            + Send
            + 'a,
        'a: 'c,
    {
        guards_transaction(&mut self.pooled.active, work)
    }

    /// Queries the server, and returns whether the session holds the lock at this moment. If the guard has several
    /// locks, returns whether the session holds all of them. This takes one round trip.
    ///
    /// If the future is dropped, the connection is closed, which frees the lock.
    ///
    /// # Errors
    ///
    /// Returns [`NamedLockError::Database`] if the server does not respond. In that case, the lock is probably lost.
    ///
    /// Also returns `Database` if Galera has [aborted the open
    /// transaction](crate::docs::servers_and_proxies#aborted-transactions). That does not release the lock.
    pub async fn still_holds(&mut self) -> Result<bool, NamedLockError> {
        self.pooled.active.still_holds().await
    }

    /// Moves the connection to a new task that pings it periodically. See
    /// [`NamedLockGuard::keep_alive`](crate::nonblocking::NamedLockGuard::keep_alive) for details.
    ///
    /// # Errors
    ///
    /// Returns [`KeepAliveError`] if `interval` is zero, if `interval` is not less than the session's `wait_timeout`,
    /// or if the server does not respond to the query for `wait_timeout`. The error contains the guard.
    ///
    /// # Panics
    ///
    /// Panics if called outside a tokio runtime.
    pub async fn keep_alive(self, interval: Duration) -> Result<WatchedGuard<Self>, KeepAliveError<Self>> {
        keep_alive::keep_alive(self, interval).await
    }

    /// Returns the names of the guard's locks, without duplicates, in the order in which they were acquired.
    #[must_use]
    pub fn names(&self) -> &[LockName] {
        self.pooled.active.locks().as_slice()
    }

    /// Returns the id of the session that acquired the lock.
    #[must_use]
    pub fn connection_id(&self) -> ConnectionId {
        self.pooled.active.session()
    }
}

impl<P: ConnectionPool<DB>, DB: NamedLockBackend> Watchable for PooledGuard<P, DB> {
    fn active(&mut self) -> &mut ActiveSection<Owned<Self::Target>> {
        &mut self.pooled.active
    }
}

impl<P: ConnectionPool<DB>, DB: NamedLockBackend> Deref for PooledGuard<P, DB> {
    type Target = P::Connection;

    fn deref(&self) -> &P::Connection {
        self.pooled.active.conn_ref()
    }
}

impl<P: ConnectionPool<DB>, DB: NamedLockBackend> DerefMut for PooledGuard<P, DB> {
    fn deref_mut(&mut self) -> &mut P::Connection {
        self.pooled.active.conn()
    }
}

impl<P: ConnectionPool<DB>, DB: NamedLockBackend> fmt::Debug for PooledGuard<P, DB> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (names, connection_id) = (self.names(), self.connection_id());
        f.debug_struct("PooledGuard")
            .field("names", &names)
            .field("connection_id", &connection_id)
            .finish_non_exhaustive()
    }
}
