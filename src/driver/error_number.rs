//! The server's error number of a failed statement, which Diesel does not expose.

use diesel::result::{DatabaseErrorKind, Error};

use super::{Driver, out_of_step::OutOfStep, retry::ask_again};
use crate::statement::diagnostics::{ErrorNumber, GET_DIAGNOSTICS};

pub(crate) const UNKNOWN_COLUMN: i32 = 1054;
pub(crate) const DEADLOCK: i32 = 1213;
/// A write was refused because of `read_only`, `super_read_only` or `innodb_read_only`.
pub(crate) const READ_ONLY: [i32; 4] = [1036, 1290, 1836, 1874];

/// Returns the number of `error`, with which the last statement of this session failed, if the server can still be asked. Call it right after
/// the failure.
pub(crate) async fn error_number<D: Driver<C>, C>(conn: &mut C, error: &Error) -> Option<i32> {
    // The next answers on this connection are those to earlier statements, which may wait for a lock.
    if OutOfStep::is(error) {
        return None;
    }
    // The only one that Diesel tells. A session with `max_error_count = 0` tells none.
    if matches!(error, Error::DatabaseError(DatabaseErrorKind::SerializationFailure, _)) {
        return Some(DEADLOCK);
    }
    for get in GET_DIAGNOSTICS {
        D::batch(conn, get).await.ok()?;
    }
    ask_again::<D, C, _>(conn, &ErrorNumber).await.ok()?
}
