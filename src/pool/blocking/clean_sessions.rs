//! An r2d2 manager that cleans up the locks and transactions that raw SQL has left in pooled connections.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::OnceLock,
};

use diesel::r2d2::ManageConnection;
use log::warn;

use crate::{
    driver::{
        blocking::{Blocking, ready},
        connection::AnyConnection,
        proxysql,
        retry::query_with_retry,
        transaction_manager::TransactionStatus,
    },
    section::{clean::clean_session, log_line::TARGET},
    statement::{leftovers::Leftovers, transaction::ReadAutocommit},
};

/// An r2d2 manager that cleans each connection when it returns to the pool. The manager releases leftover named locks,
/// and rolls back transactions begun by raw SQL.
///
/// This crate's sections clean up after themselves. But your application may leave a lock or a transaction behind
/// through its own `GET_LOCK`, through `batch_execute("BEGIN")`, or by catching a panic. r2d2 checks only the state
/// that Diesel tracks, so the next checkout may get a connection that still has another caller's lock and transaction.
///
/// With this manager, each check-in releases all locks of the session and rolls back any open transaction. If there was
/// anything to clean up, the manager logs a message at level `warn`, with the connection's id. If the cleanup fails,
/// the pool closes the connection. Closing the connection also frees the locks and rolls back the transaction.
///
/// `CleanSessions` can wrap the manager of any Diesel connection to MySQL (5.7.20 or later) or MariaDB (10.5.2 or
/// later). Older servers lack `RELEASE_ALL_LOCKS`, so the cleanup would always fail and every connection would be
/// closed.
///
/// ```no_run
/// use std::time::Duration;
///
/// use diesel::{MysqlConnection, prelude::*, r2d2::{ConnectionManager, Pool}};
/// use diesel_named_lock::{NamedLockError, NamedLockExt, pool::CleanSessions};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let manager = ConnectionManager::<MysqlConnection>::new("mysql://app@127.0.0.1/shop");
/// let pool = Pool::new(CleanSessions::new(manager))?;
///
/// // Never released by hand. It is free once the connection is back in the pool.
/// diesel::sql_query("DO GET_LOCK('legacy', 10)").execute(&mut pool.get()?)?;
///
/// pool.get()?.with_named_lock("legacy", Duration::from_secs(1), |_| Ok::<_, NamedLockError>(()))?;
/// # Ok(())
/// # }
/// ```
///
/// # Autocommit
///
/// Raw SQL, such as a seed file or a dump, may leave `autocommit = 0` set. Later writes outside a transaction would
/// then stay uncommitted, and be rolled back at check-in. So if a connection returns with autocommit off, the manager
/// cleans it, logs a warning, and has the pool close it. What to do about that warning depends on its cause:
///
/// * **A dump or a seed file.** Load it [on a connection outside the pool](crate::docs::pools#state-left-by-raw-sql),
///   and then close that connection. A failed dump may leave tables locked and foreign key checks off. So don't just
///   switch autocommit back on, or the pool keeps the session in that state.
/// * **Your code switches autocommit off to begin a transaction.** Use Diesel's `transaction` instead. If that code
///   takes a lock, use [`with_named_lock_transaction`], which commits before it releases the lock.
/// * **A customizer or `init_connect` switches autocommit off for the whole pool.** Build the pool again with
///   `test_on_check_out(true)`, which is r2d2's default. Run that pool's sections with [`with_named_lock_transaction`].
///   Otherwise a section can read the snapshot of an earlier `SELECT`, and lose updates.
///
/// A pool that hands out its connections [with autocommit
/// off](crate::docs::servers_and_proxies#sessions-without-autocommit) keeps them. The manager reads the pool's setting
/// once, when r2d2 first tests a connection at checkout, so build a new pool if you change that setting. With
/// `test_on_check_out(false)`, or if the read fails, the manager uses the server's global setting instead. So keep the
/// checkout test on if a customizer or `init_connect` sets autocommit.
///
/// With `min_idle(Some(0))`, r2d2 does not replace a connection that it closes at check-in, so a checkout that is
/// already waiting can time out. Keep the default of `min_idle`, or set it to at least 1.
///
/// # What it costs
///
/// Each check-in costs one round trip on MariaDB. It costs two on MySQL, which has no variable that shows whether a
/// transaction is open. The thread that drops the connection waits for these round trips. The round trips are skipped
/// if Diesel reports the connection as broken or the thread is panicking, because the pool then closes the connection
/// anyway. Each new connection costs three more round trips, and the pool's first checkout test costs two more.
///
/// # What it does not promise
///
/// * The log shows how many locks were released but not their names, because the server reports only a count. A lock
///   that was acquired twice counts twice.
/// * A connection is cleaned only when it returns to the pool. The connection never returns if you pass it to
///   `mem::forget`, or if the thread that uses it hangs. A hand-off within a [`NamedLockPool`](super::NamedLockPool)
///   does not return the connection to the pool either.
/// * All other session state remains: variables, temporary tables, `LOCK TABLES`, `FLUSH TABLES WITH READ LOCK` and
///   backup locks. The [guide on pools](crate::docs::pools) explains how to clear such state.
/// * The manager does not make [`completion_type = CHAIN`](crate::docs::servers_and_proxies#server-settings) safe.
/// * Diesel's test transactions (`TestCustomizer`) are kept open, even with autocommit off. A transaction that raw SQL
///   begins inside a test transaction is not detected.
///
/// [`with_named_lock_transaction`]: crate::NamedLockExt::with_named_lock_transaction
#[derive(Debug, Clone)]
pub struct CleanSessions<M> {
    manager: M,
    /// Whether the pool hands out its connections with autocommit on. The first checkout test sets this, to `None` if
    /// the query fails.
    pool_autocommit: OnceLock<Option<bool>>,
}

