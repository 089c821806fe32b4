//! Sections on blocking connections.
//!
//! This file defines the methods of [`NamedLock`] that run a closure, and `ext` adds shortcuts for those methods to the
//! connection itself. All of these methods use the `section` module, which acquires the locks and returns an
//! `ActiveSection`. The locks are released when the caller finishes the `ActiveSection`, or when the `ActiveSection` is
//! dropped during a panic.
//!
//! `guard` wraps an `ActiveSection` that owns its connection. `keep_alive` pings a session from a separate thread.
//! `transaction` runs a transaction inside a section, and recovers from a failed `COMMIT` or `ROLLBACK`.

pub(crate) mod ext;
pub(crate) mod guard;
pub(crate) mod keep_alive;
pub(crate) mod section;
pub(crate) mod transaction;

use self::transaction::transaction;
use super::NamedLock;
use crate::{
    driver::{access::Within, connection::AnyConnection},
    error::NamedLockError,
    section::outcome::{Section, if_free},
};

impl NamedLock {
    /// Acquires the lock on `conn`, runs `work` on that connection, releases the lock, and returns what `work`
    /// returned.
    ///
    /// This method waits until the server has confirmed the release, whether `work` returned `Ok`, returned `Err` or
    /// panicked. If `work` left open a transaction that Diesel began, the transaction is rolled back before the
    /// release.
    ///
    /// If the server does not confirm the release, the crate kills the session and marks the connection as broken, so
    /// that a pool closes the connection. Killing the session frees the lock within milliseconds, but possibly after
    /// this method has returned. [In some cases](NamedLockError::Lost), such as a network partition, the lock stays
    /// held for longer.
    ///
    /// If a statement has failed during the section, the crate
    /// [clears Diesel's statement cache](crate::docs::transactions#after-a-failed-statement), because the cached
    /// statement could hang the next time it is executed. If the connection has your own, unwrapped `Instrumentation`,
    /// the crate can't see which queries fail, and clears the cache only if `work` returns `Err`. If `work` handles
    /// a failed query on such a connection, [clear the cache
    /// yourself](crate::docs::transactions#with-your-own-instrumentation).
    ///
    /// # What it does not promise
    ///
    /// * The server frees the lock if the session ends, and another session may then acquire it. A closure that leaves
    ///   the connection unused for a long time does not notice that the lock was lost. The loss is reported only by its
    ///   next statement, or at the end of the section. Run long computations inside
    ///   [`keep_alive_while`](crate::NamedLockExt::keep_alive_while).
    /// * Data that you read before the section, or from a replica, may be stale. Read what you check inside `work`, on
    ///   the connection that `work` receives.
    /// * The lock keeps another program out only if that program acquires the same lock on the same server.
    /// * If the closure releases the lock with its own SQL and then acquires it again, the crate does not report that
    ///   the lock was free in between.
    /// * The timeout is enforced by the server, and the release has no timeout. During a network partition, this method
    ///   therefore blocks until the network recovers or the operating system closes the connection.
    /// * If a host disappears without closing its connection, the lock stays held until the server closes the idle
    ///   session. The server does so after `wait_timeout`, which is 8 hours by default. Use
    ///   [`idle_limit`](Self::idle_limit) to shorten that time.
    /// * If the closure calls `process::exit`, no clean-up runs. The server frees the lock once the process has ended.
    /// * If the closure replaces the connection and leaks the old one with `mem::forget`, the old connection may keep
    ///   the lock. This happens if the new connection is dead or is connected to a different server.
    ///
    /// ```no_run
    /// # use diesel::{MysqlConnection, prelude::*};
    /// # use diesel_named_lock::{NamedLock, NamedLockError};
    /// # fn rebuild_index(_: &mut MysqlConnection) -> Result<usize, NamedLockError> { todo!() }
    /// # fn reindex(conn: &mut MysqlConnection) -> Result<usize, NamedLockError> {
    /// let rows = NamedLock::new("search-index")?.run(conn, |conn| rebuild_index(conn))?;
    /// # Ok(rows)
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// If `work` returns an error, this method returns that error. If there was also a lock error, such as `Lost`, the
    /// lock error is logged at level `warn`.
    ///
    /// If `work` does not return an error, this method can return any [`NamedLockError`], converted with `E::from`. The
    /// documentation of `NamedLockError` says for each variant whether the closure has run.
    pub fn run<C, T, E, F>(&self, conn: &mut C, work: F) -> Result<T, E>
    where
        C: AnyConnection,
        E: From<NamedLockError>,
        F: FnOnce(&mut C) -> Result<T, E>,
    {
        section::enter(conn, self)?.run_fallible(work).into_result()
    }

