//! Finds out whether an error that a closure has ignored has rolled back its transaction.

use super::{queries::is_in_transaction, raw_transaction::read_state};
use crate::{
    driver::{Driver, abort_counts::AbortCounts, retry::query_with_retry},
    statement::session::RollsBackOnTimeout,
};

/// Returns whether the transaction must count as rolled back. `earlier` is the result of [`Driver::aborts`] from when
/// the transaction began. Sends nothing unless one of the counts has risen.
pub(crate) async fn has_aborted<D: Driver<C>, C>(conn: &mut C, earlier: AbortCounts) -> bool {
    let now = D::aborts(conn);
    if now.certain > earlier.certain {
        return true;
    }
    // Read the setting first. A closure that has run DDL has no open transaction either, although it has lost nothing.
    let may_have_aborted = now.possible > earlier.possible
        || now.timeouts > earlier.timeouts && query_with_retry::<D, C, _>(conn, &RollsBackOnTimeout).await != Ok(false);
    may_have_aborted && !is_explicit_one_open::<D, C>(conn).await
}

/// Returns whether a transaction that `BEGIN` has opened is known to be still open. Without autocommit, an open
/// transaction may be a later one.
async fn is_explicit_one_open<D: Driver<C>, C>(conn: &mut C) -> bool {
    let Ok(state) = read_state::<D, C>(conn).await else { return false };
    state.autocommit && is_in_transaction::<D, C>(conn, state.in_transaction).await == Ok(true)
}
