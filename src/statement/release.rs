//! The release of a lock.

use diesel::{
    query_builder::{AstPass, Query, QueryFragment},
    result::QueryResult,
    sql_types::{BigInt, Integer, Nullable, Unsigned},
};

use super::{Statement, backend::NamedLockBackend, cached, push_name};
use crate::{name::LockName, session::ConnectionId};

/// The server's response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Response {
    /// The session held the lock, and no longer holds it.
    Released,
    /// The session held the lock more than once, and still holds it: the closure has called `GET_LOCK` by hand.
    HeldAgain,
    /// The session did not hold it.
    NotHeld,
    /// `CONNECTION_ID()` is another session. Nothing was released.
    OtherSession,
}

/// Releases the lock, once, and only in the session that acquired it.
pub(crate) struct ReleaseLock<'a> {
    pub(crate) name: &'a LockName,
    pub(crate) session: u64,
    /// The id by which other sessions see this one.
    pub(crate) seen_as: ConnectionId,
}

impl<DB: NamedLockBackend> QueryFragment<DB> for ReleaseLock<'_> {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.push_sql("IF(CONNECTION_ID() = ");
        DB::bind::<Unsigned<BigInt>, _>(&mut out, &self.session)?;
        out.push_sql(", RELEASE_LOCK(");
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

cached!(ReleaseLock<'_> => ReleaseLock<'static>);

impl Statement for ReleaseLock<'_> {
    type Row = (Option<i32>, Option<u64>);
    type Response = Response;

    fn read(&self, (response, holder): Self::Row) -> Response {
        match response {
            Some(2) => Response::OtherSession,
            Some(1) if holder.map(ConnectionId::from_column) == Some(self.seen_as) => Response::HeldAgain,
            Some(1) => Response::Released,
            _ => Response::NotHeld,
        }
    }
}
