//! `PooledGuard`, which holds a lock and owns a connection of the pool.

use std::{
    fmt,
    ops::{Deref, DerefMut},
    sync::{Arc, Mutex, PoisonError},
    thread,
    time::Duration,
};

use diesel::r2d2::{ManageConnection, PooledConnection};

use super::{
    NamedLockPool,
    hand_off::{PooledLock, Turn},
    section::PooledSection,
};
use crate::{
    driver::connection::AnyConnection,
    error::{NamedLockError, guard::KeepAliveError},
    lock::{
        NamedLock,
        blocking::keep_alive::{self, WatchedGuard},
    },
    name::LockName,
    value_types::ConnectionId,
};

/// A guard that holds a named lock and owns a connection of the pool.
///
/// [`NamedLockPool::acquire`] returns this guard. The guard behaves like [`NamedLockGuard`](crate::NamedLockGuard),
/// whose documentation explains what happens on drop and what a guard does not promise. The difference is that
/// releasing a `PooledGuard` hands off the lock to the next thread in the queue, if the pool's
/// [limits](super::NamedLockPoolBuilder::max_hand_off_time) allow it.
#[must_use = "the lock is released when the guard is dropped"]
pub struct PooledGuard<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    /// `None` once the guard has been released.
    pooled: Option<PooledLock<M>>,
    locks: NamedLockPool<M>,
    lock: NamedLock,
    /// The guard's turns in the queue, once `keep_alive` has moved them here. The turns normally end when this guard
    /// is dropped. If a hanging ping thread still owns this guard, they end earlier, when the `WatchedGuard` is
    /// dropped.
    turns: Arc<Mutex<Vec<Turn<M>>>>,
}

impl<M> NamedLockPool<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    /// Acquires the lock and returns a guard that owns a connection of the pool.
    ///
    /// Use a guard if the lock must outlive a function or move to another thread. Otherwise prefer [`run`](Self::run).
    /// The lock's timeout covers the time spent in the queue, in the checkout and on the server.
    ///
    /// ```no_run
    /// # use diesel::{MysqlConnection, prelude::*, r2d2::ConnectionManager};
    /// # use diesel_named_lock::{NamedLock, NamedLockError, pool::NamedLockPool};
    /// # fn import_orders(_: &mut MysqlConnection) -> QueryResult<()> { todo!() }
    /// # fn import(locks: &NamedLockPool<ConnectionManager<MysqlConnection>>) -> Result<(), NamedLockError> {
    /// let mut guard = locks.acquire(&NamedLock::new("import")?)?;
    /// import_orders(&mut *guard)?;
    /// guard.release()
    /// # }
    /// ```
    ///
    /// # What it does not promise
    ///
    /// A guard may move to another thread, so the queue does not know which thread owns it:
    ///
    /// * If a thread owns a guard and requests the same lock again, it waits until its timeout instead of getting
    ///   [`AlreadyHeld`](NamedLockError::AlreadyHeld).
    /// * If threads deadlock on each other's guards, they wait until their timeouts instead of getting
    ///   [`Deadlock`](NamedLockError::Deadlock). To avoid that, acquire the locks together with [`NamedLock::all_of`].
    ///
    /// # Errors
    ///
    /// Returns any [`NamedLockError`] for which [`work_ran`](NamedLockError::work_ran) is `false`. No lock is held
    /// after an error.
    pub fn acquire(&self, lock: &NamedLock) -> Result<PooledGuard<M>, NamedLockError> {
        // Refuse a hand-off that the server has not confirmed yet. A guard may live for hours. With an unconfirmed
        // hand-off, the guard's owner might learn only at the end that the lock was never held.
        let pooled = PooledSection::new(self, lock)?.enter(false)?;
        pooled.detach();
        Ok(PooledGuard { pooled: Some(pooled), locks: self.clone(), lock: lock.clone(), turns: Arc::default() })
    }
}

