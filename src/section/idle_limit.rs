//! Shortens the timeouts of a session to apply an idle limit, and restores them afterwards.

use diesel::result::{Error, QueryResult};
use log::warn;

use super::{kill::kill_own, log_line::TARGET};
use crate::{
    driver::{
        Driver,
        retry::{DeferAbort, execute_with_retry, query_with_retry, retry},
    },
    statement::timeouts::{ReadTimeouts, SetTimeouts, Timeouts},
    value_types::IdleLimit,
};

/// Stores the session's current timeouts in `before`, and then shortens them to `limit`.
pub(crate) async fn limit_idle_time<D: Driver<C>, C>(
    conn: &mut C,
    limit: IdleLimit,
    before: &mut Option<Timeouts>,
) -> QueryResult<()> {
    let timeouts = query_with_retry::<D, C, _>(conn, &ReadTimeouts).await?;
    *before = Some(timeouts);
    shorten_timeouts::<D, C>(conn, timeouts, limit).await
}

/// Shortens the session's timeouts to `limit`. The caller passes their current values in `before`.
pub(crate) async fn shorten_timeouts<D: Driver<C>, C>(
    conn: &mut C,
    before: Timeouts,
    limit: IdleLimit,
) -> QueryResult<()> {
    execute_with_retry::<D, C, _>(conn, SetTimeouts(before.at_most(limit.seconds()))).await
}

/// Restores the session's timeouts. If that fails, kills the session, because the next user of the connection would not
/// expect such short timeouts.
///
/// If the statement receives the abort of Diesel's transaction, stores that error in `abort` for the caller to report.
pub(super) async fn restore_deferring_abort<D: Driver<C>, C>(
    conn: &mut C,
    before: Timeouts,
    abort: &mut Option<Error>,
) {
    if retry!(D, conn, DeferAbort(abort), execute_with_retry::<D, C, _>(conn, SetTimeouts(before)).await).is_err() {
        kill_own::<D, C>(conn).await;
        warn!(target: TARGET, "a session was killed, since its timeouts could not be restored");
    }
}

/// Restores the timeouts like [`restore_deferring_abort`], on a connection that is outside any transaction.
#[cfg(feature = "quorum")]
pub(crate) async fn restore_timeouts<D: Driver<C>, C>(conn: &mut C, before: Timeouts) {
    restore_deferring_abort::<D, C>(conn, before, &mut None).await;
}
