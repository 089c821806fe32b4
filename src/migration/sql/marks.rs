//! The statements that write and remove [marks](crate::migration::mark).

use diesel::{connection::SimpleConnection, result::QueryResult};

use super::{
    activity::start_counting,
    batch::{is_unmet, quote, read, require, send},
};
use crate::{driver::retry::has_state, migration::mark::Mark, statement::session::ROLLBACK};

const TABLE: &str = "__diesel_schema_migrations";
const SAVEPOINT: &str = "diesel_named_lock_migration";
const COMMIT: &str = "COMMIT AND NO CHAIN NO RELEASE";

/// A condition that is true if a rollback undoes the changes to every table that the account can see, in any database.
const ALL_TABLES_ROLL_BACK: &str = "NOT EXISTS (SELECT 1 FROM information_schema.TABLES WHERE ENGINE <> 'InnoDB' \
    AND TABLE_SCHEMA NOT IN ('information_schema', 'mysql', 'performance_schema', 'sys'))";

/// How a migration's transaction begins.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Transaction {
    /// The migration runs without a transaction.
    None,
    WithoutWitness,
    WithWitness,
}

/// The changes that migrations have made to the session, and that must not apply to the rows of a mark. As in Diesel,
/// they do apply to the later migrations of the same call.
#[derive(Default)]
pub(crate) struct Changes {
    /// The database that a migration has selected with `USE`.
    database: Option<String>,
    /// Whether a migration has switched `sql_log_bin`. If only a mark's insertion reached the replicas, they would
    /// keep that mark. If only its deletion did, their replication would stop.
    has_switched_log: bool,
}

const RESTORE_LOG: &str = "SET sql_log_bin = @diesel_named_lock_log";
const SWITCH_LOG: &str = "SET sql_log_bin = (@diesel_named_lock_log = 0)";

/// Deletes the rows in `leftovers`, commits the mark, and prepares the session for the migration. If `transaction` asks
/// for one, a new transaction is open afterwards, in place of the empty one that the harness has begun.
pub(crate) fn begin(
    conn: &mut dyn SimpleConnection,
    mark: &Mark,
    leftovers: &[String],
    transaction: Transaction,
    changes: &Changes,
) -> QueryResult<()> {
    if changes.has_switched_log {
        // The variable can't be set inside a transaction, so this migration gets no witness.
        send(conn, &[COMMIT.into(), RESTORE_LOG.into()])?;
        write(conn, mark, leftovers, Transaction::None)?;
        let begin = if transaction == Transaction::None { &[][..] } else { &open_transaction() };
        send(conn, &[&[COMMIT.into(), SWITCH_LOG.into()], begin, &start_counting()].concat())?;
    } else {
        write(conn, mark, leftovers, transaction)?;
    }
    let Some(database) = &changes.database else { return Ok(()) };
    send(conn, &[&[format!("USE {}", quote(database))][..], &start_counting()].concat())
}

fn write(
    conn: &mut dyn SimpleConnection,
    mark: &Mark,
    leftovers: &[String],
    transaction: Transaction,
) -> QueryResult<()> {
    // Deleting the new rows first makes these statements safe to repeat. It also fails before any change if the account
    // could not remove the mark later.
    let clear = delete(&[leftovers, &mark.rows()].concat());
    let [chain, savepoint] = open_transaction();
    let mut statements = match transaction {
        Transaction::None => vec![clear, insert(&[mark.row()]), COMMIT.into()],
        Transaction::WithoutWitness => vec![clear, insert(&[mark.row()]), chain, savepoint],
        Transaction::WithWitness => {
            // With `enforce_gtid_consistency`, MySQL refuses a write to a MyISAM table in a transaction that has
            // written to InnoDB. Deleting the witness is such a write to InnoDB. MariaDB ignores the comment.
            let enforces = "@@GLOBAL.log_bin AND @@GLOBAL.enforce_gtid_consistency = 'ON'";
            let is_harmless = require(&format!("TRUE /*!50700 AND IF({enforces}, {ALL_TABLES_ROLL_BACK}, TRUE) */"));
            vec![is_harmless, clear, insert(&mark.rows()), chain, savepoint, delete(&[mark.witness_row()])]
        }
    };
    // An ASCII string can be compared with a column of any collation.
    statements.push(format!(
        "SET @diesel_named_lock_mark = _ascii'{}', @diesel_named_lock_repeatable = FALSE, \
         @diesel_named_lock_database = DATABASE(), @diesel_named_lock_log = @@sql_log_bin",
        mark.row()
    ));
    statements.extend(start_counting());
    match send(conn, &statements) {
        Err(error) if is_unmet(&error) && transaction == Transaction::WithWitness => {
            write(conn, mark, leftovers, Transaction::WithoutWitness)
        }
        sent => sent,
    }
}

