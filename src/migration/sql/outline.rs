//! Reads from a migration's SQL the few facts that the server does not reveal.

use std::any::{Any, type_name};

use diesel::{
    backend::Backend,
    connection::{BoxableConnection, SimpleConnection},
    migration::Migration,
    result::QueryResult,
};
use diesel_migrations::{EmbeddedMigrations, FileBasedMigrations};

use crate::migration::step::Step;

/// Facts about a file of SQL. The default stands for a migration whose SQL is unknown.
#[derive(Debug, Default, Clone, Copy, PartialEq)]
pub(crate) struct Outline {
    /// Whether the file may roll back Diesel's transaction, directly or in a procedure. Later statements would then
    /// commit although the [witness](crate::migration::mark) is back. A word in a comment or a string also counts.
    pub(crate) may_roll_back: bool,
    /// Whether the first statement begins a transaction.
    pub(crate) first_begins_transaction: bool,
    /// Whether the first statement drops a single table or view, and so has no effect if it fails.
    pub(crate) first_drops_one_object: bool,
    /// Whether the first statement may be MariaDB's `CREATE OR REPLACE TABLE`, which drops the old table even if it
    /// fails.
    pub(crate) first_replaces_table: bool,
}

impl Outline {
    /// Returns whether [`read`](Self::read) may be called for the migrations of the source `S`. Diesel's own sources of
    /// SQL only pass a file to `batch_execute`. Any other source may run the application's code, which must not run
    /// twice.
    pub(crate) fn can_read<S>() -> bool {
        [type_name::<EmbeddedMigrations>(), type_name::<FileBasedMigrations>()].contains(&type_name::<S>())
    }

    /// Gets the SQL by running the migration on a stand-in for a connection, because Diesel has no accessor for it.
    pub(crate) fn read<DB: Backend>(migration: &dyn Migration<DB>, step: Step) -> Self {
        let mut reader = Reader(Self::default());
        // If the file is missing, the real attempt fails too, and reports that.
        let _ = step.apply(migration, &mut reader);
        reader.0
    }

    fn of(sql: &str) -> Self {
        let is = |word: &str, keywords: &[&str]| keywords.iter().any(|keyword| word.eq_ignore_ascii_case(keyword));
        let code = sql.lines().map(str::trim_start).filter(|line| !line.starts_with("-- ") && !line.starts_with('#'));
        let mut first = String::new();
        for line in code.clone() {
            first.extend([line.split(';').next().unwrap_or_default(), " "]);
            if line.contains(';') {
                break;
            }
        }
        let begins_with = |keywords: &[&[&str]]| {
            let mut words = words(&first);
            keywords.iter().all(|keywords| words.next().is_some_and(|word| is(word, keywords)))
        };
        // A comment or a string could hide the end of the statement.
        let is_one_name = !first.contains([',', '/', '-', '#', '\'', '"']);
        Self {
            may_roll_back: code.flat_map(words).any(|word| is(word, &["ROLLBACK", "CALL", "EXECUTE"])),
            first_begins_transaction: begins_with(&[&["START"], &["TRANSACTION"]]) || is(first.trim(), &["BEGIN"]),
            first_drops_one_object: begins_with(&[&["DROP"], &["TABLE", "VIEW"]]) && is_one_name,
            first_replaces_table: begins_with(&[&["CREATE"], &["OR"], &["REPLACE"], &["TABLE"]]),
        }
    }
}

/// Splits SQL into keywords and names. Leading digits are removed, because they may be the version in `/*!50700CALL`.
fn words(sql: &str) -> impl Iterator<Item = &str> {
    let words = sql.split(|character: char| !character.is_alphanumeric() && character != '_');
    words
        .map(|word| word.trim_start_matches(|character: char| character.is_ascii_digit()))
        .filter(|word| !word.is_empty())
}

/// A stand-in for a connection, which sends nothing and keeps the outline of the SQL that it receives.
struct Reader(Outline);

impl SimpleConnection for Reader {
    fn batch_execute(&mut self, sql: &str) -> QueryResult<()> {
        self.0 = Outline::of(sql);
        Ok(())
    }
}

impl<DB: Backend> BoxableConnection<DB> for Reader {
    fn as_any(&self) -> &dyn Any {
        self
    }

    fn as_any_mut(&mut self) -> &mut dyn Any {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rollback_is_found_in_any_spelling_but_not_in_a_name_or_a_line_of_comment() {
        for sql in ["DO 1;rollback", "/*!50700ROLLBACK*/", "DO 1;\r\nCall p()", "EXECUTE s"] {
            assert!(Outline::of(sql).may_roll_back, "{sql}");
        }
        for sql in ["UPDATE rollback_log SET a = 1", "-- No rollback.\nDO 1", "UPDATE calls SET a = 1"] {
            assert!(!Outline::of(sql).may_roll_back, "{sql}");
        }
    }

    #[test]
    fn only_a_first_statement_that_plainly_drops_one_object_counts_as_such() {
        for sql in ["DROP TABLE a", "-- Undo a; b, c.\r\ndrop table\r\n `a`;\r\nDROP TABLE b, c", "DROP VIEW d.v;"] {
            assert!(Outline::of(sql).first_drops_one_object, "{sql}");
        }
        for sql in ["DROP TABLE a,\nb", "DROP TABLE a /* ; */, b", "DROP TABLE a -- ;\n, b", "DO 1; DROP TABLE a", ""] {
            assert!(!Outline::of(sql).first_drops_one_object, "{sql}");
        }
    }
}
