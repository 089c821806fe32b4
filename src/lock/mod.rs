//! The public API for running a section: [`NamedLock`], the extension traits, guards and keep-alive pings.
//!
//! `crate::section` implements the protocol that acquires and releases locks. This module runs the user's closure
//! between those two steps, and makes sure that the locks are freed if the closure panics or its future is dropped.
//!
//! * This file defines [`NamedLock`], which stores the names and options of a lock. `NamedLock` turns the options into
//!   a `Request` for the protocol.
//! * `blocking` and `nonblocking` contain the methods that run a section, on blocking and on async connections. Each
//!   has an `ActiveSection` type, which represents a section that currently holds its locks. A method that takes a
//!   closure finishes the `ActiveSection` before it returns. A *guard* stores the `ActiveSection` together with its
//!   connection, so the user decides when the section ends.
//! * `watch` records the results of keep-alive pings, so that other code can check whether a lock was lost.
//! * `owned` lets a section own its connection instead of borrowing it.
//!
//! In this module, a *hook* is a Diesel `Instrumentation` that the application has installed on the connection. Diesel
//! calls the hook for each statement, so even the crate's own statements can panic.

#[cfg(feature = "blocking")]
pub(crate) mod blocking;
#[cfg(feature = "async")]
pub(crate) mod nonblocking;
pub(crate) mod owned;
pub(crate) mod watch;

use std::{sync::Arc, time::Duration};

use crate::{
    error::NamedLockError,
    name::{LockName, names::Names, slots::Slots},
    section::acquire::Request,
    time::Timeout,
    value_types::IdleLimit,
};

/// Describes a named lock, or a set of named locks, together with options such as the timeout.
///
/// Creating a `NamedLock` does not acquire anything. Methods such as [`run`](Self::run) acquire the lock for the
/// duration of one section. A `NamedLock` is cheap to clone, and any thread can use it on any connection.
///
/// ```no_run
/// use std::time::Duration;
///
/// use diesel::{MysqlConnection, prelude::*};
/// use diesel_named_lock::{NamedLock, NamedLockError};
/// # fn order_missing_items(_: &mut MysqlConnection) -> Result<(), NamedLockError> { todo!() }
///
/// static STOCK: NamedLock = NamedLock::from_static("shop:stock").timeout(Duration::from_secs(5));
///
/// fn restock(conn: &mut MysqlConnection) -> Result<(), NamedLockError> {
///     STOCK.run(conn, |conn| order_missing_items(conn))
/// }
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[must_use = "a `NamedLock` locks nothing until it is run"]
pub struct NamedLock {
    names: Names,
    /// The underlying locks of a permit or a shared lock. If this field is set, `names` contains only the name of the
    /// whole group of locks. That name is not itself a lock on the server.
    slots: Option<Arc<Slots>>,
    pub(crate) timeout: Timeout,
    pub(crate) reentrant: bool,
    pub(crate) allows_read_only: bool,
    pub(crate) idle_limit: Option<Duration>,
    prepares_transaction: bool,
    /// Whether the section begins a transaction as soon as it has its locks.
    begins_transaction: bool,
}

impl NamedLock {
    /// The default [`timeout`](Self::timeout): 10 seconds.
    pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

