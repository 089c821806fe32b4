//! Refuses a connection that mysql_async has switched to a local socket.
//!
//! Unless its URL has `prefer_socket=false`, mysql_async asks the server for the path of its socket, and reconnects
//! through that path on the *application's* host, where another server may listen. The driver does not report the
//! switch. But it then sends diesel-async's four `SET` statements twice, which the session's counters show.

use diesel::result::QueryResult;

use crate::{
    driver::{Driver, out_of_sync::OutOfSync},
    statement::{
        state::SessionState,
        transport::{ACCEPT_TRANSPORT, CountSets, UsesTcp},
    },
};

/// How many `SET` statements a session has executed right after a switch.
const SETS_AFTER_SWITCH: u64 = 8;

/// Returns whether the connection seems to have been switched. A session that passes is not checked again.
///
/// `own_sets` is the number of `SET` statements that the current section has already sent.
pub(super) async fn has_switched<D: Driver<C>, C>(
    conn: &mut C,
    state: SessionState,
    own_sets: u64,
) -> QueryResult<bool> {
    if state.is_transport_accepted || !D::uses_mysql_async() {
        return Ok(false);
    }
    // A server may refuse to show its process list. The counter then decides alone.
    if !or_default(D::query(conn, &UsesTcp).await)? {
        let rows: Vec<(Vec<u8>, Vec<u8>)> = D::rows(conn, CountSets).await?;
        let sets = rows.first().and_then(|(_, digits)| str::from_utf8(digits).ok()?.parse::<u64>().ok());
        if sets.is_some_and(|sets| sets >= SETS_AFTER_SWITCH + own_sets) {
            return Ok(true);
        }
    }
    // If this fails, the next section repeats the check.
    or_default(D::batch(conn, ACCEPT_TRANSPORT).await).map(|()| false)
}

/// Ignores an error, unless the connection is out of sync.
fn or_default<T: Default>(result: QueryResult<T>) -> QueryResult<T> {
    result.or_else(|error| if OutOfSync::is(&error) { Err(error) } else { Ok(T::default()) })
}
