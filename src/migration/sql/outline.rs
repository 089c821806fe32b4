//! Reads from a migration's SQL the few facts that the server does not reveal.

use std::any::{Any, type_name};

use diesel::{
    backend::Backend,
    connection::{BoxableConnection, SimpleConnection},
    migration::Migration,
    result::QueryResult,
};
use diesel_migrations::{EmbeddedMigrations, FileBasedMigrations};

use crate::{
    migration_mark::Step,
    statement::tokens::{UNREADABLE, is, tokens},
};

/// The guide's lines, with which a file declares that it is safe to repeat.
const DECLARATION: &str = "SET @diesel_named_lock_repeatable = TRUE; \
    DELETE FROM __diesel_schema_migrations WHERE version = @diesel_named_lock_mark; COMMIT;";

/// Facts about a file of SQL. It *may* do something if it has the keyword for that anywhere, even in a string, or if it
/// runs other SQL with `CALL` or `EXECUTE`.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Outline {
    /// Whether the [witness](crate::migration_mark) could show that the file has committed nothing. It can't if the
    /// file begins with DDL, which commits. Nor can it if the file may roll back Diesel's transaction, because
    /// later statements would then commit although the witness is back.
    pub(crate) needs_witness: bool,
    /// Whether the file may add a table or change its engine.
    pub(crate) may_change_engines: bool,
    /// Whether the file may lock tables, or make any of the [`Changes`](super::changes::Changes).
    pub(crate) may_change_session: bool,
    /// Whether the file begins with the [`DECLARATION`].
    pub(crate) is_repeatable: bool,
    /// How many statements at the start of the file only set variables of the session.
    pub(crate) leading_sets: u32,
    /// The first statement after those.
    pub(crate) first: Kind,
}

/// The kinds of statement that the server's counters don't tell apart from riskier ones.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Kind {
    BeginsTransaction,
    /// A plain `CREATE TABLE`. MariaDB's `CREATE OR REPLACE TABLE` drops the old table even if it fails.
    CreatesTable,
    /// A `DROP` of a single table or view. If one of several is missing, MariaDB still drops the others.
    DropsOneObject,
    SetsVariables,
    Other,
}

impl Outline {
    /// Returns whether [`read`](Self::read) may be called for the migrations of the source `S`. Diesel's own sources of
    /// SQL only pass a file to `batch_execute`. Any other source may run the application's code, which must not run
    /// twice.
    pub(crate) fn can_read<S>() -> bool {
        [type_name::<EmbeddedMigrations>(), type_name::<FileBasedMigrations>()].contains(&type_name::<S>())
    }

    /// Gets the SQL by running the migration on a stand-in for a connection, because Diesel has no accessor for it.
    /// Returns `None` if the file is missing or empty.
    pub(crate) fn read<DB: Backend>(migration: &dyn Migration<DB>, step: Step) -> Option<Self> {
        let mut reader = Reader(None);
        step.apply(migration, &mut reader).ok().and(reader.0)
    }

    fn of(sql: &str) -> Self {
        // A line that looks like a comment may be inside a string or a block comment, so keep it if it could end one.
        let is_comment = |line: &str| line.starts_with("-- ") || line.starts_with('#');
        let code = sql.lines().filter(|line| !is_comment(line.trim_start()) || line.contains(['\'', '"', '`', '/']));
        let may =
            |keywords| code.clone().flat_map(words).any(|word| is(word, keywords) || is(word, &["CALL", "EXECUTE"]));
        let mut tokens = tokens(sql);
        let mut next = || Kind::of(tokens.by_ref().take_while(|&token| token != ";").fuse());
        let (mut first, mut leading_sets) = (next(), 0);
        while first == Kind::SetsVariables {
            (first, leading_sets) = (next(), leading_sets + 1);
        }
        Self {
            needs_witness: !begins_with_ddl(sql) && !may(&["ROLLBACK"]),
            may_change_engines: may(&["ALTER", "CREATE", "RENAME"]),
            may_change_session: may(&["FLUSH", "LOCK", "USE", "sql_log_bin", "wsrep_on"]),
            is_repeatable: begins_with_declaration(sql),
            leading_sets,
            first,
        }
    }
}

fn begins_with_declaration(sql: &str) -> bool {
    // The last statement of a file needs no semicolon.
    let mut found = tokens(sql).chain([";"]);
    tokens(DECLARATION).all(|expected| found.next().is_some_and(|token| is(token, &[expected])))
}