    /// Runs a section like [`run`](Self::run), on a connection that is wrapped in your own type, such as an enum with
    /// `#[derive(MultiConnection)]`.
    ///
    /// `to_connection` must return the connection inside `outer`, and the lock is acquired on that connection. `work`
    /// receives `outer` itself, so it can call your existing functions. The guide has an example of
    /// [a pooled enum with SQLite and MySQL](crate::docs::pools#a-connection-inside-an-enum-or-a-struct).
    ///
    /// ```no_run
    /// # use diesel::prelude::*;
    /// # use diesel_named_lock::NamedLock;
    /// # fn restock(_: &mut Shop) -> QueryResult<usize> { todo!() }
    /// struct Shop {
    ///     conn: MysqlConnection,
    /// }
    ///
    /// fn restock_locked(shop: &mut Shop) -> QueryResult<usize> {
    ///     NamedLock::new("shop:stock")?.run_within(shop, |shop| &mut shop.conn, restock)
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`run`](Self::run). `to_connection` is called several times. If it returns a
    /// different connection after `work` has run, this method returns
    /// [`ConnectionSwapped`](NamedLockError::ConnectionSwapped).
    ///
    /// # Panics
    ///
    /// Panics if `to_connection` panics. One possible cause is that `work` has moved the connection out of `outer`. In
    /// that case, the moved connection keeps the lock until it is closed.
    pub fn run_within<O, C, T, E, G, F>(&self, outer: &mut O, to_connection: G, work: F) -> Result<T, E>
    where
        O: ?Sized,
        C: AnyConnection,
        E: From<NamedLockError>,
        G: FnMut(&mut O) -> &mut C,
        F: FnOnce(&mut O) -> Result<T, E>,
    {
        section::enter(Within { outer, to_connection }, self)?.run_fallible(work).into_result()
    }

    /// Runs `work` if the lock is free, and returns `Ok(None)` if another session holds the lock. This method never
    /// waits for the lock, regardless of the [`timeout`](Self::timeout).
    ///
    /// ```no_run
    /// # use diesel::MysqlConnection;
    /// # use diesel_named_lock::{NamedLockError, permits::Permits};
    /// # fn render(_: &mut MysqlConnection) -> Result<u32, NamedLockError> { Ok(1) }
    /// # fn run(conn: &mut MysqlConnection) -> Result<(), NamedLockError> {
    /// match Permits::new("renderers", 3)?.permit().try_run(conn, render)? {
    ///     Some(pages) => println!("{pages} pages"),
    ///     None => println!("three are rendering already"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`run`](Self::run), except for [`NamedLockError::Timeout`].
    pub fn try_run<C, T, E, F>(&self, conn: &mut C, work: F) -> Result<Option<T>, E>
    where
        C: AnyConnection,
        E: From<NamedLockError>,
        F: FnOnce(&mut C) -> Result<T, E>,
    {
        let lock = self.clone().no_wait();
        let active = section::begin(conn, lock.locks().clone(), lock.request()?).map_err(|(_, error)| error);
        if_free(active.map(|active| active.run_fallible(work)))
    }

    /// Acquires the lock, begins a transaction, runs `work`, commits, and releases the lock, in this order.
    ///
    /// The guide explains [why the order matters](crate::docs::transactions#why-the-order-matters).
    ///
    /// ```no_run
    /// # use diesel::{MysqlConnection, prelude::*};
    /// # use diesel_named_lock::{NamedLock, NamedLockError};
    /// # fn check_stock(_: &mut MysqlConnection) -> Result<(), NamedLockError> { todo!() }
    /// # fn record_sale(_: &mut MysqlConnection) -> Result<(), NamedLockError> { todo!() }
    /// # fn sell(conn: &mut MysqlConnection) -> Result<(), NamedLockError> {
    /// NamedLock::new("shop:stock")?.run_transaction(conn, |conn| {
    ///     check_stock(conn)?;
    ///     record_sale(conn)
    /// })
    /// # }
    /// ```
    ///
    /// To halve the number of round trips that this method takes, use
    /// [`prepared_transaction`](Self::prepared_transaction).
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
    pub fn run_transaction<C, T, E, F>(&self, conn: &mut C, work: F) -> Result<T, E>
    where
        C: AnyConnection,
        E: From<NamedLockError> + From<diesel::result::Error>,
        F: FnOnce(&mut C) -> Result<T, E>,
    {
        self.for_transaction().run(conn, |conn| self.transaction(conn, work))
    }

    /// Makes [`run_transaction`](Self::run_transaction) take four round trips instead of eight. The option also applies
    /// when you run the lock with `NamedLockPool::run_transaction`.
    ///
    /// Diesel's `BEGIN` and `COMMIT` take three round trips each, during which the lock is held. With this option, the
    /// crate begins and commits the transaction with cached prepared statements instead. MySQL can't prepare `BEGIN`,
    /// so the crate begins the transaction with `COMMIT AND CHAIN NO RELEASE`.
    ///
    /// Savepoints, isolation levels, errors and Diesel's transaction events work as they do without this option.
    /// However, the server's `completion_type` setting does not apply to the commit.
    ///
    /// The option is off by default, because it has two drawbacks. First, query logs and proxies see no `BEGIN`
    /// statement. Second, if a connection wrapper has its own transaction manager, that manager is called only for a
    /// rollback.
    ///
    /// The option has no effect on guards or inside a test transaction. It also has no effect on async connections,
    /// which already take only four round trips.
    ///
    /// ```no_run
    /// # use diesel::prelude::*;
    /// # use diesel_named_lock::NamedLock;
    /// # fn sell_if_in_stock(_: &mut MysqlConnection) -> QueryResult<usize> { todo!() }
    /// static STOCK: NamedLock = NamedLock::from_static("shop:stock").prepared_transaction();
    ///
    /// fn sell(conn: &mut MysqlConnection) -> QueryResult<usize> {
    ///     STOCK.run_transaction(conn, |conn| sell_if_in_stock(conn))
    /// }
    /// ```
    pub const fn prepared_transaction(mut self) -> Self {
        self.prepares_transaction = true;
        self
    }

    /// Runs `work` in a transaction, using prepared statements if `prepared_transaction` is set. Does not acquire the
    /// lock.
    pub(crate) fn transaction<C: AnyConnection, T, E: From<diesel::result::Error>>(
        &self,
        conn: &mut C,
        work: impl FnOnce(&mut C) -> Result<T, E>,
    ) -> Result<T, E> {
        transaction(conn, self.locks().first(), self.prepares_transaction, work)
    }

    /// Runs a section like [`run`](Self::run), but with a closure that may return any type. The returned [`Section`]
    /// contains the closure's value even if the lock was lost.
    ///
    /// This method can't tell whether the closure has failed. So if the closure switches autocommit off, the section
    /// switches it on again whatever the closure returns, unless the connection has [your own, unwrapped
    /// `Instrumentation`](crate::docs::transactions#with-your-own-instrumentation).
    ///
    /// ```no_run
    /// # use diesel::MysqlConnection;
    /// # use diesel_named_lock::{NamedLock, NamedLockError};
    /// # fn print_all_invoices(_: &mut MysqlConnection) -> u32 { 0 }
    /// # fn run(conn: &mut MysqlConnection) -> Result<(), NamedLockError> {
    /// let section = NamedLock::new("invoices")?.section(conn, |conn| print_all_invoices(conn))?;
    /// println!("{} printed, after {:?}", section.value, section.waited);
    /// if let Some(NamedLockError::Lost { .. }) = section.error {
    ///     eprintln!("look for invoices that were printed twice");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns an error only if the closure has not run. An error that occurs after the closure has started is reported
    /// in [`Section::error`].
    pub fn section<C, T, F>(&self, conn: &mut C, work: F) -> Result<Section<T>, NamedLockError>
    where
        C: AnyConnection,
        F: FnOnce(&mut C) -> T,
    {
        let mut active = section::enter(conn, self)?;
        active.tracker().always_restore_autocommit();
        Ok(active.run(work))
    }
}
