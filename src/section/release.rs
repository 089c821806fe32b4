//! Releases the locks of a section, and finds out whether they were held to the end.

use diesel::result::{Error, QueryResult};
use log::warn;

use super::{
    idle_limit::restore_deferring_abort,
    kill::{kill_holder, kill_own},
    log_line::TARGET,
    queries::{roll_back_raw_sql, who_am_i, who_holds},
    tracker::LockTracker,
};
use crate::{
    driver::{
        Driver,
        abort::{self, Sent},
        open_transaction,
        out_of_sync::OutOfSync,
        retry::{DeferAbort, query_with_retry, retry},
    },
    error::NamedLockError,
    name::LockName,
    statement::{
        Statement,
        kill::KillWouldCommit,
        release::{OutsideTransaction, ReleaseLock, Response},
    },
    value_types::ConnectionId,
};

impl LockTracker {
    /// Rolls back what the closure left open, then releases every lock in reverse order. If this method panics, it is
    /// safe to call it again.
    ///
    /// # Errors
    ///
    /// Returns an error if a lock was lost or a transaction was left open. Even then, either nothing is held afterwards
    /// or the session was killed.
    pub(crate) async fn release<D: Driver<C>, C>(&mut self, conn: &mut C) -> Result<(), NamedLockError> {
        let may_have_set_autocommit = self.may_have_set_autocommit::<D, C>(conn);
        self.unregister::<D, C>(conn);
        // A job's transaction is still open here only if the application's hook has panicked.
        #[cfg(feature = "job")]
        if self.transaction.take().is_some() {
            self.kill::<D, C>(conn).await;
        }
        if self.in_doubt {
            self.resolve_doubt::<D, C>(conn).await;
        }
        let (rolled_back, other) = match self.roll_back::<D, C>(conn).await {
            Ok(other) => (Ok(()), other),
            Err(error) => (Err(error), None),
        };
        let mut released = Ok(());
        while let Some(last) = self.held.checked_sub(1) {
            let result = match other {
                Some(other) => Err(self.handle_swap::<D, C>(conn, last, other).await),
                None if last > 0 && self.borrowed.is_empty() && !self.killed => {
                    self.release_several::<D, C>(conn).await
                }
                None => self.release_one::<D, C>(conn, last).await,
            };
            self.held = self.held.min(last);
            released = released.and(result);
        }
        // The rollback of a raw transaction has already restored the setting, but that of Diesel's transaction has not.
        self.note_failure(matches!(rolled_back, Err(NamedLockError::TransactionLeftOpen { depth: Some(1..), .. })));
        if !matches!(released, Err(NamedLockError::ConnectionSwapped { .. })) {
            self.restore_autocommit::<D, C>(conn, may_have_set_autocommit).await;
        }
        let rolled_back = if self.found_raw_transaction { Err(self.left_open(Some(0))) } else { rolled_back };
        match (rolled_back, released) {
            (Err(left_open @ NamedLockError::TransactionLeftOpen { .. }), Err(lost)) => {
                let connection = self.session.get();
                warn!(target: TARGET, connection; "{left_open} (connection {connection})");
                Err(lost)
            }
            (rolled_back, released) => rolled_back.and(released),
        }
    }

    /// Rolls back any transaction that the closure left open. This must precede the release, because otherwise the next
    /// holder of the lock could read changes that are not yet undone.
    ///
    /// If the closure has swapped the connection, returns the session of the new connection instead. That session's
    /// transaction must not be rolled back here.
    async fn roll_back<D: Driver<C>, C>(&mut self, conn: &mut C) -> Result<Option<ConnectionId>, NamedLockError> {
        let depth = D::depth(conn).map(|depth| depth.saturating_sub(self.outer_depth));
        if self.killed || self.held == 0 {
            return Ok(None);
        }
        let may_be_open = match depth {
            Ok(0) if D::is_in_test_transaction(conn) => {
                self.is_transaction_resolved = true;
                false
            }
            Ok(0) => self.rolls_back_raw || self.may_have_left_raw_transaction::<D, C>(conn).await,
            Ok(_) => true,
            // A plain `ROLLBACK` would end the transaction of an outer section.
            Err(_) => self.outer_depth == 0,
        };
        if !may_be_open {
            return Ok(None);
        }
        let swapped = retry!(D, conn, DeferAbort(&mut self.abort), self.swapped_in_session::<D, C>(conn).await);
        let rolled_back = match swapped {
            Ok(None) if matches!(depth, Ok(1..)) => {
                let rolled_back =
                    retry!(D, conn, DeferAbort(&mut self.abort), self.roll_back_known::<D, C>(conn).await);
                // An abort makes no difference to a transaction that was rolled back as a whole.
                self.abort.take_if(|_| self.outer_depth == 0);
                rolled_back.map(|()| true)
            }
            Ok(None) => self.roll_back_unknown::<D, C>(conn).await,
            Ok(other) => return Ok(other),
            Err(source) => Err(source),
        };
        self.is_transaction_resolved = true;
        match rolled_back {
            Ok(true) => Err(self.left_open(depth.ok())),
            Ok(false) => Ok(None),
            Err(source) => {
                self.kill::<D, C>(conn).await;
                Err(self.lost(0, Some(source)))
            }
        }
    }

