//! The extension trait that adds lock methods to async connections.

use std::{
    pin::Pin,
    time::{Duration, Instant},
};

use diesel::mysql::Mysql;

use super::{
    NamedLock,
    cancel::{disarm_poison, poison_on_drop},
    keep_alive,
    watch::Watch,
    work::AsyncWork,
};
use crate::{
    driver::{connection::nonblocking::NamedLockConnection, idle_scope::idle_limit, nonblocking::Nonblocking},
    error::NamedLockError,
    lock::watch,
    name::LockName,
    section::registry::{holds_lock_or_alias, needs_writable},
    statement::backend::NamedLockBackend,
};

/// The trait's methods return boxed futures. If they returned `impl Future`, you could not spawn an async function that
/// calls them on a generic connection type (rust-lang/rust#100013).
type BoxFuture<'c, T> = Pin<Box<dyn Future<Output = T> + Send + 'c>>;

/// Methods that run a closure under a named lock. They are available on every `diesel-async` connection to MySQL or
/// MariaDB, including connections from a bb8 or deadpool pool, and connections from your own connection manager.
///
/// The methods are the same as those of the blocking [`NamedLockExt`](crate::NamedLockExt), but take async closures.
/// The closure receives the connection that holds the lock. The returned futures are `Send`, and you may drop them at
/// any time. See [Cancellation](crate::nonblocking#cancellation) for details.
pub trait NamedLockExt<DB: NamedLockBackend = Mysql>: NamedLockConnection<DB> {
    /// Acquires the named lock, runs `work` on this connection, releases the lock, and returns what `work` returned.
    ///
    /// This method waits at most `timeout` for the lock. The timeout has the same meaning on MySQL and MariaDB, even if
    /// it is less than a second. With a timeout of zero, the method tries once and does not wait.
    ///
    /// `name` is a `&str`, `String`, [`LockName`] or `&LockName`.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use diesel::prelude::*;
    /// # use diesel_async::{AsyncMysqlConnection, RunQueryDsl};
    /// # use diesel_named_lock::nonblocking::NamedLockExt;
    /// diesel::table! { invoices (number) { number -> BigInt, customer -> BigInt } }
    ///
    /// // Without the lock, two callers could read the same maximum. Diesel's error type can carry this crate's errors.
    /// async fn create_invoice(conn: &mut AsyncMysqlConnection, customer: i64) -> QueryResult<i64> {
    ///     conn.with_named_lock("shop:invoice-number", Duration::from_secs(5), async |conn| {
    ///         let last: Option<i64> = invoices::table.select(diesel::dsl::max(invoices::number)).first(conn).await?;
    ///         let number = last.unwrap_or(0) + 1;
    ///         let invoice = (invoices::number.eq(number), invoices::customer.eq(customer));
    ///         diesel::insert_into(invoices::table).values(invoice).execute(conn).await?;
    ///         Ok(number)
    ///     })
    ///     .await
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// If `work` returns an error, this method returns that error. Otherwise, this method can return any
    /// [`NamedLockError`], converted with `E::from`.
    fn with_named_lock<'a, 'c, T, E, F>(
        &'c mut self,
        name: impl TryInto<LockName, Error: Into<NamedLockError>>,
        timeout: Duration,
        work: F,
    ) -> BoxFuture<'c, Result<T, E>>
    where
        T: Send + 'a,
        E: From<NamedLockError> + Send + 'a,
        for<'r> F: AsyncFnOnce(&'r mut Self) -> Result<T, E>,
        for<'r> F: AsyncWork<&'r mut Self, Result<T, E>, Future: Send> + Send + 'a, // Or use `run_within_local`.
        'a: 'c,
    {
        let lock = NamedLock::new(name).map(|lock| lock.timeout(timeout));
        Box::pin(async move { lock?.run(self, work).await })
    }

    /// Runs `work` if the named lock is free. If another session holds the lock, returns `Ok(None)` without waiting.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`with_named_lock`](Self::with_named_lock), except for [`NamedLockError::Timeout`].
    fn try_with_named_lock<'a, 'c, T, E, F>(
        &'c mut self,
        name: impl TryInto<LockName, Error: Into<NamedLockError>>,
        work: F,
    ) -> BoxFuture<'c, Result<Option<T>, E>>
    where
        T: Send + 'a,
        E: From<NamedLockError> + Send + 'a,
        for<'r> F: AsyncFnOnce(&'r mut Self) -> Result<T, E>,
        for<'r> F: AsyncWork<&'r mut Self, Result<T, E>, Future: Send> + Send + 'a, // Or use `run_within_local`.
        'a: 'c,
    {
        let lock = NamedLock::new(name);
        Box::pin(async move { lock?.try_run(self, work).await })
    }

    /// Acquires the lock, begins a transaction, runs `work`, commits, and releases the lock, in this order.
    ///
    /// See the blocking [`NamedLock::run_transaction`](crate::NamedLock::run_transaction) for why the order matters.
    ///
    /// The transaction adds two round trips to the section, one for `BEGIN` and one for `COMMIT`.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`with_named_lock`](Self::with_named_lock), and also Diesel's errors from `BEGIN` and
    /// `COMMIT`.
    ///
    /// If this method returns [`Lost`](NamedLockError::Lost), **the transaction has already been committed**, so a
    /// retry would write the data twice. The exception is a `Lost` that `work` itself has returned. See
    /// [what is written after an error](crate::docs::transactions#what-is-written-after-an-error).
    fn with_named_lock_transaction<'a, 'c, T, E, F>(
        &'c mut self,
        name: impl TryInto<LockName, Error: Into<NamedLockError>>,
        timeout: Duration,
        work: F,
    ) -> BoxFuture<'c, Result<T, E>>
    where
        T: Send + 'a,
        E: From<NamedLockError> + From<diesel::result::Error> + Send + 'a,
        for<'r> F: AsyncFnOnce(&'r mut Self) -> Result<T, E>,
        for<'r> F: AsyncWork<&'r mut Self, Result<T, E>, Future: Send> + Send + 'a, // Or use `run_within_local`.
        'a: 'c,
    {
        let lock = NamedLock::new(name).map(|lock| lock.timeout(timeout));
        Box::pin(async move { lock?.run_transaction(self, work).await })
    }

    /// Runs `compute` while pinging the session from the same task, and returns the result of `compute`. Call this
    /// method inside the closure of a section.
    ///
    /// The session is pinged immediately and then every `interval`. Each ping takes one round trip. An interval below
    /// one millisecond is treated as one millisecond. If `interval` is not shorter than the session's `wait_timeout`,
    /// the pings follow at a third of that timeout.
    ///
    /// If the session does not respond, [`Watch::lost`] completes, [`Watch::is_lost`] returns `true` from then on, and
    /// the section fails. The same happens if a ping finds that Galera has [aborted Diesel's open
    /// transaction](crate::docs::servers_and_proxies#aborted-transactions). The crate then kills the session.
    ///
    /// `compute` must be async, because pings can be sent only while it awaits. Move any long computation that does not
    /// await into `spawn_blocking`.
    ///
    /// ```no_run
    /// # use std::time::{Duration, Instant};
    /// # use diesel_async::AsyncMysqlConnection;
    /// # use diesel_named_lock::{NamedLockError, nonblocking::NamedLockExt};
    /// # async fn upload(page: u32) {}
    /// # async fn run(conn: &mut AsyncMysqlConnection) -> Result<(), NamedLockError> {
    /// conn.with_named_lock("site", Duration::from_secs(5), async |conn| {
    ///     conn.keep_alive_while(Duration::from_mins(1), async |watch| {
    ///         for page in (0..100_000).take_while(|_| !watch.is_lost()) {
    ///             upload(page).await;
    ///         }
    ///     })
    ///     .await;
    ///     Ok(())
    /// })
    /// .await
    /// # }
    /// ```
    ///
    /// # What it does not promise
    ///
    /// In a network partition, a ping fails only after its [time limit](crate::docs::nonblocking#time-limits). The
    /// lock counts as lost sooner if the session's idle limit or `wait_timeout` expires first. Outside the closure of a
    /// section with an idle limit, the watch knows that time only once its first ping has returned.
    ///
    /// # Panics
    ///
    /// If `compute` panics, this method waits for any ping in progress and then resumes the panic.
    fn keep_alive_while<'a, 'c, T, F>(&'c mut self, interval: Duration, compute: F) -> BoxFuture<'c, T>
    where
        T: Send + 'a,
        for<'r> F: AsyncFnOnce(&'r Watch) -> T + AsyncWork<&'r Watch, T, Future: Send> + Send + 'a,
        'a: 'c,
    {
        Box::pin(async move {
            let (start, name) = (Instant::now(), "keep_alive_while".to_owned());
            let state = match idle_limit(self) {
                Some(limit) => watch::Watch::new(start, limit, name),
                None => watch::Watch::with_unknown_limit(start, name),
            };
            let watch = Watch::new(state.requiring_writable(needs_writable::<Nonblocking, Self>(self)));
            keep_alive::keep_alive_while(self, interval, &watch, compute(&watch)).await
        })
    }

    /// Queries the server to check whether this session currently holds the named lock. This takes one round trip.
    ///
    /// Call this method in the closure of a section, just before a step that can't be undone. The check reduces the
    /// risk that the step runs without the lock. Some risk remains, because the session may be killed right after the
    /// server has responded.
    ///
    /// The result is `false` if the server has become read-only during a section, unless that section has
    /// [`allow_read_only`](crate::NamedLock::allow_read_only).
    ///
    /// `name` may also be the name of the permits, the shared lock or the job whose section is running. If the
    /// connection has your own `Instrumentation` without [`LockInstrumentation`](crate::LockInstrumentation), the crate
    /// can't remember such a name, and returns `false` unless a lock on the server has it. In that case, use
    /// `SingletonJob::lock_name_on`, or a guard's `still_holds`.
    ///
    /// # Errors
    ///
    /// If the name is not valid, returns [`NamedLockError::InvalidName`] before any I/O. Returns
    /// [`NamedLockError::Database`] if the server does not respond, in which case the lock is probably lost.
    ///
    /// Also returns `Database` if Galera has [aborted the open
    /// transaction](crate::docs::servers_and_proxies#aborted-transactions). That does not release the lock.
    fn still_holds(
        &mut self,
        name: impl TryInto<LockName, Error: Into<NamedLockError>>,
    ) -> BoxFuture<'_, Result<bool, NamedLockError>> {
        let name = name.try_into().map_err(Into::into);
        Box::pin(async move {
            let (name, mut conn) = (name?, poison_on_drop(self));
            let holds = holds_lock_or_alias::<Nonblocking, Self>(&mut conn, &name).await;
            Ok(disarm_poison(conn, holds)?)
        })
    }
}

impl<DB: NamedLockBackend, C: NamedLockConnection<DB>> NamedLockExt<DB> for C {}
