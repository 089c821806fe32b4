//! [`NamedLockError`], the error type of sections, and its conversions to and from Diesel's error.
//!
//! `text` formats the variable parts of the error messages. `guard` has the errors that return a connection or a guard
//! to the caller, and `permits` has the error for invalid arguments of permits and shared locks.

pub(crate) mod guard;
pub(crate) mod permits;
pub(crate) mod text;

use std::{convert::Infallible, error::Error, time::Duration};

use self::{
    permits::InvalidPermits,
    text::{
        already_held, held_by, keep_alive_advice, open_transaction, state_of_swapped_session, time_breakdown,
        time_in_queue, transaction_left_open,
    },
};
use crate::{
    name::{InvalidName, LockName},
    nesting::Origin,
    time::Deadline,
    value_types::{ConnectionId, InvalidIdleLimit, SessionInfo},
};

type Diesel = diesel::result::Error;

/// The error returned by a section. Its message says what happened to which lock, and what to do about it.
///
/// | the closure has… | variants |
/// |---|---|
/// | **not run** | [`InvalidName`](Self::InvalidName), [`InvalidIdleLimit`](Self::InvalidIdleLimit), [`InvalidPermits`](Self::InvalidPermits), [`OpenTransaction`](Self::OpenTransaction), [`AlreadyHeld`](Self::AlreadyHeld), [`Timeout`](Self::Timeout), [`NoConnection`](Self::NoConnection), [`Deadlock`](Self::Deadlock), [`Interrupted`](Self::Interrupted), [`Broken`](Self::Broken), [`Refused`](Self::Refused), [`PseudoThreadId`](Self::PseudoThreadId), [`ReadOnly`](Self::ReadOnly), [`SwitchedToSocket`](Self::SwitchedToSocket) |
/// | **run**, but another session may have held the lock during part of it | [`Lost`](Self::Lost), [`ConnectionSwapped`](Self::ConnectionSwapped) |
/// | **run**, and part of it was rolled back | [`TransactionLeftOpen`](Self::TransactionLeftOpen), [`TransactionAborted`](Self::TransactionAborted) |
///
/// The [`Database`](Self::Database) variant holds an error of the closure itself. It exists so that `?` can convert
/// Diesel's errors into this type.
///
/// The cause of an error appears either in the error's message or as its [`source`](Error::source), but not in both. A
/// report of the whole error chain, such as `{error:#}` with `anyhow`, therefore repeats nothing.
///
/// ```
/// use diesel_named_lock::NamedLockError;
///
/// fn http_status(error: &NamedLockError) -> u16 {
///     match error {
///         NamedLockError::Timeout { .. } => 409,
///         error if error.is_transient() => 503,
///         _ => 500,
///     }
/// }
/// ```
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NamedLockError {
    /// The name is not valid for a lock. No I/O took place.
    #[error(transparent)]
    InvalidName(#[from] InvalidName),

    /// The section's [idle limit](crate::NamedLock::idle_limit) is shorter than a second or longer than 365 days. No
    /// I/O took place.
    #[error(transparent)]
    InvalidIdleLimit(#[from] InvalidIdleLimit),

    /// The number of permits or their name is not valid. Nothing was sent to the server.
    #[error(transparent)]
    InvalidPermits(#[from] InvalidPermits),

    /// The lock did not become free before the timeout. The closure has not run, and the section holds no lock.
    ///
    /// The error message includes the beginning of the statement that the lock's holder is running, if your account may
    /// see that statement. The statement is [cut before its first value](SessionInfo::without_values).
    #[error(
        "named lock `{name}` was not free within {waited:.3?}{}{}: try again later or wait longer{}",
        time_breakdown(*.waited, *.in_queue, *.in_checkout),
        held_by(.holder),
        .origin.warning(),
        name = .name.escaped()
    )]
    #[non_exhaustive]
    Timeout {
        /// The name of the lock. If the section has several locks, this is the lock that was not free.
        name: LockName,
        /// The total time that the section waited for its locks.
        waited: Duration,
        /// The part of `waited` that was spent in the queue behind other threads or tasks of this process. It is zero
        /// unless the section uses a [`NamedLockPool`](crate::pool::NamedLockPool).
        in_queue: Duration,
        /// The part of `waited` that was spent waiting to check out a connection. It is zero unless the section uses a
        /// [`NamedLockPool`](crate::pool::NamedLockPool).
        in_checkout: Duration,
        /// The session that held the lock right after the timeout, with the details that the server shows. `None` if
        /// the lock was free again by then, or if the lookup failed.
        ///
        /// If the timeout expired while the section was queued behind other threads of this process, the server is not
        /// queried. The field then contains only the connection id of the section that holds the lock. The field is
        /// `None` if the section at the front of the queue had not yet acquired the lock either.
        holder: Option<Box<SessionInfo>>,
        #[doc(hidden)]
        origin: Origin,
    },

    /// A [`NamedLockPool`](crate::pool::NamedLockPool) could not check out a connection in time, so the lock was not
    /// requested. The closure has not run, and the section holds no lock.
    #[error(
        "no connection for a section on named lock `{name}` within {waited:.3?}{}: {source}; first check that the pool \
         can connect (with bb8, call `dedicated_connection`); if it can, make the pool larger, or hold its connections \
         for less time",
        time_in_queue(*.in_queue),
        name = .name.escaped()
    )]
    #[non_exhaustive]
    NoConnection {
        /// The name of the lock, or of the first lock if the section has several.
        name: LockName,
        /// The total time that the section waited in the queue and for a connection.
        waited: Duration,
        /// The part of `waited` that was spent in the queue behind other threads or tasks of this process.
        in_queue: Duration,
        /// The pool's error.
        // The `r#` prefix stops `thiserror` from returning this field from `Error::source`, which would repeat the
        // cause that the message already includes. Other errors use the same prefix if their message includes the
        // cause.
        r#source: Box<dyn Error + Send + Sync>,
        #[doc(hidden)]
        origin: Origin,
    },

    /// The session variable `pseudo_thread_id` is set, so `CONNECTION_ID()` does not return the session's real id.
    /// Without the real id, a section can't tell whether its own session or another session holds the lock. The closure
    /// has not run, and any lock that was acquired has been released again.
    #[error(
        "named lock `{name}` can't be used on connection {connection_id}: its `pseudo_thread_id` is {pseudo_thread_id}; \
         run `SET pseudo_thread_id = {connection_id}` first",
        name = .name.escaped()
    )]
    #[non_exhaustive]
    PseudoThreadId {
        /// The name of the lock.
        name: LockName,
        /// The session's real connection id.
        connection_id: ConnectionId,
        /// The value of the session variable `pseudo_thread_id`.
        pseudo_thread_id: ConnectionId,
    },

    /// The server is read-only, so it is probably a replica or a demoted primary. A lock there would not exclude the
    /// sessions of the primary. The closure has not run, and the section holds no lock.
    ///
    /// A pooled connection may have been marked as broken, so that the pool
    /// [replaces it](crate::docs::servers_and_proxies#pools-after-a-demotion). Check out a connection for each attempt.
    #[error(
        "named lock `{name}` was refused because the server is read-only, so the lock would not exclude anyone on the \
         primary: try again on a new connection to the primary; to lock on a replica, use `allow_read_only()`{}",
        .origin.warning(),
        name = .name.escaped()
    )]
    #[non_exhaustive]
    ReadOnly {
        /// The name of the lock, or of the first lock if the section has several.
        name: LockName,
        #[doc(hidden)]
        origin: Origin,
    },

    /// mysql_async seems to have left the server that the URL names, and to have reconnected through a Unix socket on
    /// the application's host. That socket may belong to another server. The closure has not run, and the section
    /// holds no lock. Add `prefer_socket=false` to the URL.
    ///
    /// The crate recognises the switch by the number of `SET` statements that the session has executed. So you also get
    /// this error if your URL or a proxy uses the server's socket, and the application has sent four or more `SET`
    /// statements before the connection's first section. In that case, run `SET @diesel_named_lock_socket = 1` after
    /// connecting.
    #[error(
        "named lock `{name}` was refused because the async driver seems to have switched this connection to a local \
         socket, which may lead to another server: add `prefer_socket=false` to the URL; if the URL or a proxy uses the \
         socket on purpose, run `SET @diesel_named_lock_socket = 1` after connecting",
        name = .name.escaped()
    )]
    #[non_exhaustive]
    SwitchedToSocket {
        /// The name of the lock, or of the first lock if the section has several.
        name: LockName,
    },

    /// This session already holds the lock, either in an outer section or because a manual `GET_LOCK` was never
    /// released.
    ///
    /// A blocking [`NamedLockPool`](crate::pool::NamedLockPool) or a `Quorum` also returns this error if an outer
    /// section of the calling thread holds the lock or is waiting for it. A thread that holds the lock through one of
    /// their guards waits until its timeout instead.
    #[error("{}", already_held(.name, *.connection_id))]
    #[non_exhaustive]
    AlreadyHeld {
        /// The name of the lock.
        name: LockName,
        /// The id of the caller's own session, which holds the lock. `None` if a pool or a quorum found that an outer
        /// section of the calling thread holds the lock or is waiting for it.
        connection_id: Option<ConnectionId>,
    },

    /// The section was refused because the connection is inside a transaction, whose view of the data may be older than
    /// the lock. The transaction is left untouched.
    ///
    /// That includes a transaction that [raw SQL](crate::docs::transactions#raw-sql) has begun. A pooled connection is
    /// then marked as broken, so that the pool does not pass the transaction on to its next caller.
    ///
    /// Inside a transaction, a [`reentrant`](crate::NamedLock::reentrant) lock is refused only if the session does not
    /// already hold it.
    ///
    /// Don't work around this error by acquiring the lock on a second connection. You would still lose updates, because
    /// the transaction's snapshot is just as old, and the transaction commits after the lock is released.
    ///
    /// A transaction opened by Diesel's `begin_test_transaction` does not cause this error, so you can [test code that
    /// contains sections](crate::docs::testing).
    #[error("{}", open_transaction(.name, *.depth))]
    #[non_exhaustive]
    OpenTransaction {
        /// The name of the lock, or of the first lock if the section has several.
        name: LockName,
        /// How many transactions and savepoints Diesel has opened. This is 0 if raw SQL began the transaction.
        depth: u32,
    },

    /// The closure succeeded, but left a transaction open. The transaction was rolled back before the lock was
    /// released.
    ///
    /// This error is also returned if the closure returned `Ok` after a `ROLLBACK` of its own transaction had failed,
    /// for example because of a `KILL QUERY`. The open transaction has been rolled back. Drop the connection in this
    /// case, because Diesel begins no more transactions on it. A pool closes such a connection at check-in.
    #[error("{}", transaction_left_open(.name, *.depth))]
    #[non_exhaustive]
    TransactionLeftOpen {
        /// The name of the lock, or of the first lock if the section has several.
        name: LockName,
        /// How many transactions and savepoints the closure left open. `None` if the number is unknown because
        /// Diesel's transaction manager was in its error state. `Some(0)` if raw SQL began the transaction.
        depth: Option<u32>,
    },

    /// The closure of a locked transaction returned `Ok`, although it had received an error after which the transaction
    /// can't be committed, such as a deadlock on rows, MariaDB's error 1020, or a lock wait timeout under
    /// `innodb_rollback_on_timeout`.
    ///
    /// The writes before that error were rolled back. If the server has ended the transaction, the closure's **later
    /// writes have been committed one by one**, unless autocommit is off, so a retry could repeat them.
    ///
    /// When in doubt, the crate returns this error although nothing was rolled back. For example, it does so if a
    /// closure ignores a lock wait timeout and then runs DDL, in a session with snapshot isolation whose messages are
    /// not in English.
    #[error(
        "transaction on named lock `{name}` has failed, because its closure ignored a deadlock, another error that \
         ends a transaction, or a failed rollback: earlier writes were rolled back, but later writes may be stored; \
         check the data before you retry, and make the closure return that error",
        name = .name.escaped()
    )]
    #[non_exhaustive]
    TransactionAborted {
        /// The name of the lock, or of the first lock if the section has several.
        name: LockName,
    },

    /// Sessions deadlocked on named locks, and the server chose this session as the victim. If two sessions begin to
    /// wait at the same moment, the server may choose both. A [`NamedLockPool`](crate::pool::NamedLockPool) also
    /// returns this error if threads in its queue are waiting for each other.
    ///
    /// The closure has not run, and this section holds no lock. Retry only after the enclosing section has released its
    /// lock.
    #[error(
        "waiting for named lock `{name}` would be a deadlock: acquire locks together, with `NamedLock::all_of`",
        name = .name.escaped()
    )]
    #[non_exhaustive]
    Deadlock {
        /// The name of the lock that the section was waiting for.
        name: LockName,
        /// The server's error. `None` if the deadlock was found in the queue of this process.
        source: Option<Diesel>,
        #[doc(hidden)]
        origin: Origin,
    },

    /// The attempt to acquire the lock was interrupted, but the connection is still usable. The closure has not run,
    /// and the section holds no lock.
    ///
    /// The usual cause is `KILL QUERY`, or a statement time limit of this session that is shorter than the timeout.
    /// That time limit is typically MariaDB's `max_statement_time`. When MySQL's `max_execution_time` ends a wait, the
    /// section normally resumes waiting. The section fails with this error in rare cases, for example if
    /// `max_error_count = 0` prevents the crate from reading error numbers, or if the wait has lasted 49 days.
    ///
    /// This error is also returned in the following cases, although its message names only the usual causes:
    ///
    /// * A statement that applies the section's [idle limit](crate::NamedLock::idle_limit) failed for any reason, and
    ///   the session still responds. The lock was not requested.
    /// * Another statement of the attempt failed or returned an unexpected result, and the crate could not determine
    ///   why. For example, a deadlock may be reported as this error if the crate can't read error numbers.
    #[error(
        "waiting for named lock `{name}` was interrupted after {waited:.3?}, by `KILL QUERY` or a statement time \
         limit (MariaDB's `max_statement_time`): try again{}",
        .origin.warning(),
        name = .name.escaped()
    )]
    #[non_exhaustive]
    Interrupted {
        /// The name of the lock that the section was acquiring. If the idle limit could not be applied, this is the
        /// name of the section's first lock.
        name: LockName,
        /// How long the section had waited.
        waited: Duration,
        /// The server's error. `None` if the server returned an unexpected result instead of an error. For example,
        /// MariaDB returns NULL for an interrupted wait.
        source: Option<Diesel>,
        #[doc(hidden)]
        origin: Origin,
    },

    /// The closure has run, but afterwards the server did not confirm that this session still held the lock. Another
    /// session may have held the lock while the closure ran.
    ///
    /// **A lost session often gives another error**, so don't alert on this variant alone. A closure that uses `?`
    /// returns its statement's error, and a locked transaction returns the error of its `COMMIT`.
    ///
    /// Normally, this session no longer holds the lock. If the session had to be killed, the lock becomes free once the
    /// server has cleaned up the session, which takes a few milliseconds.
    ///
    /// The lock can stay held for longer, for example in these cases:
    ///
    /// * A network partition has cut the connection, and the server has not noticed. The session holds the lock until
    ///   its [idle limit](crate::NamedLock::idle_limit) or `wait_timeout` expires.
    /// * The closure replaced its connection with a dead connection, whose id can't be queried. The original session
    ///   holds the lock until the original connection is dropped.
    /// * The closure used `execute` to call a stored procedure that returns rows, and the client library is
    ///   libmysqlclient. After such a call, no statement reaches the server, so the crate can't kill the session. The
    ///   session holds the lock until its connection is dropped. A pool drops the connection immediately.
    #[error(
        "named lock `{name}` was lost by connection {connection_id}: the closure has run, but another session may have held the lock \
         meanwhile; check what it wrote before you run it again{}",
        keep_alive_advice(*.idle_limit),
        name = .name.escaped()
    )]
    #[non_exhaustive]
    Lost {
        /// The name of the lock. If the section has several locks, this is the first lock that was found to be lost.
        /// If the session is gone, all of its locks are lost.
        name: LockName,
        /// The id of the session that held the lock.
        connection_id: ConnectionId,
        /// The error of the release or of the rollback. `None` if the server responded that the lock was not held, for
        /// example because the closure released the lock manually.
        source: Option<Diesel>,
        /// The job's [idle limit](crate::NamedLock::idle_limit). This field is set if the job was not kept alive and
        /// the job's closure may have left the connection idle for as long as the limit. Always `None` for a section
        /// that is not a job.
        idle_limit: Option<Duration>,
    },

    /// The closure replaced the section's connection with a different connection. If the original session still held
    /// the lock, the crate tried to kill that session. However, the crate does not kill the session if an outer section
    /// has yet to release the lock. The fields `ended` and `source` report the outcome. If the original connection has
    /// returned to its pool, the kill can hit another caller who has checked that connection out.
    ///
    /// On Galera, a `KILL` would commit the open transaction of the replacement connection. The crate therefore rolls
    /// such a transaction back, and closes the replacement connection too.
    ///
    /// A [proxy](crate::docs::servers_and_proxies#proxies) can also cause this error, by moving the connection to
    /// another session. The closure may then have written without its lock.
    #[error(
        "named lock `{name}` was acquired on connection {expected}, but this is connection {found}; {}; \
         either the closure replaced its connection, which it must not do, or a proxy replaced the session; \
         check what was written",
        state_of_swapped_session(*.expected, *.ended, .source.is_some()),
        name = .name.escaped()
    )]
    #[non_exhaustive]
    ConnectionSwapped {
        /// The name of the lock. If the section has several locks, this is the first lock that the section tried to
        /// release.
        name: LockName,
        /// The connection id of the session that held the lock.
        expected: ConnectionId,
        /// The connection id of the replacement session, which the closure left in place of the original.
        found: ConnectionId,
        /// `true` if the original session was killed and a later check confirmed that the session no longer held the
        /// lock.
        ///
        /// If this field is `false` and `source` is `None`, the original session did not seem to hold the lock for
        /// this section. The possible reasons are that the session had lost the lock, that an outer section
        /// has yet to release the lock, or that the replacement connection leads to another server.
        ended: bool,
        /// The error that prevented killing the original session. If there is such an error, that session still holds
        /// the lock.
        source: Option<Diesel>,
    },

    /// The connection can't be used, because it was lost, or was discarded after an earlier error or cancellation. The
    /// closure has not run. Drop the connection and use another one. A pool closes a broken connection at check-in.
    ///
    /// If the session was killed while it was waiting, the server may still grant it the lock for a few milliseconds,
    /// until the server notices the kill.
    ///
    /// This error is also returned if a `KILL QUERY` interrupted the wait at the moment when the lock was granted. The
    /// crate then kills the session, because the session may hold the lock.
    #[error(
        "connection for a section on named lock `{name}` is broken: it was lost, or discarded after an earlier error or \
         cancellation; use another connection",
        name = .name.escaped()
    )]
    #[non_exhaustive]
    Broken {
        /// The name of the lock.
        name: LockName,
        /// Diesel's error.
        source: Diesel,
        #[doc(hidden)]
        origin: Origin,
    },

    /// The server refused the request for the lock, and `source` gives the reason. The closure has not run, and the
    /// section holds no lock.
    #[error("named lock `{name}` was refused by the server: {source}", name = .name.escaped())]
    #[non_exhaustive]
    Refused {
        /// The name of the lock.
        name: LockName,
        /// The server's error.
        r#source: Diesel,
    },

    /// A database error that comes from the closure rather than from locking. If the section runs in a transaction, the
    /// error may also come from `BEGIN` or `COMMIT`.
    ///
    /// Inside a transaction on Galera, one of this crate's statements may also report [that the transaction was
    /// aborted](crate::docs::servers_and_proxies#aborted-transactions). The error is then a `SerializationFailure`.
    ///
    /// If the closure's statement failed because the session died, the lock has been lost as well.
    #[error(transparent)]
    Database(Diesel),
}

