//! Retries failed statements, and reads the server's error number, which Diesel does not expose.

use std::{iter::Map, mem, ops::Range, time::Duration};

use diesel::result::{Error, QueryResult};

use super::{
    Driver,
    abort::{self, Sent, is_abort, is_serialization_failure},
    kill::kill_own,
    kind::Pooling,
    out_of_sync::OutOfSync,
};
use crate::statement::{
    Statement,
    backend::Sql,
    diagnostics::{ErrorNumber, GET_DIAGNOSTICS, NOT_RECORDED},
};

const NEWER_THAN_SNAPSHOT: i32 = 1020;
const NO_DATABASE: i32 = 1046;
pub(crate) const UNKNOWN_COLUMN: i32 = 1054;
const TABLE_ACCESS_DENIED: i32 = 1142;
const NO_SUCH_TABLE: i32 = 1146;
#[cfg(feature = "quorum")]
pub(crate) const UNKNOWN_VARIABLE: i32 = 1193;
pub(crate) const DEADLOCK: i32 = 1213;
pub(crate) const QUERY_INTERRUPTED: i32 = 1317;
const CONFLICT_IN_GROUP: i32 = 3101;
/// The error numbers for a write that was refused because of `read_only`, `super_read_only` or `innodb_read_only`.
pub(crate) const READ_ONLY: [i32; 4] = [1036, 1290, 1836, 1874];

/// The SQLSTATE of errors that have no specific one. The C client libraries also use it for their own errors.
pub(super) const GENERAL_ERROR: &str = "HY000";

/// Evaluates `$attempt` until it succeeds or `$policy` allows no further retry. The policy is a [`RetryOn`],
/// [`AnyError`] or [`DeferAbort`]. Only the last of these retries after an [abort].
///
/// This is a macro because a function would have to take a closure, and the futures of async callers would then not be
/// `Send`.
macro_rules! retry {
    ($driver:ident, $conn:expr, $policy:expr, $attempt:expr) => {{
        let mut attempts = $crate::driver::retry::Attempts::new();
        loop {
            let error = match $attempt {
                Ok(value) => break Ok(value),
                Err(error) => error,
            };
            match $policy.next_pause::<$driver, _>($conn, &mut attempts, error).await {
                Ok(pause) => $driver::pause(pause).await,
                Err(error) => break Err(error),
            }
        }
    }};
}
pub(crate) use retry;

/// The errors after which a statement is retried. Each variant includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, PartialOrd)]
pub(crate) enum RetryOn {
    /// `KILL QUERY` interrupted the statement. Any surrounding transaction is still open.
    QueryKilled,
    /// The error number could not be read, because the query for the number was also interrupted.
    UnreadableError,
    /// The cause is unknown, because the session keeps no record of errors. Don't use this for a statement that depends
    /// on its transaction, since the error may have been a deadlock that ended the transaction.
    UnknownError,
    /// The server rolled back the transaction. Use this only for a statement that is alone in its transaction.
    Rollback,
}

impl RetryOn {
    /// Handles a failed attempt. Returns the pause before the next attempt, or the error if there is to be no retry.
    pub(crate) async fn next_pause<D: Driver<C>, C>(
        self,
        conn: &mut C,
        attempts: &mut Attempts,
        mut error: Error,
    ) -> Result<Duration, Failed> {
        let number = error_number::<D, C>(conn, &mut error).await;
        let Failed { error, .. } = Failed::new::<D, C>(conn, number, error);
        let is_closed = number.is_none() && may_be_closed(&error);
        let may_retry = self.includes(number) && !is_closed && !is_abort::<D, C>(conn, &error);
        D::clear_cache(conn);
        if number.is_some_and(|number| READ_ONLY.contains(&number)) {
            // The server may be a demoted primary, so the pool should reconnect.
            discard_if_pooled::<D, C>(conn).await;
        }
        let pause = if may_retry { attempts.next_pause(error) } else { Err(error) };
        pause.map_err(|error| Failed { number, error })
    }

    fn includes(self, number: Option<i32>) -> bool {
        self >= match number {
            Some(QUERY_INTERRUPTED) => Self::QueryKilled,
            None => Self::UnreadableError,
            Some(NOT_RECORDED) => Self::UnknownError,
            Some(NEWER_THAN_SNAPSHOT | DEADLOCK | CONFLICT_IN_GROUP) => Self::Rollback,
            Some(_) => return false,
        }
    }
}

