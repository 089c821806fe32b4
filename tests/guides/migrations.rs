//! Tests the documented advice for migrations that fail, or that leave their connection idle for a long time.

use std::{assert_matches, thread, time::Duration};

use diesel::{connection::SimpleConnection, prelude::*, result::Error};
use diesel_migrations::{RustMigration, RustMigrationSource};
use diesel_named_lock::{
    NamedLockExt,
    migration::{self, MIGRATIONS, MigrationError, MigrationExt},
};
use testkit::{common::*, database::database};

const REMEDY: &str = "SET SESSION wait_timeout = 600";

/// Runs `work` as a locked migration in an empty database, and returns how many migrations ran.
fn migrate(
    timeout: Duration,
    work: impl Fn(&mut MysqlConnection) -> QueryResult<()> + Send + Sync + 'static,
) -> Result<usize, MigrationError> {
    let mut source = RustMigrationSource::new();
    source.add_migration("1", "in_rust", RustMigration::new(work)).unwrap();
    database().connect().run_pending_migrations_locked(source, timeout).map(|ran| ran.len())
}

/// Runs a migration that sends one statement, and then computes for at least 32 seconds.
fn migrate_slowly(timeout: Duration, statement: &'static str) -> Result<usize, MigrationError> {
    migrate(timeout, move |conn| {
        conn.batch_execute(statement)?;
        outlast_idle_session(32);
        Ok(())
    })
}

#[test]
fn with_the_guides_timeout_a_migration_may_be_idle_for_more_than_30_seconds() {
    assert_eq!(migrate_slowly(Duration::from_mins(10), "DO 0").unwrap(), 1);
}

#[test]
fn a_migration_that_fails_to_start_a_section_is_not_called_safe_to_repeat() {
    let failed = migrate(AMPLE_TIME, |conn| {
        conn.batch_execute("CREATE TABLE half (id INT)")?;
        conn.with_named_lock(unique_name("inner"), AMPLE_TIME, |_| Ok(()))
    });
    let error = failed.unwrap_err().to_string();
    assert!(error.contains("with_named_lock_transaction"), "{error}");
    assert!(error.contains("may have partly taken effect") && !error.contains("safe to repeat"), "{error}");
}

#[test]
fn a_migration_that_exceeds_the_idle_limit_fails_with_the_limit_and_a_remedy() {
    let error = migrate_slowly(Duration::from_secs(62), "DO 0").unwrap_err();
    assert!(["idle for 31s", REMEDY].iter().all(|part| error.to_string().contains(part)), "{error}");
    assert_matches!(error, MigrationError::Failed { source, .. } if source.is::<Error>());
}

#[test]
fn raising_wait_timeout_as_the_guide_says_lets_an_idle_migration_finish() {
    assert!(include_str!("../../docs/migrations.md").contains(REMEDY));
    assert_eq!(migrate_slowly(AMPLE_TIME, REMEDY).unwrap(), 1);
}

#[test]
fn with_the_documented_timeout_a_waiter_outlasts_the_idle_limit_of_a_silent_holder() {
    assert!(include_str!("../../src/migration/mod.rs").contains(".idle_limit(limit).timeout(3 * limit)"));
    let (database, limit) = (database(), Duration::from_secs(10));
    let mut conn = database.connect();
    let lock = migration::database_lock(&mut conn).unwrap().idle_limit(limit).timeout(3 * limit);
    let mut silent = lock.acquire(database.connect()).map_err(|failed| failed.error).unwrap();
    let waiter = id(&mut conn);
    let waiting = thread::spawn(move || lock.run(&mut conn, |conn| migration::run_pending(conn, MIGRATIONS)));
    wait_until_waiting(waiter);
    silent.batch_execute("CREATE TABLE slow AS SELECT SLEEP(1) AS slept").unwrap();
    waiting.join().unwrap().unwrap();
    assert!(database.has_table("named_lock_ledger"));
}
