//! Cleans up what raw SQL has left in a session.

use diesel::result::QueryResult;

use super::queries::roll_back_raw_sql;
use crate::{
    driver::{Driver, open_transaction, retry::query_with_retry},
    statement::leftovers::{Leftovers, ReleaseAllLocks},
};

/// Releases every named lock of the session, and rolls back any open transaction unless `keeps_open` is set. Returns
/// what was left in the session, and whether a transaction was rolled back.
///
/// If there is nothing to clean up, this takes one round trip on MariaDB and two on MySQL. The locks can be released
/// before the rollback, because no other session has seen the changes that are rolled back.
///
/// # Errors
///
/// Returns an error if the server did not confirm the clean-up. The session may then still have locks or a transaction.
pub(crate) async fn clean_session<D: Driver<C>, C>(conn: &mut C, keeps_open: bool) -> QueryResult<(Leftovers, bool)> {
    let left = query_with_retry::<D, C, _>(conn, &ReleaseAllLocks).await?;
    let transaction = !keeps_open && open_transaction::ask::<D, C>(conn, left.in_transaction).await?;
    if transaction {
        roll_back_raw_sql::<D, C>(conn).await?;
    }
    Ok((left, transaction))
}
