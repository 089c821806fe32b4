//! Ends a transaction that Diesel does not know about. Raw SQL can begin such a transaction, and so can any statement
//! if autocommit is off.
//!
//! These functions have no effect if no transaction is open. Their statements override `completion_type`, because that
//! setting could make a commit or rollback begin another transaction or end the session.

use diesel::result::QueryResult;

use super::{
    Driver,
    retry::{Failed, RetryOn, retry},
};
use crate::statement::transaction::{Commit, ROLLBACK};

/// Commits the open transaction, unless it is Diesel's test transaction.
pub(crate) async fn commit<D: Driver<C>, C>(conn: &mut C) -> QueryResult<()> {
    if D::is_in_test_transaction(conn) { Ok(()) } else { D::change(conn, Commit).await.map(drop) }
}

/// Commits any open transaction before a job or a fence sends its first query. Usually there is nothing to commit at
/// that point.
///
/// Unlike [`commit`], this function has a time limit on an async connection, and therefore detects a dead connection.
pub(crate) async fn commit_first<D: Driver<C>, C>(conn: &mut C) -> Result<(), Failed> {
    if D::is_in_test_transaction(conn) {
        return Ok(());
    }
    retry!(D, conn, RetryOn::UnknownError, D::execute(conn, Commit).await)
}

/// Commits like [`commit`], and retries if `KILL QUERY` may have interrupted the statement.
pub(crate) async fn commit_with_retry<D: Driver<C>, C>(conn: &mut C) -> Result<(), Failed> {
    retry!(D, conn, RetryOn::UnknownError, commit::<D, C>(conn).await)
}

/// Rolls back the open transaction, unless it is Diesel's test transaction.
pub(crate) async fn roll_back<D: Driver<C>, C>(conn: &mut C) -> QueryResult<()> {
    if D::is_in_test_transaction(conn) { Ok(()) } else { D::batch(conn, ROLLBACK).await }
}
