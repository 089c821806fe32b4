//! The statements that show what has happened to [a job's transaction](crate::section::shared_transaction).

use diesel::{
    query_builder::{AstPass, Query, QueryFragment, QueryId},
    result::QueryResult,
    sql_types::Binary,
};

use super::{backend::NamedLockBackend, no_static_query_id};

/// Behind ProxySQL, this must be sent as text, because the proxy keeps its own record of the setting.
pub(crate) const AUTOCOMMIT_OFF: &str = "SET SESSION autocommit = 0";

/// Sets the job's savepoint or, if `RELEASES` is true, releases it. MySQL can't prepare either statement.
#[derive(Clone, Copy)]
pub(crate) struct Savepoint<const RELEASES: bool>;

impl<const RELEASES: bool> Savepoint<RELEASES> {
    pub(crate) const SQL: &str =
        if RELEASES { "RELEASE SAVEPOINT diesel_named_lock_job" } else { "SAVEPOINT diesel_named_lock_job" };
}

impl<DB: NamedLockBackend, const RELEASES: bool> QueryFragment<DB> for Savepoint<RELEASES> {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.push_sql(Self::SQL);
        Ok(())
    }
}

impl<const RELEASES: bool> QueryId for Savepoint<RELEASES> {
    type QueryId = Self;
    const HAS_STATIC_QUERY_ID: bool = true;
}

/// The SQLSTATE with which the release of a savepoint fails if that savepoint does not exist.
pub(crate) const NO_SAVEPOINT: &str = "42000";

/// Reads the counters of [`EndCounts`], each as a row of its name and its value. Both servers sort the rows by name.
#[derive(Clone, Copy)]
pub(crate) struct ReadEndCounts;

impl<DB: NamedLockBackend> QueryFragment<DB> for ReadEndCounts {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.unsafe_to_cache_prepared();
        out.push_sql("SHOW SESSION STATUS WHERE Variable_name IN ('Com_commit', 'Handler_rollback')");
        Ok(())
    }
}

impl Query for ReadEndCounts {
    type SqlType = (Binary, Binary);
}

no_static_query_id!(ReadEndCounts);

/// How often a session has committed and rolled back. The values are only compared, so they are kept as the server has
/// sent them, in whatever character set the session uses.
#[derive(Debug)]
pub(crate) struct EndCounts {
    /// The `COMMIT` statements, including those inside procedures. Implicit commits don't count.
    pub(crate) commits: Vec<u8>,
    /// The rollbacks of a transaction or of a single failed statement, whatever has caused them. On MariaDB,
    /// `OPTIMIZE TABLE` counts too.
    pub(crate) rollbacks: Vec<u8>,
}

impl EndCounts {
    /// Returns `None` if a row of [`ReadEndCounts`] is missing, for example because of `sql_select_limit`.
    pub(crate) fn from_rows(rows: Vec<(Vec<u8>, Vec<u8>)>) -> Option<Self> {
        let [(_, commits), (_, rollbacks)] = rows.try_into().ok()?;
        Some(Self { commits, rollbacks })
    }
}
