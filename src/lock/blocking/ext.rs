//! The extension trait that adds lock methods to blocking connections.

use std::time::{Duration, Instant};

use diesel::mysql::Mysql;

use super::keep_alive;
use crate::{
    driver::{
        blocking::{Blocking, ready},
        connection::NamedLockConnection,
    },
    error::NamedLockError,
    lock::{NamedLock, watch::Watch},
    name::LockName,
    section::registry::{holds_lock_or_alias, needs_writable},
    statement::backend::NamedLockBackend,
};

/// Methods that run a closure under a named lock. They are available on every Diesel connection to MySQL or MariaDB,
/// including connections from an r2d2 pool, and connections from your own connection manager.
///
/// The closure receives the connection that holds the lock, and can use all of Diesel on it. For more options, use
/// [`NamedLock`]. It can acquire several locks at once, re-enter a held lock, wait without a timeout, and return the
/// closure's value even if the lock was lost.
///
/// ```no_run
/// use std::time::Duration;
///
/// use diesel::{prelude::*, r2d2::{ConnectionManager, Pool}};
/// use diesel_named_lock::NamedLockExt;
/// # fn rebuild_totals(_: &mut MysqlConnection) -> QueryResult<()> { todo!() }
///
/// type DbPool = Pool<ConnectionManager<MysqlConnection>>;
///
/// fn refresh(pool: &DbPool) -> Result<(), Box<dyn std::error::Error>> {
///     let mut conn = pool.get()?;
///     conn.with_named_lock("shop:totals", Duration::from_secs(5), |conn| rebuild_totals(conn))?;
///     Ok(())
/// }
/// ```
pub trait NamedLockExt<DB: NamedLockBackend = Mysql>: NamedLockConnection<DB> {
    /// Acquires the named lock, runs `work` on this connection, releases the lock, and returns what `work` returned.
    ///
    /// This method waits at most `timeout` for the lock. The timeout has the same meaning on MySQL and MariaDB, even if
    /// it is less than a second. With a timeout of zero, the method tries once and does not wait.
    ///
    /// `name` is a `&str`, `String`, [`LockName`] or `&LockName`. See [`NamedLock::run`] for the guarantees and
    /// limitations of a section.
    ///
    /// `E` is any error type that implements `From<NamedLockError>`. If the compiler can't infer `E`, end the closure
    /// with `Ok::<_, MyError>(value)`. If your function takes `&mut MysqlConnection` and the connection comes from a
    /// pool, wrap the function in a closure: `|conn| work(conn)`.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use diesel::{MysqlConnection, prelude::*};
    /// # use diesel_named_lock::NamedLockExt;
    /// diesel::table! { invoices (number) { number -> BigInt, customer -> BigInt } }
    ///
    /// // Without the lock, two callers could read the same maximum. Diesel's error type can carry this crate's errors.
    /// fn create_invoice(conn: &mut MysqlConnection, customer: i64) -> QueryResult<i64> {
    ///     conn.with_named_lock("shop:invoice-number", Duration::from_secs(5), |conn| {
    ///         let last: Option<i64> = invoices::table.select(diesel::dsl::max(invoices::number)).first(conn)?;
    ///         let number = last.unwrap_or(0) + 1;
    ///         let invoice = (invoices::number.eq(number), invoices::customer.eq(customer));
    ///         diesel::insert_into(invoices::table).values(invoice).execute(conn)?;
    ///         Ok(number)
    ///     })
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// If `work` returns an error, this method returns that error. Otherwise, this method can return any
    /// [`NamedLockError`], converted with `E::from`.
    fn with_named_lock<T, E, F>(
        &mut self,
        name: impl TryInto<LockName, Error: Into<NamedLockError>>,
        timeout: Duration,
        work: F,
    ) -> Result<T, E>
    where
        E: From<NamedLockError>,
        F: FnOnce(&mut Self) -> Result<T, E>,
    {
        NamedLock::new(name)?.timeout(timeout).run(self, work)
    }

    /// Runs `work` if the named lock is free. If another session holds the lock, returns `Ok(None)` without waiting.
    ///
    /// ```no_run
    /// # use diesel::MysqlConnection;
    /// # use diesel_named_lock::{NamedLockError, NamedLockExt};
    /// # fn clean_up(_: &mut MysqlConnection) -> Result<u32, NamedLockError> { Ok(0) }
    /// # fn run(conn: &mut MysqlConnection) -> Result<(), NamedLockError> {
    /// match conn.try_with_named_lock("clean-up", clean_up)? {
    ///     Some(removed) => println!("{removed} removed"),
    ///     None => println!("already being done elsewhere"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`with_named_lock`](Self::with_named_lock), except for [`NamedLockError::Timeout`].
    fn try_with_named_lock<T, E, F>(
        &mut self,
        name: impl TryInto<LockName, Error: Into<NamedLockError>>,
        work: F,
    ) -> Result<Option<T>, E>
    where
        E: From<NamedLockError>,
        F: FnOnce(&mut Self) -> Result<T, E>,
    {
        NamedLock::new(name)?.try_run(self, work)
    }

