//! A transaction that a job's closure shares with the record of its success.
//!
//! The transaction is begun by switching autocommit off, and not with `BEGIN`. If the server ends it early, for example
//! after a deadlock, the closure's later writes then belong to a new transaction, which can still be rolled back. After
//! `BEGIN`, they would be committed one by one, and the job's retry would repeat them.
//!
//! Diesel is told that a transaction is open, so that the closure's own transactions become savepoints.

use diesel::result::{DatabaseErrorKind, Error, QueryResult};

use super::{ignored_errors::has_aborted, queries::roll_back_raw_sql, tracker::LockTracker};
use crate::{
    driver::{
        Driver, abort_counts::AbortCounts, early_commit::Writes, history::History, retry::batch_with_retry,
        transaction::AUTOCOMMIT_OFF,
    },
    error::NamedLockError,
    statement::session::AUTOCOMMIT_ON,
};

/// The state of an open shared transaction.
#[derive(Debug, Clone, Copy)]
pub(super) struct SharedTransaction {
    /// The result of [`Driver::aborts`] when the transaction began.
    earlier_aborts: AbortCounts,
}

impl LockTracker {
    /// Begins the transaction. Even if this fails, the caller must end the transaction before the release.
    pub(crate) async fn begin_transaction<D: Driver<C>, C>(&mut self, conn: &mut C) -> QueryResult<()> {
        self.transaction = Some(SharedTransaction { earlier_aborts: D::aborts(conn) });
        if self.began_with_autocommit() {
            batch_with_retry::<D, C>(conn, AUTOCOMMIT_OFF).await?;
        }
        D::with_history(conn, |history| history.writes = Some(Writes::default()));
        D::set_in_transaction(conn)
    }

    /// Returns whether a statement of the closure has committed some of its writes. Does no I/O.
    pub(crate) fn has_committed_early<D: Driver<C>, C>(&self, conn: &mut C) -> bool {
        let read = |history: &mut History| history.writes.as_ref().is_some_and(|writes| writes.has_committed_early);
        self.has_transaction() && D::with_history(conn, read) == Some(true)
    }

    pub(crate) fn has_transaction(&self) -> bool {
        self.transaction.is_some()
    }

    /// Returns an error if the transaction must not be committed, although the closure has succeeded.
    pub(crate) async fn check_transaction<D: Driver<C>, C>(&self, conn: &mut C) -> QueryResult<()> {
        D::depth(conn)?;
        let Some(transaction) = self.transaction else { return Ok(()) };
        if D::requires_rollback(conn) || has_aborted::<D, C>(conn, transaction.earlier_aborts).await {
            let message = "the closure ignored a deadlock, another error that ends a transaction, or a failed \
                           rollback, so all its writes were rolled back";
            return Err(Error::DatabaseError(DatabaseErrorKind::SerializationFailure, Box::new(message.to_owned())));
        }
        Ok(())
    }

    /// Restores the session after the caller has committed the transaction. Kills the session if that fails, because
    /// the writes of its next user would stay uncommitted.
    pub(crate) async fn end_transaction<D: Driver<C>, C>(&mut self, conn: &mut C) {
        forget_transaction::<D, C>(conn);
        if self.began_with_autocommit() && batch_with_retry::<D, C>(conn, AUTOCOMMIT_ON).await.is_err() {
            self.kill::<D, C>(conn).await;
        }
        self.transaction = None;
    }

    /// Rolls the transaction back, if there is one, and restores the session. `closure_end` is the error of the inner
    /// section in which the closure ran.
    pub(crate) async fn roll_back_transaction<D: Driver<C>, C>(
        &mut self,
        conn: &mut C,
        closure_end: Option<&NamedLockError>,
    ) {
        if !self.has_transaction() {
            return;
        }
        // The transaction belongs to the original session, which the release kills.
        if let Some(NamedLockError::ConnectionSwapped { .. }) = closure_end {
            self.transaction = None;
            return;
        }
        forget_transaction::<D, C>(conn);
        // Switching autocommit on commits, so the rollback must be certain. It is not if the connection has just failed
        // to answer a query, because the response may then belong to another statement.
        let is_trusted = !matches!(closure_end, Some(NamedLockError::Lost { source: Some(_), .. }));
        if is_trusted && roll_back_raw_sql::<D, C>(conn).await.is_ok() {
            return self.end_transaction::<D, C>(conn).await;
        }
        self.kill::<D, C>(conn).await;
        self.transaction = None;
    }

    fn began_with_autocommit(&self) -> bool {
        self.state.is_none_or(|state| state.autocommit)
    }
}

/// Tells Diesel that no transaction is open, unless that would remove the mark of a broken connection.
fn forget_transaction<D: Driver<C>, C>(conn: &mut C) {
    D::with_history(conn, |history| history.writes = None);
    if D::depth(conn).is_ok() {
        D::set_no_transaction(conn);
    }
}
