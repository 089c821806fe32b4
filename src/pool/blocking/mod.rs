//! The pool of r2d2, with a queue for each lock.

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
    },
    error::NamedLockError,
    lock::NamedLock,
    name::LockName,
    queue::line::Queue,
    section::{
        idle_limit::limit_idle_time,
        outcome::{Section, if_free},
    },
    session::IdleLimit,
};

/// Sections on connections of an `r2d2` pool, with a queue in which threads wait without a connection each.
///
/// With [`NamedLockExt::with_named_lock`](crate::NamedLockExt::with_named_lock) on a checked-out connection, every
/// waiting thread occupies a connection of the pool. Here, the threads of this process that want the same lock queue in
/// the process, first come, first served. At most one of them waits on the server, and uses a connection. The others
/// use none.
///
/// When a section ends and another thread is next, that thread gets the connection *with the lock still held*: no
/// release, no checkout, no acquire. Instead, the server confirms that the lock is still held (one round trip), so that
/// `Ok` means the same as always: exclusive to the end. With
/// [`group_confirmation`](NamedLockPoolBuilder::group_confirmation), one response serves several hand-offs. To be fair
/// to other processes, the lock is released to the server's own first-come, first-served queue after a
/// [number](NamedLockPoolBuilder::max_hand_offs) of hand-offs or a [time](NamedLockPoolBuilder::max_hand_off_time).
///
/// Make one `NamedLockPool` for a process (and pool) and clone it: a clone shares the queue. Sections by `NamedLockExt`
/// on a connection exclude these and are excluded by them, but don't take part in the queue.
///
/// ```no_run
/// use std::time::Duration;
///
/// use diesel::{MysqlConnection, prelude::*, r2d2::{ConnectionManager, Pool}};
/// use diesel_named_lock::{NamedLockError, pool::NamedLockPool};
///
/// fn main() -> Result<(), Box<dyn std::error::Error>> {
///     let pool = Pool::new(ConnectionManager::<MysqlConnection>::new("mysql://app@127.0.0.1/shop"))?;
///     let locks = NamedLockPool::new(pool.clone());
///     std::thread::scope(|scope| {
///         for _ in 0..100 {
///             scope.spawn(|| {
///                 locks.with_named_lock("shop:stock", Duration::from_secs(5), |conn| {
///                     diesel::sql_query("UPDATE stock SET amount = amount - 1").execute(conn)?;
///                     Ok::<_, NamedLockError>(())
///                 })
///             });
///         }
///     });
///     Ok(())
/// }
/// ```
///
/// # The timeout
///
/// The timeout covers the queue, the checkout and the server. A checkout is also limited by the pool's own
/// `connection_timeout`. [`NamedLockError::Timeout`] says where the time went.
///
/// A non-waiting section ([`try_with_named_lock`](Self::try_with_named_lock), or a timeout of zero) still waits for a
/// connection, up to the pool's `connection_timeout`.
///
/// # What it does not promise
///
/// [The limits of every section](NamedLock::run) apply, and:
///
/// * Other processes, other `NamedLockPool`s and plain connections don't take part in the queue. The server serves them
///   in turns. A turn of this process is up to `max_hand_offs` + 1 sections.
/// * A thread that waits for itself gets [`AlreadyHeld`](NamedLockError::AlreadyHeld) only if the thread of the outer
///   section calls the inner section. Threads of one queue that deadlock get [`Deadlock`](NamedLockError::Deadlock).
///   With a guard, which may move between threads, neither is noticed. A deadlock that involves the server, or a thread
///   that the closure has started, ends only with the timeout.
/// * Names that differ in letter case have separate queues. On MySQL they are one lock, and the server excludes their
///   sections.
/// * A connection that died in the pool is replaced only if the pool notices: by its test at check-out, or by its
///   manager's `has_broken`, as with Diesel's manager. Otherwise, the pool hands out the dead connection again and
///   again, as [`Broken`](NamedLockError::Broken).
/// * On MySQL, a transaction that raw SQL began and left open is handed off with the lock, even if the pool's manager
///   is [`CleanSessions`]: the next section reads what is not committed, and its own `BEGIN` commits it. To check that
///   on MySQL would cost each hand-off one more statement. On MariaDB it is noticed, and the lock is released instead,
///   unless the pool confirms in groups.
/// * A section over several locks ([`NamedLock::all_of`]) queues for each lock, but takes part in no hand-off. Nor does
///   a section with an [idle limit](NamedLock::idle_limit).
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

    /// Returns a builder, to set options.
    pub fn builder(pool: Pool<M>) -> NamedLockPoolBuilder<M> {
        NamedLockPoolBuilder::new(pool)
    }

    /// Returns the pool of the connections.
    #[must_use]
    pub fn pool(&self) -> &Pool<M> {
        &self.0.options.pool
    }

    /// Returns how many threads of this process queue for the lock now, without a connection. The thread whose turn it
    /// is, which holds the lock or waits for it on the server, does not count.
    #[must_use]
    pub fn waiting(&self, name: &LockName) -> usize {
        self.0.queue.waiting(name)
    }

    /// Returns how many threads queue for any lock now. A thread that needs several locks counts once, for the lock
    /// that it queues for.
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
    /// Waits for the lock for at most `timeout`, then runs `work` on a connection of the pool whose session holds the
    /// lock.
    ///
    /// [`NamedLockExt::with_named_lock`](crate::NamedLockExt::with_named_lock) says more about `name` and the types.
    /// For a section inside the section, use the connection that `work` gets.
    ///
    /// # Errors
    ///
    /// Returns the error of `work`. Otherwise returns any [`NamedLockError`], converted by `E::from`.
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

    /// Runs `work` if the lock is free. Does not wait for the lock: returns `Ok(None)` if another thread or session
    /// holds it.
    ///
    /// It waits for a connection as `pool.get()` does.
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

    /// Acquires the lock, begins a transaction, runs `work`, commits, and only then releases the lock or hands it off:
    /// see [`NamedLock::run_transaction`].
    ///
    /// The transaction takes six round trips, or two with [`NamedLock::prepared_transaction`]: see
    /// [Fewer round trips](crate::docs::transactions#fewer-round-trips).
    ///
    /// # Errors
    ///
    /// Returns the errors of [`with_named_lock`](Self::with_named_lock), and Diesel's own errors from `BEGIN` and
    /// `COMMIT`.
    ///
    /// [`Lost`](NamedLockError::Lost) comes **after a successful commit**, so a retry would write twice. See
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

    /// Runs `work` under `lock`, like [`NamedLock::run`], on a connection of the pool. While it queues, it uses no
    /// connection.
    ///
    /// ```no_run
    /// # use diesel::{MysqlConnection, prelude::*, r2d2::ConnectionManager};
    /// # use diesel_named_lock::{NamedLock, NamedLockError, pool::NamedLockPool};
    /// # fn sync(locks: &NamedLockPool<ConnectionManager<MysqlConnection>>) -> Result<(), NamedLockError> {
    /// locks.run(&NamedLock::all_of(["account:7", "account:4"])?, |conn| {
    ///     diesel::sql_query("UPDATE account SET cents = 0 WHERE id IN (4, 7)").execute(conn)?;
    ///     Ok(())
    /// })
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the error of `work`. Otherwise returns any [`NamedLockError`], converted by `E::from`.
    pub fn run<T, E, F>(&self, lock: &NamedLock, work: F) -> Result<T, E>
    where
        E: From<NamedLockError>,
        F: FnOnce(&mut PooledConnection<M>) -> Result<T, E>,
    {
        PooledSection::new(self, lock)?.run(work)?.into_result()
    }

    /// Runs `work` if the lock is free, as [`try_with_named_lock`](Self::try_with_named_lock) does, whatever the lock's
    /// timeout.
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

    /// Like [`run`](Self::run), with `work` inside a transaction: see [`NamedLock::run_transaction`].
    ///
    /// The transaction takes six round trips, or two with [`NamedLock::prepared_transaction`]: see
    /// [Fewer round trips](crate::docs::transactions#fewer-round-trips).
    ///
    /// # Errors
    ///
    /// Returns the errors of [`run`](Self::run), and Diesel's own errors from `BEGIN` and `COMMIT`.
    ///
    /// [`Lost`](NamedLockError::Lost) comes **after a successful commit**, so a retry would write twice. See
    /// [what is written after an error](crate::docs::transactions#what-is-written-after-an-error).
    pub fn run_transaction<T, E, F>(&self, lock: &NamedLock, work: F) -> Result<T, E>
    where
        E: From<NamedLockError> + From<diesel::result::Error>,
        F: FnOnce(&mut PooledConnection<M>) -> Result<T, E>,
    {
        self.run(lock, |conn| lock.transaction(conn, work))
    }

    /// Like [`run`](Self::run), for a closure that may return any type: see [`NamedLock::section`].
    ///
    /// # Errors
    ///
    /// Returns an error only if `work` has not run. [`Section::error`] has what went wrong later.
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

