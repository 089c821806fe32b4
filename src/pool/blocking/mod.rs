//! The blocking `NamedLockPool`, which adds a queue for each lock to an r2d2 pool.
//!
//! This file has the public methods and the builder. `section.rs` starts a section, `hand_off.rs` ends it, and
//! `guard.rs` wraps it in a guard. `clean_sessions.rs` is an r2d2 manager that works with or without a `NamedLockPool`.
//! The overview in `src/pool/mod.rs` defines *turn*, *hand-off* and *group confirmation*.

pub(crate) mod clean_sessions;
pub(crate) mod guard;
pub(crate) mod hand_off;
pub(crate) mod section;

use std::{fmt, sync::Arc, time::Duration};

use diesel::r2d2::{CustomizeConnection, ManageConnection, Pool, PooledConnection};

pub use self::{clean_sessions::CleanSessions, guard::PooledGuard};
use self::{hand_off::HandOff, section::PooledSection};
use super::{events::HandleLockEvent, protocol::HandOffs};
use crate::{
    driver::{
        blocking::{Blocking, ready},
        connection::AnyConnection,
        proxysql,
    },
    error::NamedLockError,
    lock::NamedLock,
    name::LockName,
    queue::line::Queue,
    section::{
        idle_limit::limit_idle_time,
        outcome::{Section, if_free},
    },
    value_types::IdleLimit,
};

/// Runs sections on the connections of an `r2d2` pool, and lets many threads wait for a lock without each thread
/// occupying a connection.
///
/// If you call [`NamedLockExt::with_named_lock`](crate::NamedLockExt::with_named_lock) on a checked-out connection,
/// every waiting thread occupies a connection of the pool. With a `NamedLockPool`, threads that want the same lock wait
/// in an in-process queue, first come, first served. Only the thread at the front of the queue checks out a connection
/// and waits on the server.
///
/// When a section ends while another thread is waiting, that thread gets the connection *with the lock still held*.
/// This is called a *hand-off*, and it saves a release, a checkout and an acquire. Before each hand-off, the server
/// confirms in one round trip that the lock is still held. So `Ok` has its usual meaning: the section held the lock
/// exclusively until its end. With [`group_confirmation`](NamedLockPoolBuilder::group_confirmation), one response
/// confirms several hand-offs.
///
/// To be fair to other processes, the pool limits the [number](NamedLockPoolBuilder::max_hand_offs) of consecutive
/// hand-offs and their total [time](NamedLockPoolBuilder::max_hand_off_time). When either limit is reached, the lock is
/// released, and the server grants it to the session that has waited longest.
///
/// Create one `NamedLockPool` for each connection pool in your process, and clone it as needed. Clones share the queue.
/// A section that you run directly on a connection with `NamedLockExt` bypasses the queue, but is still mutually
/// exclusive with the sections of a `NamedLockPool`.
///
/// ```no_run
/// use std::time::Duration;
///
/// use diesel::{MysqlConnection, prelude::*, r2d2::{ConnectionManager, Pool}};
/// use diesel_named_lock::pool::NamedLockPool;
/// # fn sell_if_in_stock(_: &mut MysqlConnection) -> QueryResult<()> { todo!() }
///
/// fn main() -> Result<(), Box<dyn std::error::Error>> {
///     let pool = Pool::new(ConnectionManager::<MysqlConnection>::new("mysql://app@127.0.0.1/shop"))?;
///     let locks = NamedLockPool::new(pool.clone());
///     std::thread::scope(|scope| {
///         for _ in 0..100 {
///             scope.spawn(|| {
///                 let sold = locks.with_named_lock("shop:stock", Duration::from_secs(5), |conn| sell_if_in_stock(conn));
///                 println!("{sold:?}");
///             });
///         }
///     });
///     Ok(())
/// }
/// ```
///
/// # The timeout
///
/// The timeout covers the time spent in the queue, in the checkout and on the server. The checkout is also limited by
/// the pool's own `connection_timeout`. [`NamedLockError::Timeout`] reports where the time was spent.
///
/// A non-waiting section ([`try_with_named_lock`](Self::try_with_named_lock), or a timeout of zero) still waits for a
/// connection, up to the pool's `connection_timeout`.
///
/// # Raw SQL
///
/// A section that leaves a [raw transaction](crate::docs::transactions#raw-sql) open fails, and the transaction is
/// rolled back. If the pool checks out a connection in which raw SQL has left a transaction open or switched autocommit
/// off, it discards that connection and tries another one. For other state, see [State left by raw
/// SQL](crate::docs::pools#state-left-by-raw-sql).
///
/// # What it does not promise
///
/// [The limits of every section](NamedLock::run) apply. In addition:
///
/// * The queue is not shared with other processes, other `NamedLockPool`s or sections that run directly on a
///   connection. The server grants the lock to these competitors and to this pool in turn. Each time this pool is
///   granted the lock, it runs up to `max_hand_offs` + 1 sections.
/// * The queue detects only some deadlocks. A nested section for the same lock returns
///   [`AlreadyHeld`](NamedLockError::AlreadyHeld) only if it is called on the thread of the outer section. Threads that
///   deadlock within one `NamedLockPool` get [`Deadlock`](NamedLockError::Deadlock). Neither case is detected for a
///   guard, because a guard may move between threads. If a deadlock involves the server, it ends only when the timeout
///   expires. The same is true if it involves a thread that the closure has spawned.
/// * Names that differ only in letter case have separate queues. MySQL treats such names as one lock, so on MySQL their
///   sections still exclude each other.
/// * A connection that died while it was in the pool is replaced only if r2d2 detects that the connection is dead. r2d2
///   can detect this with its test at checkout, or with the manager's `has_broken` (as with Diesel's manager). If
///   neither check detects it, r2d2 keeps handing out the dead connection, and sections on it fail with
///   [`Broken`](NamedLockError::Broken).
/// * A section with several locks ([`NamedLock::all_of`]) queues for each of those locks, but neither gives nor
///   receives hand-offs. A section with an [idle limit](NamedLock::idle_limit) or a [`reentrant`](NamedLock::reentrant)
///   lock does not give or receive hand-offs either.
pub struct NamedLockPool<M: ManageConnection>(Arc<Shared<M>>);

