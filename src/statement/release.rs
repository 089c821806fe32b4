//! The statement that releases one lock.

use diesel::{
    query_builder::{AstPass, Query, QueryFragment},
    result::QueryResult,
    sql_types::{BigInt, Integer, Nullable, Unsigned},
};

use super::{Statement, backend::NamedLockBackend, cached, push_name};
use crate::{name::LockName, value_types::ConnectionId};

/// The server's response to the release of a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Response {
    /// The session held the lock, and no longer holds it.
    Released,
    /// The session still holds the lock, because it had acquired the lock more than once. This happens if the closure
    /// calls `GET_LOCK` itself.
    HeldAgain,
    /// The session did not hold the lock.
    NotHeld,
    /// `CONNECTION_ID()` did not return the expected id, or [`OutsideTransaction`] found a transaction. Nothing was
    /// released.
    OtherSession,
}

/// Calls `RELEASE_LOCK` once, provided that the statement runs in the session that acquired the lock.
pub(crate) struct ReleaseLock<'a> {
    pub(crate) name: &'a LockName,
    /// The expected value of `CONNECTION_ID()`.
    pub(crate) session: u64,
    /// The session's real id, as `IS_USED_LOCK` returns it. It differs from `session` if `pseudo_thread_id` is set.
    pub(crate) seen_as: ConnectionId,
}

/// Like [`ReleaseLock`], but on MariaDB, releases nothing while a transaction is open.
pub(crate) struct OutsideTransaction<'a>(pub(crate) &'a ReleaseLock<'a>);

/// Pushes the beginning of an `IF` whose first branch may release locks.
pub(super) fn push_condition<'b, DB: NamedLockBackend>(
    out: &mut AstPass<'_, 'b, DB>,
    session: &'b u64,
    is_outside_transaction: bool,
) -> QueryResult<()> {
    out.push_sql("IF(CONNECTION_ID() = ");
    DB::bind::<Unsigned<BigInt>, _>(out, session)?;
    // The comparison before `>` is 0 or 1, so `>` means `AND NOT` here. MariaDB takes longer to execute an `AND`.
    out.push_sql(if is_outside_transaction { " /*M! > @@in_transaction */, " } else { ", " });
    Ok(())
}

impl<DB: NamedLockBackend> QueryFragment<DB> for ReleaseLock<'_> {
    fn walk_ast<'b>(&'b self, out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        self.push(out, false)
    }
}

impl<DB: NamedLockBackend> QueryFragment<DB> for OutsideTransaction<'_> {
    fn walk_ast<'b>(&'b self, out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        self.0.push(out, true)
    }
}

impl ReleaseLock<'_> {
    fn push<'b, DB: NamedLockBackend>(
        &'b self,
        mut out: AstPass<'_, 'b, DB>,
        is_outside_transaction: bool,
    ) -> QueryResult<()> {
        push_condition(&mut out, &self.session, is_outside_transaction)?;
        out.push_sql("RELEASE_LOCK(");
        push_name(&mut out, self.name)?;
        out.push_sql("), 2) result, IS_USED_LOCK(");
        push_name(&mut out, self.name)?;
        out.push_sql(") id");
        Ok(())
    }
}

impl Query for ReleaseLock<'_> {
    type SqlType = (Nullable<Integer>, Nullable<Unsigned<BigInt>>);
}

impl Query for OutsideTransaction<'_> {
    type SqlType = <ReleaseLock<'static> as Query>::SqlType;
}

cached!(ReleaseLock<'_> => ReleaseLock<'static>, OutsideTransaction<'_> => OutsideTransaction<'static>);

impl Statement for OutsideTransaction<'_> {
    type Row = <ReleaseLock<'static> as Statement>::Row;
    type Response = Response;

    fn read(&self, row: Self::Row) -> Response {
        self.0.read(row)
    }
}

impl Statement for ReleaseLock<'_> {
    type Row = (Option<i32>, Option<u64>);
    type Response = Response;

    fn read(&self, (response, holder): Self::Row) -> Response {
        match response {
            Some(2) => Response::OtherSession,
            Some(1) if holder.map(ConnectionId::from) == Some(self.seen_as) => Response::HeldAgain,
            Some(1) => Response::Released,
            _ => Response::NotHeld,
        }
    }
}
