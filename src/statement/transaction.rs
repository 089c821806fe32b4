//! The statements that begin, detect or end a session's transaction, and that read the settings which affect it.

use diesel::{
    query_builder::{AstPass, Query, QueryFragment},
    result::QueryResult,
    sql_types::BigInt,
};

use super::{Statement, backend::NamedLockBackend, cached, no_static_query_id};

/// Queries whether the session has autocommit on.
///
/// The statement is not cached, so it leaves nothing in the session, and its failure does not affect Diesel's cache.
pub(crate) struct ReadAutocommit;

impl<DB: NamedLockBackend> QueryFragment<DB> for ReadAutocommit {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.push_sql("@@autocommit");
        Ok(())
    }
}

impl Query for ReadAutocommit {
    type SqlType = BigInt;
}

no_static_query_id!(ReadAutocommit);

impl Statement for ReadAutocommit {
    type Row = i64;
    type Response = bool;

    fn is_cached(&self) -> bool {
        false
    }

    fn read(&self, autocommit: i64) -> bool {
        autocommit != 0
    }
}

/// The settings that decide whether an error without a specific SQLSTATE can roll back the whole transaction.
pub(crate) struct AbortSettings {
    pub(crate) rolls_back_on_timeout: bool,
    pub(crate) has_snapshot_isolation: bool,
    /// Whether the session's error messages are in English.
    pub(crate) is_english: bool,
}

pub(crate) struct ReadAbortSettings;

impl<DB: NamedLockBackend> QueryFragment<DB> for ReadAbortSettings {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        // Only MariaDB reads `/*M! */`. Naming the variable would fail on its older versions.
        out.push_sql(
            "@@global.innodb_rollback_on_timeout, CAST(/*M! EXISTS (SELECT 1 FROM information_schema.SESSION_VARIABLES \
             WHERE VARIABLE_NAME = 'INNODB_SNAPSHOT_ISOLATION' AND VARIABLE_VALUE = 'ON') + */ 0 AS SIGNED), \
             CAST(LEFT(@@lc_messages, 3) = 'en_' AS SIGNED)",
        );
        Ok(())
    }
}

impl Query for ReadAbortSettings {
    type SqlType = (BigInt, BigInt, BigInt);
}

cached!(ReadAbortSettings => ReadAbortSettings);

impl Statement for ReadAbortSettings {
    type Row = (i64, i64, i64);
    type Response = AbortSettings;

    fn read(&self, (on_timeout, isolation, english): Self::Row) -> AbortSettings {
        AbortSettings {
            rolls_back_on_timeout: on_timeout != 0,
            has_snapshot_isolation: isolation != 0,
            is_english: english != 0,
        }
    }
}

/// Detects an open transaction on MySQL, which refuses to set `session_track_gtids` inside one.
///
/// Outside a transaction, the statement has no effect, because the variable keeps its value. Setting the next
/// transaction's isolation level would fail in the same way, but would undo the application's `SET TRANSACTION`.
#[derive(Clone, Copy)]
pub(crate) struct FailInTransaction;

/// The error number with which [`FailInTransaction`] fails inside a transaction.
pub(crate) const IN_TRANSACTION: i32 = 1766;

impl<DB: NamedLockBackend> QueryFragment<DB> for FailInTransaction {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.push_sql("SET SESSION session_track_gtids = @@SESSION.session_track_gtids");
        Ok(())
    }
}

cached!(FailInTransaction => FailInTransaction);

/// Begins a transaction. MySQL refuses to prepare `BEGIN` (error 1295), so this sends `COMMIT AND CHAIN`. Both
/// statements commit any open transaction and then begin a new one.
pub(crate) struct Begin;

impl<DB: NamedLockBackend> QueryFragment<DB> for Begin {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.push_sql("COMMIT AND CHAIN NO RELEASE");
        Ok(())
    }
}

cached!(Begin => Begin);

/// Commits the open transaction, whatever the `completion_type` is.
pub(crate) const COMMIT: &str = "COMMIT AND NO CHAIN NO RELEASE";

/// A prepared `COMMIT`, which takes one round trip once it is cached. `batch_execute` would take three, because it
/// enables and disables multi-statement mode.
pub(crate) struct Commit;

impl<DB: NamedLockBackend> QueryFragment<DB> for Commit {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.push_sql(COMMIT);
        Ok(())
    }
}

cached!(Commit => Commit);

/// Rolls back the open transaction. The options override `completion_type`, which could make a bare `ROLLBACK` begin
/// another transaction or end the session. The crate sends this statement as text.
pub(crate) const ROLLBACK: &str = "ROLLBACK AND NO CHAIN NO RELEASE";

/// Switches autocommit on, which commits any open transaction.
pub(crate) const AUTOCOMMIT_ON: &str = "SET SESSION autocommit = 1";

/// Counts the permanent tables whose changes a rollback does not undo, among those that the account can see in any
/// database. `EXISTS` would not do, because the servers treat a subquery that `KILL QUERY` interrupts as empty.
#[cfg(any(feature = "job", feature = "migrations"))]
pub(crate) const OTHER_ENGINES: &str = "(SELECT COUNT(*) FROM information_schema.TABLES WHERE ENGINE <> 'InnoDB' \
    AND TABLE_TYPE <> 'TEMPORARY' \
    AND TABLE_SCHEMA NOT IN ('information_schema', 'mysql', 'performance_schema', 'sys'))";
