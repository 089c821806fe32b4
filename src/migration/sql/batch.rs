//! Sends statements and gets results with nothing but `batch_execute`, which is all that a harness offers a migration.
//!
//! `batch_execute` discards rows, so a result can only arrive as an error. Applications log failed statements, so the
//! statements around an ordinary migration are written to succeed.

use std::thread;

use diesel::{
    connection::SimpleConnection,
    result::{Error, QueryResult},
};

use crate::driver::retry::{has_state, pauses};

const INTERRUPTED: &str = "70100";
const SIGNALLED: &str = "45000";
const TOO_MANY_ROWS: &str = "21000";

/// Sends statements that are safe to repeat from the first one on.
///
/// If the batch fails, the statements are sent singly, because MySQL Router's `connection_sharing` refuses a batch of
/// several statements. They are also repeated if `KILL QUERY` has interrupted them.
pub(super) fn send(conn: &mut dyn SimpleConnection, statements: &[String]) -> QueryResult<()> {
    let mut result = conn.batch_execute(&statements.join("; "));
    for (retry, pause) in pauses().enumerate() {
        match &result {
            Err(error) if has_state(error, INTERRUPTED) || (retry == 0 && !is_unmet(error)) => thread::sleep(pause),
            _ => break,
        }
        result = statements.iter().try_for_each(|statement| conn.batch_execute(statement));
    }
    result
}

/// Returns a statement that fails unless `condition` is true. [`is_unmet`] recognises its error.
pub(super) fn require(condition: &str) -> String {
    format!("SET @diesel_named_lock_value = (SELECT 1 UNION ALL SELECT 1 FROM DUAL WHERE ({condition}) IS NOT TRUE)")
}

pub(super) fn is_unmet(error: &Error) -> bool {
    has_state(error, TOO_MANY_ROWS)
}

/// Returns the value of `expression` as text of at most 127 characters. NULL becomes an empty string.
pub(super) fn read(conn: &mut dyn SimpleConnection, expression: &str) -> QueryResult<String> {
    // The `=` keeps the message from being empty, which the server would replace and a driver would take for a success.
    send(conn, &[format!("SET @diesel_named_lock_value = LEFT(CONCAT_WS('', '=', {expression}), 128)")])?;
    match conn.batch_execute(&format!("SIGNAL SQLSTATE '{SIGNALLED}' SET MESSAGE_TEXT = @diesel_named_lock_value")) {
        Err(error) if has_state(&error, SIGNALLED) => {
            Ok(error.to_string().split_once('=').map_or("", |(_, value)| value).into())
        }
        Err(error) => Err(error),
        Ok(()) => Err(Error::NotFound),
    }
}

pub(super) fn quote(identifier: &str) -> String {
    format!("`{}`", identifier.replace('`', "``"))
}
