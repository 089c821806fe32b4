//! Finds out whether an error that a closure has ignored has rolled back its transaction.

use crate::{
    driver::{Driver, abort_counts::AbortCounts, open_transaction, retry::query_with_retry},
    statement::transaction::{ReadAbortSettings, ReadAutocommit},
};

/// Starts to watch a transaction that has just begun, and returns the counts to pass to [`has_aborted`].
pub(crate) fn watch<D: Driver<C>, C>(conn: &mut C) -> AbortCounts {
    D::with_history(conn, |history| history.aborts.is_watched = true);
    counts::<D, C>(conn)
}

/// Without our hook, this falls back on Diesel's flag. That flag is set only after the deadlock of a prepared
/// statement, and after a failure to roll back to a savepoint.
fn counts<D: Driver<C>, C>(conn: &mut C) -> AbortCounts {
    let counts = D::with_history(conn, |history| history.aborts);
    counts.unwrap_or_else(|| AbortCounts { certain: D::requires_rollback(conn).into(), ..AbortCounts::default() })
}

/// Returns whether the transaction must count as rolled back. Sends nothing unless the hook has seen an error that may
/// end a transaction, or a locking read whose error it could have missed.
pub(crate) async fn has_aborted<D: Driver<C>, C>(conn: &mut C, earlier: AbortCounts) -> bool {
    let now = counts::<D, C>(conn);
    // diesel-async recognises every deadlock, so none is merely possible.
    let may_be_deadlock = now.possible_deadlocks > earlier.possible_deadlocks && !D::uses_mysql_async();
    let has_general_error = now.general_errors > earlier.general_errors;
    let has_error = may_be_deadlock || has_general_error;
    if now.certain > earlier.certain || !has_error && now.locking_reads == earlier.locking_reads {
        return now.certain > earlier.certain;
    }
    let Ok(is_open) = open_transaction::ask_now::<D, C>(conn).await else { return true };
    let is_conclusive = match is_open {
        // A closure that has run DDL has no open transaction either, although it has lost nothing.
        false => now.possible_commits == earlier.possible_commits,
        // Without autocommit, an open transaction may be a later one.
        true => !has_error || query_with_retry::<D, C, _>(conn, &ReadAutocommit).await == Ok(true),
    };
    let has_aborted = match is_conclusive {
        true => !is_open,
        false if may_be_deadlock || !has_general_error => may_be_deadlock,
        false => match query_with_retry::<D, C, _>(conn, &ReadAbortSettings).await {
            Ok(settings) if settings.is_english => settings.rolls_back_on_timeout && now.timeouts > earlier.timeouts,
            Ok(settings) => settings.rolls_back_on_timeout || settings.has_snapshot_isolation,
            Err(_) => true,
        },
    };
    // Galera may have reported an abort to one of our own queries.
    has_aborted || counts::<D, C>(conn).certain > now.certain
}