    fn left_open(&self, depth: Option<u32>) -> NamedLockError {
        NamedLockError::TransactionLeftOpen { name: self.names.first().clone(), depth }
    }

    /// Rolls back a raw transaction that MariaDB has reported during the release. Kills the session if that fails.
    async fn roll_back_if_reported<D: Driver<C>, C>(
        &mut self,
        conn: &mut C,
        in_transaction: Option<bool>,
    ) -> Result<(), NamedLockError> {
        if self.release_checks_transaction() && in_transaction == Some(true) {
            if let Err(source) = self.roll_back_raw::<D, C>(conn).await {
                self.kill::<D, C>(conn).await;
                return Err(self.lost(0, Some(source)));
            }
            (self.found_raw_transaction, self.is_transaction_resolved) = (true, true);
        }
        Ok(())
    }

    /// Rolls back the transactions and savepoints beyond `outer_depth`, one level at a time, through Diesel's
    /// transaction manager.
    async fn roll_back_known<D: Driver<C>, C>(&self, conn: &mut C) -> QueryResult<()> {
        loop {
            let depth = D::depth(conn)?;
            if depth == 0 && !D::is_in_test_transaction(conn) {
                // With `completion_type = CHAIN`, Diesel's `ROLLBACK` has begun another transaction. End that one too,
                // or the writes of the connection's next user would stay uncommitted.
                return roll_back_raw_sql::<D, C>(conn).await;
            }
            if depth <= self.outer_depth {
                return Ok(());
            }
            let mut rolled_back = D::roll_back_innermost(conn).await;
            if self.outer_depth > 0 {
                rolled_back = abort::pass_on::<D, C, _>(conn, rolled_back, Sent::AsText).await?;
            }
            let Err(error) = rolled_back else { continue };
            let depth_has_fallen = D::depth(conn).is_ok_and(|left| left < depth);
            if self.outer_depth > 0 {
                // Diesel forgets a savepoint even if its rollback failed, so the outer section would commit what was
                // written since that savepoint. The failure is harmless only if the whole transaction has already
                // ended, as it does after DDL.
                if !depth_has_fallen || self.is_in_transaction::<D, C>(conn).await? {
                    return Err(error);
                }
            } else if !depth_has_fallen {
                // Diesel does not retry a failed `ROLLBACK`, so send the statement directly.
                roll_back_raw_sql::<D, C>(conn).await.map_err(|_| error)?;
                D::set_no_transaction(conn);
                return Ok(());
            }
        }
    }

    /// Asks the server whether a transaction is open. If so, rolls the transaction back and returns `true`.
    ///
    /// Use this method if Diesel can't tell whether a transaction is open: raw SQL may have begun a transaction, a
    /// `ROLLBACK` in the closure has failed, or something else has marked the connection as broken. A connection that
    /// is marked as broken stays marked.
    async fn roll_back_unknown<D: Driver<C>, C>(&self, conn: &mut C) -> QueryResult<bool> {
        let is_open = self.is_in_transaction::<D, C>(conn).await?;
        if is_open {
            self.roll_back_raw::<D, C>(conn).await?;
        }
        Ok(is_open)
    }

    async fn is_in_transaction<D: Driver<C>, C>(&self, conn: &mut C) -> QueryResult<bool> {
        let reported = who_holds::<D, C>(conn, self.names.first()).await?.in_transaction;
        open_transaction::ask::<D, C>(conn, reported).await
    }