impl<M> PooledGuard<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    /// Rolls back any open transaction that Diesel began, releases the lock, and waits for the server's confirmation.
    /// If another thread is waiting in the queue, the lock and the connection may be handed off to that thread
    /// instead.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`NamedLockGuard::release`](crate::NamedLockGuard::release).
    pub fn release(mut self) -> Result<(), NamedLockError> {
        self.release_or_hand_off().map_or(Ok(()), Err)
    }

    /// Runs `work` inside a transaction: see [`NamedLockGuard::transaction`](crate::NamedLockGuard::transaction).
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
        F: FnOnce(&mut PooledConnection<M>) -> Result<T, E>,
    {
        self.pooled_mut().active.transaction(work)
    }

    /// Queries the server, and returns whether the session holds the lock at this moment. If the guard has several
    /// locks, returns whether the session holds all of them. This takes one round trip.
    ///
    /// # Errors
    ///
    /// Returns [`NamedLockError::Database`] if the server does not respond. In that case, the lock is probably lost.
    ///
    /// Also returns `Database` if Galera has [aborted the open
    /// transaction](crate::docs::servers_and_proxies#aborted-transactions). That does not release the lock.
    pub fn still_holds(&mut self) -> Result<bool, NamedLockError> {
        self.pooled_mut().active.still_holds()
    }

    /// Moves the connection to a new thread that pings it periodically. After this call, the guard always releases its
    /// lock instead of handing it off. See [`NamedLockGuard::keep_alive`](crate::NamedLockGuard::keep_alive) for
    /// how the pings work.
    ///
    /// # Errors
    ///
    /// Returns [`KeepAliveError`] if `interval` is zero, if `interval` is not less than the session's `wait_timeout`,
    /// or if the server does not respond to the query for `wait_timeout`. The error contains the guard.
    ///
    /// # Panics
    ///
    /// Panics if the operating system can't start a thread. The lock is released in that case.
    pub fn keep_alive(mut self, interval: Duration) -> Result<WatchedGuard<Self>, KeepAliveError<Self>> {
        let names_and_id = (self.pooled().active.locks().clone(), self.connection_id());
        let pooled = self.pooled.as_mut().expect(NOT_RELEASED);
        let turns = pooled.turn.take().into_iter().chain(pooled.other_turns.drain(..));
        self.turns.lock().unwrap_or_else(PoisonError::into_inner).extend(turns);
        let turns = Arc::downgrade(&self.turns);
        let mut watched = keep_alive::keep_alive(self, interval, names_and_id, Self::still_holds)?;
        // End the turns when the `WatchedGuard` is dropped, even if the ping thread is stuck on a dead connection and
        // still owns this guard. Otherwise no thread of this process could get the lock until the network recovers.
        watched.after_drop = Box::new(move || {
            if let Some(turns) = turns.upgrade() {
                turns.lock().unwrap_or_else(PoisonError::into_inner).clear();
            }
        });
        Ok(watched)
    }

    /// Returns the names of the guard's locks, without duplicates, in the order in which they were acquired.
    #[must_use]
    pub fn names(&self) -> &[LockName] {
        self.pooled().active.locks().as_slice()
    }

    /// Returns the id of the session that acquired the lock.
    #[must_use]
    pub fn connection_id(&self) -> ConnectionId {
        self.pooled().active.session()
    }

    fn release_or_hand_off(&mut self) -> Option<NamedLockError> {
        let pooled = self.pooled.take().expect(NOT_RELEASED);
        pooled.release_or_hand_off(&self.locks.0.options, self.lock.names(), (), false).error
    }

    fn pooled(&self) -> &PooledLock<M> {
        self.pooled.as_ref().expect(NOT_RELEASED)
    }

    fn pooled_mut(&mut self) -> &mut PooledLock<M> {
        self.pooled.as_mut().expect(NOT_RELEASED)
    }
}

const NOT_RELEASED: &str = "a guard holds its lock until it is released";

impl<M> Deref for PooledGuard<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    type Target = PooledConnection<M>;

    fn deref(&self) -> &PooledConnection<M> {
        self.pooled().active.conn_ref()
    }
}

impl<M> DerefMut for PooledGuard<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    fn deref_mut(&mut self) -> &mut PooledConnection<M> {
        self.pooled_mut().active.conn()
    }
}

impl<M> Drop for PooledGuard<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    fn drop(&mut self) {
        if thread::panicking() {
            self.pooled.take().into_iter().for_each(PooledLock::end_after_panic);
        } else if self.pooled.is_some() {
            let _ = self.release_or_hand_off();
        }
    }
}

impl<M> fmt::Debug for PooledGuard<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (names, connection_id) = (self.names(), self.connection_id());
        f.debug_struct("PooledGuard")
            .field("names", &names)
            .field("connection_id", &connection_id)
            .finish_non_exhaustive()
    }
}
