//! Tests reverting and redoing migrations.

use std::{assert_matches, thread};

use diesel::connection::SimpleConnection;
use diesel_migrations::MigrationHarness;
use diesel_named_lock::migration::{MigrationError, MigrationExt, Step};

use testkit::common::*;

use crate::{
    fixture::*,
    prices::{ADD_KEY, Shop},
};

#[test]
fn the_last_migration_is_reverted_and_its_version_returned() {
    let (database, migrations) = (database(), three_tables());
    let mut conn = database.connect();
    conn.run_pending_migrations_locked(source(&migrations), AMPLE_TIME).unwrap();
    let version = conn.revert_last_migration_locked(source(&migrations), AMPLE_TIME).unwrap();
    assert_eq!(version.to_string(), "3");
    assert_eq!(applied(&database), ["2", "1"]);
    assert!(!database.has_table("three"));
    assert_free(&lock_name(&database));
}

#[test]
fn of_three_callers_that_wait_for_the_lock_only_one_reverts_a_migration() {
    let (database, migrations) = (database(), three_tables());
    database.connect().run_pending_migrations_locked(source(&migrations), AMPLE_TIME).unwrap();
    let elsewhere = hold_elsewhere(&lock_name(&database));
    let callers = [(); 3].map(|()| {
        let (mut conn, source) = (database.connect(), source(&migrations));
        let session = id(&mut conn);
        let caller = thread::spawn(move || conn.revert_last_migration_locked(source, LONG_PATIENCE));
        wait_until_waiting(session);
        caller
    });
    drop(elsewhere);
    let errors = Vec::from_iter(callers.into_iter().filter_map(|caller| caller.join().unwrap().err()));
    assert_eq!((applied(&database), errors.len()), (version_strings(["2", "1"]), 2));
    for error in errors {
        assert!(!error.is_transient() && error.to_string().contains("from 3_three to 2_two"), "{error}");
        assert!(error.to_string().ends_with("and it is still the last one"), "{error}");
    }
    let repeated = database.connect().revert_last_migration_locked(source(&migrations), AMPLE_TIME);
    assert_eq!(repeated.unwrap().to_string(), "2");
}

#[test]
fn revert_and_redo_take_the_highest_version_as_diesel_does_even_if_a_lower_one_ran_later() {
    let (database, merged) = (database(), three_tables());
    let mut conn = database.connect();
    let branch =
        migrations(&[("2_two", "CREATE TABLE two (id INT)", ""), ("3_three", "CREATE TABLE three (id INT)", "")]);
    conn.run_pending_migrations_locked(source(&branch), AMPLE_TIME).unwrap();
    assert_eq!(version_strings(conn.run_pending_migrations_locked(source(&merged), AMPLE_TIME).unwrap()), ["1"]);
    assert_eq!(conn.redo_last_migration_locked(source(&merged), AMPLE_TIME).unwrap().to_string(), "3");
    assert_eq!(conn.revert_last_migration(source(&merged)).unwrap().to_string(), "3");
    assert_eq!(conn.revert_last_migration_locked(source(&merged), AMPLE_TIME).unwrap().to_string(), "2");
}

#[test]
fn all_migrations_are_reverted_newest_first() {
    let (database, migrations) = (database(), three_tables());
    let mut conn = database.connect();
    conn.run_pending_migrations_locked(source(&migrations), AMPLE_TIME).unwrap();
    let versions = conn.revert_all_migrations_locked(source(&migrations), AMPLE_TIME).unwrap();
    assert_eq!(version_strings(versions), ["3", "2", "1"]);
    assert!(applied(&database).is_empty());
    assert_free(&lock_name(&database));
    assert_eq!(conn.revert_all_migrations_locked(source(&migrations), AMPLE_TIME).unwrap(), []);
}

#[test]
fn redo_reverts_the_last_migration_and_runs_it_again() {
    let (database, migrations) = (database(), three_tables());
    let mut conn = database.connect();
    conn.run_pending_migrations_locked(source(&migrations), AMPLE_TIME).unwrap();
    conn.batch_execute("INSERT INTO three VALUES (1)").unwrap();
    let version = conn.redo_last_migration_locked(source(&migrations), AMPLE_TIME).unwrap();
    assert_eq!(version.to_string(), "3");
    assert_eq!(applied(&database), ["3", "2", "1"]);
    assert_eq!(number(&mut conn, "SELECT COUNT(*) AS number FROM three"), Some(0), "it is a new table");
    assert_free(&lock_name(&database));
}

#[test]
fn a_redo_is_refused_while_a_newer_migration_is_pending() {
    let shop = Shop::new(&[ADD_KEY], &[]);
    shop.execute(&["UPDATE products SET price = 6"]);
    shop.run().unwrap_err();
    let error = shop.redo().unwrap_err();
    assert_matches!(&error, MigrationError::NewerPending { pending, .. } if pending == "2_cents");
    assert_eq!(shop.price(), 6);
}

#[test]
fn a_failed_revert_is_reported_with_its_version_and_the_reverted_versions() {
    let (database, migrations) = (database(), three_tables());
    let mut conn = database.connect();
    conn.run_pending_migrations_locked(source(&migrations), AMPLE_TIME).unwrap();
    conn.batch_execute("DROP TABLE one").unwrap();
    match conn.revert_all_migrations_locked(source(&migrations), AMPLE_TIME) {
        Err(MigrationError::Failed { step: Step::Revert, version, done, .. }) => {
            assert_eq!((version.to_string().as_str(), version_strings(done)), ("1", version_strings(["3", "2"])));
        }
        other => panic!("{other:?}"),
    }
    assert_free(&lock_name(&database));
}

#[test]
fn a_redo_that_fails_to_run_again_reports_the_completed_revert() {
    let database = database();
    let migrations = migrations(&[("1_one", "CREATE TABLE one (id INT)", "SELECT 1")]);
    let mut conn = database.connect();
    conn.run_pending_migrations_locked(source(&migrations), AMPLE_TIME).unwrap();
    match conn.redo_last_migration_locked(source(&migrations), AMPLE_TIME) {
        Err(MigrationError::Failed { step: Step::Run, version, done, .. }) => {
            assert_eq!((version.to_string().as_str(), version_strings(done)), ("1", version_strings(["1"])));
        }
        other => panic!("{other:?}"),
    }
    assert!(applied(&database).is_empty());
}

#[test]
fn nothing_is_reverted_if_an_applied_version_is_missing_from_the_source() {
    let (database, migrations) = (database(), three_tables());
    let mut conn = database.connect();
    conn.run_pending_migrations_locked(source(&migrations), AMPLE_TIME).unwrap();
    std::fs::remove_dir_all(migrations.path().join("1_one")).unwrap();
    let error = conn.revert_all_migrations_locked(source(&migrations), AMPLE_TIME).unwrap_err();
    assert_matches!(error, MigrationError::Unplanned { .. });
    std::fs::remove_dir_all(migrations.path().join("3_three")).unwrap();
    let error = conn.revert_last_migration_locked(source(&migrations), AMPLE_TIME).unwrap_err();
    assert_matches!(error, MigrationError::Unplanned { .. });
    assert_eq!(applied(&database), ["3", "2", "1"]);
}

#[test]
fn revert_last_and_redo_fail_if_no_migration_is_applied() {
    let (database, migrations) = (database(), three_tables());
    let mut conn = database.connect();
    for outcome in [
        conn.revert_last_migration_locked(source(&migrations), AMPLE_TIME),
        conn.redo_last_migration_locked(source(&migrations), AMPLE_TIME),
    ] {
        assert_matches!(outcome, Err(MigrationError::Unplanned { .. }));
    }
}
