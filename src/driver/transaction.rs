//! Ends a transaction that Diesel does not know: begun by raw SQL, or by any statement if autocommit is off.
//!
//! Has no effect if there is none. `completion_type` is overridden: it could begin another transaction, or end the
//! session.

use diesel::{
    query_builder::{AstPass, QueryFragment, QueryId},
    result::QueryResult,
};

use super::{
    Driver,
    retry::{Failed, RetryOn, retry},
};
use crate::statement::backend::NamedLockBackend;

/// One round trip when warm. A batch takes three: it enables and disables multi-statement mode.
pub(super) struct Commit;

impl<DB: NamedLockBackend> QueryFragment<DB> for Commit {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.push_sql("COMMIT AND NO CHAIN NO RELEASE");
        Ok(())
    }
}

impl QueryId for Commit {
    type QueryId = Self;
    const HAS_STATIC_QUERY_ID: bool = true;
}

/// Commits, but not Diesel's test transaction.
pub(crate) async fn commit<D: Driver<C>, C>(conn: &mut C) -> QueryResult<()> {
    if D::is_in_test_transaction(conn) { Ok(()) } else { D::change(conn, Commit).await.map(drop) }
}

/// Commits before the first query of a job or a token, when there is seldom anything to commit. Its time limit finds a
/// dead async connection.
pub(crate) async fn commit_first<D: Driver<C>, C>(conn: &mut C) -> Result<(), Failed> {
    if D::is_in_test_transaction(conn) {
        return Ok(());
    }
    retry!(D, conn, RetryOn::UnknownError, D::execute(conn, Commit).await)
}

/// Commits, again if `KILL QUERY` may have interrupted it.
pub(crate) async fn commit_with_retry<D: Driver<C>, C>(conn: &mut C) -> Result<(), Failed> {
    retry!(D, conn, RetryOn::UnknownError, commit::<D, C>(conn).await)
}

/// Rolls back, but not Diesel's test transaction. Not preparable on MySQL, hence as a batch.
pub(crate) async fn roll_back<D: Driver<C>, C>(conn: &mut C) -> QueryResult<()> {
    if D::is_in_test_transaction(conn) { Ok(()) } else { D::batch(conn, "ROLLBACK AND NO CHAIN NO RELEASE").await }
}
