//! Recognises that Galera has aborted a transaction that Diesel began.
//!
//! Galera reports an abort only once, as error 1213 of the session's next statement, even if that statement reads no
//! table. The transaction is then over, and later statements commit on their own. If the crate retried the statement or
//! dropped its error, the application would continue, and commit only the second half of its transaction. So the crate
//! must either return the error or [kill the session](kill_session).
//!
//! Outside Diesel's transactions, error 1213 is treated like any other error. Without autocommit, Galera can abort even
//! a transaction that has only read, and reporting that would make work fail that has already been committed.

use diesel::result::{DatabaseErrorKind, Error, QueryResult};
use log::warn;

use super::{Driver, TARGET, kill::kill_own, out_of_sync::OutOfSync, retry::DEADLOCK};
use crate::statement::diagnostics::{GET_LAST_DIAGNOSTICS, LastErrorNumber};

/// How a statement was sent. The blocking `batch_execute`, which sends text, reports every error as `Unknown`.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Sent {
    Prepared,
    AsText,
}

/// Returns whether `error` reports an abort. The error must come from a function that passes aborts on, such as
/// [`pass_on`] or one that retries its statement.
pub(crate) fn is_abort<D: Driver<C>, C>(conn: &mut C, error: &Error) -> bool {
    is_serialization_failure(error) && is_in_transaction::<D, C>(conn)
}

pub(super) fn is_serialization_failure(error: &Error) -> bool {
    matches!(error, Error::DatabaseError(DatabaseErrorKind::SerializationFailure, _))
}

pub(super) fn is_in_transaction<D: Driver<C>, C>(conn: &mut C) -> bool {
    matches!(D::depth(conn), Ok(1..))
}

/// Returns `SerializationFailure` as the outer error if `result` reports an abort, and `Ok(result)` otherwise. Call
/// this right after the statement, because it may have to read the server's record of errors.
pub(crate) async fn pass_on<D: Driver<C>, C, T>(
    conn: &mut C,
    result: QueryResult<T>,
    sent: Sent,
) -> QueryResult<QueryResult<T>> {
    let Err(error) = result else { return Ok(result) };
    if OutOfSync::is(&error) || !is_in_transaction::<D, C>(conn) {
        return Ok(Err(error));
    }
    if is_serialization_failure(&error) || (sent == Sent::AsText && D::batch_hid_deadlock(conn).await) {
        return Err(into_serialization_failure(error));
    }
    Ok(Err(error))
}

/// Gives `error` the kind that Diesel uses for error 1213, and keeps its message.
pub(super) fn into_serialization_failure(error: Error) -> Error {
    let message = match error {
        Error::DatabaseError(_, message) => message,
        other => Box::new(other.to_string()),
    };
    Error::DatabaseError(DatabaseErrorKind::SerializationFailure, message)
}

/// Queries whether the last error that the server has recorded for the session is error 1213.
pub(super) async fn has_recorded_deadlock<D: Driver<C>, C>(conn: &mut C) -> bool {
    // The abort may arrive only now, and make one of these statements fail. The second attempt then finds its record.
    for _ in 0..2 {
        let read = async {
            for get in GET_LAST_DIAGNOSTICS {
                D::batch(conn, get).await?;
            }
            D::query(conn, &LastErrorNumber).await
        };
        match read.await {
            Ok(number) => return number == Some(DEADLOCK),
            Err(error) if is_serialization_failure(&error) => return true,
            Err(_) => {}
        }
    }
    false
}

/// Kills the session after an abort that the application will not receive, so that none of its later writes commits.
/// `subject` names the lock or the operation for the log.
pub(crate) async fn kill_session<D: Driver<C>, C>(conn: &mut C, subject: &str, abort: &Error) {
    kill_own::<D, C>(conn).await;
    warn!(
        target: TARGET,
        "{subject}: the server aborted the open transaction with error 1213, which could not be returned to the caller, \
         so the session was killed and its locks are lost; retry the whole transaction on another connection: {abort}"
    );
}
