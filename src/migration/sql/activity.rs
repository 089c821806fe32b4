//! Finds out what a failed migration has sent, by comparing the session's status counters before and after it.
//!
//! The cost does not depend on the size of any table. `SHOW SESSION STATUS` is the only source of these counters that
//! both servers have. Its rows can't be read here, so its `WHERE` clause stores the values in user variables.
//! MySQL has deprecated such assignments, so nothing but the diagnosis of a failure may depend on them.

use diesel::{
    connection::SimpleConnection,
    result::{Error, QueryResult},
};

use super::batch::read;

/// The groups of counters that are summed, each with the name of its variable. The order is that of [`Activity::read`].
const GROUPS: [(&str, &str); 7] = [
    ("prepared", "'Com_stmt_prepare'"),
    ("executed", "'Com_stmt_execute'"),
    ("creates", "'Com_create_table', 'Com_create_temporary_table'"),
    ("begins", "'Com_begin'"),
    ("ends", "'Com_commit', 'Com_rollback', 'Com_xa_start'"),
    (
        "writes",
        "'Com_insert', 'Com_insert_select', 'Com_replace', 'Com_replace_select', 'Com_update', 'Com_update_multi', \
         'Com_delete', 'Com_delete_multi', 'Com_load', 'Com_do'",
    ),
    (
        "compound",
        "'Com_call_procedure', 'Com_compound_sql', 'Com_execute_sql', 'Com_execute_immediate', 'Com_drop_db', \
         'Com_drop_table', 'Com_drop_view', 'Com_drop_sequence', 'Com_create_user', 'Com_alter_user', \
         'Com_rename_user', 'Com_drop_user', 'Com_create_role', 'Com_drop_role', 'Com_grant', 'Com_revoke'",
    ),
];

/// What a session has done between the statements of [`start_counting`] and the call of [`Activity::read`].
#[derive(Debug)]
pub(crate) struct Activity {
    /// The number of statements that the server has begun, plus `per_batch` for each call of `batch_execute`.
    questions: u32,
    /// The number of commands that the driver adds to each batch. A C client library switches multi-statement mode on
    /// and off, and the server counts both commands as questions.
    per_batch: u32,
    has_failed: bool,
    prepared: u32,
    executed: u32,
    /// Whether the session has tried to create a table, even a temporary one.
    pub(crate) has_created_table: bool,
    /// How often the session has begun a transaction with `BEGIN` or `START TRANSACTION`.
    pub(crate) begins: u32,
    /// Whether the session has sent `COMMIT` or `ROLLBACK`, or has used XA.
    pub(crate) has_ended_transaction: bool,
    /// Whether any statement may have written rows.
    pub(crate) has_writes: bool,
    /// Whether any statement was of a kind that has several parts, such as `CALL` or `DROP TABLE a, b`. If such a
    /// statement fails, its first parts may stay in effect.
    pub(crate) has_compound: bool,
}

impl Activity {
    /// Call this right after the migration has failed, before any other statement.
    pub(crate) fn read(conn: &mut dyn SimpleConnection) -> QueryResult<Self> {
        // Each statement is sent once and by itself, so that the number of our own questions is known.
        conn.batch_execute("SET @diesel_named_lock_errors = @@error_count")?;
        conn.batch_execute(&store("after"))?;
        conn.batch_execute(&store("again"))?;
        let rise = |name: &str| format!("{} - {}", variable("after", name), variable("before", name));
        let per_batch = format!("({} - {} - 1)", variable("again", "questions"), variable("after", "questions"));
        let questions = format!("{} - 2 - 2 * {per_batch}", rise("questions"));
        let groups = GROUPS.map(|(name, _)| rise(name)).join(", ");
        let values =
            read(conn, &format!("CONCAT_WS(' ', {questions}, {per_batch}, @diesel_named_lock_errors, {groups})"))?;
        // A value is negative or missing if the migration has reset the counters or the variables.
        let values: Result<Vec<u32>, _> = values.split(' ').map(str::parse).collect();
        let Ok(&[questions, per_batch, errors, prepared, executed, creates, begins, ends, writes, compound]) =
            values.as_deref()
        else {
            return Err(Error::NotFound);
        };
        Ok(Self {
            questions,
            per_batch,
            has_failed: errors > 0,
            prepared,
            executed,
            has_created_table: creates > 0,
            begins,
            has_ended_transaction: ends > 0,
            has_writes: writes > 0,
            has_compound: compound > 0,
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.questions == 0
    }

    /// Returns the number of the statement that failed, counted from 1, provided that the session sent a single batch.
    pub(crate) fn failed_in_batch(&self) -> Option<u32> {
        self.questions.checked_sub(self.per_batch).filter(|&number| number > 0 && self.has_failed)
    }

    /// Returns whether the session has sent only one statement, and that statement has failed.
    pub(crate) fn is_one_failed_statement(&self) -> bool {
        // Preparing a statement is not a question. So after one question, the error may still come from preparing a
        // second statement. The counters show that, unless the first statement came from Diesel's cache, as a write
        // may.
        match (self.prepared, self.executed) {
            (0, 0) => self.failed_in_batch() == Some(1),
            (1, 1) => self.questions == 1 && self.has_failed && !self.has_writes,
            _ => false,
        }
    }
}

/// Returns a statement that resets the readings and makes the other `assignments`, and one that takes the first
/// reading. They must be the last ones before the migration.
pub(super) fn start_counting(assignments: &str) -> [String; 2] {
    let sums = GROUPS.map(|(name, _)| format!("{} = 0, {} = 0", variable("before", name), variable("after", name)));
    [format!("SET {assignments}, {} = NULL, {}", variable("before", "questions"), sums.join(", ")), store("before")]
}

fn store(moment: &str) -> String {
    let sums = GROUPS.map(|(name, counters)| {
        format!("WHEN Variable_name IN ({counters}) THEN {sum} := {sum} + Value", sum = variable(moment, name))
    });
    let (sums, questions) = (sums.join(" "), variable(moment, "questions"));
    // MariaDB skips the other counters if their names are ruled out by a separate condition.
    let names = GROUPS.map(|(_, counters)| counters).join(", ");
    format!(
        "SHOW SESSION STATUS WHERE Variable_name IN ('Questions', {names}) \
         AND CASE {sums} WHEN Variable_name = 'Questions' THEN {questions} := Value + 0 END < 0"
    )
}

fn variable(moment: &str, name: &str) -> String {
    format!("@diesel_named_lock_{name}_{moment}")
}
