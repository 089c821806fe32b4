//! Sections on async connections.
//!
//! This file defines the async [`NamedLock`], which wraps `crate::NamedLock`. With a separate type, the async methods
//! can have the same names as the blocking ones. The modules `ext`, `section`, `guard`, `keep_alive` and `transaction`
//! have the same roles as in `lock::blocking`.
//!
//! The main difference from the blocking code is that `Drop` can't await a release. That has two consequences:
//!
//! * If the closure panics, the section catches the panic, awaits the release, and then resumes the panic (see the
//!   module `work`).
//! * If the future of a section is dropped, the connection is closed, which makes the server free the locks (see
//!   `cancel`). A session that is waiting for a lock outlives its closed connection by up to a second. The module
//!   `closing` therefore limits how many such sessions a pool can leave behind.
//!
//! The `Send` bounds of closures, here and in `ext`, end with a comment that names `run_within_local`. That comment is
//! for users, because the compiler quotes the line of a bound that fails. `#[diagnostic::on_unimplemented]` can't add a
//! note to the error for a future that is not `Send`.

pub(crate) mod cancel;
pub(crate) mod closing;
pub(crate) mod ext;
pub(crate) mod guard;
pub(crate) mod keep_alive;
pub(crate) mod section;
pub(crate) mod transaction;
pub(crate) mod watch;
pub(crate) mod work;

use std::time::Duration;

use self::{transaction::transaction, work::AsyncWork};
use crate::{
    driver::{access::Within, connection::nonblocking::AnyConnection},
    error::NamedLockError,
    lock,
    name::{LockName, names::Names},
    section::{
        acquire::Request,
        outcome::{Section, if_free},
    },
    time::Timeout,
};

/// Describes a named lock, or a set of named locks, together with options such as the timeout. This is the async
/// version of [`NamedLock`](crate::NamedLock).
///
/// The options are the same as those of the blocking [`NamedLock`](crate::NamedLock), which documents them in full. You
/// can convert between the two types with `From`.
///
/// ```no_run
/// use std::time::Duration;
///
/// use diesel_async::AsyncMysqlConnection;
/// use diesel_named_lock::{NamedLockError, nonblocking::NamedLock};
/// # async fn order_missing_items(_: &mut AsyncMysqlConnection) -> Result<(), NamedLockError> { todo!() }
///
/// static STOCK: NamedLock = NamedLock::from_static("shop:stock").timeout(Duration::from_secs(5));
///
/// async fn restock(conn: &mut AsyncMysqlConnection) -> Result<(), NamedLockError> {
///     STOCK.run(conn, async |conn| order_missing_items(conn).await).await
/// }
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[must_use = "a `NamedLock` locks nothing until it is run"]
pub struct NamedLock(lock::NamedLock);

impl NamedLock {
    /// The default [`timeout`](Self::timeout): 10 seconds.
    pub const DEFAULT_TIMEOUT: Duration = lock::NamedLock::DEFAULT_TIMEOUT;

    /// Creates a lock. See the blocking [`NamedLock::new`](crate::NamedLock::new) for details.
    ///
    /// # Errors
    ///
    /// Returns [`NamedLockError::InvalidName`] if the name is not valid. Never fails for a [`LockName`].
    pub fn new(name: impl TryInto<LockName, Error: Into<NamedLockError>>) -> Result<Self, NamedLockError> {
        lock::NamedLock::new(name).map(Self)
    }

    /// Creates a lock that can be stored in a `static`. In a `static`, the lock's name is checked at compile time. See
    /// [`NamedLock::from_static`](crate::NamedLock::from_static).
    ///
    /// # Panics
    ///
    /// Panics if the name is not valid.
    pub const fn from_static(name: &'static str) -> Self {
        Self(lock::NamedLock::from_static(name))
    }

    /// Creates a lock that consists of several named locks. See the blocking
    /// [`NamedLock::all_of`](crate::NamedLock::all_of) for details.
    ///
    /// # Errors
    ///
    /// Returns [`NamedLockError::InvalidName`] if a name is not valid, if there is no name, or if two names differ only
    /// in letter case.
    pub fn all_of(
        names: impl IntoIterator<Item = impl TryInto<LockName, Error: Into<NamedLockError>>>,
    ) -> Result<Self, NamedLockError> {
        lock::NamedLock::all_of(names).map(Self)
    }