fn begins_with_ddl(sql: &str) -> bool {
    let mut tokens = tokens(sql);
    let [verb, object] = [(); 2].map(|()| tokens.next().unwrap_or_default());
    is(verb, &["ALTER", "CREATE", "DROP", "RENAME"]) && !is(object, &["TEMPORARY"])
}

impl Kind {
    fn of<'a>(mut tokens: impl Iterator<Item = &'a str>) -> Self {
        let [verb, object] = [(); 2].map(|()| tokens.next().unwrap_or_default());
        let is_any = |token: &str, risky: &[&str]| token == UNREADABLE || is(token, risky);
        let mut lacks = |risky: &[&str]| !is_any(object, risky) && !tokens.any(|token| is_any(token, risky));
        match verb.to_ascii_uppercase().as_str() {
            "BEGIN" if is(object, &["", "WORK"]) => Self::BeginsTransaction,
            "START" if is(object, &["TRANSACTION"]) => Self::BeginsTransaction,
            "CREATE" if is(object, &["TABLE", "TEMPORARY"]) => Self::CreatesTable,
            "DROP" if is(object, &["TABLE", "VIEW"]) && lacks(&[","]) => Self::DropsOneObject,
            // A function could write, and the other forms change more than the session.
            "SET" if lacks(&["(", "FOR", "GLOBAL", "PASSWORD", "PERSIST", "PERSIST_ONLY", "ROLE"]) => {
                Self::SetsVariables
            }
            _ => Self::Other,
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

/// A stand-in for a connection, which sends nothing and keeps the outline of the batch that it receives.
struct Reader(Option<Outline>);

impl SimpleConnection for Reader {
    fn batch_execute(&mut self, sql: &str) -> QueryResult<()> {
        self.0 = Some(Outline::of(sql));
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
        for sql in ["DO 1;rollback", "/*!50700ROLLBACK*/", "DO 1;\r\nCall p()", "EXECUTE s", "DO '\n# a'; ROLLBACK"] {
            assert!(!Outline::of(sql).needs_witness, "{sql}");
        }
        for sql in ["UPDATE rollback_log SET a = 1", "-- No rollback.\nDO 1", "UPDATE calls SET a = 1"] {
            assert!(Outline::of(sql).needs_witness, "{sql}");
        }
    }

    #[test]
    fn the_declaration_may_be_reformatted_but_must_be_complete() {
        let unfinished = DECLARATION.trim_end_matches(';');
        for sql in [unfinished, &DECLARATION.to_lowercase(), &DECLARATION.replace(' ', " /* a */ -- b\r\n")] {
            assert!(Outline::of(sql).is_repeatable, "{sql}");
        }
        for sql in ["", unfinished.trim_end_matches("COMMIT"), &format!("{unfinished} RELEASE")] {
            assert!(!Outline::of(sql).is_repeatable, "{sql}");
        }
    }

    #[test]
    fn a_file_that_begins_with_ddl_needs_no_witness_unless_its_table_is_temporary() {
        assert!(!Outline::of("-- New.\nalter table a ADD b INT; UPDATE a SET b = 1").needs_witness);
        assert!(Outline::of("CREATE TEMPORARY TABLE a (b INT); UPDATE c SET d = 1").needs_witness);
    }

    #[test]
    fn only_a_first_statement_that_plainly_drops_one_object_counts_as_such() {
        for sql in ["DROP TABLE a", "-- Undo a; b, c.\r\ndrop table\r\n `a,`;\r\nDROP TABLE b, c", "DROP VIEW d.v;"] {
            assert_eq!(Outline::of(sql).first, Kind::DropsOneObject, "{sql}");
        }
        for sql in
            ["DROP TABLE a /* ; */, b", "DROP TABLE a -- ;\n, b", "DROP TABLE a /*! , b */", "DO 1; DROP TABLE a", ""]
        {
            assert_eq!(Outline::of(sql).first, Kind::Other, "{sql}");
        }
    }

    #[test]
    fn only_statements_that_affect_nothing_but_the_session_count_as_leading_sets() {
        assert_eq!(Outline::of("SET a = 1--1; # ;\nset @b = ';'';'; DO 1; SET c = 1").leading_sets, 2);
        for sql in ["SET @@GLOBAL.a = 1", "SET @a = f()", "SET STATEMENT a = 1 FOR DO 1", r"SET @a = '\'; DO 1; -- '"] {
            assert_eq!(Outline::of(sql).leading_sets, 0, "{sql}");
        }
    }
}