impl NamedLockError {
    pub(crate) fn broken(name: LockName, source: diesel::result::Error) -> Self {
        Self::Broken { name, source, origin: Origin::here() }
    }

    pub(crate) fn interrupted(name: LockName, deadline: Deadline, source: Option<diesel::result::Error>) -> Self {
        Self::Interrupted { name, waited: deadline.elapsed(), source, origin: Origin::here() }
    }

    /// Returns whether this error is a [`Timeout`](Self::Timeout), which means that the lock did not become free in
    /// time.
    ///
    /// ```
    /// use diesel_named_lock::NamedLockError;
    ///
    /// assert!(!NamedLockError::from(diesel::result::Error::NotFound).is_timeout());
    /// ```
    #[must_use]
    pub fn is_timeout(&self) -> bool {
        matches!(self, Self::Timeout { .. })
    }

    /// Returns whether the closure has run. Check this before you retry a section.
    ///
    /// A [transient](Self::is_transient) error of a nested section describes the outer section once the outer closure
    /// has ended, so the result is then `true`. Any other error describes the section that created it.
    ///
    /// The result is `true` for [`Lost`](Self::Lost), [`ConnectionSwapped`](Self::ConnectionSwapped),
    /// [`TransactionLeftOpen`](Self::TransactionLeftOpen) and [`TransactionAborted`](Self::TransactionAborted).
    /// It is also `true` for [`Database`](Self::Database), which
    /// comes from the closure itself or from the `BEGIN` or `COMMIT` around the closure. So after a failed `BEGIN`, the
    /// result is `true` although the closure has not run. The same applies to a re-entrant section that finds at its
    /// start that its transaction was aborted.
    ///
    /// ```
    /// use diesel_named_lock::NamedLockError;
    ///
    /// assert!(NamedLockError::from(diesel::result::Error::NotFound).work_ran());
    /// ```
    #[must_use]
    pub fn work_ran(&self) -> bool {
        matches!(
            self,
            Self::Lost { .. }
                | Self::ConnectionSwapped { .. }
                | Self::TransactionLeftOpen { .. }
                | Self::TransactionAborted { .. }
                | Self::Database(_)
        ) || self.origin().is_some_and(Origin::has_ended)
    }

