//! The async `NamedLockPool`, which lets many tasks wait for a lock without each task occupying a connection.
//!
//! This file has the public methods and the builder. `section.rs` starts a section, `hand_off.rs` ends it, and
//! `guard.rs` wraps it in a guard. `connection_pool.rs` abstracts over bb8 and deadpool. The overview in
//! `src/pool/mod.rs` defines *turn* and *hand-off*.
//!
//! Unlike a thread, a task can be cancelled at any `await`. If the caller's task is cancelled while it waits for the
//! lock on the server, a background task may continue that wait for the next caller. This is called an *inherited wait*
//! (`acquire.rs` and `inherited.rs`). If the caller's task is cancelled while it holds the lock, its connection is
//! closed and its session is killed (`kill.rs`).

pub(crate) mod acquire;
pub(crate) mod connection_pool;
#[cfg(feature = "deadpool")]
mod deadpool_checkout;
pub(crate) mod guard;
pub(crate) mod hand_off;
mod inherited;
mod kill;
pub(crate) mod section;

use std::{fmt, marker::PhantomData, sync::Arc, time::Duration};

use diesel::mysql::Mysql;

pub use self::{connection_pool::ConnectionPool, guard::PooledGuard};
use self::{hand_off::HandOff, inherited::InheritedWaits, kill::WaitingKills, section::PooledSection};
use super::{events::HandleLockEvent, protocol::HandOffs};
use crate::{
    error::NamedLockError,
    lock::nonblocking::{NamedLock, closing::ClosingSessions, work::AsyncWork},
    name::LockName,
    queue::{line::Queue, tasks::Tasks},
    section::outcome::{Section, if_free},
    statement::backend::NamedLockBackend,
};

/// Runs sections on the connections of a bb8 or deadpool pool, and lets many tasks wait for a lock without each task
/// occupying a connection.
///
/// Tasks that want the same lock wait in an in-process queue, first come, first served. Only the task at the front of
/// the queue checks out a connection and waits on the server. When a section ends while another task is waiting, the
/// server confirms that the lock is still held, and the waiting task gets the connection *with the lock still held*.
/// This is called a *hand-off*. See the blocking [`NamedLockPool`](crate::pool::NamedLockPool) for more about
/// hand-offs, the timeout, and what the pool does not promise.
///
/// Create one `NamedLockPool` for each connection pool in your process, and clone it as needed. Clones share the queue.
/// [Setting up a pool](crate::docs::nonblocking#setting-up-a-pool) explains the URL, and what bb8 and deadpool need.
///
/// ```no_run
/// use std::time::Duration;
///
/// use diesel_async::{AsyncMysqlConnection, pooled_connection::{AsyncDieselConnectionManager, deadpool::Pool}};
/// use diesel_named_lock::nonblocking::pool::NamedLockPool;
/// # async fn rebuild_totals(_: &mut AsyncMysqlConnection) -> diesel::QueryResult<()> { todo!() }
///
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// let url = "mysql://app@127.0.0.1/shop?prefer_socket=false";
/// let manager = AsyncDieselConnectionManager::<AsyncMysqlConnection>::new(url);
/// let locks = NamedLockPool::new(Pool::builder(manager).build()?);
/// locks.with_named_lock("shop:totals", Duration::from_secs(5), async |conn| rebuild_totals(conn).await).await?;
/// # Ok(())
/// # }
/// ```
///
/// # If a future is dropped
///
/// If the section is still waiting, it leaves the queue. If it was already waiting on the server, the next task in the
/// queue inherits that wait and its connection. If there is no next task, the connection is closed.
///
/// If the section is running, its session is killed, and then the next task gets its turn. If one of the section's
/// statements is still executing, the pool kills the session from the next connection that becomes available. See
/// [Cancellation](crate::docs::nonblocking#cancellation).
///
/// The pool replaces the connection of a cancelled waiter at once, unless it has already replaced 16 in the last 1.2
/// seconds. It then waits for 1.2 seconds first, because the waiter's session can stay on the server for that long.
///
/// If a section times out or is cancelled while its pool is connecting, the handshake continues in the background,
/// because a server blocks a host that leaves too many handshakes unfinished (error 1129). With deadpool, at most as
/// many checkouts as the pool's size continue in this way, each for up to two minutes.
///
/// # What it does not promise
///
/// The limits of the blocking `NamedLockPool` apply. In addition, **a section that is nested in another section for the
/// same lock waits until its timeout**. The queue can't detect this mistake, because a task may legitimately run
/// several sections concurrently. Run a nested section on the connection that is passed to the closure. On that
/// connection, requesting the same lock again returns [`AlreadyHeld`](NamedLockError::AlreadyHeld).
///
/// Tasks that deadlock also wait until their timeouts. To avoid deadlocks, acquire the locks together with
/// [`NamedLock::all_of`].
///
/// **A section whose future is not polled keeps its lock.** A queued section can be handed the lock while its future is
/// not being polled. No timeout frees the lock in that state. For example, this can happen if the future is pinned
/// outside a `select!`, and the other branches of the `select!` take a long time. Spawn such a section as a task
/// instead.
///
/// The backend `DB` is inferred. If you need to write out the type for a pool of `AsyncMariadbConnection`, use
/// `NamedLockPool<P, Mariadb>`.
pub struct NamedLockPool<P: ConnectionPool<DB>, DB: NamedLockBackend = Mysql>(Arc<Shared<P, DB>>);

