//! The ways to enter a section on a blocking connection.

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
    /// Acquires the lock on `conn`, runs `work` on it, releases the lock, and returns what `work` returned.
    ///
    /// Before this method returns, the server has confirmed the release, whether `work` returned `Ok` or `Err`,
    /// panicked, or left a transaction open (which is rolled back first). If the server can't confirm the release, the
    /// session is killed and the connection marked broken, so that a pool closes it. That frees the lock within
    /// milliseconds, but perhaps after this method has returned.
    ///
    /// If a statement has failed, Diesel's statement cache is
    /// [cleared](crate::docs::transactions#after-a-failed-statement), because that statement could hang when it is
    /// executed again.
    ///
    /// # What it does not promise
    ///
    /// * The lock dies with the session. A closure that does not touch the connection for long learns only at the end,
    ///   by [`NamedLockError::Lost`], that another session may have held the lock. Compute in
    ///   [`keep_alive_while`](crate::NamedLockExt::keep_alive_while).
    /// * It excludes only programs that acquire the same lock on the same server.
    /// * A transaction begun by raw SQL (`batch_execute("BEGIN")`, `SET autocommit = 0`) is invisible to Diesel, and so
    ///   to this crate. Commit it before the section ends.
    /// * If the closure releases the lock by hand and acquires it again, the lock was not held in between. Nothing
    ///   reports that.
    /// * The server keeps the timeout, and the release has none. In a network partition, this method returns when the
    ///   network recovers, or when the operating system closes the connection.
    /// * A host that vanishes without closing its connection keeps the lock until the server closes the session: after
    ///   `wait_timeout`, by default 8 hours. [`idle_limit`](Self::idle_limit) shortens it.
    /// * `process::exit` in the closure runs no clean-up. The lock is free when the process has ended.
    /// * If the closure swaps the connection and forgets it (`mem::forget`), the forgotten connection keeps the lock,
    ///   provided that the new connection is dead or talks to another server.
    ///
    /// ```no_run
    /// # use diesel::{MysqlConnection, prelude::*};
    /// # use diesel_named_lock::{NamedLock, NamedLockError};
    /// # fn reindex(conn: &mut MysqlConnection) -> Result<usize, NamedLockError> {
    /// let rows = NamedLock::new("search-index")?.run(conn, |conn| {
    ///     let rows = diesel::sql_query("UPDATE search_index SET fresh = 1").execute(conn)?;
    ///     Ok::<_, NamedLockError>(rows)
    /// })?;
    /// # Ok(rows)
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the error of `work`. It takes precedence over an error of the lock, which is then logged at `warn`.
    /// Otherwise returns any [`NamedLockError`], converted by `E::from`. Its documentation says for which variants the
    /// closure has run.
    pub fn run<C, T, E, F>(&self, conn: &mut C, work: F) -> Result<T, E>
    where
        C: AnyConnection,
        E: From<NamedLockError>,
        F: FnOnce(&mut C) -> Result<T, E>,
    {
        section::enter(conn, self)?.run_fallible(work).into_result()
    }

    /// Like [`run`](Self::run), for a connection inside a value of your own, such as an enum with
    /// `#[derive(MultiConnection)]`.
    ///
    /// The lock is held by the connection that `to_connection` finds in `outer`. `work` gets `outer`, so it can call
    /// your existing functions. The guide shows [a pooled enum with SQLite and
    /// MySQL](crate::docs::pools#a-connection-inside-an-enum-or-a-struct).
    ///
    /// ```no_run
    /// # use diesel::prelude::*;
    /// # use diesel_named_lock::NamedLock;
    /// struct Shop {
    ///     conn: MysqlConnection,
    /// }
    ///
    /// fn restock(shop: &mut Shop) -> QueryResult<usize> {
    ///     diesel::sql_query("UPDATE stock SET amount = 10").execute(&mut shop.conn)
    /// }
    ///
    /// fn restock_locked(shop: &mut Shop) -> QueryResult<usize> {
    ///     NamedLock::new("shop:stock")?.run_within(shop, |shop| &mut shop.conn, restock)
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the errors of [`run`](Self::run). `to_connection` is called several times. If it returns another
    /// connection after `work`, the error is [`ConnectionSwapped`](NamedLockError::ConnectionSwapped).
    ///
    /// # Panics
    ///
    /// A panic of `to_connection` is passed on. If it panics because `work` has moved the connection out of `outer`,
    /// that connection holds the lock until it is closed.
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

    /// Runs `work` if the lock is free. Does not wait, whatever the [`timeout`](Self::timeout): returns `Ok(None)` if
    /// another session holds the lock.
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
    /// Returns the errors of [`run`](Self::run), except [`NamedLockError::Timeout`].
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
    /// The guide says [why the order matters](crate::docs::transactions#why-the-order-matters).
    ///
    /// ```no_run
    /// # use diesel::{MysqlConnection, prelude::*};
    /// # use diesel_named_lock::{NamedLock, NamedLockError};
    /// # fn sell(conn: &mut MysqlConnection) -> Result<(), NamedLockError> {
    /// NamedLock::new("shop:stock")?.run_transaction(conn, |conn| {
    ///     diesel::sql_query("UPDATE stock SET amount = amount - 1").execute(conn)?;
    ///     diesel::sql_query("INSERT INTO sales VALUES (1)").execute(conn)?;
    ///     Ok(())
    /// })
    /// # }
    /// ```
    ///
    /// [`prepared_transaction`](Self::prepared_transaction) halves its round trips.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`run`](Self::run), and Diesel's own errors from `BEGIN` and `COMMIT`.
    ///
    /// [`Lost`](NamedLockError::Lost) comes **after a successful commit**, so a retry would write twice. See
    /// [what is written after an error](crate::docs::transactions#what-is-written-after-an-error).
    pub fn run_transaction<C, T, E, F>(&self, conn: &mut C, work: F) -> Result<T, E>
    where
        C: AnyConnection,
        E: From<NamedLockError> + From<diesel::result::Error>,
        F: FnOnce(&mut C) -> Result<T, E>,
    {
        self.run(conn, |conn| self.transaction(conn, work))
    }

    /// Makes [`run_transaction`](Self::run_transaction), also that of a pool, take four round trips instead of eight.
    ///
    /// Diesel's `BEGIN` and `COMMIT` take three round trips each, while the lock is held. With this option they are
    /// cached prepared statements. MySQL can't prepare `BEGIN`, so `COMMIT AND CHAIN NO RELEASE` begins the
    /// transaction. Savepoints, isolation levels, errors and Diesel's transaction events stay the same;
    /// `completion_type` does not apply to the commit.
    ///
    /// It is off by default, because query logs and proxies see no `BEGIN`, and a wrapper's own transaction manager is
    /// only called for a rollback. It has no effect on guards, in a test transaction, or on async connections, which
    /// take four round trips anyway.
    ///
    /// ```no_run
    /// # use diesel::prelude::*;
    /// # use diesel_named_lock::NamedLock;
    /// static STOCK: NamedLock = NamedLock::from_static("shop:stock").prepared_transaction();
    ///
    /// fn sell(conn: &mut MysqlConnection) -> QueryResult<usize> {
    ///     STOCK.run_transaction(conn, |conn| diesel::sql_query("UPDATE stock SET count = count - 1").execute(conn))
    /// }
    /// ```
    pub const fn prepared_transaction(mut self) -> Self {
        self.prepares_transaction = true;
        self
    }

    pub(crate) fn transaction<C: AnyConnection, T, E: From<diesel::result::Error>>(
        &self,
        conn: &mut C,
        work: impl FnOnce(&mut C) -> Result<T, E>,
    ) -> Result<T, E> {
        transaction(conn, self.prepares_transaction, work)
    }

    /// Runs a closure that may return any type. You get its value even if the lock was lost. Otherwise like
    /// [`run`](Self::run).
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
    /// Returns an error only if the closure has not run. [`Section::error`] has what went wrong later.
    pub fn section<C, T, F>(&self, conn: &mut C, work: F) -> Result<Section<T>, NamedLockError>
    where
        C: AnyConnection,
        F: FnOnce(&mut C) -> T,
    {
        Ok(section::enter(conn, self)?.run(work))
    }
}