    /// Returns `true` if the closure has not run and the same call may succeed later.
    ///
    /// An error of a nested section is transient only until the closure around it has ended, because a retry would then
    /// run that closure again. That does not apply to a section on a thread or task that the closure has spawned.
    ///
    /// The result is `true` for [`Timeout`](Self::Timeout), [`NoConnection`](Self::NoConnection),
    /// [`Interrupted`](Self::Interrupted), [`Broken`](Self::Broken), [`ReadOnly`](Self::ReadOnly) and
    /// [`Deadlock`](Self::Deadlock). After `Broken` or `ReadOnly`, retry on another connection. After `Deadlock`, retry
    /// only when the enclosing section has released its lock.
    ///
    /// The result is `false` for [`Lost`](Self::Lost), because the closure has run, and only you know whether it is
    /// safe to run twice. It is also `false` for [`Database`](Self::Database), so inspect the Diesel error in that
    /// variant yourself.
    ///
    /// ```
    /// use diesel_named_lock::NamedLockError;
    ///
    /// assert!(!NamedLockError::from(diesel::result::Error::NotFound).is_transient());
    /// ```
    #[must_use]
    pub fn is_transient(&self) -> bool {
        self.origin().is_some_and(|origin| !origin.has_ended())
    }

    /// Returns `None` unless the error is of a transient kind.
    fn origin(&self) -> Option<&Origin> {
        match self {
            Self::Timeout { origin, .. }
            | Self::NoConnection { origin, .. }
            | Self::Deadlock { origin, .. }
            | Self::Interrupted { origin, .. }
            | Self::Broken { origin, .. }
            | Self::ReadOnly { origin, .. } => Some(origin),
            _ => None,
        }
    }
}

