//! Estimates from the application's SQL what it may do to a transaction.
//!
//! The result only decides whether the server must be asked, so SQL that is not understood gets the most cautious
//! class. `tests/behaviour/classes.rs` checks the classes against the server.

use super::tokens::{UNREADABLE, is, tokens};

/// What SQL may do if it succeeds. A later class is more cautious, and a batch has the last class of its statements.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Class {
    /// A query or a change of rows. Its triggers and stored functions can't begin or end a transaction either.
    Rows,
    /// Like `Rows`, but it may wait for locks while it returns its rows, and may then get a deadlock.
    LockingRead,
    /// A statement that leaves an open transaction open, but may change how later statements begin or end one.
    Setting,
    /// Any other statement, which may begin or end a transaction.
    Other,
    /// Like `Other`, but it may also set `autocommit`, itself or through other SQL that it runs.
    MaySetAutocommit,
}

/// The words that may make a `SET` commit, as in `SET STATEMENT … FOR` or `SET RESOURCE GROUP`.
const COMMITTING_SETS: [&str; 5] = ["AUTOCOMMIT", "PASSWORD", "RESOURCE", "ROLE", "STATEMENT"];

/// The words of SQL that may set `autocommit`. `END` stands for MariaDB's compound statements, which in Oracle mode
/// call a procedure without `CALL`. Triggers and stored functions can't set the variable.
const MAY_SET_AUTOCOMMIT: [&str; 5] = ["AUTOCOMMIT", "CALL", "END", "EXECUTE", UNREADABLE];

/// Returns the class of `sql`. A locking read is recognised only with `finds_locks`, because that takes a scan of the
/// whole statement. It is not recognised in a batch, because the drivers report every error of a batch.
pub(crate) fn classify(sql: &str, finds_locks: bool) -> Class {
    let other = || match tokens(sql).any(|token| is(token.trim_matches(['`', '"']), &MAY_SET_AUTOCOMMIT)) {
        true => Class::MaySetAutocommit,
        false => Class::Other,
    };
    let is_batch = sql.trim_ascii_end().trim_end_matches(';').contains(';');
    // `current` is the class of the statement that is being read, or `None` before its first word.
    let (mut all, mut current) = (Class::Rows, None);
    for token in tokens(sql) {
        current = match current {
            _ if token == ";" => None,
            None if token == "(" => None,
            None if is(token, &["SELECT", "INSERT", "UPDATE", "DELETE", "REPLACE", "WITH", "DO", "SHOW"]) => {
                if !finds_locks && !is_batch {
                    break;
                }
                Some(Class::Rows)
            }
            None if is(token, &["SET", "SAVEPOINT", "RELEASE"]) => Some(Class::Setting),
            None => return other(),
            // The rest of the text is unknown, so it may have more statements or a locking clause.
            Some(class) if token == UNREADABLE && (is_batch || class == Class::Setting) => return other(),
            Some(Class::Setting) if is(token.trim_matches(['`', '"']), &COMMITTING_SETS) => return other(),
            Some(Class::Rows) if !is_batch && is(token, &["FOR", "LOCK", "RETURNING", UNREADABLE]) => {
                Some(Class::LockingRead)
            }
            class => class,
        };
        all = all.max(current.unwrap_or(Class::Rows));
    }
    all
}
