//! Cleans up what raw SQL has left in a session.

use diesel::result::QueryResult;

use super::queries::{is_in_transaction, roll_back_plainly};
use crate::{
    driver::{Driver, retry::query_with_retry},
    session::ConnectionId,
    statement::session::{Leftovers, ReleaseAllLocks},
};

/// What was found and removed.
pub(crate) struct Cleaned {
    pub(crate) session: ConnectionId,
    /// A lock that was acquired twice counts twice.
    pub(crate) locks: u64,
    pub(crate) transaction: bool,
}

/// Releases every named lock of the session and rolls back what is open, unless it is to be kept open.
///
/// One round trip on MariaDB, two on MySQL, if there is nothing to do. The locks are released first, because no other
/// session has seen what is rolled back.
///
/// # Errors
///
/// Returns an error if the clean-up was not confirmed. Then it is unknown what was left.
pub(crate) async fn clean_session<D: Driver<C>, C>(conn: &mut C, keeps_open: bool) -> QueryResult<Cleaned> {
    let Leftovers { session, locks, in_transaction } = query_with_retry::<D, C, _>(conn, &ReleaseAllLocks).await?;
    let transaction = !keeps_open && is_in_transaction::<D, C>(conn, in_transaction).await?;
    if transaction {
        roll_back_plainly::<D, C>(conn).await?;
    }
    Ok(Cleaned { session, locks, transaction })
}