struct Shared<P: ConnectionPool<DB>, DB: NamedLockBackend> {
    queue: Queue<LockName, HandOff<P, DB>, Tasks>,
    pool: P,
    hand_offs: HandOffs,
    inherited: InheritedWaits,
    closing: Arc<ClosingSessions>,
    waiting_kills: WaitingKills<P::Connection>,
}

impl<P: ConnectionPool<DB>, DB: NamedLockBackend> NamedLockPool<P, DB> {
    /// Creates a `NamedLockPool` on `pool`, with the default options.
    #[must_use]
    pub fn new(pool: P) -> Self {
        Self::builder(pool).build()
    }

    /// Returns a builder for a `NamedLockPool` with custom options.
    pub fn builder(pool: P) -> NamedLockPoolBuilder<P, DB> {
        NamedLockPoolBuilder::new(pool)
    }

    /// Returns the underlying connection pool.
    #[must_use]
    pub fn pool(&self) -> &P {
        &self.0.pool
    }

    /// Returns how many tasks of this process are currently queuing for the lock, without a connection. The count
    /// excludes the task at the front of the queue, which holds the lock or waits for it on the server.
    #[must_use]
    pub fn waiting(&self, name: &LockName) -> usize {
        self.0.queue.waiting(name)
    }

    /// Returns how many tasks are currently queuing for any lock.
    #[must_use]
    pub fn total_waiting(&self) -> usize {
        self.0.queue.total_waiting()
    }

