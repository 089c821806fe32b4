//! The statements that write and remove [marks](crate::migration_mark).

use diesel::{connection::SimpleConnection, result::QueryResult};

use super::{
    activity::start_counting,
    batch::{fail_if, holds, quote, read, send},
    changes::Changes,
};
use crate::{
    driver::retry::has_state,
    migration_mark::{Mark, TABLE},
    statement::transaction::{COMMIT, OTHER_ENGINES, ROLLBACK},
};

const SAVEPOINT: &str = "diesel_named_lock_migration";

/// Returns whether the server will accept writes to any table after the witness is deleted, which is a write to InnoDB.
/// Galera refuses certain transactions that also write to another engine, and so does MySQL with
/// `enforce_gtid_consistency`. Each product ignores the other's comment.
pub(crate) fn is_witness_harmless(conn: &mut dyn SimpleConnection) -> bool {
    let is_strict = "/*!50700 @@GLOBAL.log_bin AND @@GLOBAL.enforce_gtid_consistency = 'ON' */ /*M! 'ON' IN \
        (SELECT VARIABLE_VALUE FROM information_schema.SESSION_VARIABLES WHERE VARIABLE_NAME = 'WSREP_ON') */";
    fail_if(conn, &format!("IF({is_strict}, {OTHER_ENGINES} > 0, FALSE)")).is_ok()
}

/// Commits the mark, deletes the rows in `leftovers`, and prepares the session for the migration. If `in_transaction`
/// is set, a new transaction is open afterwards, in place of the empty one that the harness has begun.
pub(crate) fn begin(
    conn: &mut dyn SimpleConnection,
    mark: &Mark,
    leftovers: &[String],
    changes: &Changes,
    in_transaction: bool,
    has_witness: bool,
) -> QueryResult<()> {
    let open = ["COMMIT AND CHAIN NO RELEASE".into(), format!("SAVEPOINT {SAVEPOINT}")];
    let write = if has_witness {
        [&[replace(&mark.rows())], &open[..], &[delete(&[leftovers, &[mark.witness_row()]].concat())]].concat()
    } else {
        let rows = (!leftovers.is_empty()).then(|| delete(leftovers)).into_iter().chain([replace(&[mark.row()])]);
        [changes.around(rows.collect()), if in_transaction { open.into() } else { vec![COMMIT.into()] }].concat()
    };
    // An ASCII string can be compared with a column of any collation.
    let count = start_counting(&format!(
        "@diesel_named_lock_mark = _ascii'{}', @diesel_named_lock_repeatable = FALSE",
        mark.row()
    ));
    // MySQL Router's `connection_sharing` refuses a batch. If that or a single statement fails, start again singly.
    if changes.database.is_none() && conn.batch_execute(&[&write[..], &count].concat().join("; ")).is_ok() {
        return Ok(());
    }
    send(conn, &write)?;
    send(conn, changes.database.as_ref().map(|name| format!("USE {}", quote(name))).as_slice())?;
    // The migration can run without the counters. Resetting them again discards an incomplete reading.
    send(conn, &count).or_else(|_| send(conn, &count[..1]))
}

/// Undoes the migration's part of the transaction that [`begin`] opened, and returns whether every change was undone.
/// Returns `None` if that transaction has ended, as it does at any DDL statement.
pub(crate) fn roll_back_migration(conn: &mut dyn SimpleConnection) -> Option<bool> {
    const NO_SUCH_SAVEPOINT: &str = "42000";
    // MariaDB keeps counting an earlier error as a warning until a statement uses a table.
    let _ = conn.batch_execute("SHOW SESSION STATUS WHERE FALSE");
    match conn.batch_execute(&format!("ROLLBACK TO SAVEPOINT {SAVEPOINT}")) {
        Err(error) if has_state(&error, NO_SUCH_SAVEPOINT) => None,
        // The server warns if it could not undo a change, as in a MyISAM table.
        rolled_back => Some(
            rolled_back.and_then(|()| conn.batch_execute("SET @diesel_named_lock_errors = @@warning_count")).is_ok()
                && holds(conn, "@diesel_named_lock_errors = 0"),
        ),
    }
}