struct Shared<M: ManageConnection> {
    queue: Queue<LockName, HandOff<M>>,
    options: NamedLockPoolBuilder<M>,
}

impl<M: ManageConnection> NamedLockPool<M> {
    /// Creates a `NamedLockPool` on `pool`, with the default options.
    #[must_use]
    pub fn new(pool: Pool<M>) -> Self {
        Self::builder(pool).build()
    }

    /// Returns a builder for a `NamedLockPool` with custom options.
    pub fn builder(pool: Pool<M>) -> NamedLockPoolBuilder<M> {
        NamedLockPoolBuilder::new(pool)
    }

    /// Returns the underlying connection pool.
    #[must_use]
    pub fn pool(&self) -> &Pool<M> {
        &self.0.options.pool
    }

    /// Returns how many threads of this process are currently queuing for the lock, without a connection. The count
    /// excludes the thread at the front of the queue, which holds the lock or waits for it on the server.
    #[must_use]
    pub fn waiting(&self, name: &LockName) -> usize {
        self.0.queue.waiting(name)
    }

    /// Returns how many threads are currently queuing for any lock. A thread that needs several locks is counted once,
    /// because it queues for one lock at a time.
    #[must_use]
    pub fn total_waiting(&self) -> usize {
        self.0.queue.total_waiting()
    }
}