    pub(super) async fn release_one<D: Driver<C>, C>(
        &mut self,
        conn: &mut C,
        index: usize,
    ) -> Result<(), NamedLockError> {
        if !self.killed && self.borrowed.contains(&index) {
            return self.check_outer_lock::<D, C>(conn, index).await;
        }
        self.release_held::<D, C>(conn, index, false).await
    }

    /// Releases the lock at `index`, and kills the session if the server does not confirm the outcome.
    ///
    /// Set `was_released` if an earlier statement has released the lock once, but the session still held the lock
    /// afterwards.
    pub(super) async fn release_held<D: Driver<C>, C>(
        &mut self,
        conn: &mut C,
        index: usize,
        was_released: bool,
    ) -> Result<(), NamedLockError> {
        if self.killed {
            return Err(self.lost(index, None));
        }
        let (response, interruption) = self.send_release::<D, C>(conn, index, self.session, was_released).await;
        match response {
            Ok(Response::Released) => Ok(()),
            Ok(Response::NotHeld) => Err(self.lost(index, interruption)),
            Ok(Response::OtherSession) => self.release_after_refusal::<D, C>(conn, index).await,
            unclear => {
                self.kill::<D, C>(conn).await;
                Err(self.lost(index, unclear.err()))
            }
        }
    }

    /// Releases the lock as many times as the session has acquired it. Returns the last response. If the first attempt
    /// failed and a retry succeeded, also returns the error of the first attempt.
    ///
    /// An interruption by `KILL QUERY` does not mean that the lock was lost. If the retry finds the lock still held,
    /// the lock was held the whole time.
    async fn send_release<D: Driver<C>, C>(
        &self,
        conn: &mut C,
        index: usize,
        own_session: ConnectionId,
        mut was_released: bool,
    ) -> (QueryResult<Response>, Option<Error>) {
        let release = ReleaseLock { name: self.name(index), session: own_session.get(), seen_as: self.session };
        let (mut response, interruption) = match self.release_checks_transaction() {
            true => release_with_retry::<D, C, _>(conn, &OutsideTransaction(&release)).await,
            false => release_with_retry::<D, C, _>(conn, &release).await,
        };
        while let Ok(Response::HeldAgain) = response {
            was_released = true;
            response = query_with_retry::<D, C, _>(conn, &release).await;
        }
        match response {
            // An earlier response showed that the lock was held. An interrupted attempt may have freed it since.
            Ok(Response::NotHeld) if was_released => (Ok(Response::Released), interruption),
            Err(error) => (Err(interruption.unwrap_or(error)), None),
            response => (response, interruption),
        }
    }

    /// Handles a release that found a different `CONNECTION_ID()` or a raw transaction. If the closure has only set
    /// `pseudo_thread_id` or left a transaction open, the release is repeated with the new id or after a rollback. If
    /// the closure has swapped the connection, that is reported as an error.
    async fn release_after_refusal<D: Driver<C>, C>(
        &mut self,
        conn: &mut C,
        index: usize,
    ) -> Result<(), NamedLockError> {
        let found = match self.swapped_in_session::<D, C>(conn).await {
            Ok(Some(other)) => return Err(self.handle_swap::<D, C>(conn, index, other).await),
            Ok(None) => who_holds::<D, C>(conn, self.name(index)).await,
            Err(source) => Err(source),
        };
        let released = match found {
            Ok(found) => {
                self.update_timeouts_session(found.own_session);
                self.roll_back_if_reported::<D, C>(conn, found.in_transaction).await?;
                self.send_release::<D, C>(conn, index, found.own_session, false).await.0
            }
            Err(source) => Err(source),
        };
        match released {
            Ok(Response::Released) => Ok(()),
            Ok(Response::NotHeld) => Err(self.lost(index, None)),
            unclear => {
                self.kill::<D, C>(conn).await;
                Err(self.lost(index, unclear.err()))
            }
        }
    }