    /// Acquires the lock, begins a transaction, runs `work`, commits, and releases the lock, in this order.
    ///
    /// See [`NamedLock::run_transaction`] for why the order matters.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use diesel::{MysqlConnection, prelude::*};
    /// # use diesel_named_lock::{NamedLockError, NamedLockExt};
    /// # fn check_stock(_: &mut MysqlConnection) -> Result<(), NamedLockError> { todo!() }
    /// # fn record_sale(_: &mut MysqlConnection) -> Result<(), NamedLockError> { todo!() }
    /// # fn sell(conn: &mut MysqlConnection) -> Result<(), NamedLockError> {
    /// conn.with_named_lock_transaction("shop:stock", Duration::from_secs(5), |conn| {
    ///     check_stock(conn)?;
    ///     record_sale(conn)
    /// })
    /// # }
    /// ```
    ///
    /// To halve the number of round trips, use a [`NamedLock`] with [`NamedLock::prepared_transaction`] instead.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`with_named_lock`](Self::with_named_lock), and also Diesel's errors from `BEGIN` and
    /// `COMMIT`.
    ///
    /// If this method returns [`Lost`](NamedLockError::Lost), **the transaction has already been committed**, so a
    /// retry would write the data twice. The exception is a `Lost` that `work` itself has returned. See
    /// [what is written after an error](crate::docs::transactions#what-is-written-after-an-error).
    fn with_named_lock_transaction<T, E, F>(
        &mut self,
        name: impl TryInto<LockName, Error: Into<NamedLockError>>,
        timeout: Duration,
        work: F,
    ) -> Result<T, E>
    where
        E: From<NamedLockError> + From<diesel::result::Error>,
        F: FnOnce(&mut Self) -> Result<T, E>,
    {
        NamedLock::new(name)?.timeout(timeout).run_transaction(self, work)
    }

    /// Runs `compute` on this thread while another thread pings the session, and returns the result of `compute`. Call
    /// this method inside the closure of a section.
    ///
    /// Servers, firewalls and proxies close sessions that are idle for too long, and a closed session loses its locks.
    /// To prevent that, this method lends the connection to another thread, which pings the session immediately and
    /// then every `interval`. Each ping takes one round trip. An interval below one millisecond is treated as one
    /// millisecond. The first ping reads the session's `wait_timeout`, and `compute` starts once that ping has
    /// returned. If `interval` is not shorter than that timeout, the pings follow at a third of the timeout.
    ///
    /// A failed ping is retried, because `KILL QUERY` may have interrupted it. There are at most 20 attempts in total.
    /// If all attempts fail, [`Watch::is_lost`] returns `true` from then on, and the connection is marked as broken, so
    /// that a pool closes it. After `compute` has returned, the crate kills the session, and the section fails. The
    /// same happens if a ping finds that the server has become read-only, or if no ping succeeds for as long as the
    /// server lets the session be idle, as in a network partition.
    ///
    /// A ping is not retried if it finds that Galera has [aborted Diesel's open
    /// transaction](crate::docs::servers_and_proxies#aborted-transactions). That has the same effect as the failure of
    /// all attempts.
    ///
    /// Choose an interval well below the shortest time that the session may be idle. A third of that time leaves room
    /// for a late ping. This method does not validate the interval, so if the interval is too long, the server closes
    /// the session.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use diesel::{MysqlConnection, prelude::*};
    /// # use diesel_named_lock::{NamedLockError, NamedLockExt};
    /// # fn store_pages(_: &mut MysqlConnection, _: &[String]) -> Result<(), NamedLockError> { todo!() }
    /// # fn render(page: u32) -> String { String::new() }
    /// # fn rebuild(conn: &mut MysqlConnection) -> Result<(), NamedLockError> {
    /// conn.with_named_lock("site", Duration::from_secs(5), |conn| {
    ///     let pages: Vec<String> = conn.keep_alive_while(Duration::from_mins(1), |watch| {
    ///         (0..100_000).take_while(|_| !watch.is_lost()).map(render).collect()
    ///     });
    ///     if conn.still_holds("site")? {
    ///         store_pages(conn, &pages)?;
    ///     }
    ///     Ok(())
    /// })
    /// # }
    /// ```
    ///
    /// # What it does not promise
    ///
    /// A ping has no time limit, so in a network partition it hangs instead of failing. This method then blocks until
    /// the network recovers or the operating system closes the connection, even if `compute` has already returned or
    /// panicked.
    ///
    /// # Panics
    ///
    /// * If `compute` panics, this method stops the pings and then resumes the panic.
    /// * If your `Instrumentation` hook panics during a ping, [`Watch::is_lost`] returns `true` from then on. This
    ///   method resumes the panic after `compute` has returned.
    /// * This method panics if the operating system can't start a thread.
    fn keep_alive_while<T, F>(&mut self, interval: Duration, compute: F) -> T
    where
        Self: Send,
        F: FnOnce(&Watch) -> T,
    {
        let watch = Watch::with_unknown_limit(Instant::now(), "keep_alive_while".to_owned());
        let watch = watch.requiring_writable(needs_writable::<Blocking, Self>(self));
        keep_alive::keep_alive_while(self, interval, watch, compute)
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
    /// ```no_run
    /// # use std::time::Duration;
    /// # use diesel::MysqlConnection;
    /// # use diesel_named_lock::{NamedLockError, NamedLockExt};
    /// # fn send_invoices() {}
    /// # fn run(conn: &mut MysqlConnection) -> Result<(), NamedLockError> {
    /// conn.with_named_lock("invoices", Duration::from_secs(5), |conn| {
    ///     // …
    ///     if conn.still_holds("invoices")? {
    ///         send_invoices();
    ///     }
    ///     Ok(())
    /// })
    /// # }
    /// ```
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
    ) -> Result<bool, NamedLockError> {
        Ok(ready(holds_lock_or_alias::<Blocking, Self>(self, &name.try_into().map_err(Into::into)?))?)
    }
}

impl<DB: NamedLockBackend, C: NamedLockConnection<DB>> NamedLockExt<DB> for C {}
