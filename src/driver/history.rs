//! What the crate remembers about a session from one section to the next. The connection's `hook` stores it.

use std::{
    fmt::{self, Display, Write},
    time::Instant,
};

use crate::name::{LockName, names::Names};

#[derive(Default)]
pub(crate) struct History {
    /// Set when the server reports that no transaction is open. The hook clears it at the first statement that may
    /// begin one without Diesel's knowledge.
    pub(crate) has_no_raw_transaction: bool,
    /// Set when the server reports an open transaction to a quorum's guard. The hook clears it at the first statement
    /// that may end the transaction, and at any error.
    pub(crate) keeps_raw_transaction: bool,
    /// Whether a section has found autocommit on.
    pub(crate) had_autocommit: bool,
    /// Whether a section has found the server writable.
    pub(crate) was_writable: bool,
    /// When a section was first refused because the server is read-only.
    pub(crate) first_refusal: Option<Instant>,
    /// The names that the application gave to running sections, each with the locks that the section holds instead.
    pub(crate) aliases: Vec<(LockName, Names)>,
}

impl History {
    /// Records a statement. `is_known` is set if it comes from this crate or from Diesel's transaction manager.
    pub(super) fn record(&mut self, query: &dyn Display, is_known: bool) {
        self.keeps_raw_transaction = self.keeps_raw_transaction && !may_begin_or_end(query);
        self.has_no_raw_transaction = self.has_no_raw_transaction && (is_known || !may_begin_or_end(query));
    }
}

/// Returns `false` if `query` is certain neither to begin nor to end a transaction, provided that it succeeds and the
/// session has autocommit.
fn may_begin_or_end(query: &dyn Display) -> bool {
    let mut is_certain = false;
    with_sql(query, |sql| is_certain = is_harmless(sql));
    !is_certain
}

/// Passes the SQL of `query` to `inspect`, without the bound values.
fn with_sql(query: &dyn Display, inspect: impl FnMut(&str)) {
    /// Inspects the first piece of text, which is the SQL, and then fails so that the bound values are not formatted.
    struct FirstPiece<F>(F);

    impl<F: FnMut(&str)> Write for FirstPiece<F> {
        fn write_str(&mut self, sql: &str) -> fmt::Result {
            self.0(sql);
            Err(fmt::Error)
        }
    }

    let _ = write!(FirstPiece(inspect), "{query}");
}

/// Returns whether `sql` is a single query or change of rows. The triggers and stored functions that such a statement
/// runs can neither begin a transaction nor set `autocommit`.
fn is_harmless(sql: &str) -> bool {
    const KEYWORDS: [&str; 8] = ["SELECT", "INSERT", "UPDATE", "DELETE", "REPLACE", "WITH", "DO", "SHOW"];
    let sql = sql.trim_start_matches(|c: char| c.is_ascii_whitespace() || c == '(');
    let keyword = sql.split(|c: char| c.is_ascii_whitespace()).next().unwrap_or_default();
    KEYWORDS.iter().any(|harmless| keyword.eq_ignore_ascii_case(harmless))
        && !sql.trim_ascii_end().trim_end_matches(';').contains(';')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_single_query_or_change_is_harmless() {
        for sql in ["SELECT @@autocommit", " (select 1) UNION (SELECT 2)", "UPDATE\nt SET a = 1;\n"] {
            assert!(!may_begin_or_end(&sql), "{sql}");
        }
        for sql in ["", "BEGIN", "CALL p()", "SELECT 1; BEGIN", "/*! BEGIN */", "EXECUTE s", "do_it: BEGIN END"] {
            assert!(may_begin_or_end(&sql), "{sql}");
        }
    }

    #[test]
    fn a_rollback_ends_a_raw_transaction_whoever_sends_it() {
        for is_known in [false, true] {
            let mut history = History { keeps_raw_transaction: true, ..History::default() };
            history.record(&"SELECT 1", is_known);
            assert!(history.keeps_raw_transaction);
            history.record(&"ROLLBACK", is_known);
            assert!(!history.keeps_raw_transaction, "known: {is_known}");
        }
    }
}
