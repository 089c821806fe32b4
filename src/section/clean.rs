//! Cleans up what raw SQL has left in a session.

use diesel::result::QueryResult;

use super::queries::roll_back_raw_sql;
use crate::{
    driver::{Driver, open_transaction, retry::query_with_retry},
    session::ConnectionId,
    statement::leftovers::{Autocommit, Leftovers, ReleaseAllLocks},
};

/// The leftovers that [`clean_session`] found and removed.
pub(crate) struct Cleaned {
    pub(crate) session: ConnectionId,
    /// The number of locks that were released. A lock that was acquired twice counts twice.
    pub(crate) locks: u64,
    /// Whether a transaction was rolled back.
    pub(crate) transaction: bool,
    /// The autocommit settings, which the cleanup does not change.
    pub(crate) autocommit: Autocommit,
}

/// Releases every named lock of the session, and rolls back any open transaction unless `keeps_open` is set.
///
/// If there is nothing to clean up, this takes one round trip on MariaDB and two on MySQL. The locks can be released
/// before the rollback, because no other session has seen the changes that are rolled back.
///
/// # Errors
///
/// Returns an error if the server did not confirm the clean-up. The session may then still have locks or a transaction.
pub(crate) async fn clean_session<D: Driver<C>, C>(conn: &mut C, keeps_open: bool) -> QueryResult<Cleaned> {
    let Leftovers { session, locks, in_transaction, autocommit } =
        query_with_retry::<D, C, _>(conn, &ReleaseAllLocks).await?;
    let transaction = !keeps_open && open_transaction::ask::<D, C>(conn, in_transaction).await?;
    if transaction {
        roll_back_raw_sql::<D, C>(conn).await?;
    }
    Ok(Cleaned { session, locks, transaction, autocommit })
}
