//! The errors of lock guards. Each error contains the connection or the guard, so that the caller gets it back.

use std::{error::Error, fmt, time::Duration};

use super::NamedLockError;

/// The error returned when a guard's lock could not be acquired or released. It contains the connection, so that the
/// caller gets the connection back.
///
/// Dropping this error drops the connection. `?` converts the error into a [`NamedLockError`] or a `Box<dyn Error>`.
/// For any other error type, use `.map_err(NamedLockError::from)?`.
pub struct GuardError<C> {
    /// The connection. It is either healthy, or marked as broken so that a pool closes it.
    pub conn: C,
    /// The reason why the lock could not be acquired or released.
    pub error: NamedLockError,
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

/// The error returned when a guard can't be kept alive. It contains the guard, so that the caller gets the guard back.
///
/// Dropping this error drops the guard, which releases the lock.
///
/// `?` converts the error into a `Box<dyn Error>`. The guard's connection is not `Sync`, so `?` doesn't work for an
/// error type that must be `Send` and `Sync`, such as `anyhow::Error`. In that case, write
/// `.map_err(|failed| anyhow!("{failed}"))?`.
#[derive(Debug, thiserror::Error)]
pub enum KeepAliveError<G> {
    /// The interval is zero, or so long that the server would kill the session for being idle.
    #[error("invalid interval {interval:?}: must be greater than zero{}", upper_bound(*.longest))]
    #[non_exhaustive]
    InvalidInterval {
        /// The unchanged guard.
        guard: Box<G>,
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
        /// The guard.
        guard: Box<G>,
        /// Diesel's error.
        r#source: diesel::result::Error,
    },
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
        *guard
    }
}
