//! Finds out whether a transaction is open on the home, so that a guard never continues it on another session. A *raw*
//! transaction is one that `BEGIN` has opened without Diesel's knowledge.

use diesel::result::{Error, QueryResult};

use crate::{
    driver::{
        Driver,
        blocking::{Blocking, ready},
        connection::AnyConnection,
        status,
    },
    section::{
        queries::ping,
        raw_transaction::{can_leave_transaction, is_open, read_state},
    },
};

/// Returns `false` if the connection's hook has seen no statement that could begin a raw transaction. Does no I/O.
pub(super) fn may_have_raw_transaction<C: AnyConnection>(conn: &mut C) -> bool {
    Blocking::with_history(conn, |history| history.has_no_raw_transaction) != Some(true)
}

/// Returns whether the server has reported a raw transaction, and the hook has since seen nothing that could end it.
fn is_known_to_be_open<C: AnyConnection>(conn: &mut C) -> bool {
    Blocking::with_history(conn, |history| history.keeps_raw_transaction) == Some(true)
}

/// Finds out whether a transaction is open that Diesel does not know about.
///
/// A session without autocommit, or one that chains its commits, is nearly always inside a transaction, even if it has
/// nothing to commit. The result is `false` for such a session, because its guard could otherwise never change its
/// home.
pub(super) fn has_raw_transaction<C: AnyConnection>(conn: &mut C) -> QueryResult<bool> {
    if is_known_to_be_open(conn) {
        return Ok(true);
    }
    let state = ready(read_state::<Blocking, C>(conn)).map_err(|failed| failed.error)?;
    if !state.autocommit || !can_leave_transaction::<Blocking, C>(conn, state) {
        return Ok(false);
    }
    let is_open = ready(is_open::<Blocking, C>(conn, state))?;
    Blocking::with_history(conn, |history| {
        (history.has_no_raw_transaction, history.keeps_raw_transaction) = (!is_open, is_open);
    });
    Ok(is_open)
}

/// Fails unless a transaction of either kind is open. The session that began a transaction may have been replaced by
/// one that has none.
pub(super) fn require_transaction<C: AnyConnection>(conn: &mut C) -> QueryResult<()> {
    if is_known_to_be_open(conn) {
        // The session may have died, or a cluster may have aborted the transaction. The hook sees either as an error.
        ready(ping::<Blocking, C>(conn))?;
    }
    match status::depth(conn) != Ok(0) || has_raw_transaction(conn)? {
        true => Ok(()),
        false => Err(Error::NotInTransaction),
    }
}
