//! Statements that ping or kill a session, and that read or reset its timeouts, leftover state and last error.

use diesel::{
    query_builder::{AstPass, Query, QueryFragment, QueryId},
    result::QueryResult,
    sql_types::{BigInt, Integer, Nullable, Unsigned},
};

use super::{Statement, backend::NamedLockBackend, cached, no_static_query_id};
use crate::{name::LockName, session::ConnectionId};

pub(crate) struct Ping;

impl<DB: NamedLockBackend> QueryFragment<DB> for Ping {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.push_sql("1");
        Ok(())
    }
}

impl Query for Ping {
    type SqlType = (Integer,);
}

cached!(Ping => Ping);

impl Statement for Ping {
    type Row = (i32,);
    type Response = ();

    fn read(&self, _: Self::Row) {}
}

/// A condition that is true if `read_only` is set. The variable is compared as text, because in MariaDB 12 and later
/// its value is one of several words instead of a number.
const READ_ONLY_IS_SET: &str = "CAST(@@global.read_only AS CHAR) NOT IN ('0', 'OFF')";

/// Pushes an expression that is 1 if the server refuses writes.
///
/// With `assumes_innodb`, the expression reads `@@innodb_read_only` directly, which fails on a MariaDB without InnoDB.
/// Without `assumes_innodb`, the expression also works on such a server, but is slower on MariaDB.
pub(crate) fn push_is_read_only<DB: NamedLockBackend>(out: &mut AstPass<'_, '_, DB>, assumes_innodb: bool) {
    out.push_sql("CAST(");
    out.push_sql(READ_ONLY_IS_SET);
    // Also check `innodb_read_only`, because an Aurora reader instance sets only that variable.
    out.push_sql(if assumes_innodb {
        " OR @@global.innodb_read_only"
    } else {
        // Only MySQL reads `/*!50700 */`, and only MariaDB `/*M! */`.
        " /*!50700 OR @@global.innodb_read_only */ /*M! OR EXISTS (SELECT 1 FROM information_schema.GLOBAL_VARIABLES \
         WHERE VARIABLE_NAME = 'INNODB_READ_ONLY' AND VARIABLE_VALUE = 'ON') */"
    });
    out.push_sql(" AS SIGNED)");
}

/// Queries whether the server is read-only. On MariaDB, `innodb_read_only` is checked only if `CHECKS_INNODB` is true.
/// On MySQL it is always checked, because that costs nothing there.
pub(crate) struct IsReadOnly<const CHECKS_INNODB: bool>;

impl<DB: NamedLockBackend, const CHECKS_INNODB: bool> QueryFragment<DB> for IsReadOnly<CHECKS_INNODB> {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        if CHECKS_INNODB {
            push_is_read_only(&mut out, false);
        } else {
            out.push_sql("CAST(");
            out.push_sql(READ_ONLY_IS_SET);
            out.push_sql(" /*!50700 OR @@global.innodb_read_only */ AS SIGNED)");
        }
        Ok(())
    }
}

impl<const CHECKS_INNODB: bool> Query for IsReadOnly<CHECKS_INNODB> {
    type SqlType = BigInt;
}

cached!(IsReadOnly<true> => IsReadOnly<true>, IsReadOnly<false> => IsReadOnly<false>);

impl<const CHECKS_INNODB: bool> Statement for IsReadOnly<CHECKS_INNODB>
where
    Self: QueryId,
{
    type Row = i64;
    type Response = bool;

    fn read(&self, is_read_only: i64) -> bool {
        is_read_only != 0
    }
}

/// A statement that kills the session that sends it.
///
/// The drivers send it both as text and prepared, because the server may refuse either form. Text counts towards the
/// account's `MAX_QUERIES_PER_HOUR`, and a prepared statement towards `max_prepared_stmt_count`.
#[derive(Clone, Copy)]
pub(crate) enum KillOwn {
    /// Ends the session without committing its open transaction.
    ///
    /// MariaDB executes a rollback that ends the session, because Galera commits the open transaction before it
    /// executes a `KILL`. MariaDB refuses that rollback inside an XA transaction.
    ///
    /// MySQL executes a `KILL`, because Group Replication can hold back a rollback on a member that lags or has no
    /// majority.
    WithoutCommit,
    /// Sends `KILL` to either server, which also works inside an XA transaction. On Galera, this commits the open
    /// transaction, so use it only as a last resort.
    ByKill,
}

