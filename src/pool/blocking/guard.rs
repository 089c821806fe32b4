//! The guard of a pool: a value that holds a lock and owns a connection of the pool.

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
    session::ConnectionId,
};

/// A guard that holds a named lock and owns a connection of the pool.
///
/// Returned by [`NamedLockPool::acquire`]. It is like [`NamedLockGuard`](crate::NamedLockGuard), which says what
/// happens when it is dropped, and what it does not promise. But when it is released, it hands off the lock to the next
/// thread in the queue, as a section does, if the pool's [limits](super::NamedLockPoolBuilder::max_hand_off_time) allow
/// it.
#[must_use = "the lock is released when the guard is dropped"]
pub struct PooledGuard<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    /// `None` once it is released.
    pooled: Option<PooledLock<M>>,
    locks: NamedLockPool<M>,
    lock: NamedLock,
    /// Its turns, once it was kept alive. They end with the guard, or if the thread that pings it is abandoned.
    turns: Arc<Mutex<Vec<Turn<M>>>>,
}

impl<M> NamedLockPool<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    /// Acquires the lock and returns a guard that owns a connection of the pool.
    ///
    /// Use it if the lock outlives a function, or moves to another thread. Otherwise prefer [`run`](Self::run). The
    /// lock's timeout covers the queue, the checkout and the server.
    ///
    /// ```no_run
    /// # use diesel::{MysqlConnection, prelude::*, r2d2::ConnectionManager};
    /// # use diesel_named_lock::{NamedLock, NamedLockError, pool::NamedLockPool};
    /// # fn import(locks: &NamedLockPool<ConnectionManager<MysqlConnection>>) -> Result<(), NamedLockError> {
    /// let mut guard = locks.acquire(&NamedLock::new("import")?)?;
    /// diesel::sql_query("UPDATE imports SET running = 1").execute(&mut *guard)?;
    /// guard.release()
    /// # }
    /// ```
    ///
    /// # What it does not promise
    ///
    /// A guard may move to another thread, so the queue does not know which thread owns it:
    ///
    /// * A thread that owns a guard and asks for the same lock waits until its timeout, and does not get
    ///   [`AlreadyHeld`](NamedLockError::AlreadyHeld).
    /// * Threads with guards that deadlock wait until their timeouts, and do not get
    ///   [`Deadlock`](NamedLockError::Deadlock). Acquire locks together, with [`NamedLock::all_of`].
    ///
    /// # Errors
    ///
    /// Returns any [`NamedLockError`] for which [`work_ran`](NamedLockError::work_ran) is `false`. Nothing is held.
    pub fn acquire(&self, lock: &NamedLock) -> Result<PooledGuard<M>, NamedLockError> {
        // A guard may live for hours. It must not find out at its end that it never held the lock.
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
    /// Rolls back what is open, and releases the lock, confirmed by the server. Or hands off the lock to the next
    /// thread in the queue, together with the connection.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`NamedLockGuard::release`](crate::NamedLockGuard::release).
    pub fn release(mut self) -> Result<(), NamedLockError> {
        self.release_or_hand_off().map_or(Ok(()), Err)
    }

    /// Runs `work` inside a transaction: see [`NamedLockGuard::transaction`](crate::NamedLockGuard::transaction).
    ///
    /// # Errors
    ///
    /// Returns the error of `work`, and Diesel's own errors from `BEGIN`, `COMMIT` and `ROLLBACK TO SAVEPOINT`.
    pub fn transaction<T, E, F>(&mut self, work: F) -> Result<T, E>
    where
        E: From<diesel::result::Error>,
        F: FnOnce(&mut PooledConnection<M>) -> Result<T, E>,
    {
        self.pooled_mut().active.transaction(work)
    }

    /// Checks on the server whether the session holds the lock at this moment; of several, all of them. One round trip.
    ///
    /// # Errors
    ///
    /// Returns [`NamedLockError::Database`] if the server does not respond. Then the lock is probably lost.
    pub fn still_holds(&mut self) -> Result<bool, NamedLockError> {
        self.pooled_mut().active.still_holds()
    }

    /// Moves the connection to a new thread, which pings it: see
    /// [`NamedLockGuard::keep_alive`](crate::NamedLockGuard::keep_alive). From then on, the lock is not handed off, but
    /// released.
    ///
    /// # Errors
    ///
    /// Returns [`KeepAliveError`], which has the guard, if `interval` is zero or not less than the session's
    /// `wait_timeout`, or if the server does not respond to the query for it.
    ///
    /// # Panics
    ///
    /// Panics if the operating system can't start a thread. The lock is released.
    pub fn keep_alive(mut self, interval: Duration) -> Result<WatchedGuard<Self>, KeepAliveError<Self>> {
        let names_and_id = (self.pooled().active.locks().clone(), self.connection_id());
        let pooled = self.pooled.as_mut().expect(NOT_RELEASED);
        let turns = pooled.turn.take().into_iter().chain(pooled.other_turns.drain(..));
        self.turns.lock().unwrap_or_else(PoisonError::into_inner).extend(turns);
        let turns = Arc::downgrade(&self.turns);
        let mut watched = keep_alive::keep_alive(self, interval, names_and_id, Self::still_holds)?;
        // Otherwise no thread of this process would get the lock until the network recovers.
        watched.abandon = Box::new(move || {
            if let Some(turns) = turns.upgrade() {
                turns.lock().unwrap_or_else(PoisonError::into_inner).clear();
            }
        });
        Ok(watched)
    }

    /// Returns the names, each once, in the order in which they were acquired.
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