/// Lets the closure use `?` on Diesel's errors. If the Diesel error wraps a `NamedLockError`, the conversion returns
/// that wrapped error.
impl From<diesel::result::Error> for NamedLockError {
    fn from(error: diesel::result::Error) -> Self {
        recover(error, Self::Database)
    }
}

/// Extracts an `E` that was wrapped in Diesel's `QueryBuilderError`. Any other error is converted by `fallback`.
pub(crate) fn recover<E: Error + Send + Sync + 'static>(error: Diesel, fallback: impl FnOnce(Diesel) -> E) -> E {
    match error {
        Diesel::QueryBuilderError(inner) => match inner.downcast() {
            Ok(ours) => *ours,
            Err(inner) => fallback(Diesel::QueryBuilderError(inner)),
        },
        error => fallback(error),
    }
}

/// Lets a function that returns Diesel's error use `?` on a [`NamedLockError`].
///
/// [`NamedLockError::Database`] is converted into the Diesel error that it holds. Every other variant is wrapped in a
/// [`QueryBuilderError`](diesel::result::Error::QueryBuilderError). To recover the wrapped error, downcast it as shown
/// below, or convert Diesel's error back into a [`NamedLockError`] with `?`.
///
/// ```
/// use diesel::result::Error::QueryBuilderError;
/// use diesel_named_lock::NamedLockError;
///
/// fn was_busy(error: &diesel::result::Error) -> bool {
///     match error {
///         QueryBuilderError(inner) => inner.downcast_ref().is_some_and(NamedLockError::is_timeout),
///         _ => false,
///     }
/// }
/// ```
impl From<NamedLockError> for diesel::result::Error {
    fn from(error: NamedLockError) -> Self {
        match error {
            NamedLockError::Database(error) => error,
            error => Self::QueryBuilderError(Box::new(error)),
        }
    }
}

/// Lets methods that accept an unchecked name, such as a `&str`, also accept a [`LockName`]. A `LockName` is already
/// valid, so the error type of its conversion is `Infallible`.
impl From<Infallible> for NamedLockError {
    fn from(never: Infallible) -> Self {
        match never {}
    }
}
