//! Makes each statement of a locked migration fail in turn. Tests that a reported success is committed, that the
//! session is either restored or killed, and that no failure makes a migration repeat.

use std::{assert_matches, fs};

use diesel::{Connection, connection::SimpleConnection};
use diesel_migrations::MigrationHarness;
use diesel_named_lock::migration::{MigrationError, MigrationExt};
use tempfile::TempDir;
use testkit::{
    backend::DbConnection, common::*, hooks::before_statement, interrupting::InterruptingProxy,
    statement_failures::statement_failures,
};

use crate::fixture::*;

/// Statements with which the test migrations change their session. Only the first entry can reveal a missing `COMMIT`.
/// With the second entry, the crate unlocks the tables when it restores the session, and unlocking commits implicitly.
const SESSION_CHANGES: [&str; 2] = [
    "SET foreign_key_checks = 0",
    "SET foreign_key_checks = 0; LOCK TABLES steps WRITE, __diesel_schema_migrations WRITE",
];

/// Calls `migrate` repeatedly, with a different statement failing each time. Whenever `migrate` succeeds, asserts that
/// the migration was run `ups` times and reverted `downs` times.
fn assert_a_success_is_committed(
    change: &str,
    [ups, downs]: [u8; 2],
    migrate: impl Fn(&mut DbConnection, &TempDir) -> Result<(), MigrationError>,
) {
    let [up, down] = ["ups", "downs"].map(|count| format!("{change}; UPDATE steps SET {count} = {count} + 1"));
    let (database, folder) = (database(), migrations(&[("1_one", &up, &down)]));
    // Turn off Diesel's transaction, so that the migration depends on this crate's `COMMIT`.
    fs::write(folder.path().join("1_one/metadata.toml"), "run_in_transaction = false").unwrap();
    let (mut observer, lock) = (database.connect(), lock_name(&database));
    observer.batch_execute("CREATE TABLE steps (ups INT, downs INT); INSERT INTO steps VALUES (0, 0)").unwrap();
    observer.batch_execute(&format!("SET lock_wait_timeout = {}", AMPLE_TIME.as_secs())).unwrap();
    assert!(observer.applied_migrations().unwrap().is_empty());
    for failure in statement_failures(&database.tcp_url()) {
        observer.batch_execute("UPDATE steps SET ups = 0, downs = 0; DELETE FROM __diesel_schema_migrations").unwrap();
        if downs > 0 {
            observer.batch_execute("INSERT INTO __diesel_schema_migrations (version) VALUES ('1')").unwrap();
        }
        let mut conn = failure.connect();
        let result = migrate(&mut conn, &folder);
        failure.finish(&mut conn);
        assert_free_soon(&lock);
        if conn.batch_execute("DO 0").is_ok() {
            assert_eq!(number(&mut conn, "SELECT @@foreign_key_checks AS number"), Some(1), "{result:?}");
        }
        if result.is_ok() {
            let is_done = format!("SELECT ups = {ups} AND downs = {downs} AS number FROM steps");
            assert_eq!(number(&mut observer, &is_done), Some(1));
        }
        drop(conn);
        // Whatever has failed, the next start must not repeat a step.
        let restart = database.connect().run_pending_migrations_locked(source(&folder), AMPLE_TIME);
        assert_matches!(restart, Ok(_) | Err(MigrationError::Unfinished { .. }));
        if restart.is_ok() {
            let balance = number(&mut observer, "SELECT ups - downs AS number FROM steps");
            assert_eq!(balance, Some(i64::from(downs == 0)), "{result:?}");
        }
        if result.is_ok() {
            assert_eq!(restart.unwrap().len(), usize::from(ups == 0));
        }
    }
}

#[test]
fn a_successful_run_is_committed_and_recorded() {
    for change in SESSION_CHANGES {
        assert_a_success_is_committed(change, [1, 0], |conn, folder| {
            // With this timeout, the method also sends the statement that raises the idle limit.
            conn.run_pending_migrations_locked(source(folder), LONG_PATIENCE).map(drop)
        });
    }
}

#[test]
fn a_successful_revert_is_committed_and_removes_the_record() {
    for change in SESSION_CHANGES {
        assert_a_success_is_committed(change, [0, 1], |conn, folder| {
            conn.revert_last_migration_locked(source(folder), AMPLE_TIME).map(drop)
        });
    }
}

#[test]
fn a_successful_redo_commits_both_the_revert_and_the_run() {
    for change in SESSION_CHANGES {
        assert_a_success_is_committed(change, [1, 1], |conn, folder| {
            conn.redo_last_migration_locked(source(folder), AMPLE_TIME).map(drop)
        });
    }
}

/// The other tests in this file would not notice if the crate ignored a failed `COMMIT`. Before Diesel's harness reads
/// the applied versions, it sends a `CREATE TABLE`, which implicitly commits any uncommitted versions.
#[test]
fn a_commit_that_fails_at_every_attempt_fails_the_migration() {
    let (database, folder) = (database(), migrations(&[("1_one", "SET autocommit = 0", "DO 0")]));
    fs::write(folder.path().join("1_one/metadata.toml"), "run_in_transaction = false").unwrap();
    let proxy = InterruptingProxy::to(&database.tcp_url());
    let mut conn = DbConnection::establish(proxy.url()).unwrap();
    conn.set_instrumentation(before_statement(1, "INSERT INTO `__diesel", move || proxy.interrupt(u32::MAX, "COMMIT")));
    let result = conn.run_pending_migrations_locked(source(&folder), AMPLE_TIME);
    assert_matches!(result, Err(MigrationError::Failed { .. }));
    assert!(!applied(&database).contains(&"1".into()));
}