impl<M> NamedLockPool<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    /// Waits up to `timeout` for the lock, then runs `work` on a pooled connection whose session holds the lock.
    ///
    /// See [`NamedLockExt::with_named_lock`](crate::NamedLockExt::with_named_lock) for details on `name` and the type
    /// parameters. To nest another section inside this one, run it on the connection that is passed to `work`.
    ///
    /// # Errors
    ///
    /// If `work` returns an error, this method returns that error. Otherwise, this method can return any
    /// [`NamedLockError`], converted with `E::from`.
    pub fn with_named_lock<T, E, F>(
        &self,
        name: impl TryInto<LockName, Error: Into<NamedLockError>>,
        timeout: Duration,
        work: F,
    ) -> Result<T, E>
    where
        E: From<NamedLockError>,
        F: FnOnce(&mut PooledConnection<M>) -> Result<T, E>,
    {
        self.run(&NamedLock::new(name)?.timeout(timeout), work)
    }

    /// Runs `work` if the lock is free. If another thread or session holds the lock, returns `Ok(None)` without waiting
    /// for the lock.
    ///
    /// This method does wait for a connection, for as long as `pool.get()` would.
    ///
    /// ```no_run
    /// # use diesel::{MysqlConnection, r2d2::ConnectionManager};
    /// # use diesel_named_lock::{NamedLockError, pool::NamedLockPool};
    /// # fn clean_up(_: &mut MysqlConnection) -> Result<u32, NamedLockError> { Ok(0) }
    /// # fn run(locks: &NamedLockPool<ConnectionManager<MysqlConnection>>) -> Result<(), NamedLockError> {
    /// match locks.try_with_named_lock("clean-up", |conn| clean_up(conn))? {
    ///     Some(removed) => println!("{removed} removed"),
    ///     None => println!("already being done elsewhere"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the errors of [`with_named_lock`](Self::with_named_lock), except [`NamedLockError::Timeout`]. Returns
    /// [`NamedLockError::NoConnection`] if the pool had no connection.
    pub fn try_with_named_lock<T, E, F>(
        &self,
        name: impl TryInto<LockName, Error: Into<NamedLockError>>,
        work: F,
    ) -> Result<Option<T>, E>
    where
        E: From<NamedLockError>,
        F: FnOnce(&mut PooledConnection<M>) -> Result<T, E>,
    {
        self.try_run(&NamedLock::new(name)?, work)
    }

    /// Acquires the lock, runs `work` in a transaction, and commits. The lock is released or handed off only after the
    /// commit. See [`NamedLock::run_transaction`].
    ///
    /// The transaction takes six round trips, or two with [`NamedLock::prepared_transaction`]: see
    /// [Fewer round trips](crate::docs::transactions#fewer-round-trips).
    ///
    /// # Errors
    ///
    /// Returns the errors of [`with_named_lock`](Self::with_named_lock), and Diesel's own errors from `BEGIN` and
    /// `COMMIT`.
    ///
    /// If this method returns [`Lost`](NamedLockError::Lost), **the transaction has already been committed**, so a
    /// retry would write the data twice. The exception is a `Lost` that `work` itself has returned. See
    /// [what is written after an error](crate::docs::transactions#what-is-written-after-an-error).
    pub fn with_named_lock_transaction<T, E, F>(
        &self,
        name: impl TryInto<LockName, Error: Into<NamedLockError>>,
        timeout: Duration,
        work: F,
    ) -> Result<T, E>
    where
        E: From<NamedLockError> + From<diesel::result::Error>,
        F: FnOnce(&mut PooledConnection<M>) -> Result<T, E>,
    {
        self.run_transaction(&NamedLock::new(name)?.timeout(timeout), work)
    }

    /// Runs `work` under `lock` on a connection of the pool. The caller occupies no connection while it waits in the
    /// queue. See [`NamedLock::run`] for how a section runs.
    ///
    /// ```no_run
    /// # use diesel::{MysqlConnection, prelude::*, r2d2::ConnectionManager};
    /// # use diesel_named_lock::{NamedLock, NamedLockError, pool::NamedLockPool};
    /// # fn merge_accounts(_: &mut MysqlConnection, _: u32, _: u32) -> Result<(), NamedLockError> { todo!() }
    /// # fn sync(locks: &NamedLockPool<ConnectionManager<MysqlConnection>>) -> Result<(), NamedLockError> {
    /// locks.run(&NamedLock::all_of(["account:7", "account:4"])?, |conn| merge_accounts(conn, 7, 4))
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// If `work` returns an error, this method returns that error. Otherwise, this method can return any
    /// [`NamedLockError`], converted with `E::from`.
    pub fn run<T, E, F>(&self, lock: &NamedLock, work: F) -> Result<T, E>
    where
        E: From<NamedLockError>,
        F: FnOnce(&mut PooledConnection<M>) -> Result<T, E>,
    {
        PooledSection::new(self, lock)?.run(work)?.into_result()
    }

    /// Runs `work` if the lock is free. This method works like [`try_with_named_lock`](Self::try_with_named_lock), so
    /// the timeout of `lock` is ignored.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`run`](Self::run), except [`NamedLockError::Timeout`].
    pub fn try_run<T, E, F>(&self, lock: &NamedLock, work: F) -> Result<Option<T>, E>
    where
        E: From<NamedLockError>,
        F: FnOnce(&mut PooledConnection<M>) -> Result<T, E>,
    {
        if_free(PooledSection::new(self, &lock.clone().no_wait())?.run(work))
    }

    /// Runs `work` like [`run`](Self::run), but inside a transaction. See [`NamedLock::run_transaction`].
    ///
    /// The transaction takes six round trips, or two with [`NamedLock::prepared_transaction`]: see
    /// [Fewer round trips](crate::docs::transactions#fewer-round-trips).
    ///
    /// # Errors
    ///
    /// Returns the errors of [`run`](Self::run), and Diesel's own errors from `BEGIN` and `COMMIT`.
    ///
    /// If this method returns [`Lost`](NamedLockError::Lost), **the transaction has already been committed**, so a
    /// retry would write the data twice. The exception is a `Lost` that `work` itself has returned. See
    /// [what is written after an error](crate::docs::transactions#what-is-written-after-an-error).
    pub fn run_transaction<T, E, F>(&self, lock: &NamedLock, work: F) -> Result<T, E>
    where
        E: From<NamedLockError> + From<diesel::result::Error>,
        F: FnOnce(&mut PooledConnection<M>) -> Result<T, E>,
    {
        self.run(lock, |conn| lock.transaction(conn, work))
    }

    /// Runs `work` like [`run`](Self::run), but accepts a closure that returns any type. See [`NamedLock::section`].
    ///
    /// # Errors
    ///
    /// Returns an error only if `work` has not run. Any later failure is reported in [`Section::error`].
    pub fn section<T, F>(&self, lock: &NamedLock, work: F) -> Result<Section<T>, NamedLockError>
    where
        F: FnOnce(&mut PooledConnection<M>) -> T,
    {
        PooledSection::new(self, lock)?.section(work)
    }
}