/// Has a pool replace the connection, and returns whether that required killing the session. A connection without a
/// pool stays usable, because nothing would replace it.
pub(crate) async fn discard_if_pooled<D: Driver<C>, C>(conn: &mut C) -> bool {
    let pooling = Pooling::of::<C>();
    match pooling {
        Pooling::Plain => {}
        Pooling::ClosesBroken => D::mark_broken(conn),
        Pooling::MayReuseBroken => kill_own::<D, C>(conn).await,
    }
    pooling == Pooling::MayReuseBroken
}

/// A policy that retries after any error but an [abort]. The policy suits idempotent statements that never wait. For
/// such statements, a retry is cheaper than reading the error number.
struct AnyError(Sent);

impl AnyError {
    async fn next_pause<D: Driver<C>, C>(
        self,
        conn: &mut C,
        attempts: &mut Attempts,
        error: Error,
    ) -> QueryResult<Duration> {
        abort::pass_on::<D, C, _>(conn, Err(error), self.0).await?.or_else(|error| attempts.next_pause(error))
    }
}

/// A policy for a clean-up step that must be completed even after an [abort]. It stores the abort, which the caller
/// must report afterwards, and repeats the step. It retries after no other error.
pub(crate) struct DeferAbort<'a>(pub(crate) &'a mut Option<Error>);

impl DeferAbort<'_> {
    pub(crate) async fn next_pause<D: Driver<C>, C>(
        self,
        conn: &mut C,
        _: &mut Attempts,
        error: Error,
    ) -> QueryResult<Duration> {
        if self.0.is_some() || !is_abort::<D, C>(conn, &error) {
            return Err(error);
        }
        *self.0 = Some(error);
        Ok(Duration::ZERO)
    }
}

pub(crate) async fn query_with_retry<D: Driver<C>, C, S: Statement>(
    conn: &mut C,
    statement: &S,
) -> QueryResult<S::Response> {
    retry!(D, conn, AnyError(Sent::Prepared), D::query(conn, statement).await)
}

pub(crate) async fn execute_with_retry<D, C, S>(conn: &mut C, statement: S) -> QueryResult<()>
where
    D: Driver<C>,
    S: Sql + Copy + 'static,
{
    retry!(D, conn, AnyError(Sent::Prepared), D::execute(conn, statement).await.inspect_err(|_| D::clear_cache(conn)))
}

pub(crate) async fn batch_with_retry<D: Driver<C>, C>(conn: &mut C, sql: &str) -> QueryResult<()> {
    retry!(D, conn, AnyError(Sent::AsText), D::batch(conn, sql).await)
}

type Pauses = Map<Range<u32>, fn(u32) -> Duration>;

/// Returns the pauses between the attempts to send one statement. The pauses allow for 20 attempts within about 20 ms.
///
/// The pauses are needed because `KILL QUERY` may interrupt several statements in a row, and without pauses all
/// attempts would be used up within 3 ms.
pub(crate) fn pauses() -> Pauses {
    const ATTEMPTS: u32 = 20;
    const WITHOUT_PAUSE: u32 = 3;
    const STEP: Duration = Duration::from_micros(150);

    (1..ATTEMPTS).map(|failed| STEP * failed.saturating_sub(WITHOUT_PAUSE))
}

/// The state of the retries of one statement.
pub(crate) struct Attempts {
    first: Option<Error>,
    pauses: Pauses,
    /// Whether the last error [may mean that the connection is closed](may_be_closed).
    may_be_closed: bool,
}

impl Attempts {
    pub(crate) fn new() -> Self {
        Self { first: None, pauses: pauses(), may_be_closed: false }
    }

    /// Returns the pause before the next attempt. When no attempts are left, returns the first error, because later
    /// errors may be consequences of the first.
    fn next_pause(&mut self, error: Error) -> QueryResult<Duration> {
        if OutOfSync::is(&error) {
            return Err(error);
        }
        // One such error may be the server's, for example about a statement that it no longer has prepared.
        let is_closed = mem::replace(&mut self.may_be_closed, may_be_closed(&error)) && self.may_be_closed;
        let first = self.first.take().unwrap_or(error);
        let Some(pause) = self.pauses.next().filter(|_| !is_closed) else { return Err(first) };
        self.first = Some(first);
        Ok(pause)
    }
}

/// The error of a failed statement, together with the server's error number if that could be read.
#[derive(Debug)]
pub(crate) struct Failed {
    pub(crate) number: Option<i32>,
    pub(crate) error: Error,
}