impl KillOwn {
    pub(crate) fn sql(self) -> String {
        match self {
            // Only MariaDB reads `/*M! */`, and only MySQL `/*!50700 */`. MariaDB would also read the second comment if
            // its version number were lower.
            Self::WithoutCommit => format!("/*M! ROLLBACK AND NO CHAIN RELEASE */ /*!50700 {} */", Self::ByKill.sql()),
            Self::ByKill => {
                // Find the session's id by acquiring a lock with a unique name and reading the lock's holder.
                // `CONNECTION_ID()` could name an unrelated session, because it returns `pseudo_thread_id`, which
                // anybody may set.
                let name = LockName::unused("kill");
                format!("KILL IF(GET_LOCK('{name}', 0), IS_USED_LOCK('{name}'), 0)")
            }
        }
    }

    /// Returns the SQL to send as text on an async connection, where the response may stay unread.
    ///
    /// MariaDB without Galera responds to its rollback with OK, which the connection's next statement would take for
    /// its own success. A comment after a semicolon makes the server announce a further result, which never arrives, so
    /// that the next statement fails instead. MySQL Router's `connection_sharing` would refuse a real second statement.
    #[cfg(feature = "async")]
    pub(crate) fn async_sql(self) -> String {
        match self {
            Self::WithoutCommit => self.sql() + "; /* the session ends here */",
            Self::ByKill => self.sql(),
        }
    }
}

/// Sets `wait_timeout` to one second, so that the server soon ends a session that can't kill itself. A Galera node
/// without a majority refuses both kinds of [`KillOwn`] with error 1047, but accepts this statement.
pub(crate) struct ExpireOwn;

pub(crate) struct Kill(pub(crate) ConnectionId);

impl<DB: NamedLockBackend> QueryFragment<DB> for KillOwn {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.unsafe_to_cache_prepared();
        out.push_sql(&self.sql());
        Ok(())
    }
}

impl<DB: NamedLockBackend> QueryFragment<DB> for ExpireOwn {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.unsafe_to_cache_prepared();
        out.push_sql("SET SESSION wait_timeout = 1");
        Ok(())
    }
}

impl<DB: NamedLockBackend> QueryFragment<DB> for Kill {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.unsafe_to_cache_prepared();
        out.push_sql(&format!("KILL {}", self.0));
        Ok(())
    }
}

no_static_query_id!(KillOwn, ExpireOwn, Kill);

/// The statements to send as text before and after the `KILL` of another session, so that a Galera node without a
/// majority accepts the `KILL`. The statements set `wsrep_dirty_reads`, a variable that servers without Galera don't
/// have.
pub(crate) const ALLOW_KILL_WITHOUT_MAJORITY: [&str; 2] =
    ["SET SESSION wsrep_dirty_reads = ON", "SET SESSION wsrep_dirty_reads = DEFAULT"];

/// Queries whether the session has an open transaction on a Galera node, which commits it before it executes a `KILL`.
/// Unlike Diesel, the server also knows of a transaction that raw SQL has begun.
pub(crate) struct KillWouldCommit;

impl<DB: NamedLockBackend> QueryFragment<DB> for KillWouldCommit {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        // Only MariaDB reads `/*M! */`. Naming `@@wsrep_on` would fail on a MariaDB that was built without Galera.
        out.push_sql(
            "CAST(/*M! COUNT(*) * @@in_transaction + */ 0 AS SIGNED) \
             /*M! FROM information_schema.SESSION_VARIABLES \
             WHERE VARIABLE_NAME = 'WSREP_ON' AND VARIABLE_VALUE = 'ON' */",
        );
        Ok(())
    }
}

impl Query for KillWouldCommit {
    type SqlType = BigInt;
}

cached!(KillWouldCommit => KillWouldCommit);

impl Statement for KillWouldCommit {
    type Row = i64;
    type Response = bool;

    fn read(&self, commits: i64) -> bool {
        commits != 0
    }
}

/// The timeouts of one session, in seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Timeouts {
    pub(crate) session: u64,
    /// `wait_timeout`, which limits the time between two statements.
    pub(crate) wait: u64,
    /// `net_read_timeout`, which limits a stall while the server reads a statement.
    pub(crate) read: u64,
    /// `net_write_timeout`, which limits a stall while the server writes a response.
    pub(crate) write: u64,
}

