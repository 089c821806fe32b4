//! Finds *raw transactions*, which Diesel does not know about because raw SQL, a procedure or `SET autocommit = 0` has
//! begun them.
//!
//! MariaDB reports an open transaction in the statements that acquire and release a lock. MySQL needs a separate
//! statement, so the crate sends that only if the connection's hook can't rule a transaction out.
//!
//! A session that begins without autocommit, or that chains its commits, is nearly always inside a transaction, and its
//! application expects that. Such a session is not checked.

use diesel::result::QueryResult;

use super::{
    queries::{is_in_transaction, ping, roll_back_raw_sql},
    refusal::with_state,
    tracker::LockTracker,
};
use crate::{
    driver::{
        Driver,
        kind::Pooling,
        retry::{Failed, batch_with_retry, query_with_retry},
        transaction::commit_first,
    },
    statement::{
        session::{AUTOCOMMIT_ON, Ping},
        state::SessionState,
    },
};

/// Returns whether a transaction that Diesel does not know about is a mistake in this session.
pub(super) fn is_checked<D: Driver<C>, C>(conn: &mut C, state: SessionState) -> bool {
    let had_autocommit = D::with_history(conn, |history| {
        history.had_autocommit |= state.autocommit;
        history.had_autocommit
    });
    (state.autocommit || had_autocommit == Some(true)) && can_leave_transaction::<D, C>(conn, state)
}

/// Returns `false` if the session is meant to stay inside a transaction, because it chains its commits or Diesel has
/// begun a test transaction.
pub(crate) fn can_leave_transaction<D: Driver<C>, C>(conn: &mut C, state: SessionState) -> bool {
    !state.chains_commits && !D::is_in_test_transaction(conn)
}

/// Returns whether the hook has seen nothing that could begin a transaction since the server last reported none.
fn is_ruled_out<D: Driver<C>, C>(conn: &mut C, state: SessionState) -> bool {
    state.autocommit && D::with_history(conn, |history| history.has_no_raw_transaction) == Some(true)
}

/// Returns whether a transaction is open, given the `state` that the last query has returned.
pub(crate) async fn is_open<D: Driver<C>, C>(conn: &mut C, state: SessionState) -> QueryResult<bool> {
    match state.in_transaction {
        Some(is_open) => Ok(is_open),
        None if is_ruled_out::<D, C>(conn, state) => Ok(false),
        None => {
            D::prepare_for_set(conn);
            let is_open = is_in_transaction::<D, C>(conn, None).await?;
            if !is_open {
                watch_from_now::<D, C>(conn, state);
            }
            Ok(is_open)
        }
    }
}

/// Tells the hook that no transaction is open, so that it inspects the application's next statements. Without
/// autocommit, any of them may begin a transaction, so the hook then rules nothing out.
pub(super) fn watch_from_now<D: Driver<C>, C>(conn: &mut C, state: SessionState) {
    D::with_history(conn, |history| history.has_no_raw_transaction = state.autocommit);
}

/// Queries the session's state. This may be the crate's first query on the connection, as it is for a job that is never
/// due, so it starts to watch the connection. Later calls can then rule a transaction out without MySQL's test.
pub(crate) async fn read_state<D: Driver<C>, C>(conn: &mut C) -> Result<SessionState, Failed> {
    let is_first = D::start_watching(conn);
    let read = query_with_retry::<D, C, _>(conn, &with_state::<D, C, _>(&Ping)).await;
    if is_first {
        D::after_first_query(conn);
    }
    read.map(|((), state)| state).map_err(|error| Failed { number: None, error })
}

/// Queries whether a raw transaction is open in a session that is [checked](is_checked).
pub(super) async fn is_open_by_mistake<D: Driver<C>, C>(conn: &mut C) -> QueryResult<bool> {
    let state = read_state::<D, C>(conn).await.map_err(|failed| failed.error)?;
    Ok(is_checked::<D, C>(conn, state) && is_open::<D, C>(conn, state).await?)
}

/// Prepares for statements that must run outside a transaction, such as those of jobs and fences. Returns `false` if a
/// raw transaction is open. In a session that is not checked, this commits any open transaction instead.
pub(crate) async fn commit_unless_raw<D: Driver<C>, C>(conn: &mut C, state: SessionState) -> Result<bool, Failed> {
    if !is_checked::<D, C>(conn, state) {
        return commit_first::<D, C>(conn).await.map(|()| true);
    }
    is_open::<D, C>(conn, state).await.map(|is_open| !is_open).map_err(|error| Failed { number: None, error })
}

impl LockTracker {
    /// Returns whether the section can pass its connection on without asking the server about a raw transaction.
    #[cfg(feature = "blocking")]
    pub(crate) fn rules_out_raw_transaction<D: Driver<C>, C>(&self, conn: &mut C) -> bool {
        self.checked_start.is_none_or(|start| is_ruled_out::<D, C>(conn, start))
    }

    /// Returns whether the release statement must refuse to release inside a transaction, which it can on MariaDB.
    pub(super) fn release_checks_transaction(&self) -> bool {
        !self.is_transaction_resolved && self.checked_start.is_some_and(|start| start.in_transaction.is_some())
    }

    /// Returns whether the closure may have left a raw transaction open on MySQL.
    pub(super) async fn may_have_left_raw_transaction<D: Driver<C>, C>(&self, conn: &mut C) -> bool {
        let Some(start) = self.checked_start.filter(|start| start.in_transaction.is_none()) else { return false };
        if is_ruled_out::<D, C>(conn, start) {
            return false;
        }
        // MySQL's test has no nonce, so first check that the closure has not left the connection out of sync.
        if D::IS_ASYNC && ping::<D, C>(conn).await.is_err() {
            return true;
        }
        // The closure may have switched autocommit off.
        is_open::<D, C>(conn, SessionState { autocommit: false, ..start }).await != Ok(false)
    }

    /// Rolls back a raw transaction, and keeps `autocommit = 0` from beginning another one for the connection's next
    /// user.
    pub(super) async fn roll_back_raw<D: Driver<C>, C>(&self, conn: &mut C) -> QueryResult<()> {
        roll_back_raw_sql::<D, C>(conn).await?;
        match self.checked_start {
            // This must follow the rollback, because switching autocommit on commits.
            Some(start) if start.autocommit => batch_with_retry::<D, C>(conn, AUTOCOMMIT_ON).await,
            // The application switched autocommit off before the section, and may rely on that.
            Some(_) => {
                if Pooling::of::<C>() == Pooling::ClosesBroken {
                    D::mark_broken(conn);
                }
                Ok(())
            }
            None => Ok(()),
        }
    }
}
