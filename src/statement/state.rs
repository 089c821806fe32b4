//! Reads the state of a session and its server as one more column of another query, so that it costs no round trip.

use std::time::Duration;

use diesel::{
    query_builder::{AstPass, Query, QueryFragment, QueryId},
    result::QueryResult,
    sql_types::{BigInt, Unsigned},
};

use super::{
    Statement,
    backend::{FromRow, NamedLockBackend, SqlQuery},
};

/// The state that decides whether a lock can protect a section.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SessionState {
    /// Whether `read_only` is set or, on MySQL, `innodb_read_only`, which is all that an Aurora reader sets.
    pub(crate) is_read_only: bool,
    pub(crate) autocommit: bool,
    /// Whether `completion_type` makes each commit begin another transaction.
    pub(crate) chains_commits: bool,
    /// Whether the session has the variable that [`ACCEPT_TRANSPORT`](super::transport::ACCEPT_TRANSPORT) sets.
    pub(crate) is_transport_accepted: bool,
    /// Whether a transaction is open. This is `None` on MySQL, which has no `@@in_transaction` variable.
    pub(crate) in_transaction: Option<bool>,
}

impl SessionState {
    /// How many of the lowest bits the expression of [`push_state`] uses.
    pub(super) const BITS: u32 = 10;

    /// Decodes the value of [`push_state`]'s expression. Ignores any higher bits.
    pub(super) fn from_bits(bits: u64) -> Self {
        let bit = |index: u8| bits >> index & 1 == 1;
        let is_mariadb = bit(4);
        Self {
            is_read_only: if is_mariadb { bits & 0b11 == 0 } else { bit(0) },
            autocommit: bit(2),
            chains_commits: bits >> 6 & 0b1111 == "CHAIN".len() as u64,
            is_transport_accepted: !bit(3),
            in_transaction: is_mariadb.then_some(bit(5)),
        }
    }

    pub(crate) fn is_mariadb(self) -> bool {
        self.in_transaction.is_some()
    }
}

/// Pushes an expression that combines the bits of the [`SessionState`] with `|`. [`WithState`] explains
/// `reads_transport`.
pub(super) fn push_state<DB: NamedLockBackend>(out: &mut AstPass<'_, '_, DB>, reads_transport: bool) {
    // Only MySQL reads `/*!50700 */`, and only MariaDB `/*M! */`. In MariaDB 12 and later, `read_only` is one of
    // several words instead of a number. `LOCATE` returns 1 for `0`, 2 for `OFF`, and 0 for any other value.
    // Each operator costs the server time in every section, so the comparisons are left to `from_bits`.
    out.push_sql(
        "/*!50700 @@global.read_only | @@global.innodb_read_only */ \
         /*M! LOCATE(@@global.read_only, '0OFF') | 16 | @@in_transaction << 5 */ \
         | @@autocommit << 2 | LENGTH(@@completion_type) << 6",
    );
    if reads_transport {
        out.push_sql(" | (@diesel_named_lock_socket IS NULL) << 3");
    }
}

/// Appends a column with the [`SessionState`] to a query. The column comes last, so the server evaluates it after any
/// wait for a lock.
pub(crate) struct WithState<'a, S> {
    pub(crate) statement: &'a S,
    /// Whether to read [`SessionState::is_transport_accepted`], which is otherwise `true`. This is not part of the
    /// cache key, so it must be the same for all statements of a connection.
    pub(crate) reads_transport: bool,
}

impl<DB: NamedLockBackend, S: QueryFragment<DB>> QueryFragment<DB> for WithState<'_, S> {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        self.statement.walk_ast(out.reborrow())?;
        out.push_sql(", ");
        push_state(&mut out, self.reads_transport);
        out.push_sql(" state");
        Ok(())
    }
}

impl<S: Query> Query for WithState<'_, S> {
    type SqlType = (S::SqlType, Unsigned<BigInt>);
}

impl<S: QueryId> QueryId for WithState<'_, S> {
    type QueryId = WithState<'static, S::QueryId>;
    const HAS_STATIC_QUERY_ID: bool = S::HAS_STATIC_QUERY_ID;
}

impl<S: Statement> Statement for WithState<'_, S>
where
    Self: SqlQuery<SqlType = (S::SqlType, Unsigned<BigInt>)>,
    (S::Row, u64): FromRow<(S::SqlType, Unsigned<BigInt>)>,
{
    type Row = (S::Row, u64);
    type Response = (S::Response, SessionState);

    fn wait(&self) -> Duration {
        self.statement.wait()
    }

    fn is_cached(&self) -> bool {
        self.statement.is_cached()
    }

    fn time_limit(&self) -> Option<u32> {
        self.statement.time_limit()
    }

    fn read(&self, (row, bits): Self::Row) -> Self::Response {
        (self.statement.read(row), SessionState::from_bits(bits))
    }
}
