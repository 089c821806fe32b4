//! Notices a statement such as `TRUNCATE`, which commits the earlier writes of a job's transaction.
//!
//! The server does not report such a commit, so the connection's hook reads the keywords of each statement. It misses
//! what happens inside a procedure.

use crate::statement::tokens::tokens;

/// What the statements of a transaction have done so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Writes {
    None,
    Uncommitted,
    /// A statement has committed the writes before it.
    CommittedEarly,
}

impl Writes {
    /// Updates the state for `sql`, which may consist of several statements.
    pub(super) fn record(&mut self, sql: &str) {
        let mut tokens = tokens(sql).peekable();
        while tokens.peek().is_some() {
            let mut statement = tokens.by_ref().take_while(|&token| token != ";").fuse();
            let words = [(); 4].map(|()| statement.next().unwrap_or_default().to_ascii_uppercase());
            statement.for_each(drop);
            let words = words.each_ref().map(String::as_str);
            *self = match *self {
                Self::None if matches!(words[0], "INSERT" | "UPDATE" | "DELETE" | "REPLACE") => Self::Uncommitted,
                Self::Uncommitted if commits(words) => Self::CommittedEarly,
                unchanged => unchanged,
            };
        }
    }
}

/// Returns whether a statement that begins with these words is certain to commit.
fn commits(words: [&str; 4]) -> bool {
    match words {
        ["CREATE" | "DROP", "TEMPORARY", ..] | ["CREATE", "OR", "REPLACE", "TEMPORARY"] => false,
        ["DROP", "PREPARE", ..] => false,
        ["ALTER" | "COMMIT" | "CREATE" | "DROP" | "LOCK" | "OPTIMIZE" | "RENAME" | "TRUNCATE", ..] => true,
        ["ANALYZE", "TABLE", ..] | ["BEGIN", "" | "WORK", ..] | ["START", "TRANSACTION", ..] => true,
        _ => false,
    }
}