    /// Sets how long a section waits for the lock. Defaults to [`Self::DEFAULT_TIMEOUT`]. See the blocking
    /// [`NamedLock::timeout`](crate::NamedLock::timeout) for details.
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.0.timeout = Timeout::After(timeout);
        self
    }

    /// Makes a section try to acquire the lock once, without waiting. See the blocking
    /// [`NamedLock::no_wait`](crate::NamedLock::no_wait) for details.
    pub const fn no_wait(self) -> Self {
        self.timeout(Duration::ZERO)
    }

    /// Makes a section wait for the lock without a timeout. See the blocking
    /// [`NamedLock::wait_forever`](crate::NamedLock::wait_forever) for details.
    ///
    /// To detect a dead connection, the section restarts its wait every 30 seconds, and so loses its place in the
    /// server's queue. A wait with a timeout is not restarted in this way, and keeps its place.
    pub const fn wait_forever(mut self) -> Self {
        self.0.timeout = Timeout::Never;
        self
    }

    /// Allows a section to run inside another section that holds the same lock. See the blocking
    /// [`NamedLock::reentrant`](crate::NamedLock::reentrant) for details.
    pub const fn reentrant(mut self) -> Self {
        self.0.reentrant = true;
        self
    }

    /// Allows a section to lock on a read-only server. See the blocking
    /// [`NamedLock::allow_read_only`](crate::NamedLock::allow_read_only) for details.
    pub const fn allow_read_only(mut self) -> Self {
        self.0.allows_read_only = true;
        self
    }

    /// Sets how long the session may be idle while it holds the lock. See the blocking
    /// [`NamedLock::idle_limit`](crate::NamedLock::idle_limit) for details.
    pub const fn idle_limit(mut self, limit: Duration) -> Self {
        self.0.idle_limit = Some(limit);
        self
    }

    /// Returns the lock names without duplicates, in the order in which they are acquired.
    #[must_use]
    pub fn names(&self) -> &[LockName] {
        self.0.names()
    }

    /// Acquires the lock on `conn`, runs `work` on that connection, releases the lock, and returns what `work`
    /// returned.
    ///
    /// See the blocking [`NamedLock::run`](crate::NamedLock::run) for the guarantees and limitations of a section. See
    /// [Cancellation](crate::nonblocking#cancellation) for what happens if you drop the future.
    ///
    /// # Errors
    ///
    /// If `work` returns an error, this method returns that error. Otherwise, this method can return any
    /// [`NamedLockError`], converted with `E::from`. The documentation of `NamedLockError` says for each variant
    /// whether `work` has run.
    pub fn run<'a, 'c, C, T, E, F>(
        &self,
        conn: &'c mut C,
        work: F,
    ) -> impl Future<Output = Result<T, E>> + Send + use<'a, 'c, C, T, E, F>
    where
        C: AnyConnection,
        T: Send + 'a,
        E: From<NamedLockError> + Send + 'a,
        for<'r> F: AsyncFnOnce(&'r mut C) -> Result<T, E>,
        for<'r> F: AsyncWork<&'r mut C, Result<T, E>, Future: Send> + Send + 'a, // Or use `run_within_local`.
        'a: 'c,
    {
        let lock = self.clone();
        async move {
            let (names, request) = lock.into_request()?;
            match section::begin(conn, names, request).await {
                Ok(active) => active.run(work, Result::is_ok).await.into_result(),
                Err(failure) => Err(failure.with_holder().await.into_parts().1.into()),
            }
        }
    }

    /// Runs a section on a connection that is wrapped in your own type. This method works like [`run`](Self::run), but
    /// `work` receives `outer` instead of the connection.
    ///
    /// See the blocking [`NamedLock::run_within`](crate::NamedLock::run_within) for the requirements on
    /// `to_connection`. If `work` is not `Send`, use [`run_within_local`](Self::run_within_local).
    ///
    /// ```no_run
    /// # use diesel::QueryResult;
    /// # use diesel_async::AsyncMysqlConnection;
    /// # use diesel_named_lock::nonblocking::NamedLock;
    /// # async fn restock(_: &mut Shop) -> QueryResult<usize> { todo!() }
    /// struct Shop {
    ///     conn: AsyncMysqlConnection,
    /// }
    ///
    /// async fn restock_locked(shop: &mut Shop) -> QueryResult<usize> {
    ///     NamedLock::new("shop:stock")?.run_within(shop, |shop| &mut shop.conn, restock).await
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`run`](Self::run).
    pub fn run_within<'a, 'o, O, C, T, E, G, F>(
        &self,
        outer: &'o mut O,
        to_connection: G,
        work: F,
    ) -> impl Future<Output = Result<T, E>> + Send + use<'a, 'o, O, C, T, E, G, F>
    where
        O: Send + ?Sized, // Or use `run_within_local`.
        C: AnyConnection,
        T: Send + 'a,
        E: From<NamedLockError> + Send + 'a,
        G: FnMut(&mut O) -> &mut C + Send,
        for<'r> F: AsyncFnOnce(&'r mut O) -> Result<T, E>,
        for<'r> F: AsyncWork<&'r mut O, Result<T, E>, Future: Send> + Send + 'a, // Or use `run_within_local`.
        'a: 'o,
    {
        let lock = self.clone();
        async move {
            let (names, request) = lock.into_request()?;
            match section::begin(Within { outer, to_connection }, names, request).await {
                Ok(active) => active.run(work, Result::is_ok).await.into_result(),
                Err(failure) => Err(failure.with_holder().await.into_parts().1.into()),
            }
        }
    }

    /// Runs a section like [`run_within`](Self::run_within), but nothing has to be `Send`: neither `outer`, nor `work`,
    /// nor its future, value or error. The returned future is not `Send` either, so you can't pass it to
    /// `tokio::spawn`.
    ///
    /// Use this method to call a trait that has `#[async_trait(?Send)]`, for example. If you have only a connection,
    /// pass `|conn| conn` as `to_connection`. [The guide](crate::docs::nonblocking#closures-that-are-not-send) shows
    /// how to run a transaction in `work`.
    ///
    /// ```no_run
    /// # use std::rc::Rc;
    /// # use diesel::QueryResult;
    /// # use diesel_async::AsyncMysqlConnection;
    /// # use diesel_named_lock::nonblocking::NamedLock;
    /// # async fn order(_: &mut AsyncMysqlConnection, _: Rc<str>) -> QueryResult<usize> { todo!() }
    /// async fn restock(conn: &mut AsyncMysqlConnection, item: Rc<str>) -> QueryResult<usize> {
    ///     let lock = NamedLock::new("shop:stock")?;
    ///     lock.run_within_local(conn, |conn| conn, async |conn| order(conn, item).await).await
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`run`](Self::run).
    pub fn run_within_local<'o, O, C, T, E, G, F>(
        &self,
        outer: &'o mut O,
        to_connection: G,
        work: F,
    ) -> impl Future<Output = Result<T, E>> + use<'o, O, C, T, E, G, F>
    where
        O: ?Sized,
        C: AnyConnection,
        E: From<NamedLockError>,
        G: FnMut(&mut O) -> &mut C,
        F: AsyncFnOnce(&mut O) -> Result<T, E>,
    {
        let lock = self.clone();
        async move {
            let (names, request) = lock.into_request()?;
            match section::begin(Within { outer, to_connection }, names, request).await {
                Ok(active) => active.run_local(work, Result::is_ok).await.into_result(),
                Err(failure) => Err(failure.with_holder().await.into_parts().1.into()),
            }
        }
    }

    /// Runs `work` if the lock is free, and returns `Ok(None)` if another session holds the lock. This method never
    /// waits for the lock, regardless of the [`timeout`](Self::timeout).
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`run`](Self::run), except for [`NamedLockError::Timeout`].
    pub fn try_run<'a, 'c, C, T, E, F>(
        &self,
        conn: &'c mut C,
        work: F,
    ) -> impl Future<Output = Result<Option<T>, E>> + Send + use<'a, 'c, C, T, E, F>
    where
        C: AnyConnection,
        T: Send + 'a,
        E: From<NamedLockError> + Send + 'a,
        for<'r> F: AsyncFnOnce(&'r mut C) -> Result<T, E>,
        for<'r> F: AsyncWork<&'r mut C, Result<T, E>, Future: Send> + Send + 'a, // Or use `run_within_local`.
        'a: 'c,
    {
        let lock = self.clone().no_wait();
        async move {
            let (names, request) = lock.into_request()?;
            if_free(match section::begin(conn, names, request).await {
                Ok(active) => Ok(active.run(work, Result::is_ok).await),
                Err(failure) => Err(failure.into_parts().1),
            })
        }
    }

    /// Acquires the lock, begins a transaction, runs `work`, commits, and releases the lock, in this order.
    ///
    /// See the blocking [`NamedLock::run_transaction`](crate::NamedLock::run_transaction) for why the order matters.
    ///
    /// The transaction adds two round trips to the section, one for `BEGIN` and one for `COMMIT`.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`run`](Self::run), and also Diesel's errors from `BEGIN` and `COMMIT`. If `work`
    /// ignores an error that ends the transaction, such as a deadlock, the error is a Diesel error that wraps
    /// [`TransactionAborted`](NamedLockError::TransactionAborted).
    ///
    /// If this method returns [`Lost`](NamedLockError::Lost), **the transaction has already been committed**, so a
    /// retry would write the data twice. This does not apply to a `Lost` that `work` itself has returned. Nor does it
    /// apply to a [`reentrant`](Self::reentrant) section inside an outer transaction, whose writes are committed only
    /// if that transaction commits. See [what is written after an
    /// error](crate::docs::transactions#what-is-written-after-an-error).
    pub fn run_transaction<'a, 'c, C, T, E, F>(
        &self,
        conn: &'c mut C,
        work: F,
    ) -> impl Future<Output = Result<T, E>> + Send + use<'a, 'c, C, T, E, F>
    where
        C: AnyConnection,
        T: Send + 'a,
        E: From<NamedLockError> + From<diesel::result::Error> + Send + 'a,
        for<'r> F: AsyncFnOnce(&'r mut C) -> Result<T, E>,
        for<'r> F: AsyncWork<&'r mut C, Result<T, E>, Future: Send> + Send + 'a, // Or use `run_within_local`.
        'a: 'c,
    {
        let name = self.names()[0].clone();
        Self(self.0.for_transaction()).run(conn, async move |conn: &mut C| transaction(conn, &name, work).await)
    }

    /// Runs a section like [`run`](Self::run), but with a closure that may return any type. The returned [`Section`]
    /// contains the closure's value even if the lock was lost.
    ///
    /// This method can't tell whether the closure has failed. So if the closure switches autocommit off, the section
    /// switches it on again whatever the closure returns, unless the connection has [your own, unwrapped
    /// `Instrumentation`](crate::docs::transactions#with-your-own-instrumentation).
    ///
    /// # Errors
    ///
    /// Returns an error only if the closure has not run. An error that occurs after the closure has started is reported
    /// in [`Section::error`].
    pub fn section<'a, 'c, C, T, F>(
        &self,
        conn: &'c mut C,
        work: F,
    ) -> impl Future<Output = Result<Section<T>, NamedLockError>> + Send + use<'a, 'c, C, T, F>
    where
        C: AnyConnection,
        T: Send + 'a,
        for<'r> F: AsyncFnOnce(&'r mut C) -> T,
        for<'r> F: AsyncWork<&'r mut C, T, Future: Send> + Send + 'a, // Or use `run_within_local`.
        'a: 'c,
    {
        let lock = self.clone();
        async move {
            let (names, request) = lock.into_request()?;
            match section::begin(conn, names, request).await {
                Ok(mut active) => {
                    active.tracker().always_restore_autocommit();
                    Ok(active.run(work, |_| true).await)
                }
                Err(failure) => Err(failure.with_holder().await.into_parts().1),
            }
        }
    }

    pub(crate) fn into_request(self) -> Result<(Names, Request), NamedLockError> {
        Ok((self.0.locks().clone(), self.0.request()?))
    }
}

impl From<lock::NamedLock> for NamedLock {
    fn from(lock: lock::NamedLock) -> Self {
        Self(lock)
    }
}

impl From<NamedLock> for lock::NamedLock {
    fn from(NamedLock(lock): NamedLock) -> Self {
        lock
    }
}