    /// Waits up to `timeout` for the lock, then runs `work` on a pooled connection whose session holds the lock.
    ///
    /// # Errors
    ///
    /// If `work` returns an error, this method returns that error. Otherwise, this method can return any
    /// [`NamedLockError`], converted with `E::from`.
    pub fn with_named_lock<'a, T, E, F>(
        &self,
        name: impl TryInto<LockName, Error: Into<NamedLockError>>,
        timeout: Duration,
        work: F,
    ) -> impl Future<Output = Result<T, E>> + Send
    where
        T: Send + 'a,
        E: From<NamedLockError> + Send + 'a,
        for<'r> F: AsyncFnOnce(&'r mut P::Connection) -> Result<T, E>
            + AsyncWork<&'r mut P::Connection, Result<T, E>, Future: Send>
            + Send
            + 'a,
    {
        let section = NamedLock::new(name).and_then(|lock| PooledSection::new(self, lock.timeout(timeout).into()));
        async move { section?.run(work, Result::is_err).await?.into_result() }
    }

    /// Runs `work` if the lock is free. If another task or session holds the lock, returns `Ok(None)` without waiting
    /// for the lock.
    ///
    /// This method does wait for a connection, for as long as the pool's own checkout would.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`with_named_lock`](Self::with_named_lock), except [`NamedLockError::Timeout`]. Returns
    /// [`NamedLockError::NoConnection`] if the pool had no connection.
    pub fn try_with_named_lock<'a, T, E, F>(
        &self,
        name: impl TryInto<LockName, Error: Into<NamedLockError>>,
        work: F,
    ) -> impl Future<Output = Result<Option<T>, E>> + Send
    where
        T: Send + 'a,
        E: From<NamedLockError> + Send + 'a,
        for<'r> F: AsyncFnOnce(&'r mut P::Connection) -> Result<T, E>
            + AsyncWork<&'r mut P::Connection, Result<T, E>, Future: Send>
            + Send
            + 'a,
    {
        let section = NamedLock::new(name).and_then(|lock| PooledSection::new(self, lock.no_wait().into()));
        async move { if_free(section?.run(work, Result::is_err).await) }
    }

    /// Acquires the lock, runs `work` in a transaction, and commits. The lock is released or handed off only after the
    /// commit. See [`NamedLock::run_transaction`](crate::NamedLock::run_transaction).
    ///
    /// The transaction takes two round trips, `BEGIN` and `COMMIT`.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`with_named_lock`](Self::with_named_lock), and Diesel's own errors from `BEGIN` and
    /// `COMMIT`.
    ///
    /// If this method returns [`Lost`](NamedLockError::Lost), **the transaction has already been committed**, so a
    /// retry would write the data twice. The exception is a `Lost` that `work` itself has returned. See
    /// [what is written after an error](crate::docs::transactions#what-is-written-after-an-error).
    pub fn with_named_lock_transaction<'a, T, E, F>(
        &self,
        name: impl TryInto<LockName, Error: Into<NamedLockError>>,
        timeout: Duration,
        work: F,
    ) -> impl Future<Output = Result<T, E>> + Send
    where
        T: Send + 'a,
        E: From<NamedLockError> + From<diesel::result::Error> + Send + 'a,
        for<'r> F: AsyncFnOnce(&'r mut P::Connection) -> Result<T, E>
            + AsyncWork<&'r mut P::Connection, Result<T, E>, Future: Send>
            + Send
            + 'a,
    {
        let section = NamedLock::new(name).and_then(|lock| PooledSection::new(self, lock.timeout(timeout).into()));
        async move { section?.run_transaction(work).await }
    }

    /// Runs `work` under `lock` on a connection of the pool. The caller occupies no connection while it waits in the
    /// queue. See [`NamedLock::run`] for how a section runs.
    ///
    /// # Errors
    ///
    /// If `work` returns an error, this method returns that error. Otherwise, this method can return any
    /// [`NamedLockError`], converted with `E::from`.
    pub fn run<'a, T, E, F>(&self, lock: &NamedLock, work: F) -> impl Future<Output = Result<T, E>> + Send
    where
        T: Send + 'a,
        E: From<NamedLockError> + Send + 'a,
        for<'r> F: AsyncFnOnce(&'r mut P::Connection) -> Result<T, E>
            + AsyncWork<&'r mut P::Connection, Result<T, E>, Future: Send>
            + Send
            + 'a,
    {
        let section = PooledSection::new(self, lock.clone().into());
        async move { section?.run(work, Result::is_err).await?.into_result() }
    }

    /// Runs `work` if the lock is free. This method works like [`try_with_named_lock`](Self::try_with_named_lock), so
    /// the timeout of `lock` is ignored.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`run`](Self::run), except [`NamedLockError::Timeout`].
    pub fn try_run<'a, T, E, F>(&self, lock: &NamedLock, work: F) -> impl Future<Output = Result<Option<T>, E>> + Send
    where
        T: Send + 'a,
        E: From<NamedLockError> + Send + 'a,
        for<'r> F: AsyncFnOnce(&'r mut P::Connection) -> Result<T, E>
            + AsyncWork<&'r mut P::Connection, Result<T, E>, Future: Send>
            + Send
            + 'a,
    {
        let section = PooledSection::new(self, lock.clone().no_wait().into());
        async move { if_free(section?.run(work, Result::is_err).await) }
    }

    /// Runs `work` like [`run`](Self::run), but inside a transaction.
    ///
    /// The transaction takes two round trips, `BEGIN` and `COMMIT`.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`run`](Self::run), and Diesel's own errors from `BEGIN` and `COMMIT`.
    ///
    /// If this method returns [`Lost`](NamedLockError::Lost), **the transaction has already been committed**, so a
    /// retry would write the data twice. The exception is a `Lost` that `work` itself has returned. See
    /// [what is written after an error](crate::docs::transactions#what-is-written-after-an-error).
    pub fn run_transaction<'a, T, E, F>(&self, lock: &NamedLock, work: F) -> impl Future<Output = Result<T, E>> + Send
    where
        T: Send + 'a,
        E: From<NamedLockError> + From<diesel::result::Error> + Send + 'a,
        for<'r> F: AsyncFnOnce(&'r mut P::Connection) -> Result<T, E>
            + AsyncWork<&'r mut P::Connection, Result<T, E>, Future: Send>
            + Send
            + 'a,
    {
        let section = PooledSection::new(self, lock.clone().into());
        async move { section?.run_transaction(work).await }
    }

    /// Runs `work` like [`run`](Self::run), but accepts a closure that returns any type. You get the closure's value
    /// even if the lock was lost.
    ///
    /// # Errors
    ///
    /// Returns an error only if `work` has not run. Any later failure is reported in [`Section::error`].
    pub fn section<'a, T, F>(
        &self,
        lock: &NamedLock,
        work: F,
    ) -> impl Future<Output = Result<Section<T>, NamedLockError>> + Send
    where
        T: Send + 'a,
        for<'r> F:
            AsyncFnOnce(&'r mut P::Connection) -> T + AsyncWork<&'r mut P::Connection, T, Future: Send> + Send + 'a,
    {
        let section = PooledSection::new(self, lock.clone().into());
        async move { section?.run(work, |_| false).await }
    }
}

