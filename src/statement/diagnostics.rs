//! The statements that read the number of a session's last error, which Diesel does not expose.

use diesel::{
    query_builder::{AstPass, Query, QueryFragment},
    result::QueryResult,
    sql_types::{Integer, Nullable},
};

use super::{Statement, backend::NamedLockBackend, cached};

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