    /// Creates a lock with this name. `name` is a `&str`, `String`, [`LockName`] or `&LockName`.
    ///
    /// ```
    /// use diesel_named_lock::{LockName, NamedLock};
    ///
    /// let by_text = NamedLock::new("shop:stock")?;
    /// let by_name = NamedLock::new(LockName::scoped("shop", "stock")?)?;
    /// assert_eq!(by_text, by_name);
    /// # Ok::<_, diesel_named_lock::NamedLockError>(())
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`NamedLockError::InvalidName`] if the name is not valid. Never fails for a [`LockName`].
    pub fn new(name: impl TryInto<LockName, Error: Into<NamedLockError>>) -> Result<Self, NamedLockError> {
        Ok(Self::of(Names::One(name.try_into().map_err(Into::into)?)))
    }

    /// Creates a lock that can be stored in a `static`. In a `static`, the lock's name is checked at compile time. You
    /// can also set options in the initializer of the `static`.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use diesel_named_lock::NamedLock;
    ///
    /// static STOCK: NamedLock = NamedLock::from_static("shop:stock").timeout(Duration::from_secs(5));
    /// ```
    ///
    /// # Panics
    ///
    /// Panics if the name is not valid, as [`LockName::from_static`] does.
    pub const fn from_static(name: &'static str) -> Self {
        Self::of(Names::One(LockName::from_static(name)))
    }

    /// Creates a lock that consists of several named locks. A section holds either all of them or none.
    ///
    /// The locks are always acquired in the same global order, so two sections that use `all_of` can't deadlock with
    /// each other. A single timeout covers all of the locks. If one lock can't be acquired, the locks acquired so far
    /// are released. At the end of the section, the locks are released in reverse order. Duplicate names are ignored.
    ///
    /// Each batch of up to ten locks costs two round trips: one statement acquires the batch, and another releases it.
    /// If a lock is not free, a separate statement waits for that lock, and the next batch starts with the following
    /// lock.
    ///
    /// This method is meant for up to a few hundred names, because each lock takes the server longer when the session
    /// already holds more locks. After the first 100 names, the timeout can expire even if all remaining locks are free
    /// (this does not apply to a timeout of zero). Releasing the locks acquired so far then takes additional time.
    ///
    /// ```no_run
    /// # use diesel::{MysqlConnection, prelude::*};
    /// # use diesel_named_lock::{NamedLock, NamedLockError};
    /// # fn merge_accounts(_: &mut MysqlConnection, _: u32, _: u32) -> Result<(), NamedLockError> { todo!() }
    /// # fn transfer(conn: &mut MysqlConnection) -> Result<(), NamedLockError> {
    /// NamedLock::all_of(["account:7", "account:4"])?.run_transaction(conn, |conn| merge_accounts(conn, 7, 4))
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`NamedLockError::InvalidName`] if a name is not valid, if `names` is empty, or if two names differ only
    /// in letter case. Such a pair of names would be one lock on MySQL, but two locks on MariaDB.
    pub fn all_of(
        names: impl IntoIterator<Item = impl TryInto<LockName, Error: Into<NamedLockError>>>,
    ) -> Result<Self, NamedLockError> {
        let names =
            names.into_iter().map(TryInto::try_into).collect::<Result<Vec<LockName>, _>>().map_err(Into::into)?;
        Ok(Self::of(Names::in_locking_order(names)?))
    }

    const fn of(names: Names) -> Self {
        let timeout = Timeout::After(Self::DEFAULT_TIMEOUT);
        Self {
            names,
            slots: None,
            timeout,
            reentrant: false,
            begins_transaction: false,
            allows_read_only: false,
            idle_limit: None,
            prepares_transaction: false,
        }
    }

    /// Creates the `NamedLock` that represents a permit or a shared lock. A section that uses it acquires some or all
    /// of `slots`.
    pub(crate) fn of_slots(slots: Slots) -> Self {
        let names = Names::One(slots.family.clone());
        Self { slots: Some(slots.into()), ..Self::of(names) }
    }

    /// Sets how long a section waits for the lock. The section never times out earlier than this. It can time out later
    /// if the server or the network is slow, because the server measures the time.
    ///
    /// Defaults to [`DEFAULT_TIMEOUT`](Self::DEFAULT_TIMEOUT).
    ///
    /// With a timeout of zero, the section tries to acquire the lock once and does not wait. A timeout of more than 31
    /// years is the same as [`wait_forever`](Self::wait_forever).
    ///
    /// The time that the server waits is rounded up to a whole millisecond. A time above 49 days is rounded up to a
    /// whole second. If the wait takes several statements, each later statement waits only for the time that is left.
    ///
    /// MySQL's `max_execution_time` normally does not shorten the timeout. That limit can interrupt a wait whose
    /// timeout is a whole number of seconds, but the crate then sends a second statement that waits for the remaining
    /// time. That statement queues behind any sessions that have started to wait in the meantime. In rare cases, for
    /// example if `max_error_count` is 0, the section fails with [`NamedLockError::Interrupted`] instead.
    ///
    /// MariaDB's `max_statement_time` does interrupt a wait that lasts longer than that limit. The section then fails
    /// with [`NamedLockError::Interrupted`].
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use diesel_named_lock::NamedLock;
    /// let lock = NamedLock::new("shop:stock")?.timeout(Duration::from_millis(300));
    /// # Ok::<_, diesel_named_lock::NamedLockError>(())
    /// ```
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Timeout::After(timeout);
        self
    }

    /// Makes a section try to acquire the lock once, without waiting. If another session holds the lock, the section
    /// fails immediately with [`NamedLockError::Timeout`].
    ///
    /// ```no_run
    /// # use diesel::MysqlConnection;
    /// # use diesel_named_lock::{NamedLock, NamedLockError};
    /// # fn clean_up(_: &mut MysqlConnection) -> Result<(), NamedLockError> { Ok(()) }
    /// # fn run(conn: &mut MysqlConnection) -> Result<(), NamedLockError> {
    /// match NamedLock::new("clean-up")?.no_wait().run(conn, clean_up) {
    ///     Err(busy @ NamedLockError::Timeout { .. }) => println!("skipped: {busy}"),
    ///     outcome => outcome?,
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub const fn no_wait(self) -> Self {
        self.timeout(Duration::ZERO)
    }

    /// Makes a section wait for the lock without a timeout.
    ///
    /// The wait normally ends when the lock is granted. It can also end with an error, for example because of a
    /// deadlock that the server detects, a `KILL`, a lost connection, or the session's time limit for statements. If
    /// that time limit expires, the section fails with [`NamedLockError::Interrupted`]. On MariaDB, that limit is
    /// `max_statement_time`. On MySQL, it is `max_execution_time`, which normally does not end the wait before 49 days
    /// have passed.
    ///
    /// In a [`NamedLockPool`](crate::pool::NamedLockPool), the wait also ends if the checkout of a connection fails
    /// ([`NamedLockError::NoConnection`]), or if the blocking pool finds a deadlock in its queue.
    ///
    /// ```
    /// # use diesel_named_lock::NamedLock;
    /// let lock = NamedLock::new("shop:stock")?.wait_forever();
    /// # Ok::<_, diesel_named_lock::NamedLockError>(())
    /// ```
    pub const fn wait_forever(mut self) -> Self {
        self.timeout = Timeout::Never;
        self
    }

    /// Allows a section to run inside another section that holds the same lock on the same connection. Without this
    /// option, the inner section fails with [`NamedLockError::AlreadyHeld`].
    ///
    /// The inner section runs under the outer section's lock, so it neither waits for the lock nor releases it. When
    /// the inner section ends, it checks that the lock is still held. A section behaves in the same way if you have
    /// acquired the lock on this session with your own `GET_LOCK` statement. The lock then stays held after the
    /// section.
    ///
    /// A re-entrant section may also start inside a transaction, provided that the session already holds all of the
    /// section's locks. The section neither commits nor rolls back that transaction. If you start the section with
    /// [`run_transaction`](Self::run_transaction), the closure runs inside a savepoint. That needs a transaction that
    /// Diesel has begun, so `run_transaction` returns [`NamedLockError::OpenTransaction`] inside one from raw SQL.
    ///
    /// The section's own statements, before or after the closure, may find that Galera has [aborted that
    /// transaction](crate::docs::servers_and_proxies#aborted-transactions). The section then returns
    /// [`NamedLockError::Database`]. Where it can't, for example because it returns the closure's error instead, it
    /// kills the session.
    ///
    /// This option costs one extra round trip, to check whether the session already holds the lock. If the section has
    /// several locks, they are checked and acquired one at a time. Outside Diesel's transactions, `run_transaction`
    /// takes another round trip to look for a transaction from raw SQL.
    ///
    /// ```no_run
    /// # use diesel::MysqlConnection;
    /// # use diesel_named_lock::{NamedLock, NamedLockError};
    /// // Alone, or as a part of a larger section over the same lock.
    /// fn restock(conn: &mut MysqlConnection) -> Result<(), NamedLockError> {
    ///     NamedLock::new("shop:stock")?.reentrant().run(conn, |conn| {
    ///         // …
    ///         Ok(())
    ///     })
    /// }
    /// ```
    pub const fn reentrant(mut self) -> Self {
        self.reentrant = true;
        self
    }

    /// Allows a section to lock on a read-only server, such as a replica. Without this option, the section fails there
    /// with [`NamedLockError::ReadOnly`], and its pings and `still_holds` report a loss if the server becomes
    /// read-only later.
    ///
    /// Each server has its own named locks, so a lock on a replica excludes only the sessions of that replica. Use this
    /// option only if all users of the lock connect to the same server, whichever server is the primary.
    ///
    /// In a [`NamedLockPool`](crate::pool::NamedLockPool), a section with this option is excluded from hand-offs.
    ///
    /// ```
    /// # use diesel_named_lock::NamedLock;
    /// // One report at a time on each replica.
    /// static REPORT: NamedLock = NamedLock::from_static("shop:report").allow_read_only();
    /// ```
    pub const fn allow_read_only(mut self) -> Self {
        self.allows_read_only = true;
        self
    }

    /// Sets how long the session may be idle during the section before the server closes the session and frees its
    /// locks.
    ///
    /// By default there is no idle limit, so the session's own timeouts apply. An idle limit never raises them.
    ///
    /// The idle limit bounds how long a host's locks stay held after a power failure or a network failure on that host.
    /// It also bounds how long a batch of statements can hang after `KILL QUERY` has interrupted the batch.
    ///
    /// **A healthy closure also loses its lock if it sends no statement for this long.** See
    /// [The idle limit](crate::docs::guards#the-idle-limit) for how to prevent that.
    ///
    /// The crate shortens the session's timeouts before it acquires the lock, and restores them after the release. If
    /// the timeouts can't be restored, the crate kills the session.
    ///
    /// The limit must be between 1 second and 365 days, and is rounded down to whole seconds. If it is outside that
    /// range, running the section fails with [`NamedLockError::InvalidIdleLimit`], before any I/O.
    ///
    /// This option costs three extra round trips. In a [`NamedLockPool`](crate::pool::NamedLockPool), a section with an
    /// idle limit is excluded from hand-offs, which pass a held lock directly from one section to the next.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use diesel::{MysqlConnection, prelude::*};
    /// # use diesel_named_lock::{NamedLock, NamedLockExt};
    /// # fn render_all() -> String { String::new() }
    /// # fn run(conn: &mut MysqlConnection) -> Result<(), Box<dyn std::error::Error>> {
    /// let limit = Duration::from_mins(1);
    /// NamedLock::new("site")?.idle_limit(limit).run(conn, |conn| {
    ///     let site = conn.keep_alive_while(limit / 3, |_| render_all());
    ///     // …
    ///     Ok(())
    /// })
    /// # }
    /// ```
    pub const fn idle_limit(mut self, limit: Duration) -> Self {
        self.idle_limit = Some(limit);
        self
    }

    /// Returns the lock names without duplicates, in the order in which they are acquired.
    ///
    /// ```
    /// # use diesel_named_lock::{LockName, NamedLock};
    /// let lock = NamedLock::all_of(["b", "a", "b"])?;
    /// assert_eq!(lock.names(), [LockName::new("a")?, LockName::new("b")?]);
    /// # Ok::<_, diesel_named_lock::NamedLockError>(())
    /// ```
    #[must_use]
    pub fn names(&self) -> &[LockName] {
        self.names.as_slice()
    }

    pub(crate) fn locks(&self) -> &Names {
        &self.names
    }

    pub(crate) fn slots(&self) -> Option<&Slots> {
        self.slots.as_deref()
    }

    fn for_transaction(&self) -> Self {
        Self { begins_transaction: true, ..self.clone() }
    }

    /// Validates the options and turns them into a request to acquire the lock. The timeout starts with this call.
    pub(crate) fn request(&self) -> Result<Request, NamedLockError> {
        let Self { timeout, reentrant, allows_read_only, begins_transaction, .. } = *self;
        let idle_limit = self.idle_limit.map(IdleLimit::new).transpose()?;
        let slots = self.slots.clone();
        Ok(Request {
            name: self.names.first().clone(),
            deadline: timeout.start(),
            first_wait: timeout,
            reentrant,
            allows_read_only,
            begins_transaction,
            is_for_pool: false,
            idle_limit,
            slots,
        })
    }
}
