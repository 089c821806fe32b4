//! Tests that upgrading the tables of earlier releases keeps every row, and stays compatible with processes of those
//! releases.

use std::thread;

use diesel::{connection::SimpleConnection, migration::MigrationSource, prelude::*};
use diesel_migrations::{FileBasedMigrations, MigrationHarness};
use diesel_named_lock::{
    LockName, NamedLock, NamedLockExt,
    fence::{self, FenceError},
    job::{JobError, JobOutcome, SingletonJob},
    migration::{MIGRATIONS, MigrationExt},
};
use testkit::{
    backend::{Db, DbConnection},
    common::*,
    formats::*,
    manual::assert_guide_says,
};

use crate::fixture::*;

/// Issues a token for the lock `report`, checks it, and returns it.
fn checked_token(database: &Database) -> Result<u64, FenceError> {
    database.connect().with_named_lock("report", PATIENCE, |conn| {
        let token = fence::next_token(conn, "report")?;
        conn.transaction(|conn| fence::check(conn, "report", token))?;
        Ok(token.get())
    })
}

fn upgrade(database: &Database) {
    database.connect().run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
}

fn upgrade_by_copied_folders(database: &Database) {
    database.connect().run_pending_migrations(FileBasedMigrations::from_path("migrations").unwrap()).unwrap();
}

fn run_sql_of(page: &str, conn: &mut DbConnection) {
    let (_, rest) = page.split_once("```sql\n").expect("SQL in the page");
    conn.batch_execute(rest.split_once("```").expect("its end").0).unwrap();
}

#[test]
fn an_upgrade_keeps_every_row_of_each_release() {
    for release in ALL_RELEASES {
        for upgrade in [upgrade, upgrade_by_copied_folders] {
            let database = database_of(release);
            let before = stored_rows(&database);
            upgrade(&database);
            assert_eq!((before.len(), &before), (5, &stored_rows(&database)), "{release}");
            assert_eq!(checked_token(&database).unwrap(), 4);
            let run = |key| {
                let job = SingletonJob::new("invoices").unwrap().once_for(key).lock_per_key();
                job.run(&mut database.connect(), |_| Ok::<_, JobError>(())).unwrap()
            };
            assert!(matches!((run("monday"), run("tuesday")), (JobOutcome::NotDue { .. }, JobOutcome::Ran(()))));
        }
    }
}

#[test]
fn tables_that_were_made_by_hand_are_adopted() {
    for release in ALL_RELEASES {
        let database = database_of(release);
        database.connect().batch_execute("DROP TABLE __diesel_schema_migrations").unwrap();
        upgrade(&database);
        assert_eq!(checked_token(&database).unwrap(), 4);
    }
    let database = database();
    for migration in MigrationSource::<Db>::migrations(&MIGRATIONS).unwrap() {
        migration.run(&mut database.connect()).unwrap();
    }
    assert_eq!(checked_token(&database).unwrap(), 1);
    upgrade(&database);
    assert_eq!(checked_token(&database).unwrap(), 2);
}

#[test]
fn the_sql_of_the_upgrade_guide_works_and_migrations_can_follow() {
    let database = database_of(FIRST_RELEASE);
    let (_, section) = include_str!("../../docs/upgrading.md").split_once("\n## Tables\n").unwrap();
    run_sql_of(section, &mut database.connect());
    assert_eq!(checked_token(&database).unwrap(), 4);
    upgrade(&database);
    assert_eq!(checked_token(&database).unwrap(), 5);
}

#[test]
fn an_application_that_dropped_the_unused_tables_still_starts() {
    let database = database_of("915f84b");
    database.connect().batch_execute("DROP TABLE named_lock_fences, named_lock_ledger").unwrap();
    upgrade(&database);
    assert_eq!(applied(&database).len(), 4);
}

#[test]
fn a_fence_check_on_the_first_releases_table_names_the_migrations_to_run() {
    let error = checked_token(&database_of(FIRST_RELEASE)).unwrap_err();
    assert!(matches!(error, FenceError::OutdatedTable { .. }), "{error:?}");
    assert!(error.to_string().contains("migration::MIGRATIONS"), "{error}");
}

