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

/// Sends statements one by one. If `KILL QUERY` interrupts one, they are repeated from the first one on, because an
/// interrupted `COMMIT` may have rolled back the statements before it.
pub(super) fn send(conn: &mut dyn SimpleConnection, statements: &[impl AsRef<str>]) -> QueryResult<()> {
    let mut pauses = pauses();
    loop {
        let result = statements.iter().try_for_each(|statement| conn.batch_execute(statement.as_ref()));
        match (&result, pauses.next()) {
            (Err(error), Some(pause)) if has_state(error, INTERRUPTED) => thread::sleep(pause),
            _ => return result,
        }
    }
}

/// Sends a statement that fails if `condition` is true.
pub(super) fn fail_if(conn: &mut dyn SimpleConnection, condition: &str) -> QueryResult<()> {
    send(conn, &[format!("SET @diesel_named_lock_value = (SELECT 1 UNION ALL SELECT 1 FROM DUAL WHERE {condition})")])
}

/// Returns whether the server confirms that `condition` is true. The confirmation is a particular error, because a
/// success proves nothing: Diesel also reports a success after an error that has no text.
pub(super) fn holds(conn: &mut dyn SimpleConnection, condition: &str) -> bool {
    fail_if(conn, condition).is_err_and(|error| has_state(&error, TOO_MANY_ROWS))
}

/// Returns the value of `expression` as text of at most 126 characters. NULL becomes an empty string.
pub(super) fn read(conn: &mut dyn SimpleConnection, expression: &str) -> QueryResult<String> {
    // The prefix prevents an empty message, which the server would replace and Diesel would take for a success.
    let store = format!("SET @diesel_named_lock_value = LEFT(CONCAT_WS('=', '=', {expression}), 128)");
    match send(conn, &[store, format!("SIGNAL SQLSTATE '{SIGNALLED}' SET MESSAGE_TEXT = @diesel_named_lock_value")]) {
        Err(error) if has_state(&error, SIGNALLED) => {
            Ok(error.to_string().split_once("==").map_or("", |(_, value)| value).into())
        }
        Err(error) => Err(error),
        Ok(()) => Err(Error::NotFound),
    }
}

pub(super) fn quote(identifier: &str) -> String {
    format!("`{}`", identifier.replace('`', "``"))
}
