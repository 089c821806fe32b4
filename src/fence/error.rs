//! The error of fencing tokens.

use super::FencingToken;
use crate::{
    error::{NamedLockError, recover},
    guide::Guide,
    name::LockName,
};

type Diesel = diesel::result::Error;

/// The error that is returned when a fencing token can't be issued or fails its check.
///
/// You can use `FenceError` as the error type of a closure that calls [`next_token`](super::next_token), or of a
/// transaction that calls [`check`](super::check), because `?` converts Diesel's errors into it. Like a
/// [`NamedLockError`], it can also be wrapped in Diesel's error and recovered from there.
///
/// ```
/// use diesel_named_lock::fence::FenceError;
///
/// fn must_stop(error: &FenceError) -> bool {
///     matches!(error, FenceError::Stale { .. } | FenceError::Unknown { .. })
/// }
/// ```
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FenceError {
    /// An error of the lock or of its name.
    #[error(transparent)]
    Lock(#[from] NamedLockError),

    /// The table `named_lock_fences` does not exist in the current database, the account may not use it, or the
    /// connection has no current database. If the table was dropped, [repair
    /// it](crate::docs::fencing#repairing-the-table-of-tokens), because a new table would repeat old tokens.
    #[error(
        "no fencing token for named lock `{name}`: the current database has no table `named_lock_fences` that this account \
         may write to: {source}; check the database and the grant `SELECT, INSERT, UPDATE ON named_lock_fences`; on \
         first use, run `migration::MIGRATIONS` (feature `migrations`) or the table's `up.sql`; recreating a dropped \
         table repeats old tokens; see {}",
        Guide("fencing.md#repairing-the-table-of-tokens"),
        name = .name.escaped()
    )]
    #[non_exhaustive]
    NoTable {
        /// The lock.
        name: LockName,
        /// The server's error.
        r#source: Diesel,
    },

    /// The lock is held, but no token could be issued. The failed call may still have used up a token.
    #[error(
        "no fencing token for named lock `{name}`: {source}; try again, unless this account lacks `SELECT`, `INSERT` or `UPDATE` on `named_lock_fences`",
        name = .name.escaped()
    )]
    #[non_exhaustive]
    NoToken {
        /// The lock.
        name: LockName,
        /// The server's error. It is a lock wait timeout if a transaction that checked a token stayed open for longer
        /// than `innodb_lock_wait_timeout`.
        r#source: Diesel,
    },

    /// A token was requested inside a transaction. This is refused because a rollback would cause the same token to be
    /// issued again. That includes a transaction that [raw SQL](crate::docs::transactions#raw-sql) has begun.
    #[error(
        "no fencing token for named lock `{name}` inside a transaction: get the token first, then begin the transaction; \
         in a job, call `run` instead of `run_transaction`",
        name = .name.escaped()
    )]
    #[non_exhaustive]
    InTransaction {
        /// The lock.
        name: LockName,
    },

    /// The session that requested a token does not hold the lock. This error also occurs if the session has changed its
    /// `pseudo_thread_id` since it acquired the lock, or if a proxy sends reads and writes to different sessions.
    #[error(
        "no fencing token for named lock `{name}`: this session does not hold it; call `next_token` in its section, and not \
         through a proxy that splits reads from writes",
        name = .name.escaped()
    )]
    #[non_exhaustive]
    NotHeld {
        /// The lock.
        name: LockName,
    },

    /// A token was checked outside a transaction. This is refused because a newer token could be issued right after the
    /// check. No I/O took place.
    #[error(
        "check of a fencing token of named lock `{name}` refused outside a transaction, where it would prove nothing: call it \
         in the transaction that writes",
        name = .name.escaped()
    )]
    #[non_exhaustive]
    NoTransaction {
        /// The lock.
        name: LockName,
    },

    /// Another holder has acquired the lock since this token was issued. Anything that you read under this token may be
    /// outdated, so don't write.
    #[error(
        "fencing token {token} of named lock `{name}` is stale, because {current} has been issued since: this holder has lost \
         its lock and must not write; acquire the lock again and start over",
        name = .name.escaped()
    )]
    #[non_exhaustive]
    Stale {
        /// The lock.
        name: LockName,
        /// The token that was checked.
        token: FencingToken,
        /// The newest token of the lock.
        current: FencingToken,
    },

    /// This database has no record of issuing the token, so don't write. Either the token belongs to another lock or
    /// database, or this database has lost tokens, for example because an old backup was restored.
    #[error(
        "fencing token {token} of named lock `{name}` was never issued in this database (the newest: {}): check whether it belongs to another lock or database, or whether an old backup was restored",
        .current.map_or("none".to_owned(), |current| current.to_string()),
        name = .name.escaped()
    )]
    #[non_exhaustive]
    Unknown {
        /// The lock.
        name: LockName,
        /// The token that was checked.
        token: FencingToken,
        /// The newest token of the lock, if any has been issued.
        current: Option<FencingToken>,
    },

    /// A Diesel error from the closure itself, from a transaction's `BEGIN` or `COMMIT`, or from a check that got no
    /// response.
    #[error(transparent)]
    Database(Diesel),

    /// The table `named_lock_fences` has its oldest format, in which tokens can be issued but not checked. The token
    /// was not checked, so don't write.
    #[error(
        "fencing token of named lock `{name}` can't be checked: the table `named_lock_fences` has an old format: {source}; \
         run `diesel_named_lock::migration::MIGRATIONS`, or `named-lock init --apply` if those migrations are already \
         recorded; both keep all tokens",
        name = .name.escaped()
    )]
    #[non_exhaustive]
    OutdatedTable {
        /// The lock.
        name: LockName,
        /// The server's error.
        r#source: Diesel,
    },
}

/// Lets you use `?` on Diesel's errors in the closure. If Diesel's error wraps an error of this crate, the original
/// error is recovered.
impl From<Diesel> for FenceError {
    fn from(error: Diesel) -> Self {
        recover(error, |error| match NamedLockError::from(error) {
            NamedLockError::Database(error) => Self::Database(error),
            lock => Self::Lock(lock),
        })
    }
}

/// Lets you use fencing tokens in a function that returns Diesel's error. An error that came from Diesel is unwrapped.
/// Every other error is wrapped in a [`QueryBuilderError`](diesel::result::Error::QueryBuilderError).
impl From<FenceError> for Diesel {
    fn from(error: FenceError) -> Self {
        match error {
            FenceError::Database(error) => error,
            FenceError::Lock(error) => error.into(),
            error => Self::QueryBuilderError(Box::new(error)),
        }
    }
}