impl Failed {
    /// Combines `error` with the result of [`error_number`]. An [abort] becomes a `SerializationFailure`.
    pub(crate) fn new<D: Driver<C>, C>(conn: &mut C, number: Option<i32>, error: Error) -> Self {
        let is_abort = number == Some(DEADLOCK) && abort::is_in_transaction::<D, C>(conn);
        Self { number, error: if is_abort { abort::into_serialization_failure(error) } else { error } }
    }

    /// Returns whether the statement may succeed later, or on another connection.
    #[cfg(feature = "job")]
    pub(crate) fn is_transient(&self) -> bool {
        const LOCK_WAIT_TIMEOUT: i32 = 1205;
        RetryOn::Rollback.includes(self.number)
            || self.number.is_some_and(|number| number == LOCK_WAIT_TIMEOUT || READ_ONLY.contains(&number))
    }

    /// Returns whether the statement failed because its table is missing. "Access denied" also counts, because the
    /// server does not reveal whether a table exists to an account that has no privilege on it.
    pub(crate) fn is_missing_table(&self) -> bool {
        matches!(self.number, Some(NO_DATABASE | TABLE_ACCESS_DENIED | NO_SUCH_TABLE))
    }
}

/// Returns whether `error` has the SQLSTATE `state`. Unlike the error number, Diesel reports that without a query.
pub(crate) fn has_state(error: &Error, state: &str) -> bool {
    matches!(error, Error::DatabaseError(_, info) if info.sqlstate().is_some_and(|own| own.as_str() == state))
}

/// Returns whether `error` may come from the driver instead of the server, as it does on a closed connection. Diesel
/// has no kind for that. An interruption by `KILL QUERY` always has a specific SQLSTATE.
pub(super) fn may_be_closed(error: &Error) -> bool {
    matches!(error, Error::DatabaseError(_, info) if info.sqlstate().is_none()) || has_state(error, GENERAL_ERROR)
}

/// Reads the error number of `error` from the server. Call this right after the failure, before any other statement.
///
/// Also returns [`DEADLOCK`] if one of the statements that read the number receives an [abort]. If one of them finds
/// the connection out of sync, [`OutOfSync`] replaces `error`, so that the caller does not retry its statement.
pub(crate) async fn error_number<D: Driver<C>, C>(conn: &mut C, error: &mut Error) -> Option<i32> {
    // On a connection that is out of sync, the next responses belong to earlier statements, which may still be waiting
    // for a lock.
    if OutOfSync::is(error) {
        return None;
    }
    // Diesel recognises a deadlock without our query, so this works even in a session with `max_error_count = 0`.
    if is_serialization_failure(error) {
        return Some(DEADLOCK);
    }
    // An async block would be shorter, but would make the futures of callers reach the compiler's recursion limit
    // sooner.
    let failure = 'read: {
        for get in GET_DIAGNOSTICS {
            let stored = D::batch(conn, get).await;
            if let Err(failure) | Ok(Err(failure)) = abort::pass_on::<D, C, _>(conn, stored, Sent::AsText).await {
                break 'read failure;
            }
        }
        match query_with_retry::<D, C, _>(conn, &ErrorNumber).await {
            Ok(number) => return number,
            Err(failure) => failure,
        }
    };
    if OutOfSync::is(&failure) {
        *error = failure;
        return None;
    }
    is_abort::<D, C>(conn, &failure).then_some(DEADLOCK)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Without pauses, a short burst of `KILL QUERY` could interrupt every attempt.
    #[test]
    fn pauses_start_at_zero_and_grow_to_about_twenty_milliseconds_in_total() {
        let pauses: Vec<_> = pauses().collect();
        assert_eq!(pauses.len(), 19);
        assert!(pauses[..3].iter().all(Duration::is_zero), "{pauses:?}");
        assert!(pauses[2..].is_sorted_by(|before, after| before < after), "{pauses:?}");
        let all: Duration = pauses.iter().sum();
        assert!((Duration::from_millis(15)..Duration::from_millis(30)).contains(&all), "{all:?}");
    }

    #[test]
    fn the_first_error_is_returned_after_the_last_attempt() {
        let error = |text: &str| Error::QueryBuilderError(text.into());
        let mut attempts = Attempts::new();
        let mut failed = |text| attempts.next_pause(error(text));
        failed("the cause").unwrap();
        let reported = std::iter::repeat_with(|| failed("a consequence")).find_map(Result::err);
        assert_eq!(reported.expect("the attempts are bounded").to_string(), "the cause");
    }
}