#[test]
fn an_upgrade_blocked_by_a_long_transaction_times_out_and_can_be_repeated() {
    for table in ["named_lock_fences", "named_lock_ledger"] {
        let database = database_of(FIRST_RELEASE);
        let (mut old, mut new) = (database.connect(), database.connect());
        old.batch_execute(&format!("BEGIN; SELECT * FROM {table} FOR UPDATE")).unwrap();
        let upgrading = thread::spawn(move || new.run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME));
        wait_until("the upgrade to give up", || upgrading.is_finished());
        let error = upgrading.join().unwrap().unwrap_err().to_string();
        assert!(error.contains("keep the tables") && !error.contains("undo"), "{error}");
        old.batch_execute("COMMIT").unwrap();
        upgrade(&database);
        assert_eq!(checked_token(&database).unwrap(), 4);
    }
}

#[test]
fn if_a_copy_of_the_crates_old_sql_fails_the_guide_advises_keeping_the_tables() {
    let database = database_of(FIRST_RELEASE);
    for sql in [
        "CREATE TABLE named_lock_fences (name INT)",
        "CREATE TABLE named_lock_ledger (name INT)",
        "ALTER TABLE named_lock_ledger DROP CONSTRAINT named_lock_key_is_running_elsewhere",
    ] {
        let copy = migrations(&[("1_locks", sql, "")]);
        let error =
            database.connect().run_pending_migrations_locked(source(&copy), AMPLE_TIME).unwrap_err().to_string();
        // The crate can't tell a copy from an application's own migration, so the usual repair follows.
        assert!(error.contains("change nothing") && !error.contains("safe to repeat"), "{error}");
        assert_guide_says(&error, &["keep this crate's tables", "1. Stop"]);
    }
}

#[test]
fn everything_is_reverted_with_or_without_an_upgrade() {
    for release in ALL_RELEASES {
        for is_upgraded in [false, true] {
            let database = database_of(release);
            if is_upgraded {
                upgrade(&database);
            }
            database.connect().revert_all_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
            assert_eq!(applied(&database), [""; 0]);
            assert!(!database.has_table("named_lock_fences") && !database.has_table("named_lock_ledger"));
        }
        let database = database_of(release);
        database.connect().revert_all_migrations_locked(migrations_of(release), AMPLE_TIME).unwrap();
        assert_eq!(applied(&database), [""; 0]);
    }
}

#[test]
fn the_versions_of_the_first_release_do_not_hide_the_last_migration_of_an_application() {
    let (database, theirs) = (database_of(FIRST_RELEASE), migrations(&[("2026-01-01-000000_one", "DO 1", "DO 1")]));
    let mut conn = database.connect();
    conn.run_pending_migrations_locked(source(&theirs), AMPLE_TIME).unwrap();
    assert_eq!(conn.revert_last_migration_locked(source(&theirs), AMPLE_TIME).unwrap().to_string(), "20260101000000");
    assert_eq!(stored_rows(&database).len(), 5);
}

/// This test uses only the old releases' migrations. `tests/install/run` also runs the old releases' code.
#[test]
fn an_old_process_finds_nothing_pending_after_the_upgrade() {
    for release in ALL_RELEASES {
        let database = database_of(release);
        upgrade(&database);
        assert!(!database.connect().has_pending_migration(migrations_of(release)).unwrap());
    }
}

/// Processes of different releases exclude each other only if they agree on the lock names and their order.
#[test]
fn lock_names_and_their_order_stay_the_same_across_releases() {
    let hashed = LockName::hashed("diesel-migrations:shop");
    assert_eq!(hashed, "diesel-migrations:shop#2fbd3c597539c6aae67fc62ae8f724b2");
    let database = database();
    assert_eq!(LockName::hashed(&format!("diesel-migrations:{}", database.name)), *lock_name(&database));
    assert_eq!(LockName::scoped("shop", "stock").unwrap(), "shop:stock");
    assert_eq!(NamedLock::all_of(["é", "B", "a", "_"]).unwrap().names(), ["_", "a", "B", "é"]);
    let job = SingletonJob::new("invoices").unwrap().once_for("monday");
    assert_eq!(job.lock_name(), "invoices");
    assert_eq!(job.lock_per_key().lock_name(), "invoices-monday#628ef94138e15b5ffa0fc719164799ee");
}
