//! The guard of a pool: a value that holds a lock and owns a connection of the pool.

use std::{
    fmt,
    ops::{Deref, DerefMut},
    pin::pin,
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
            transaction::transaction,
            work::AsyncWork,
        },
        owned::Owned,
    },
    name::LockName,
    session::ConnectionId,
    statement::backend::NamedLockBackend,
};

/// A guard that holds a named lock and owns a connection of the pool.
///
/// Returned by [`NamedLockPool::acquire`]. It is like [`NamedLockGuard`](crate::nonblocking::NamedLockGuard). But when
/// it is released, it hands off the lock to the next task in the queue, if the pool's
/// [limits](super::NamedLockPoolBuilder::max_hand_off_time) allow it. If it is dropped, the session is killed, and then
/// it is the next task's turn.
#[must_use = "the lock is released when the guard is dropped, and the connection is closed"]
pub struct PooledGuard<P: ConnectionPool<DB>, DB: NamedLockBackend = Mysql> {
    pooled: PooledLock<P, DB>,
    locks: NamedLockPool<P, DB>,
    lock: NamedLock,
}

impl<P: ConnectionPool<DB>, DB: NamedLockBackend> NamedLockPool<P, DB> {
    /// Acquires the lock and returns a guard that owns a connection of the pool.
    ///
    /// Use it if the lock outlives a function, or moves to another task. Otherwise prefer [`run`](Self::run). The
    /// lock's timeout covers the queue, the checkout and the server.
    ///
    /// # Errors
    ///
    /// Returns any [`NamedLockError`] for which [`work_ran`](NamedLockError::work_ran) is `false`. Nothing is held.
    pub async fn acquire(&self, lock: &NamedLock) -> Result<PooledGuard<P, DB>, NamedLockError> {
        let pooled = PooledSection::new(self, lock.clone().into())?.enter().await?;
        Ok(PooledGuard { pooled, locks: self.clone(), lock: lock.clone() })
    }
}

impl<P: ConnectionPool<DB>, DB: NamedLockBackend> PooledGuard<P, DB> {
    /// Rolls back what is open, releases the lock or hands it off to the next task, and returns the connection to its
    /// pool.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`NamedLockGuard::release`](crate::nonblocking::NamedLockGuard::release).
    pub async fn release(self) -> Result<(), NamedLockError> {
        let Self { pooled, locks, lock } = self;
        pooled.release_or_hand_off(&locks.0.hand_offs, lock.names(), ()).await.error.map_or(Ok(()), Err)
    }

    /// Runs `work` inside a transaction, like
    /// [`NamedLockGuard::transaction`](crate::nonblocking::NamedLockGuard::transaction).
    ///
    /// If the future is dropped, the connection is marked broken.
    ///
    /// # Errors
    ///
    /// Returns the error of `work`, and Diesel's own errors from `BEGIN`, `COMMIT` and `ROLLBACK TO SAVEPOINT`.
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
        let scope = self.pooled.active.idle_scope();
        async move { scope.run(pin!(transaction(self.pooled.active.conn(), work))).await }
    }

    /// Checks on the server whether the session holds the lock at this moment; of several, all of them. One round trip.
    ///
    /// If the future is dropped, the connection is marked broken.
    ///
    /// # Errors
    ///
    /// Returns [`NamedLockError::Database`] if the server does not respond. Then the lock is probably lost.
    pub async fn still_holds(&mut self) -> Result<bool, NamedLockError> {
        self.pooled.active.still_holds().await
    }

    /// Moves the connection to a new task, which pings it: see
    /// [`NamedLockGuard::keep_alive`](crate::nonblocking::NamedLockGuard::keep_alive).
    ///
    /// # Errors
    ///
    /// Returns [`KeepAliveError`], which has the guard, if `interval` is zero or not less than the session's
    /// `wait_timeout`, or if the server does not respond to the query for it.
    ///
    /// # Panics
    ///
    /// Panics if it is called outside a runtime of tokio.
    pub async fn keep_alive(self, interval: Duration) -> Result<WatchedGuard<Self>, KeepAliveError<Self>> {
        keep_alive::keep_alive(self, interval).await
    }

    /// Returns the names, each once, in the order in which they were acquired.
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
