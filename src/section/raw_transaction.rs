//! What a section does about a [raw transaction](crate::driver::open_transaction): it refuses to begin inside one, and
//! rolls back one that its closure leaves open. After a failure, it also switches autocommit on again, because the
//! writes of the connection's next user would otherwise begin a raw transaction that nobody commits.

use diesel::result::QueryResult;

use super::{
    queries::{ping, roll_back_raw_sql},
    tracker::LockTracker,
};
use crate::{
    driver::{
        Driver,
        kind::Pooling,
        open_transaction::{is_checked, is_open, remembered},
        retry::{Failed, batch_with_retry},
        state_query::read_state,
        transaction::commit_first,
    },
    statement::{state::SessionState, transaction::AUTOCOMMIT_ON},
};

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
    /// Returns whether the section can end without asking the server about a raw transaction.
    pub(crate) fn rules_out_raw_transaction<D: Driver<C>, C>(&self, conn: &mut C) -> bool {
        self.checked_start.is_none_or(|start| start.autocommit && remembered::<D, C>(conn) == Some(false))
    }

    /// Returns whether the release statement must refuse to release inside a transaction, which it can on MariaDB.
    pub(super) fn release_checks_transaction(&self) -> bool {
        !self.is_transaction_resolved && self.checked_start.is_some_and(|start| start.is_mariadb())
    }

    /// Returns whether the closure may have left a raw transaction open on MySQL.
    pub(super) async fn may_have_left_raw_transaction<D: Driver<C>, C>(&self, conn: &mut C) -> bool {
        let Some(start) = self.checked_start.filter(|start| !start.is_mariadb()) else { return false };
        if self.rules_out_raw_transaction::<D, C>(conn) {
            return false;
        }
        // MySQL's test has no nonce, so first check that the closure has not left the connection out of sync.
        if D::IS_ASYNC && ping::<D, C>(conn).await.is_err() {
            return true;
        }
        // The closure may have switched autocommit off.
        is_open::<D, C>(conn, SessionState { autocommit: false, ..start }).await != Ok(false)
    }

    /// Switches autocommit on again if a closure has switched it off, and kills the session if that fails. `may_be_set`
    /// is the result of [`may_have_set_autocommit`](Self::may_have_set_autocommit).
    ///
    /// After a known success, the setting is kept if the application still has the connection, because it may rely on
    /// that.
    pub(super) async fn restore_autocommit<D: Driver<C>, C>(&mut self, conn: &mut C, may_be_set: Option<bool>) {
        let was_on = self.checked_start.is_some_and(|start| start.autocommit) && self.outer_depth == 0;
        // Without our hook, only a failure is worth a query.
        let is_wanted = self.has_failed || self.always_restores_autocommit && may_be_set.is_some();
        if !was_on || !is_wanted || may_be_set == Some(false) || self.killed {
            return;
        }
        let is_on = match read_state::<D, C>(conn).await {
            Ok(state) => state.autocommit || self.roll_back_raw::<D, C>(conn).await.is_ok(),
            Err(_) => false,
        };
        if !is_on {
            self.kill::<D, C>(conn).await;
        }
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
