//! Tests this crate's migrations together with an application's own set of migrations.

use std::{assert_matches, fs};

use diesel::{
    connection::SimpleConnection,
    migration::{self, Migration, MigrationSource},
};
use diesel_migrations::{FileBasedMigrations, MigrationHarness};
use diesel_named_lock::migration::{MIGRATIONS, MigrationError, MigrationExt};

use testkit::{backend::Db, common::*, formats::*};

use crate::fixture::*;

struct CombinedSource(FileBasedMigrations);

impl MigrationSource<Db> for CombinedSource {
    fn migrations(&self) -> migration::Result<Vec<Box<dyn Migration<Db>>>> {
        let mut all = MIGRATIONS.migrations()?;
        all.extend(self.0.migrations()?);
        Ok(all)
    }
}

fn crate_migrations() -> Vec<Box<dyn Migration<Db>>> {
    MIGRATIONS.migrations().unwrap()
}

#[test]
fn the_crates_migrations_run_beside_those_of_an_application() {
    let (database, theirs) = (database(), three_tables());
    let mut conn = database.connect();
    for _ in 0..2 {
        conn.run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
        conn.run_pending_migrations_locked(source(&theirs), AMPLE_TIME).unwrap();
        assert_eq!(applied(&database).len(), crate_migrations().len() + 3);
    }
    assert!(database.has_table("named_lock_fences") && database.has_table("three"));

    let error = conn.revert_all_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap_err();
    assert_matches!(error, MigrationError::Unplanned { .. });
    assert!(database.has_table("named_lock_fences"));
}

#[test]
fn a_source_that_combines_both_sets_is_run_and_reverted() {
    let (database, theirs) = (database(), three_tables());
    let mut conn = database.connect();
    let ran = conn.run_pending_migrations_locked(CombinedSource(source(&theirs)), AMPLE_TIME).unwrap();
    assert_eq!(ran.len(), crate_migrations().len() + 3);
    let reverted = conn.revert_all_migrations_locked(CombinedSource(source(&theirs)), AMPLE_TIME).unwrap();
    assert_eq!(reverted.len(), ran.len());
    assert!(!database.has_table("named_lock_fences") && !database.has_table("one"));
}

#[test]
fn reverting_all_of_an_applications_migrations_keeps_the_crates_tables() {
    for database in [database(), database_of(FIRST_RELEASE)] {
        let (theirs, mut conn) = (three_tables(), database.connect());
        conn.run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
        conn.run_pending_migrations_locked(source(&theirs), AMPLE_TIME).unwrap();
        conn.batch_execute("INSERT INTO named_lock_fences (name, token) VALUES ('kept', 7)").unwrap();
        assert_eq!(conn.revert_last_migration_locked(source(&theirs), AMPLE_TIME).unwrap().to_string(), "3");
        assert_eq!(
            version_strings(conn.revert_all_migrations_locked(source(&theirs), AMPLE_TIME).unwrap()),
            ["2", "1"]
        );
        assert_eq!(conn.run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap(), []);
        let token = "SELECT CAST(token AS SIGNED) AS number FROM named_lock_fences WHERE name = 'kept'";
        assert_eq!(number(&mut conn, token), Some(7));
    }
}

#[test]
fn with_copies_of_the_crates_folders_a_revert_keeps_its_tables_only_if_it_gets_the_applications_set_alone() {
    let (database, theirs) = (database(), three_tables());
    for folder in fs::read_dir(migrations_of("82727cb").path()).unwrap().map(Result::unwrap) {
        let copy = theirs.path().join(folder.file_name());
        fs::create_dir(&copy).unwrap();
        fs::copy(folder.path().join("up.sql"), copy.join("up.sql")).unwrap();
        fs::write(copy.join("down.sql"), "DO 0;").unwrap();
    }
    let mut conn = database.connect();
    let has_tables = || ["named_lock_fences", "named_lock_ledger", "one"].map(|table| database.has_table(table));
    conn.run_pending_migrations_locked(source(&theirs), AMPLE_TIME).unwrap();
    conn.revert_all_migrations_locked(source(&theirs), AMPLE_TIME).unwrap();
    assert_eq!(has_tables(), [true, true, false]);

    conn.run_pending_migrations_locked(source(&theirs), AMPLE_TIME).unwrap();
    conn.revert_all_migrations_locked(CombinedSource(source(&theirs)), AMPLE_TIME).unwrap();
    assert_eq!(has_tables(), [false; 3]);
}

/// This test mirrors `diesel migration revert` and `diesel migration redo`, which see the application's migrations but
/// not this crate's.
#[test]
fn an_application_can_redo_and_revert_its_last_migration_with_only_its_own_set() {
    let migrations = || migrations(&[("2026-11-01-090000_one", "CREATE TABLE one (id INT)", "DROP TABLE one")]);
    for is_first in [true, false] {
        let (database, theirs) = (database(), migrations());
        let mut conn = database.connect();
        if is_first {
            conn.run_pending_migrations_locked(source(&theirs), AMPLE_TIME).unwrap();
        }
        conn.run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
        conn.run_pending_migrations_locked(source(&theirs), AMPLE_TIME).unwrap();
        conn.redo_last_migration_locked(source(&theirs), AMPLE_TIME).unwrap();
        let reverted = conn.revert_last_migration(source(&theirs)).unwrap();
        assert_eq!(reverted.to_string(), "20261101090000");
        assert!(!database.has_table("one") && database.has_table("named_lock_fences"));
    }
}

/// Diesel's CLI generates versions from dates, so they contain only digits and can't equal a version with a suffix.
#[test]
fn the_crates_versions_have_a_suffix_and_sort_before_any_date() {
    for migration in crate_migrations() {
        let version = migration.name().version().to_string();
        assert!(version.ends_with("namedlock") && *version < *"1970", "{version}");
    }
}