    /// Checks that the session still holds a lock that was borrowed from an outer section. The lock is not released.
    async fn check_outer_lock<D: Driver<C>, C>(&mut self, conn: &mut C, index: usize) -> Result<(), NamedLockError> {
        let found = retry!(D, conn, DeferAbort(&mut self.abort), who_holds::<D, C>(conn, self.name(index)).await);
        let found = found.map_err(|source| self.lost(index, Some(source)))?;
        let is_this_session = found.own_session == self.session
            || retry!(D, conn, DeferAbort(&mut self.abort), who_am_i::<D, C>(conn).await) == Ok(self.session);
        if is_this_session {
            self.update_timeouts_session(found.own_session);
            self.roll_back_if_reported::<D, C>(conn, found.in_transaction).await?;
        }
        match found.holder == Some(self.session) {
            _ if !is_this_session => Err(self.swapped(index, found.own_session, Ok(false))),
            true => Ok(()),
            false => Err(self.lost(index, None)),
        }
    }

    /// Returns the session of the current connection if the closure has swapped the connection. Returns `None` if the
    /// connection is still the one that acquired the locks.
    async fn swapped_in_session<D: Driver<C>, C>(&self, conn: &mut C) -> QueryResult<Option<ConnectionId>> {
        let own_session = who_holds::<D, C>(conn, self.names.first()).await?.own_session;
        let is_this = own_session == self.session || who_am_i::<D, C>(conn).await? == self.session;
        Ok((!is_this).then_some(own_session))
    }

    /// Returns the error for a swapped connection. First kills the original session if it still holds the lock, unless
    /// the lock was borrowed from an outer section.
    async fn handle_swap<D: Driver<C>, C>(
        &mut self,
        conn: &mut C,
        index: usize,
        other: ConnectionId,
    ) -> NamedLockError {
        let killed = match self.killed || self.borrowed.contains(&index) {
            true => Ok(false),
            false => self.kill_swapped_out::<D, C>(conn, index).await,
        };
        if killed.is_err() && !self.killed {
            // The original session could not be killed. Behind a proxy, that session may end when this connection is
            // closed.
            kill_own::<D, C>(conn).await;
        }
        self.swapped(index, other, killed)
    }

    /// Kills the original session if it holds the lock at `index`, and returns whether it did.
    ///
    /// Galera would commit the new connection's transaction before the `KILL`, so that transaction is rolled back
    /// first. The new session is then killed too, or the rest of its transaction would run and commit on its own.
    async fn kill_swapped_out<D: Driver<C>, C>(&mut self, conn: &mut C, index: usize) -> QueryResult<bool> {
        let found = who_holds::<D, C>(conn, self.name(index)).await?;
        if found.holder != Some(self.session) {
            return Ok(false);
        }
        let would_commit =
            found.in_transaction == Some(true) && query_with_retry::<D, C, _>(conn, &KillWouldCommit).await?;
        if would_commit {
            roll_back_raw_sql::<D, C>(conn).await?;
        }
        let killed = kill_holder::<D, C>(conn, self.session, self.name(index)).await;
        if would_commit {
            self.kill::<D, C>(conn).await;
        }
        killed
    }

    fn swapped(&self, index: usize, found: ConnectionId, killed: QueryResult<bool>) -> NamedLockError {
        let name: LockName = self.name(index).clone();
        let (ended, source) = match killed {
            Ok(killed) => (killed, None),
            Err(source) => (false, Some(source)),
        };
        NamedLockError::ConnectionSwapped { name, expected: self.session, found, ended, source }
    }

    /// Restores the timeouts that an idle limit has shortened.
    pub(crate) async fn restore_timeouts<D: Driver<C>, C>(&mut self, conn: &mut C) {
        if let Some(before) = self.timeouts.filter(|_| !self.killed) {
            restore_deferring_abort::<D, C>(conn, before, &mut self.abort).await;
        }
        self.timeouts = None;
    }

    /// Records the current value of `CONNECTION_ID()`, which changes if the closure sets `pseudo_thread_id`. The
    /// statement that restores the timeouts has no effect unless it is given the current value.
    fn update_timeouts_session(&mut self, id: ConnectionId) {
        if let Some(timeouts) = &mut self.timeouts {
            timeouts.session = id.get();
        }
    }
}

/// Sends a release statement, and retries it if it fails. Returns the final result and, if there was a retry, the error
/// of the first attempt.
pub(super) async fn release_with_retry<D: Driver<C>, C, S: Statement>(
    conn: &mut C,
    release: &S,
) -> (QueryResult<S::Response>, Option<Error>) {
    match D::query(conn, release).await {
        Err(error) if OutOfSync::is(&error) => (Err(error), None),
        Err(error) => (query_with_retry::<D, C, _>(conn, release).await, Some(error)),
        response => (response, None),
    }
}