/// Returns the statements that commit and then open the migration's transaction.
fn open_transaction() -> [String; 2] {
    ["COMMIT AND CHAIN NO RELEASE".into(), format!("SAVEPOINT {SAVEPOINT}")]
}

/// Makes Diesel's table accessible again after a migration: unlocks tables, and returns to the database that was
/// current at [`begin`].
pub(crate) fn return_to_table(conn: &mut dyn SimpleConnection) -> QueryResult<Changes> {
    let is_back = "CAST(DATABASE() AS BINARY) = CAST(@diesel_named_lock_database AS BINARY)";
    let has_same_log = "@@sql_log_bin = @diesel_named_lock_log";
    match send(conn, &["UNLOCK TABLES".into(), require(&format!("{is_back} AND {has_same_log}"))]) {
        Err(error) if is_unmet(&error) => {}
        sent => return sent.map(|()| Changes::default()),
    }
    let (selected, original) = (read(conn, "DATABASE()")?, read(conn, "@diesel_named_lock_database")?);
    send(conn, &[format!("USE {}", quote(&original)), require(is_back)])?;
    let database = Some(selected).filter(|name| !name.is_empty() && *name != original);
    Ok(Changes { database, has_switched_log: !holds(conn, has_same_log)? })
}

/// Undoes the migration's part of the transaction that [`begin`] opened, and returns whether every change was undone.
/// Returns `None` if that transaction has ended, as it does at any DDL statement.
pub(crate) fn roll_back_migration(conn: &mut dyn SimpleConnection) -> QueryResult<Option<bool>> {
    const NO_SUCH_SAVEPOINT: &str = "42000";
    // MariaDB keeps counting an earlier error as a warning until a statement uses a table.
    conn.batch_execute("SHOW SESSION STATUS WHERE FALSE")?;
    match conn.batch_execute(&format!("ROLLBACK TO SAVEPOINT {SAVEPOINT}")) {
        Err(error) if has_state(&error, NO_SUCH_SAVEPOINT) => return Ok(None),
        rolled_back => rolled_back?,
    }
    // The server warns if it could not undo a change, as in a MyISAM table.
    conn.batch_execute("SET @diesel_named_lock_errors = @@warning_count")?;
    holds(conn, "@diesel_named_lock_errors = 0").map(Some)
}

/// Returns whether a transaction is open that began with `BEGIN`. Outside a transaction, a savepoint vanishes at once.
pub(crate) fn is_in_explicit_transaction(conn: &mut dyn SimpleConnection) -> bool {
    let probe = format!("SAVEPOINT {SAVEPOINT}_probe");
    send(conn, &[require("@@autocommit"), probe.clone(), format!("RELEASE {probe}")]).is_ok()
}

pub(crate) fn roll_back(conn: &mut dyn SimpleConnection) -> QueryResult<()> {
    send(conn, &[ROLLBACK.into()])
}

pub(crate) fn all_tables_roll_back(conn: &mut dyn SimpleConnection) -> QueryResult<bool> {
    holds(conn, ALL_TABLES_ROLL_BACK)
}