impl Timeouts {
    pub(crate) fn at_most(self, limit: u64) -> Self {
        let Self { session, wait, read, write } = self;
        Self { session, wait: wait.min(limit), read: read.min(limit), write: write.min(limit) }
    }
}

pub(crate) struct ReadTimeouts;

/// Sets the session's timeouts. Has no effect unless `CONNECTION_ID()` equals [`Timeouts::session`].
#[derive(Clone, Copy)]
pub(crate) struct SetTimeouts(pub(crate) Timeouts);

impl<DB: NamedLockBackend> QueryFragment<DB> for ReadTimeouts {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.push_sql("CONNECTION_ID(), @@wait_timeout, @@net_read_timeout, @@net_write_timeout");
        Ok(())
    }
}

impl<DB: NamedLockBackend> QueryFragment<DB> for SetTimeouts {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        let Timeouts { session, wait, read, write } = &self.0;
        out.push_sql("SET SESSION ");
        for (variable, seconds) in
            [("wait_timeout", wait), (", net_read_timeout", read), (", net_write_timeout", write)]
        {
            out.push_sql(variable);
            // The cast is needed because MySQL treats a bare parameter inside `IF` as a string, and does not accept a
            // string as a timeout.
            out.push_sql(" = IF(CONNECTION_ID() = ");
            DB::bind::<Unsigned<BigInt>, _>(&mut out, session)?;
            out.push_sql(", CAST(");
            DB::bind::<Unsigned<BigInt>, _>(&mut out, seconds)?;
            out.push_sql(" AS UNSIGNED), @@");
            out.push_sql(variable.trim_start_matches(", "));
            out.push_sql(")");
        }
        Ok(())
    }
}

impl Query for ReadTimeouts {
    type SqlType = (Unsigned<BigInt>, Unsigned<BigInt>, Unsigned<BigInt>, Unsigned<BigInt>);
}

cached!(ReadTimeouts => ReadTimeouts, SetTimeouts => SetTimeouts);

impl Statement for ReadTimeouts {
    type Row = (u64, u64, u64, u64);
    type Response = Timeouts;

    fn read(&self, (session, wait, read, write): Self::Row) -> Timeouts {
        Timeouts { session, wait, read, write }
    }
}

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

/// Whether autocommit is on in a session, and in the server's default for new sessions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Autocommit {
    pub(crate) session: bool,
    pub(crate) global: bool,
}

/// The response to [`ReleaseAllLocks`], which describes what was left in the session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Leftovers {
    pub(crate) session: ConnectionId,
    /// The number of locks that were released. A lock that was acquired twice counts twice.
    pub(crate) locks: u64,
    /// Whether the session is inside a transaction. This is `None` on MySQL, which has no `@@in_transaction` variable.
    pub(crate) in_transaction: Option<bool>,
    pub(crate) autocommit: Autocommit,
}

/// Releases every named lock of the session, and reads the other [`Leftovers`].
///
/// The last column is always 0 on MySQL. On MariaDB, it is 1 outside a transaction and 2 inside one.
pub(crate) struct ReleaseAllLocks;

/// Detects an open transaction on MySQL, which refuses to set `session_track_gtids` inside one.
///
/// Outside a transaction, the statement has no effect, because the variable keeps its value. Setting the next
/// transaction's isolation level would fail in the same way, but would undo the application's `SET TRANSACTION`.
#[derive(Clone, Copy)]
pub(crate) struct FailInTransaction;

/// The error number with which [`FailInTransaction`] fails inside a transaction.
pub(crate) const IN_TRANSACTION: i32 = 1766;

impl<DB: NamedLockBackend> QueryFragment<DB> for ReleaseAllLocks {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.push_sql("CONNECTION_ID(), RELEASE_ALL_LOCKS(), @@autocommit, @@global.autocommit, ");
        out.push_sql("0 /*M! + 1 + @@in_transaction */");
        Ok(())
    }
}

impl<DB: NamedLockBackend> QueryFragment<DB> for FailInTransaction {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.push_sql("SET SESSION session_track_gtids = @@SESSION.session_track_gtids");
        Ok(())
    }
}