impl<P: ConnectionPool<DB>, DB: NamedLockBackend> Clone for NamedLockPool<P, DB> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<P: ConnectionPool<DB>, DB: NamedLockBackend> fmt::Debug for NamedLockPool<P, DB> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NamedLockPool").field("waiting", &self.total_waiting()).finish_non_exhaustive()
    }
}

/// A builder for a [`NamedLockPool`].
#[must_use = "options do nothing without `build`"]
pub struct NamedLockPoolBuilder<P: ConnectionPool<DB>, DB: NamedLockBackend = Mysql> {
    pool: P,
    hand_offs: HandOffs,
    backend: PhantomData<DB>,
}

impl<P: ConnectionPool<DB>, DB: NamedLockBackend> NamedLockPoolBuilder<P, DB> {
    pub(super) fn new(pool: P) -> Self {
        Self { pool, hand_offs: HandOffs::new(), backend: PhantomData }
    }

    /// Sets how many times a lock is handed off from task to task before it is released to other processes. With 0,
    /// there are no hand-offs, so every section acquires and releases the lock itself.
    ///
    /// Defaults to 16.
    pub fn max_hand_offs(mut self, max: u32) -> Self {
        self.hand_offs.max = max;
        self
    }

    /// Sets how long tasks may keep handing off a lock before it is released. The time starts when the server grants
    /// the lock. A section that is still running when this time is up is not interrupted, and releases the lock when it
    /// ends.
    ///
    /// Defaults to 50 ms.
    pub fn max_hand_off_time(mut self, time: Duration) -> Self {
        self.hand_offs.max_time = time;
        self
    }

    /// Sets the event handler, which is called in the task of the section. Defaults to
    /// [`NopLockEventHandler`](super::NopLockEventHandler). No event is sent if the section's future is dropped.
    pub fn event_handler(mut self, handler: Box<dyn HandleLockEvent>) -> Self {
        self.hand_offs.event_handler = handler;
        self
    }

    /// Creates the `NamedLockPool`.
    #[must_use]
    pub fn build(self) -> NamedLockPool<P, DB> {
        let Self { pool, hand_offs, .. } = self;
        let (inherited, closing) = Default::default();
        let (queue, waiting_kills) = (Queue::new(), WaitingKills::new());
        NamedLockPool(Arc::new(Shared { queue, pool, hand_offs, inherited, closing, waiting_kills }))
    }
}

impl<P: ConnectionPool<DB>, DB: NamedLockBackend> fmt::Debug for NamedLockPoolBuilder<P, DB> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NamedLockPoolBuilder").field("hand_offs", &self.hand_offs).finish_non_exhaustive()
    }
}