impl<M: ManageConnection> Clone for NamedLockPool<M> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<M: ManageConnection> fmt::Debug for NamedLockPool<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NamedLockPool").field("waiting", &self.total_waiting()).finish_non_exhaustive()
    }
}

/// A builder for a [`NamedLockPool`].
///
/// ```no_run
/// use std::time::Duration;
///
/// use diesel::{MysqlConnection, r2d2::{ConnectionManager, Pool}};
/// use diesel_named_lock::pool::NamedLockPool;
///
/// # fn locks(pool: Pool<ConnectionManager<MysqlConnection>>) {
/// let locks = NamedLockPool::builder(pool).max_hand_offs(4).max_hand_off_time(Duration::from_millis(20)).build();
/// # }
/// ```
#[must_use = "options do nothing without `build`"]
pub struct NamedLockPoolBuilder<M: ManageConnection> {
    pub(super) pool: Pool<M>,
    pub(super) hand_offs: HandOffs,
}

impl<M: ManageConnection> NamedLockPoolBuilder<M> {
    pub(super) fn new(pool: Pool<M>) -> Self {
        Self { pool, hand_offs: HandOffs::new() }
    }

    /// Sets how many times a lock is handed off from thread to thread before it is released to other processes. With 0,
    /// there are no hand-offs, so every section acquires and releases the lock itself.
    ///
    /// Defaults to 16.
    pub fn max_hand_offs(mut self, max: u32) -> Self {
        self.hand_offs.max = max;
        self
    }

