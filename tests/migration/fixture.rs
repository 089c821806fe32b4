//! Helpers that create folders of migrations, and read which migrations were applied.

use std::fs;

use diesel_migrations::{FileBasedMigrations, MigrationHarness};
use diesel_named_lock::migration;
use tempfile::TempDir;

pub use testkit::database::{Database, database, database_named};

/// Creates a database whose URL names an account that sees no other database, as an application's account would. A
/// MyISAM table of another test then can't affect how a failed migration is judged.
pub fn isolated_database() -> Database {
    let mut database = database();
    database.url = database.url_with_grants(&["ALL ON *"]);
    database
}

/// Returns the name of the database's migration lock.
pub fn lock_name(database: &Database) -> String {
    migration::database_lock(&mut database.connect()).expect("its lock").names()[0].to_string()
}

/// Returns the applied versions, newest first.
pub fn applied(database: &Database) -> Vec<String> {
    version_strings(database.connect().applied_migrations().expect("the applied migrations"))
}

/// Creates a folder of migrations from tuples of a name, an `up.sql` and a `down.sql`. A migration's version is the
/// part of its name before the first `_`.
pub fn migrations(all: &[(&str, &str, &str)]) -> TempDir {
    let folder = TempDir::new().expect("a folder");
    for (name, up, down) in all {
        let own = folder.path().join(name);
        fs::create_dir(&own).and_then(|()| fs::write(own.join("up.sql"), up)).expect("up.sql");
        fs::write(own.join("down.sql"), down).expect("down.sql");
    }
    folder
}

pub fn three_tables() -> TempDir {
    migrations(&[
        ("1_one", "CREATE TABLE one (id INT)", "DROP TABLE one"),
        ("2_two", "CREATE TABLE two (id INT)", "DROP TABLE two"),
        ("3_three", "CREATE TABLE three (id INT)", "DROP TABLE three"),
    ])
}

pub fn source(folder: &TempDir) -> FileBasedMigrations {
    FileBasedMigrations::from_path(folder.path()).expect("a folder of migrations")
}

pub fn version_strings(versions: impl IntoIterator<Item = impl ToString>) -> Vec<String> {
    versions.into_iter().map(|version| version.to_string()).collect()
}