impl Query for ReleaseAllLocks {
    type SqlType = (Unsigned<BigInt>, Unsigned<BigInt>, BigInt, BigInt, BigInt);
}

cached!(ReleaseAllLocks => ReleaseAllLocks, FailInTransaction => FailInTransaction);

impl Statement for ReleaseAllLocks {
    type Row = (u64, u64, i64, i64, i64);
    type Response = Leftovers;

    fn read(&self, (session, locks, autocommit, global_autocommit, state): Self::Row) -> Leftovers {
        let in_transaction = (state != 0).then_some(state == 2);
        let autocommit = Autocommit { session: autocommit != 0, global: global_autocommit != 0 };
        Leftovers { session: ConnectionId::from(session), locks, in_transaction, autocommit }
    }
}

/// Rolls back the open transaction. The options override `completion_type`, which could make a bare `ROLLBACK` begin
/// another transaction or end the session. The crate sends this statement as text.
pub(crate) const ROLLBACK: &str = "ROLLBACK AND NO CHAIN NO RELEASE";

/// Switches autocommit on, which commits any open transaction.
pub(crate) const AUTOCOMMIT_ON: &str = "SET SESSION autocommit = 1";

/// Two statements that store the number of errors and the first error's code in session variables. The count is needed
/// because the second statement leaves its variable unchanged if the server recorded no error.
///
/// Send these statements right after the failure. MySQL can't prepare them, so send them as text. Don't combine them in
/// one batch: if `KILL QUERY` interrupts the batch between the statements, the client waits for a second result that
/// the server has announced but never sends.
///
/// Don't retry these statements. If one of them fails, its own error replaces the error that we want to read.
pub(crate) const GET_DIAGNOSTICS: [&str; 2] = [
    "GET DIAGNOSTICS @diesel_named_lock_errors = NUMBER",
    "GET DIAGNOSTICS CONDITION 1 @diesel_named_lock_error = MYSQL_ERRNO",
];

/// The value that replaces the error number if the session keeps no record of errors (`max_error_count = 0`).
pub(crate) const NOT_RECORDED: i32 = 0;

/// Reads the error number that [`GET_DIAGNOSTICS`] stored in a session variable.
pub(crate) struct ErrorNumber;

impl<DB: NamedLockBackend> QueryFragment<DB> for ErrorNumber {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        // Without the `CAST`, MariaDB returns text if one of the variables was never set.
        out.push_sql("CAST(IF(@diesel_named_lock_errors > 0 AND @@max_error_count > 0, @diesel_named_lock_error, ");
        out.push_sql(&format!("{NOT_RECORDED}) AS SIGNED)"));
        Ok(())
    }
}

impl Query for ErrorNumber {
    type SqlType = (Nullable<Integer>,);
}

cached!(ErrorNumber => ErrorNumber);

impl Statement for ErrorNumber {
    type Row = (Option<i32>,);
    type Response = Option<i32>;

    fn read(&self, (number,): Self::Row) -> Option<i32> {
        number
    }
}

/// Like [`GET_DIAGNOSTICS`], but stores the last error's code, because Galera appends its abort of a transaction to the
/// errors and warnings of the previous statement.
pub(crate) const GET_LAST_DIAGNOSTICS: [&str; 2] = [
    "GET DIAGNOSTICS @diesel_named_lock_last = NUMBER",
    "GET DIAGNOSTICS CONDITION @diesel_named_lock_last @diesel_named_lock_last_error = MYSQL_ERRNO",
];

/// Reads the error number that [`GET_LAST_DIAGNOSTICS`] stored, or NULL if the server had recorded no error.
pub(crate) struct LastErrorNumber;

impl<DB: NamedLockBackend> QueryFragment<DB> for LastErrorNumber {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.push_sql("CAST(IF(@diesel_named_lock_last > 0 AND @@max_error_count > 0, ");
        out.push_sql("@diesel_named_lock_last_error, NULL) AS SIGNED)");
        Ok(())
    }
}

impl Query for LastErrorNumber {
    type SqlType = (Nullable<Integer>,);
}

cached!(LastErrorNumber => LastErrorNumber);

impl Statement for LastErrorNumber {
    type Row = (Option<i32>,);
    type Response = Option<i32>;

    fn read(&self, (number,): Self::Row) -> Option<i32> {
        number
    }
}
