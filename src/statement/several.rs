//! The statements that acquire and release a batch of locks.

use diesel::{
    query_builder::{AstPass, Query, QueryFragment, QueryId},
    result::QueryResult,
    sql_types::{BigInt, Nullable, Unsigned},
};

use super::{
    Statement,
    acquire::{self, push_session},
    backend::NamedLockBackend,
    cached, push_name, release,
};
use crate::{name::LockName, value_types::ConnectionId};

/// The maximum number of locks that one statement acquires or releases.
pub(crate) const MAX_BATCH: usize = 10;

/// Acquires the locks in order, and stops at the first lock that is not free. Never waits.
///
/// `GET_LOCK` is called only for a free lock, so the count of a lock that this session already holds does not increase.
///
/// The attempts are nested in `IF` and `ELT`, which evaluate only the branch that they choose. `ELT` also passes on a
/// NULL from `GET_LOCK`. We can't use `AND`, whose operands are evaluated in any order, or `CASE f(?) WHEN …`, because
/// MySQL 5.7 binds that parameter last.
///
/// The statement always contains `MAX_BATCH` attempts. If there are fewer names, the extra attempts repeat the last
/// name, and have no effect because that lock is no longer free.
pub(crate) struct GetLocks<'a> {
    pub(crate) names: &'a [LockName],
}

impl GetLocks<'_> {
    fn name(&self, index: usize) -> &LockName {
        &self.names[index.min(self.names.len() - 1)]
    }
}

impl<DB: NamedLockBackend> QueryFragment<DB> for GetLocks<'_> {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        for index in 0..MAX_BATCH {
            if index == 1 {
                // Stop after the first lock if the session has set `pseudo_thread_id`, because that grant must be
                // undone.
                out.push_sql("IF(IS_USED_LOCK(");
                push_name(&mut out, self.name(0))?;
                out.push_sql(") = CONNECTION_ID(), ");
            }
            out.push_sql("IF(IS_FREE_LOCK(");
            push_name(&mut out, self.name(index))?;
            out.push_sql("), CAST(ELT(1 + GET_LOCK(");
            push_name(&mut out, self.name(index))?;
            out.push_sql(", 0), 0, 1 + ");
        }
        out.push_sql("0");
        out.push_sql(&") AS SIGNED), 0)".repeat(MAX_BATCH - 1));
        out.push_sql(", 0)) AS SIGNED), 0), ");
        push_session(&mut out, self.name(0))
    }
}

impl Query for GetLocks<'_> {
    type SqlType = (Nullable<BigInt>, Nullable<Unsigned<BigInt>>);
}

cached!(GetLocks<'_> => GetLocks<'static>);

impl Statement for GetLocks<'_> {
    type Row = (Option<i64>, Option<u64>);
    /// The pair `(count, response)`. The response applies to the first `count` locks. `Busy` has a count of 0, and
    /// means that the first lock is not free.
    type Response = (usize, acquire::Response);

    fn read(&self, (count, session): Self::Row) -> Self::Response {
        use acquire::Response::{Busy, Granted, GrantedUnderPseudoId, Unclear};
        match (count.and_then(|count| usize::try_from(count).ok()), session) {
            (Some(0), _) => (0, Busy),
            (Some(count), Some(session)) if count <= self.names.len() => (count, Granted(ConnectionId::from(session))),
            (Some(1), None) => (1, GrantedUnderPseudoId),
            _ => (self.names.len(), Unclear),
        }
    }
}

/// Releases each lock once, in reverse order, provided that the statement runs in the session that acquired the locks.
///
/// Both columns of the result are bit sets with one bit per lock. The first column shows which locks were held before
/// the statement, and the second shows which are still held.
pub(crate) struct ReleaseLocks<'a> {
    pub(crate) names: &'a [LockName],
    pub(crate) session: u64,
    /// Whether MariaDB releases nothing while a transaction is open.
    pub(crate) is_outside_transaction: bool,
}

const OTHER_SESSION: i64 = -1;

impl ReleaseLocks<'_> {
    /// Pushes an expression that packs one bit per lock into a number, with the last lock in the lowest bit. The SQL
    /// for each bit consists of `column[0]`, the lock's name and `column[1]`.
    fn push_bits<'b, DB: NamedLockBackend>(
        &'b self,
        out: &mut AstPass<'_, 'b, DB>,
        column: [&str; 2],
    ) -> QueryResult<()> {
        for (index, name) in self.names.iter().rev().enumerate() {
            out.push_sql(if index == 0 { "" } else { " + 2 * (" });
            out.push_sql(column[0]);
            push_name(out, name)?;
            out.push_sql(column[1]);
        }
        out.push_sql(&")".repeat(self.names.len() - 1));
        Ok(())
    }
}

impl<DB: NamedLockBackend> QueryFragment<DB> for ReleaseLocks<'_> {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        release::push_condition(&mut out, &self.session, self.is_outside_transaction)?;
        self.push_bits(&mut out, ["COALESCE(RELEASE_LOCK(", "), 0)"])?;
        out.push_sql(&format!(", {OTHER_SESSION}), "));
        self.push_bits(&mut out, ["(IS_USED_LOCK(", ") <=> CONNECTION_ID())"])
    }
}

impl Query for ReleaseLocks<'_> {
    type SqlType = (Nullable<BigInt>, BigInt);
}

/// The SQL depends on the number of names, so Diesel caches this statement by its text instead of by its type.
impl QueryId for ReleaseLocks<'_> {
    type QueryId = ();
    const HAS_STATIC_QUERY_ID: bool = false;
}

impl Statement for ReleaseLocks<'_> {
    type Row = (Option<i64>, i64);
    /// The response for each lock, in reverse order of the names.
    type Response = Vec<release::Response>;

    fn read(&self, (released, held): Self::Row) -> Self::Response {
        let bit_of = |bits: i64, index: usize| bits >> index & 1 == 1;
        let response = |index| match released {
            Some(OTHER_SESSION) => release::Response::OtherSession,
            _ if bit_of(held, index) => release::Response::HeldAgain,
            Some(released) if bit_of(released, index) => release::Response::Released,
            _ => release::Response::NotHeld,
        };
        (0..self.names.len()).map(response).collect()
    }
}
