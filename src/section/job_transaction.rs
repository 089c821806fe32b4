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
//! A failed run must not be retried if some of its writes are stored. A commit normally stores the run's flag in the
//! ledger, but a rollback removes that flag, so a later commit shows only in the session's counts of statements. A
//! write to a table without transactions shows only in a warning of the rollback.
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
        retry::{RetryOn, batch_with_retry, has_state, query_with_retry, retry},
        state_query::read_state,
    },
    error::NamedLockError,
    statement::{
        diagnostics::{ErrorNumber, GET_DIAGNOSTICS, GET_LAST_DIAGNOSTICS, LastErrorNumber, NOT_RECORDED},
        job_transaction::{
            AUTOCOMMIT_OFF, Activity, CANNOT_PREPARE, CountOtherEngines, Counts, INCOMPLETE_ROLLBACK, NO_SAVEPOINT,
            REPLACE_WARNINGS, ReadCounts, Savepoint,
        },
        state::SessionState,
        transaction::AUTOCOMMIT_ON,
    },
};

/// The state of an open shared transaction.
#[derive(Debug, Default)]
pub(super) struct JobTransaction {
    /// The session's counts when the transaction began. This is `None` if they could not be read, and once
    /// [`check_transaction`](LockTracker::check_transaction) has allowed the commit, which they would count too.
    counts: Option<Counts>,
    /// Whether `check_transaction` has found that some of the closure's writes may be stored.
    may_be_stored: bool,
    /// Whether the server has refused to prepare the savepoint, as MariaDB 10.5 does.
    needs_text: bool,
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
        self.transaction = Some(JobTransaction::default());
        if self.began_with_autocommit() {
            batch_with_retry::<D, C>(conn, AUTOCOMMIT_OFF).await?;
        }
        // Most runs don't need the counts, so a session that can't read them is not refused.
        let counts = match read_counts::<D, C>(conn).await {
            Err(error) if OutOfSync::is(&error) => return Err(error),
            counts => counts.ok().flatten(),
        };
        self.transaction = Some(JobTransaction { counts, ..JobTransaction::default() });
        let mut set = retry!(D, conn, RetryOn::UnknownError, self.send_savepoint::<D, C, false>(conn).await);
        if set.as_ref().is_err_and(|failed| matches!(failed.number, Some(CANNOT_PREPARE | NOT_RECORDED))) {
            self.transaction.get_or_insert_default().needs_text = true;
            set = retry!(D, conn, RetryOn::UnknownError, self.send_savepoint::<D, C, false>(conn).await);
        }
        set.map_err(|failed| failed.error)?;
        D::change_depth(conn, TransactionDepthChange::IncreaseDepth)
    }

    pub(crate) fn has_transaction(&self) -> bool {
        self.transaction.is_some()
    }

    /// Returns an error if the transaction must not be committed, although the closure has succeeded.
    pub(crate) async fn check_transaction<D: Driver<C>, C>(&mut self, conn: &mut C) -> QueryResult<Atomicity> {
        D::depth(conn)?;
        // If a rollback to one of the closure's savepoints has failed, writes remain that the closure meant to undo.
        let requires_rollback = D::requires_rollback(conn);
        let is_same = retry!(D, conn, RetryOn::UnreadableError, self.release_savepoint::<D, C>(conn).await);
        if is_same.map_err(|failed| failed.error)? {
            self.transaction = Some(JobTransaction::default());
            return if requires_rollback { Err(rolled_back()) } else { Ok(Atomicity::Atomic) };
        }
        let activity = self.activity::<D, C>(conn).await;
        let may_have_committed = activity.as_ref().map_or(true, Activity::may_have_committed)
            || self.may_have_set_autocommit::<D, C>(conn) == Some(true);
        self.transaction.get_or_insert_default().may_be_stored = may_have_committed;
        let activity = activity?;
        if !requires_rollback && !activity.may_have_rolled_back() {
            self.transaction = Some(JobTransaction { may_be_stored: true, ..JobTransaction::default() });
            return Ok(Atomicity::CommittedEarly);
        }
        if may_have_committed {
            return Err(serialization_failure(match activity.is_complete {
                false => "the server's counters are incomplete, so writes may be missing",
                true if activity.may_have_rolled_back() => {
                    "the server has counted a rollback, so writes may be missing"
                }
                true => "a nested transaction could not be rolled back",
            }));
        }
        // The closure's own `ROLLBACK` has received any warning about a table without transactions.
        if activity.has_sent_rollback() && sees_other_engines::<D, C>(conn).await {
            self.transaction.get_or_insert_default().may_be_stored = true;
        }
        Err(rolled_back())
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
    /// Returns whether there is a sign that some of the closure's writes are stored, so that a retry could repeat them.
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
        if !is_trusted || self.send_rollback::<D, C>(conn).await.is_err() {
            self.kill::<D, C>(conn).await;
            self.transaction = None;
            return false;
        }
        let may_be_stored = self.transaction.as_ref().is_some_and(|transaction| transaction.may_be_stored)
            || was_rollback_incomplete::<D, C>(conn).await && sees_other_engines::<D, C>(conn).await
            || self.activity::<D, C>(conn).await.is_ok_and(|activity| activity.has_committed())
            || self.has_switched_autocommit_on::<D, C>(conn).await;
        self.end_transaction::<D, C>(conn).await;
        may_be_stored
    }

    pub(crate) fn began_with_autocommit(&self) -> bool {
        self.state.is_none_or(|state| state.autocommit)
    }

    /// Rolls back so that [`was_rollback_incomplete`] can be called next.
    async fn send_rollback<D: Driver<C>, C>(&self, conn: &mut C) -> QueryResult<()> {
        if self.state.is_some_and(SessionState::is_mariadb) {
            batch_with_retry::<D, C>(conn, REPLACE_WARNINGS).await?;
        }
        roll_back_raw_sql::<D, C>(conn).await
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
        let needs_text = self.transaction.as_ref().is_some_and(|transaction| transaction.needs_text);
        match self.state.is_some_and(SessionState::is_mariadb) && !needs_text && !D::uses_mysql_async() {
            true => D::execute(conn, Savepoint::<RELEASES>).await,
            false => D::batch(conn, Savepoint::<RELEASES>::SQL).await,
        }
    }

    /// Returns what the session has done since the transaction began.
    async fn activity<D: Driver<C>, C>(&self, conn: &mut C) -> QueryResult<Activity> {
        let earlier = self.transaction.as_ref().and_then(|transaction| transaction.counts.as_ref());
        let Some(earlier) = earlier else { return Ok(Activity::default()) };
        Ok(read_counts::<D, C>(conn).await?.map(|now| now.since(earlier)).unwrap_or_default())
    }

    /// Returns whether the closure has left autocommit on. Switching it on commits, but no counter shows that.
    async fn has_switched_autocommit_on<D: Driver<C>, C>(&self, conn: &mut C) -> bool {
        self.may_have_set_autocommit::<D, C>(conn) != Some(false)
            && read_state::<D, C>(conn).await.is_ok_and(|state| state.autocommit)
    }
}