    /// Sets how long threads may keep handing off a lock before it is released. The time starts when the server grants
    /// the lock. A section that is still running when this time is up is not interrupted, and releases the lock when it
    /// ends.
    ///
    /// Defaults to 50 ms.
    pub fn max_hand_off_time(mut self, time: Duration) -> Self {
        self.hand_offs.max_time = time;
        self
    }

    /// Enables group confirmation, in which one response from the server confirms several hand-offs.
    ///
    /// By default, each hand-off waits for the server to confirm that the session still holds the lock. The lock is
    /// unused during that round trip. With group confirmation, a section whose closure returns `Ok` within 5 ms hands
    /// off the lock at once. The section then **returns as soon as there is proof that the lock was held until the
    /// section's end**.
    ///
    /// The proof comes from a later response of the server: if the session still holds the lock after several
    /// hand-offs, it has held the lock through all of them. The pool queries the server at least on every eighth
    /// hand-off, and when it releases the lock. If a section has no proof after 5 ms, the section sends its own query
    /// on an idle connection of the pool. That way, the section can return without waiting for a later section that is
    /// slow.
    ///
    /// `Ok` still means that the section held the lock until its end. Group confirmation is off by default, because it
    /// has these drawbacks:
    ///
    /// * **If the session is lost, several sections fail.** Every section whose hand-off was not yet confirmed returns
    ///   [`Lost`](crate::NamedLockError::Lost). That can affect up to eight sections instead of one.
    /// * A closure may start on a session that has already lost the lock. Its section fails, but only after the closure
    ///   has run.
    /// * After SQL that may have begun a transaction, such as `CALL`, the hand-off is confirmed on its own. With your
    ///   own, unwrapped `Instrumentation`, that applies to every hand-off, so this option gains nothing.
    /// * If the pool has no idle connection, a section can't query the server itself. It then waits until a later
    ///   section sends the query, however long the later sections run. The waiting section's thread may hold a guard or
    ///   a permit. If a later section needs that guard or permit, both sections are stuck until a timeout expires.
    /// * If a closure replaces its connection with another one, the resulting error is reported to a later section.
    /// * If a closure releases the lock with raw SQL, and a later closure in the same series of hand-offs acquires it
    ///   again with raw SQL, the gap goes unnoticed.
    /// * r2d2's event handler may see more check-ins than checkouts. A section gets the idle connection for its own
    ///   query from `Pool::try_get`, which reports no checkout.
    ///
    /// The first hand-off after the server grants the lock still waits for its own confirmation. So does every hand-off
    /// by a guard, by [`section`](NamedLockPool::section), or by a section whose closure returned `Err`.
    pub fn group_confirmation(mut self) -> Self {
        self.hand_offs.group_confirmation = true;
        self
    }

    /// Sets the event handler. Defaults to [`NopLockEventHandler`](crate::pool::NopLockEventHandler).
    pub fn event_handler(mut self, handler: Box<dyn HandleLockEvent>) -> Self {
        self.hand_offs.event_handler = handler;
        self
    }

    /// Creates the `NamedLockPool`.
    #[must_use]
    pub fn build(self) -> NamedLockPool<M> {
        NamedLockPool(Arc::new(Shared { queue: Queue::new(), options: self }))
    }
}

impl<M: ManageConnection> fmt::Debug for NamedLockPoolBuilder<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NamedLockPoolBuilder").field("hand_offs", &self.hand_offs).finish_non_exhaustive()
    }
}

/// Applies the idle limit to each new connection of an r2d2 pool. This works with any manager whose error type can be
/// converted from Diesel's.
impl<C, E> CustomizeConnection<C, E> for IdleLimit
where
    C: AnyConnection,
    E: From<diesel::result::Error>,
{
    fn on_acquire(&self, conn: &mut C) -> Result<(), E> {
        proxysql::keep_batches_working(conn)?;
        Ok(ready(limit_idle_time::<Blocking, C>(conn, *self, &mut None))?)
    }
}