/// The options of a [`NamedLockPool`].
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
    /// every section acquires and releases.
    ///
    /// Defaults to 16.
    pub fn max_hand_offs(mut self, max: u32) -> Self {
        self.hand_offs.max = max;
        self
    }

    /// Sets how long threads may keep passing the lock on before it is released, counted from the server's grant. A
    /// section that runs at the end of that time is not interrupted. It is the last one before the release.
    ///
    /// Defaults to 50 ms.
    pub fn max_hand_off_time(mut self, time: Duration) -> Self {
        self.hand_offs.max_time = time;
        self
    }

    /// Hands off locks before it is proven that they are held, and proves several hand-offs with one response of the
    /// server.
    ///
    /// By default, each hand-off waits for the server's response that the session still holds the lock. That is one
    /// round trip during which the lock is not used. With group confirmation, a section whose closure returns `Ok`
    /// within 5 ms hands off the lock at once, and **returns as soon as it is proven that the lock was held to its
    /// end**. The proof is a later response: a session that holds the lock after several hand-offs has held it through
    /// all of them. At least every eighth hand-off queries the server, and so does the release. After 5 ms without a
    /// proof, the section itself sends that query on an idle connection of the pool, so that it does not wait for a
    /// long section behind it.
    ///
    /// `Ok` means the same as always. Group confirmation is off by default, because of its costs:
    ///
    /// * **If the session is lost, several sections are lost.** All sections whose hand-off was not yet proven return
    ///   [`Lost`](crate::NamedLockError::Lost), up to eight instead of one.
    /// * The next closure may start on a session that has already lost the lock. Its section returns
    ///   [`Lost`](crate::NamedLockError::Lost), too, but only after the closure has run.
    /// * On MariaDB, too, a transaction that raw SQL began and left open may reach the next section.
    /// * If the pool has no idle connection, a section waits until the sections behind it have sent the query, even if
    ///   one of them is long. If one of them waits for a guard or a permit that the first section's thread holds, both
    ///   wait until a timeout.
    /// * If a closure replaces its connection by another one, a later section gets the error.
    /// * If a closure releases the lock by hand, and a later closure of the same turn acquires it by hand, nothing
    ///   notices.
    ///
    /// A section whose closure returns `Err`, [`section`](NamedLockPool::section), a guard, and the first hand-off
    /// after the server's grant wait for a response of their own.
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

/// For the connections and errors of any manager.
impl<C, E> CustomizeConnection<C, E> for IdleLimit
where
    C: AnyConnection,
    E: From<diesel::result::Error>,
{
    fn on_acquire(&self, conn: &mut C) -> Result<(), E> {
        Ok(ready(limit_idle_time::<Blocking, C>(conn, *self, &mut None))?)
    }
}
