//! The statements that show what has happened to [a job's transaction](crate::section::job_transaction).

use std::collections::BTreeMap;

use diesel::{
    query_builder::{AstPass, Query, QueryFragment, QueryId},
    result::QueryResult,
    sql_types::{BigInt, Binary},
};

use super::{backend::NamedLockBackend, no_static_query_id, transaction::OTHER_ENGINES};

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

/// The error number for a statement that the server can't prepare.
pub(crate) const CANNOT_PREPARE: i32 = 1295;

/// The SQLSTATE with which the release of a savepoint fails if that savepoint does not exist.
pub(crate) const NO_SAVEPOINT: &str = "42000";

/// Reads the session's [`Counts`], each as a row of its name and its value. Both servers sort the rows by name.
#[derive(Clone, Copy)]
pub(crate) struct ReadCounts;

impl<DB: NamedLockBackend> QueryFragment<DB> for ReadCounts {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.unsafe_to_cache_prepared();
        // MariaDB skips the other counters if their names are ruled out by a separate condition.
        out.push_sql(
            "SHOW SESSION STATUS WHERE (Variable_name LIKE 'Com%' OR Variable_name = 'Handler_rollback') \
             AND (Value <> '0' OR Variable_name = 'Handler_rollback')",
        );
        Ok(())
    }
}

impl Query for ReadCounts {
    type SqlType = (Binary, Binary);
}

no_static_query_id!(ReadCounts);

/// The counter for the rollbacks of a transaction or of a single failed statement, whatever has caused them. Some
/// statements that maintain tables raise it too, such as MariaDB's `OPTIMIZE TABLE`.
const ROLLBACKS: &str = "Handler_rollback";

/// The kinds of statement that never commit, as the server's counters name them. `set_option` counts `SET autocommit`
/// too, but it proves nothing, because a C client library also raises it with every batch.
const PLAIN: [&str; 18] = [
    "admin_commands",
    "delete",
    "do",
    "empty_query",
    "get_diagnostics",
    "insert",
    "load",
    "release_savepoint",
    "replace",
    "resignal",
    "rollback",
    "savepoint",
    "select",
    "set_option",
    "show",
    "signal",
    "stmt",
    "update",
];

/// Kinds of statement that always commit. `create_table` and `drop_table` are missing, because they may count temporary
/// tables.
const COMMITTING: [&str; 12] = [
    "alter",
    "analyze",
    "begin",
    "check",
    "commit",
    "create_index",
    "drop_index",
    "lock_tables",
    "optimize",
    "rename",
    "repair",
    "truncate",
];

/// How often a session has executed each kind of statement, also inside procedures, and how often it has rolled back.
#[derive(Debug)]
pub(crate) struct Counts(BTreeMap<String, u64>);

impl Counts {
    /// Returns `None` if the last row of [`ReadCounts`] is missing, for example because of `sql_select_limit`.
    pub(crate) fn from_rows(rows: Vec<(Vec<u8>, Vec<u8>)>) -> Option<Self> {
        // The text is ASCII, which a character set such as UTF-16 pads with zeros.
        let text = |bytes: Vec<u8>| String::from_iter(bytes.into_iter().filter(|&byte| byte != 0).map(char::from));
        let counts = rows.into_iter().filter_map(|(name, value)| Some((text(name), text(value).parse().ok()?)));
        Some(Self(counts.collect())).filter(|counts| counts.0.contains_key(ROLLBACKS))
    }

    /// Returns what the session has done since `earlier` was read.
    pub(crate) fn since(self, earlier: &Self) -> Activity {
        // On MySQL, any session's `FLUSH STATUS` resets the counters. Later statements can hide that a counter has
        // fallen, so also check the count of `SHOW STATUS`, which each of our own readings raises.
        let has_risen = |name: &str| self.0.get(name) > earlier.0.get(name);
        let is_complete =
            has_risen("Com_show_status") && earlier.0.iter().all(|(name, count)| self.0.get(name) >= Some(count));
        // After a reset, everything that is counted has happened since that reset.
        let is_new = |name: &&String| self.0[*name] > 0 && (!is_complete || has_risen(name));
        Activity { risen: self.0.keys().filter(is_new).cloned().collect(), is_complete }
    }
}

/// What a session has done between two readings of its [`Counts`]. The default stands for counts that can't be read.
#[derive(Default)]
pub(crate) struct Activity {
    risen: Vec<String>,
    /// Whether the counters cover the whole time. Otherwise, more may have happened than they show.
    pub(crate) is_complete: bool,
}

impl Activity {
    pub(crate) fn may_have_rolled_back(&self) -> bool {
        !self.is_complete || self.risen.iter().any(|name| name == ROLLBACKS)
    }

    pub(crate) fn has_sent_rollback(&self) -> bool {
        self.statements().any(|kind| kind == "rollback")
    }

    /// Returns whether any statement other than a `SET` may have committed.
    pub(crate) fn may_have_committed(&self) -> bool {
        !self.is_complete || !self.statements().all(|kind| is_among(kind, &PLAIN))
    }

    pub(crate) fn has_committed(&self) -> bool {
        self.statements().any(|kind| is_among(kind, &COMMITTING))
    }

    fn statements(&self) -> impl Iterator<Item = &str> {
        self.risen.iter().filter_map(|name| name.strip_prefix("Com_"))
    }
}

/// Returns whether `kind` is one of `kinds`, or a variant of one, as `insert_select` is of `insert`.
fn is_among(kind: &str, kinds: &[&str]) -> bool {
    kinds.iter().filter_map(|listed| kind.strip_prefix(listed)).any(|rest| rest.is_empty() || rest.starts_with('_'))
}

/// The warning of a rollback that could not undo the changes to a table, even a temporary one.
pub(crate) const INCOMPLETE_ROLLBACK: i32 = 1196;

/// Replaces MariaDB's earlier warnings if a transaction is open, by raising the harmless warning that `'x'` is not a
/// number. Send this before the `ROLLBACK`, and as text, so that it works even if the server can prepare no more
/// statements.
///
/// MariaDB keeps warnings until a statement uses a table or has its own warning. A rollback to a savepoint gives
/// [`INCOMPLETE_ROLLBACK`] even if the transaction has only created a temporary table, and that warning would pass as
/// the warning of the `ROLLBACK`. If no transaction is open, the earlier warnings are kept, because they may come from
/// the rollback that has ended it.
pub(crate) const REPLACE_WARNINGS: &str = "DO CAST(IF(@@in_transaction, 'x', '0') AS SIGNED)";

/// Counts the [tables without transactions](OTHER_ENGINES), which can take long on a server with many tables.
#[derive(Clone, Copy)]
pub(crate) struct CountOtherEngines;

impl<DB: NamedLockBackend> QueryFragment<DB> for CountOtherEngines {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.unsafe_to_cache_prepared();
        out.push_sql(&format!("SELECT {OTHER_ENGINES} LIMIT 1"));
        Ok(())
    }
}

impl Query for CountOtherEngines {
    type SqlType = BigInt;
}

no_static_query_id!(CountOtherEngines);