pub(crate) fn has_row(conn: &mut dyn SimpleConnection, row: &str) -> QueryResult<bool> {
    holds(conn, &format!("EXISTS (SELECT 1 FROM {TABLE} WHERE version = '{row}')"))
}

fn holds(conn: &mut dyn SimpleConnection, condition: &str) -> QueryResult<bool> {
    match send(conn, &[require(condition)]) {
        Err(error) if is_unmet(&error) => Ok(false),
        sent => sent.map(|()| true),
    }
}

/// Returns whether the migration has declared that it is safe to repeat.
pub(crate) fn is_repeatable(conn: &mut dyn SimpleConnection) -> QueryResult<bool> {
    holds(conn, "@diesel_named_lock_repeatable")
}

/// Deletes rows of Diesel's table, and commits.
pub(crate) fn remove(conn: &mut dyn SimpleConnection, rows: &[String], changes: &Changes) -> QueryResult<()> {
    commit(conn, vec![delete(rows)], changes)
}

/// Makes sure that the mark exists and its witness does not. A rollback may have restored the witness, and the
/// migration itself may have emptied the table.
pub(crate) fn keep(conn: &mut dyn SimpleConnection, mark: &Mark, changes: &Changes) -> QueryResult<()> {
    let restore = format!("INSERT IGNORE INTO {TABLE} (version) VALUES ('{}')", mark.row());
    commit(conn, vec![delete(&[mark.witness_row()]), restore], changes)
}

/// Deletes a mark and its witness, and commits. Does nothing if the witness is gone, because a session that has lost
/// the lock may have committed since the caller read the rows.
pub(crate) fn remove_if_uncommitted(conn: &mut dyn SimpleConnection, mark: &Mark) -> QueryResult<()> {
    let delete = format!(
        "DELETE mark, witness FROM {TABLE} AS mark, {TABLE} AS witness WHERE mark.version = '{}' AND witness.version = '{}'",
        mark.row(),
        mark.witness_row()
    );
    commit(conn, vec![delete], &Changes::default())
}

/// Executes `statements` and commits. After a failure, rolls back, because a session without autocommit would otherwise
/// keep the rows locked.
fn commit(conn: &mut dyn SimpleConnection, mut statements: Vec<String>, changes: &Changes) -> QueryResult<()> {
    statements.push(COMMIT.into());
    if changes.has_switched_log {
        statements = [vec![COMMIT.into(), RESTORE_LOG.into()], statements, vec![SWITCH_LOG.into()]].concat();
    }
    send(conn, &statements).inspect_err(|_| _ = roll_back(conn))
}

/// Returns the statement with which a user clears a mark.
pub(crate) fn clearing_statement(mark: &Mark) -> String {
    format!("DELETE FROM {TABLE} WHERE version = '{}'", mark.row())
}

/// Returns the statement that grants the missing privilege, if the account is not allowed to delete a mark.
pub(crate) fn missing_grant(conn: &mut dyn SimpleConnection, mark: &Mark) -> Option<String> {
    const ACCESS_DENIED: &str = "42000";
    let denied = conn.batch_execute(&format!("{} AND FALSE", clearing_statement(mark))).err()?;
    has_state(&denied, ACCESS_DENIED).then_some(())?;
    let (database, account) = (read(conn, "DATABASE()").ok()?, read(conn, "CURRENT_USER()").ok()?);
    let (user, host) = account.rsplit_once('@')?;
    Some(format!("GRANT DELETE ON {}.{TABLE} TO {}@{}", quote(&database), quote(user), quote(host)))
}

fn insert(rows: &[String]) -> String {
    format!("INSERT INTO {TABLE} (version) VALUES ('{}')", rows.join("'), ('"))
}

fn delete(rows: &[String]) -> String {
    format!("DELETE FROM {TABLE} WHERE version IN ('{}')", rows.join("', '"))
}
