//! Rolls back a guard's transaction after a panic. The guard's owner may catch the panic and go on, and the later
//! writes would then join a transaction that is never committed.

use super::{kill::kill_own, queries::roll_back_raw_sql};
use crate::driver::Driver;

/// The transactions that were open before a guard began its own.
pub(crate) struct Enclosing {
    depth: u32,
    is_test: bool,
}

impl Enclosing {
    pub(crate) fn of<D: Driver<C>, C>(conn: &mut C) -> Self {
        Self { depth: D::depth(conn).unwrap_or(0), is_test: D::is_in_test_transaction(conn) }
    }

    /// Rolls back every transaction and savepoint that has begun since. If that fails, kills the session, so that later
    /// statements fail.
    pub(crate) async fn roll_back_to<D: Driver<C>, C>(self, conn: &mut C) {
        while D::depth(conn).is_ok_and(|depth| depth > self.depth) {
            if D::roll_back_innermost(conn).await.is_ok() {
                continue;
            }
            if self.depth == 0 && !self.is_test && roll_back_raw_sql::<D, C>(conn).await.is_ok() {
                return D::set_no_transaction(conn);
            }
            return kill_own::<D, C>(conn).await;
        }
    }
}