/// Returns the error for a closure that has succeeded, but whose transaction was rolled back.
pub(crate) fn rolled_back() -> Error {
    serialization_failure("the server has rolled back writes, for example after an ignored error")
}

fn serialization_failure(message: &str) -> Error {
    Error::DatabaseError(DatabaseErrorKind::SerializationFailure, Box::new(message.to_owned()))
}

/// Returns whether the server has warned that it could not roll back a table. Call this right after the `ROLLBACK`.
///
/// MySQL puts the warning first, and MariaDB puts it last. MariaDB also [keeps earlier warnings](REPLACE_WARNINGS), so
/// the warning is found there even if a failed `COMMIT` has already rolled back.
async fn was_rollback_incomplete<D: Driver<C>, C>(conn: &mut C) -> bool {
    for get in GET_LAST_DIAGNOSTICS.into_iter().chain(GET_DIAGNOSTICS) {
        if D::batch(conn, get).await.is_err() {
            return false;
        }
    }
    let Ok(Some(last)) = query_with_retry::<D, C, _>(conn, &LastErrorNumber).await else { return false };
    last == INCOMPLETE_ROLLBACK
        || query_with_retry::<D, C, _>(conn, &ErrorNumber).await == Ok(Some(INCOMPLETE_ROLLBACK))
}

/// Returns `false` if the server confirms that the account sees no permanent table without transactions.
async fn sees_other_engines<D: Driver<C>, C>(conn: &mut C) -> bool {
    let counted = retry!(D, conn, RetryOn::UnknownError, D::rows::<_, i64>(conn, CountOtherEngines).await);
    !counted.is_ok_and(|rows| rows == [0])
}

async fn read_counts<D: Driver<C>, C>(conn: &mut C) -> QueryResult<Option<Counts>> {
    let rows = retry!(D, conn, RetryOn::UnknownError, D::rows(conn, ReadCounts).await);
    rows.map(Counts::from_rows).map_err(|failed| failed.error)
}

/// Tells Diesel that no transaction is open, unless that would remove the mark of a broken connection.
fn forget_transaction<D: Driver<C>, C>(conn: &mut C) {
    if D::depth(conn).is_ok() {
        D::set_no_transaction(conn);
    }
}
