//! Statements about the session itself: its health, timeouts, leftover state, last error and end.

use diesel::{
    query_builder::{AstPass, Query, QueryFragment, QueryId},
    result::QueryResult,
    sql_types::{BigInt, Integer, Nullable, Unsigned},
};

use super::{Statement, backend::NamedLockBackend, cached, not_cached};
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

/// The variable is a number, or from MariaDB 12 on one of several words.
const READ_ONLY_IS_SET: &str = "CAST(@@global.read_only AS CHAR) NOT IN ('0', 'OFF')";

/// Pushes whether the server refuses writes. A MariaDB without InnoDB refuses the form that `assumes_innodb`; the other
/// one is slower there.
pub(crate) fn push_is_read_only<DB: NamedLockBackend>(out: &mut AstPass<'_, '_, DB>, assumes_innodb: bool) {
    out.push_sql("CAST(");
    out.push_sql(READ_ONLY_IS_SET);
    // An Aurora reader sets only `innodb_read_only`.
    out.push_sql(if assumes_innodb {
        " OR @@global.innodb_read_only"
    } else {
        // Only MySQL reads `/*!50700 */`, and only MariaDB `/*M! */`.
        " /*!50700 OR @@global.innodb_read_only */ /*M! OR EXISTS (SELECT 1 FROM information_schema.GLOBAL_VARIABLES \
         WHERE VARIABLE_NAME = 'INNODB_READ_ONLY' AND VARIABLE_VALUE = 'ON') */"
    });
    out.push_sql(" AS SIGNED)");
}

/// Unless it `CHECKS_INNODB`, it reads `innodb_read_only` only on MySQL, where that costs nothing.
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

/// Kills the session that sends it.
///
/// Prepared, because as text it would count for the account's `MAX_QUERIES_PER_HOUR`, and might be refused.
pub(crate) struct KillOwn;

/// The session's id is that of the holder of a lock that no other session uses. `CONNECTION_ID()` may be that of an
/// innocent session: it is the `pseudo_thread_id`, which anybody may set.
pub(crate) fn kill_own() -> String {
    let name = LockName::unused("kill");
    format!("KILL IF(GET_LOCK('{name}', 0), IS_USED_LOCK('{name}'), 0)")
}

/// For a session that can't be killed: a Galera node without a majority refuses `KILL` of the own session with error
/// 1047, but not this.
pub(crate) struct ExpireOwn;

pub(crate) struct Kill(pub(crate) ConnectionId);

impl<DB: NamedLockBackend> QueryFragment<DB> for KillOwn {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.unsafe_to_cache_prepared();
        out.push_sql(&kill_own());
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

not_cached!(KillOwn, ExpireOwn, Kill);

/// As text, around the `KILL` of another session, for a Galera node without a majority. Other servers don't know the
/// variable.
pub(crate) const ALLOW_KILL_WITHOUT_MAJORITY: [&str; 2] =
    ["SET SESSION wsrep_dirty_reads = ON", "SET SESSION wsrep_dirty_reads = DEFAULT"];

/// The timeouts of one session, in seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Timeouts {
    pub(crate) session: u64,
    /// Between two statements.
    pub(crate) wait: u64,
    /// In the middle of a statement, or of a response.
    pub(crate) read: u64,
    pub(crate) write: u64,
}

impl Timeouts {
    pub(crate) fn at_most(self, limit: u64) -> Self {
        let Self { session, wait, read, write } = self;
        Self { session, wait: wait.min(limit), read: read.min(limit), write: write.min(limit) }
    }
}

pub(crate) struct ReadTimeouts;

/// Sets the timeouts, if this is still the session that they belong to.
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
            // MySQL takes a bare parameter inside IF for a string, and that for no timeout.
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
        Timeouts { session: ConnectionId::from_column(session).get(), wait, read, write }
    }
}

/// What was found and removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Leftovers {
    pub(crate) session: ConnectionId,
    /// A lock that was acquired twice counts twice.
    pub(crate) locks: u64,
    /// `None` if the server has no variable for it.
    pub(crate) in_transaction: Option<bool>,
}

/// Releases every named lock of the session.
///
/// The last column is 0 on MySQL; on MariaDB 1, and 2 inside a transaction.
pub(crate) struct ReleaseAllLocks;

/// Only for MySQL, and without effect: it chooses for the next transaction the level that this would have anyway. But
/// inside a transaction it is refused, with error 1568 (MySQL manual, "SET TRANSACTION Statement").
#[derive(Clone, Copy)]
pub(crate) struct FailInTransaction;

/// The error number with which it is refused.
pub(crate) const IN_TRANSACTION: i32 = 1568;

impl<DB: NamedLockBackend> QueryFragment<DB> for ReleaseAllLocks {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.push_sql("CONNECTION_ID(), RELEASE_ALL_LOCKS(), 0 /*M! + 1 + @@in_transaction */");
        Ok(())
    }
}

impl<DB: NamedLockBackend> QueryFragment<DB> for FailInTransaction {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.push_sql("SET @@transaction_isolation = @@SESSION.transaction_isolation");
        Ok(())
    }
}

impl Query for ReleaseAllLocks {
    type SqlType = (Unsigned<BigInt>, Unsigned<BigInt>, BigInt);
}

cached!(ReleaseAllLocks => ReleaseAllLocks, FailInTransaction => FailInTransaction);

impl Statement for ReleaseAllLocks {
    type Row = (u64, u64, i64);
    type Response = Leftovers;

    fn read(&self, (session, locks, state): Self::Row) -> Leftovers {
        let in_transaction = (state != 0).then_some(state == 2);
        Leftovers { session: ConnectionId::from_column(session), locks, in_transaction }
    }
}

/// As text: what Diesel's own roll-back sends.
pub(crate) const ROLLBACK: &str = "ROLLBACK";

/// To be sent right after the failure, as text (not preparable on MySQL), and one by one: of a batch of two that
/// `KILL QUERY` interrupts in between, the server has announced a second result that never comes. Without a condition,
/// the second leaves its variable as it was.
///
/// Not to be sent twice: a statement that fails leaves its own number instead.
pub(crate) const GET_DIAGNOSTICS: [&str; 2] = [
    "GET DIAGNOSTICS @diesel_named_lock_errors = NUMBER",
    "GET DIAGNOSTICS CONDITION 1 @diesel_named_lock_error = MYSQL_ERRNO",
];

/// In place of a number: the session keeps no record of errors (`max_error_count = 0`).
pub(crate) const NOT_RECORDED: i32 = 0;

/// Reads what they have left.
pub(crate) struct ErrorNumber;

impl<DB: NamedLockBackend> QueryFragment<DB> for ErrorNumber {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        // Without `CAST`, a variable that was never set makes this a text on MariaDB.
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
