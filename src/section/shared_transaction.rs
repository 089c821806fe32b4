//! A transaction that a job's closure shares with the record of its success.
//!
//! The transaction is begun by switching autocommit off, and not with `BEGIN`. If the server ends it early, for example
//! after a deadlock, the closure's later writes then belong to a new transaction, which can still be rolled back. After
//! `BEGIN`, they would be committed one by one, and the job's retry would repeat them.
//!
//! Diesel is told that a transaction is open, so that the closure's own transactions become savepoints.
//!
//! The closure's SQL can end the transaction without Diesel's knowledge, for example inside a procedure, so the server
//! is asked what has happened. A savepoint shows whether the transaction is still the same, because any commit or
//! rollback removes it. If the savepoint has gone, the session's count of rollbacks shows whether writes may have been
//! lost. That count also rises after a failed statement, so it can't replace the savepoint.
//!
//! Each statement is sent by itself, because `KILL QUERY` inside a batch can hang the client.

use diesel::{
    connection::TransactionDepthChange,
    result::{DatabaseErrorKind, Error, QueryResult},
};

use super::{queries::roll_back_raw_sql, tracker::LockTracker};
use crate::{
    driver::{
        Driver,
        out_of_sync::OutOfSync,
        retry::{RetryOn, batch_with_retry, has_state, retry},
    },
    error::NamedLockError,
    statement::{
        shared_transaction::{AUTOCOMMIT_OFF, EndCounts, NO_SAVEPOINT, ReadEndCounts, Savepoint},
        transaction::AUTOCOMMIT_ON,
    },
};

/// The state of an open shared transaction.
#[derive(Debug, Default)]
pub(super) struct SharedTransaction {
    /// The session's counts when the transaction began, or `None` if they could not be read.
    counts: Option<EndCounts>,
}

/// How the writes of a closure that has lost none of them are committed.
#[derive(PartialEq)]
pub(crate) enum Atomicity {
    /// All writes are still uncommitted.
    Atomic,
    /// The closure's SQL has already committed at least once.
    CommittedEarly,
}

impl LockTracker {
    /// Begins the transaction. Even if this fails, the caller must end the transaction before the release.
    pub(crate) async fn begin_transaction<D: Driver<C>, C>(&mut self, conn: &mut C) -> QueryResult<()> {
        self.transaction = Some(SharedTransaction::default());
        if self.began_with_autocommit() {
            batch_with_retry::<D, C>(conn, AUTOCOMMIT_OFF).await?;
        }
        // Most runs don't need the counts, so a session that can't read them is not refused.
        let counts = match read_counts::<D, C>(conn).await {
            Err(error) if OutOfSync::is(&error) => return Err(error),
            counts => counts.ok().flatten(),
        };
        self.transaction = Some(SharedTransaction { counts });
        let set = retry!(D, conn, RetryOn::UnknownError, self.send_savepoint::<D, C, false>(conn).await);
        set.map_err(|failed| failed.error)?;
        D::change_depth(conn, TransactionDepthChange::IncreaseDepth)
    }

    pub(crate) fn has_transaction(&self) -> bool {
        self.transaction.is_some()
    }

    /// Returns an error if the transaction must not be committed, although the closure has succeeded.
    pub(crate) async fn check_transaction<D: Driver<C>, C>(&self, conn: &mut C) -> QueryResult<Atomicity> {
        D::depth(conn)?;
        // If a rollback to one of the closure's savepoints has failed, writes remain that the closure meant to undo.
        if D::requires_rollback(conn) {
            return Err(rolled_back());
        }
        let is_same = retry!(D, conn, RetryOn::UnreadableError, self.release_savepoint::<D, C>(conn).await);
        if is_same.map_err(|failed| failed.error)? {
            return Ok(Atomicity::Atomic);
        }
        match (self.earlier_counts(), read_counts::<D, C>(conn).await?) {
            (Some(earlier), Some(now)) if now.rollbacks == earlier.rollbacks => Ok(Atomicity::CommittedEarly),
            _ => Err(rolled_back()),
        }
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
    ///
    /// Returns whether the session is known to have executed a `COMMIT` statement since the transaction began.
    pub(crate) async fn roll_back_transaction<D: Driver<C>, C>(
        &mut self,
        conn: &mut C,
        closure_end: Option<&NamedLockError>,
    ) -> bool {
        if !self.has_transaction() {
            return false;
        }
        // The transaction belongs to the original session, which the release kills.
        if let Some(NamedLockError::ConnectionSwapped { .. }) = closure_end {
            self.transaction = None;
            return false;
        }
        forget_transaction::<D, C>(conn);
        // Switching autocommit on commits, so the rollback must be certain. It is not if the connection has just failed
        // to answer a query, because the response may then belong to another statement.
        let is_trusted = !matches!(closure_end, Some(NamedLockError::Lost { source: Some(_), .. }));
        if !is_trusted || roll_back_raw_sql::<D, C>(conn).await.is_err() {
            self.kill::<D, C>(conn).await;
            self.transaction = None;
            return false;
        }
        let counts = read_counts::<D, C>(conn).await.ok().flatten();
        let has_committed =
            self.earlier_counts().zip(counts).is_some_and(|(earlier, now)| now.commits != earlier.commits);
        self.end_transaction::<D, C>(conn).await;
        has_committed
    }

    pub(crate) fn began_with_autocommit(&self) -> bool {
        self.state.is_none_or(|state| state.autocommit)
    }

    /// Returns whether the savepoint still existed.
    async fn release_savepoint<D: Driver<C>, C>(&self, conn: &mut C) -> QueryResult<bool> {
        match self.send_savepoint::<D, C, true>(conn).await {
            Err(error) if has_state(&error, NO_SAVEPOINT) => {
                D::clear_cache(conn);
                Ok(false)
            }
            released => released.map(|()| true),
        }
    }

    /// Prepares the statement if that is possible and saves round trips. A C client library takes three for a text.
    async fn send_savepoint<D: Driver<C>, C, const RELEASES: bool>(&self, conn: &mut C) -> QueryResult<()> {
        let is_mariadb = self.state.is_some_and(|state| state.in_transaction.is_some());
        match is_mariadb && !D::uses_mysql_async() {
            true => D::execute(conn, Savepoint::<RELEASES>).await,
            false => D::batch(conn, Savepoint::<RELEASES>::SQL).await,
        }
    }

    fn earlier_counts(&self) -> Option<&EndCounts> {
        self.transaction.as_ref()?.counts.as_ref()
    }
}

/// Returns the error for a closure that has succeeded, but whose writes may not all be there.
pub(crate) fn rolled_back() -> Error {
    let message = "the server has rolled back writes, for example after an error that was ignored";
    Error::DatabaseError(DatabaseErrorKind::SerializationFailure, Box::new(message.to_owned()))
}

async fn read_counts<D: Driver<C>, C>(conn: &mut C) -> QueryResult<Option<EndCounts>> {
    let rows = retry!(D, conn, RetryOn::UnknownError, D::rows(conn, ReadEndCounts).await);
    rows.map(EndCounts::from_rows).map_err(|failed| failed.error)
}

/// Tells Diesel that no transaction is open, unless that would remove the mark of a broken connection.
fn forget_transaction<D: Driver<C>, C>(conn: &mut C) {
    if D::depth(conn).is_ok() {
        D::set_no_transaction(conn);
    }
}