/// Returns whether a transaction is open that began with `BEGIN`. Outside a transaction, a savepoint vanishes at once.
pub(crate) fn is_in_explicit_transaction(conn: &mut dyn SimpleConnection) -> bool {
    let probe = format!("SAVEPOINT {SAVEPOINT}_probe");
    holds(conn, "@@autocommit") && send(conn, &[probe.clone(), format!("RELEASE {probe}")]).is_ok()
}

/// Rolls back and unlocks tables.
pub(crate) fn roll_back(conn: &mut dyn SimpleConnection) -> QueryResult<()> {
    send(conn, &[ROLLBACK, "UNLOCK TABLES"])
}

/// Commits, without a retry.
pub(crate) fn commit(conn: &mut dyn SimpleConnection) -> QueryResult<()> {
    conn.batch_execute(COMMIT)
}

pub(crate) fn all_tables_roll_back(conn: &mut dyn SimpleConnection) -> bool {
    holds(conn, &format!("{OTHER_ENGINES} = 0"))
}

/// Returns whether the server confirms that Diesel's table has `row` exactly `count` times.
pub(crate) fn has_row(conn: &mut dyn SimpleConnection, row: &str, count: u8) -> bool {
    holds(conn, &format!("(SELECT COUNT(*) FROM {TABLE} WHERE version = '{row}') = {count}"))
}

/// Returns whether the migration has declared that it is safe to repeat.
pub(crate) fn is_repeatable(conn: &mut dyn SimpleConnection) -> bool {
    holds(conn, "@diesel_named_lock_repeatable")
}

/// Deletes rows of Diesel's table, and commits.
pub(crate) fn remove(conn: &mut dyn SimpleConnection, rows: &[String], changes: &Changes) -> QueryResult<()> {
    send_and_commit(conn, changes.around(vec![delete(rows)]))
}

/// Deletes `rows` except for the mark, and makes sure that the mark exists, because the migration may have emptied the
/// table.
pub(crate) fn keep(
    conn: &mut dyn SimpleConnection,
    mark: &Mark,
    rows: &[String],
    changes: &Changes,
) -> QueryResult<()> {
    let others: Vec<_> = rows.iter().filter(|row| **row != mark.row()).cloned().collect();
    send_and_commit(conn, changes.around(vec![delete(&others), replace(&[mark.row()])]))
}

/// Deletes a mark and its witness, and commits. Does nothing if the witness is gone, because a session that has lost
/// the lock may have committed since the caller read the rows.
pub(crate) fn remove_if_uncommitted(conn: &mut dyn SimpleConnection, mark: &Mark) -> QueryResult<()> {
    let delete = format!(
        "DELETE mark, witness FROM {TABLE} AS mark, {TABLE} AS witness WHERE mark.version = '{}' AND witness.version = '{}'",
        mark.row(),
        mark.witness_row()
    );
    send_and_commit(conn, vec![delete])
}

/// After a failure, this rolls back, because a session without autocommit would otherwise keep the rows locked.
pub(crate) fn send_and_commit(conn: &mut dyn SimpleConnection, mut statements: Vec<String>) -> QueryResult<()> {
    statements.push(COMMIT.into());
    send(conn, &statements).inspect_err(|_| _ = roll_back(conn))
}

/// Returns the statement that grants the missing privilege, if the account is not allowed to delete a mark.
pub(crate) fn missing_grant(conn: &mut dyn SimpleConnection, mark: &Mark) -> Option<String> {
    const ACCESS_DENIED: &str = "42000";
    let denied = conn.batch_execute(&format!("{} AND FALSE", mark.clearing_statement())).err()?;
    has_state(&denied, ACCESS_DENIED).then_some(())?;
    let (database, account) = (read(conn, "DATABASE()").ok()?, read(conn, "CURRENT_USER()").ok()?);
    let (user, host) = account.rsplit_once('@')?;
    Some(format!("GRANT DELETE ON {}.{TABLE} TO {}@{}", quote(&database), quote(user), quote(host)))
}

/// Unlike `INSERT`, `REPLACE` is safe to repeat, and fails if the account could not delete the rows later.
fn replace(rows: &[String]) -> String {
    format!("REPLACE INTO {TABLE} (version) VALUES ('{}')", rows.join("'), ('"))
}

fn delete(rows: &[String]) -> String {
    format!("DELETE FROM {TABLE} WHERE version IN ('{}')", rows.join("', '"))
}
