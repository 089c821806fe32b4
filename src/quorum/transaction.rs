//! Finds out whether a transaction is open on the home, so that a guard never continues it on another session. A *raw*
//! transaction is one that `BEGIN` has opened without Diesel's knowledge.

use diesel::result::{Error, QueryResult};

use crate::{
    driver::{
        blocking::{Blocking, ready},
        connection::AnyConnection,
        open_transaction::{is_checked, is_open, remember, remembered},
        state_query::read_state,
        transaction_manager::TransactionStatus,
    },
    section::queries::ping,
};

/// Returns `false` if the connection's hook has seen no statement that could begin a raw transaction. Does no I/O.
pub(super) fn may_have_raw_transaction<C: AnyConnection>(conn: &mut C) -> bool {
    remembered::<Blocking, C>(conn) != Some(false)
}

/// Finds out whether a transaction is open that Diesel does not know about.
///
/// A session without autocommit, or one that chains its commits, is nearly always inside a transaction, even if it has
/// nothing to commit. The result is `false` for such a session, because its guard could otherwise never change its
/// home.
pub(super) fn has_raw_transaction<C: AnyConnection>(conn: &mut C) -> QueryResult<bool> {
    if remembered::<Blocking, C>(conn) == Some(true) {
        return Ok(true);
    }
    let state = ready(read_state::<Blocking, C>(conn)).map_err(|failed| failed.error)?;
    if !state.autocommit || !is_checked::<Blocking, C>(conn, state) {
        return Ok(false);
    }
    let is_open = ready(is_open::<Blocking, C>(conn, state))?;
    remember::<Blocking, C>(conn, state, is_open);
    Ok(is_open)
}

/// Fails unless a transaction of either kind is open. The session that began a transaction may have been replaced by
/// one that has none.
pub(super) fn require_transaction<C: AnyConnection>(conn: &mut C) -> QueryResult<()> {
    if remembered::<Blocking, C>(conn) == Some(true) {
        // The session may have died, or a cluster may have aborted the transaction. The hook sees either as an error.
        ready(ping::<Blocking, C>(conn))?;
    }
    match Blocking::depth(conn) != Ok(0) || has_raw_transaction(conn)? {
        true => Ok(()),
        false => Err(Error::NotInTransaction),
    }
}
