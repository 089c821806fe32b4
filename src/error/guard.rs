//! The errors of lock guards. Each error contains the connection or the guard, so that the caller gets it back.

use std::{
    error::Error,
    fmt,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use super::NamedLockError;

/// The error returned when a guard's lock could not be acquired or released. It contains the connection, so that the
/// caller gets the connection back.
///
/// Dropping this error drops the connection. The error is `Send` and `Sync` if the connection is `Send`, so `?`
/// converts it into an `anyhow::Error`, as well as into a [`NamedLockError`].
pub struct GuardError<C> {
    /// The mutex is never locked. It only makes the error `Sync`, which a connection is not.
    conn: Mutex<C>,
    /// The reason why the lock could not be acquired or released.
    pub error: NamedLockError,
}

impl<C> GuardError<C> {
    pub(crate) fn new(conn: C, error: NamedLockError) -> Self {
        Self { conn: Mutex::new(conn), error }
    }

    /// Returns the connection and the reason for the failure. The connection is either healthy, or marked as broken so
    /// that a pool closes it.
    ///
    /// ```no_run
    /// # fn run(lock: diesel_named_lock::NamedLock, conn: diesel::MysqlConnection) {
    /// if let Err(failed) = lock.acquire(conn) {
    ///     let (conn, error) = failed.into_parts();
    /// }
    /// # }
    /// ```
    #[must_use]
    pub fn into_parts(self) -> (C, NamedLockError) {
        (self.conn.into_inner().unwrap_or_else(PoisonError::into_inner), self.error)
    }
}

impl<C> From<GuardError<C>> for NamedLockError {
    fn from(failed: GuardError<C>) -> Self {
        failed.error
    }
}

impl<C> fmt::Debug for GuardError<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GuardError").field("error", &self.error).finish_non_exhaustive()
    }
}

impl<C> fmt::Display for GuardError<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.error.fmt(f)
    }
}

impl<C> Error for GuardError<C> {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.error.source()
    }
}

/// The error returned when a guard can't be kept alive. It contains the guard, which
/// [`into_guard`](Self::into_guard) returns.
///
/// Dropping this error drops the guard, which releases the lock.
///
/// The error is `Send` and `Sync` if the guard is `Send`, so `?` converts it into an `anyhow::Error`.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KeepAliveError<G> {
    /// The interval is zero, or so long that the server would kill the session for being idle.
    #[error("invalid interval {interval:?}: must be greater than zero{}", upper_bound(*.longest))]
    #[non_exhaustive]
    InvalidInterval {
        #[doc(hidden)]
        guard: ReturnedGuard<G>,
        /// The interval that was refused.
        interval: Duration,
        /// The session's `wait_timeout`. A valid interval is shorter than this limit. `None` if the server was not
        /// queried.
        longest: Option<Duration>,
    },
    /// The query for the session's `wait_timeout` failed. The lock is probably lost, unless the error is a
    /// `SerializationFailure`, which means that Galera has [aborted the open
    /// transaction](crate::docs::servers_and_proxies#aborted-transactions).
    #[error("`wait_timeout` of the session can't be read: {source}")]
    #[non_exhaustive]
    Database {
        #[doc(hidden)]
        guard: ReturnedGuard<G>,
        /// Diesel's error.
        r#source: diesel::result::Error,
    },
}

/// The guard inside a [`KeepAliveError`]. The fields of a variant are always public, so this type, which the crate does
/// not export, hides how the guard is stored. The mutex is never locked, and only makes the error `Sync`.
#[derive(Debug)]
pub struct ReturnedGuard<G>(Box<Mutex<G>>);

impl<G> ReturnedGuard<G> {
    pub(crate) fn new(guard: G) -> Self {
        Self(Box::new(Mutex::new(guard)))
    }
}

/// Formats the part of the `InvalidInterval` message that states the upper limit, if the limit is known.
fn upper_bound(longest: Option<Duration>) -> String {
    longest.map_or_else(String::new, |longest| format!(" and less than {longest:?}, the session's `wait_timeout`"))
}

impl<G> KeepAliveError<G> {
    /// Returns the guard. Its lock is still held, unless the session is gone.
    #[must_use]
    pub fn into_guard(self) -> G {
        let (Self::InvalidInterval { guard, .. } | Self::Database { guard, .. }) = self;
        guard.0.into_inner().unwrap_or_else(PoisonError::into_inner)
    }
}