impl<M> CleanSessions<M> {
    /// Wraps `manager`, to clean each connection that returns to the pool.
    pub fn new(manager: M) -> Self {
        Self { manager, pool_autocommit: OnceLock::new() }
    }
}

impl<M> ManageConnection for CleanSessions<M>
where
    M: ManageConnection,
    M::Connection: AnyConnection,
{
    type Connection = M::Connection;
    type Error = M::Error;

    fn connect(&self) -> Result<Self::Connection, Self::Error> {
        let mut conn = self.manager.connect()?;
        // On MySQL, the cleanup sends a prepared `SET`. A new connection has no transaction that could be aborted.
        let _ = proxysql::keep_batches_working(&mut conn);
        Ok(conn)
    }

    fn is_valid(&self, conn: &mut Self::Connection) -> Result<(), Self::Error> {
        self.manager.is_valid(conn)?;
        // r2d2 runs the first test after the customizer and before any user, so the session has the pool's own setting.
        // A later test could see a leaked setting, which is why a failure is stored too. Don't use `get_or_init`,
        // because a query that hangs would then block the checkouts of all other connections.
        if self.pool_autocommit.get().is_none() {
            let _ = self.pool_autocommit.set(read_autocommit(conn));
        }
        Ok(())
    }

    /// Cleans the session, and returns whether the pool must close the connection. r2d2 calls this method at check-in.
    fn has_broken(&self, conn: &mut Self::Connection) -> bool {
        let pool_autocommit = self.pool_autocommit.get().copied().flatten();
        self.manager.has_broken(conn) || catch_hook_panic(|| try_clean(conn, pool_autocommit)) != Some(true)
    }
}

/// Calls `send`, and returns `None` if it panics.
///
/// Each statement runs the application's `Instrumentation`, which may panic. If that panic reached r2d2, the pool would
/// lose the connection's place, and permanently have one connection fewer.
fn catch_hook_panic<T>(send: impl FnOnce() -> T) -> Option<T> {
    catch_unwind(AssertUnwindSafe(send)).ok()
}

/// Returns whether the session has autocommit on, or `None` if the query fails.
fn read_autocommit<C: AnyConnection>(conn: &mut C) -> Option<bool> {
    catch_hook_panic(|| ready(query_with_retry::<Blocking, C, _>(conn, &ReadAutocommit)))?.ok()
}

/// Releases the session's locks and rolls back its transaction. Returns whether the connection can be reused.
fn try_clean<C: AnyConnection>(conn: &mut C, pool_autocommit: Option<bool>) -> bool {
    if !matches!(Blocking::depth(conn), Ok(0)) {
        // Diesel believes that a transaction is open, or can't tell. Discard the connection. If we rolled back with raw
        // SQL instead, Diesel would continue with a transaction that no longer exists.
        return false;
    }
    let keep_transaction = Blocking::is_in_test_transaction(conn);
    let cleaned = ready(clean_session::<Blocking, C>(conn, keep_transaction));
    let (Leftovers { session, locks, autocommit, .. }, transaction) = match cleaned {
        Ok(cleaned) => cleaned,
        Err(error) => {
            warn!(target: TARGET, "the pool closes a connection whose session could not be cleaned: {error}");
            return false;
        }
    };
    let (connection, transactions) = (session.get(), u8::from(transaction));
    if locks > 0 || transaction {
        warn!(
            target: TARGET, connection, locks, transactions;
            "cleaned pooled connection {connection}, in which raw SQL had left {locks} named lock(s), {transactions} transaction(s)"
        );
    }
    // Close the connection instead of switching autocommit on. If we are wrong about the pool's setting, switching it
    // on could commit half of a later user's transaction.
    if !autocommit.session && pool_autocommit.unwrap_or(autocommit.global) && !keep_transaction {
        warn!(
            target: TARGET, connection;
            "the pool closes connection {connection}, which came back with autocommit off and could lose later writes; \
             see \"Autocommit\" in the API documentation of `CleanSessions`"
        );
        return false;
    }
    true
}
