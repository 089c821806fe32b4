//! Notices a statement such as `TRUNCATE`, which commits the earlier writes of a job's transaction.
//!
//! The server does not report such a commit, so the connection's hook reads the first words of each statement. A false
//! report would fail a correct job, so the hook skips whatever it can't be sure of, such as the body of a procedure.

use crate::statement::tokens::{UNREADABLE, tokens};

/// What the statements of a transaction have done so far.
#[derive(Debug, Default)]
pub(crate) struct Writes {
    /// The names of the temporary tables that the statements have created, in upper case. Writes to those tables don't
    /// count, because they are not stored.
    temporary_tables: Vec<String>,
    has_written: bool,
    /// Whether a statement has committed the writes before it.
    pub(crate) has_committed_early: bool,
}

/// The first tokens of a statement, in upper case and without backticks. Missing tokens are empty.
type Words<'a> = [&'a str; 9];

impl Writes {
    /// Updates the state for `sql`, which may consist of several statements.
    pub(super) fn record(&mut self, sql: &str) {
        let mut tokens = tokens(sql).peekable();
        while tokens.peek().is_some() {
            let mut statement = tokens.by_ref().take_while(|&token| token != ";").fuse();
            let words = [(); 9].map(|()| statement.next().unwrap_or_default().trim_matches('`').to_ascii_uppercase());
            let words = words.each_ref().map(String::as_str);
            self.record_statement(words);
            if may_have_body(words) || !sql.contains(';') {
                return;
            }
            statement.for_each(drop);
        }
    }

    fn record_statement(&mut self, words: Words<'_>) {
        match words {
            ["CREATE", "OR", "REPLACE", "TEMPORARY", "TABLE", name, ..]
            | ["CREATE", "TEMPORARY", "TABLE", "IF", "NOT", "EXISTS", name, ..]
            | ["CREATE", "TEMPORARY", "TABLE", name, ..] => self.temporary_tables.push(name.to_owned()),
            ["INSERT" | "UPDATE" | "DELETE" | "REPLACE", rest @ ..] => {
                let modifiers = ["DELAYED", "FROM", "HIGH_PRIORITY", "IGNORE", "INTO", "LOW_PRIORITY", "QUICK"];
                let table = rest.into_iter().find(|word| !modifiers.contains(word)).unwrap_or_default();
                self.has_written |= !self.temporary_tables.iter().any(|name| name == table);
            }
            _ => self.has_committed_early |= self.has_written && commits(words),
        }
    }
}

/// Returns whether a statement that begins with these words is certain to commit.
fn commits(words: Words<'_>) -> bool {
    match words {
        ["CREATE" | "DROP", "TEMPORARY" | "PREPARE" | UNREADABLE, ..] => false,
        ["CREATE", "OR", "REPLACE", "TEMPORARY" | UNREADABLE, ..] => false,
        ["ALTER" | "COMMIT" | "CREATE" | "DROP" | "LOCK" | "OPTIMIZE" | "RENAME" | "TRUNCATE", ..] => true,
        ["ANALYZE", "TABLE", ..] | ["BEGIN", "" | "WORK", ..] | ["START", "TRANSACTION", ..] => true,
        _ => false,
    }
}

/// Returns whether a statement may contain other statements, which run only later or under a condition.
fn may_have_body(words: Words<'_>) -> bool {
    match words {
        ["BEGIN", "" | "WORK", ..] | ["CREATE" | "ALTER", "TABLE" | "TEMPORARY" | "INDEX", ..] => false,
        ["ALTER" | "BEGIN" | "CASE" | "CREATE" | "DECLARE" | "FOR" | "IF" | "LOOP" | "REPEAT" | "WHILE", ..] => true,
        [_label, second, ..] => second == ":",
    }
}
