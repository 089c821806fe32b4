//! Tests the documented advice for migrations that fail, or that leave their connection idle for a long time.

use std::{assert_matches, thread, time::Duration};

use diesel::{connection::SimpleConnection, prelude::*, result::Error};
use diesel_async::{AsyncMysqlConnection, async_connection_wrapper::AsyncConnectionWrapper};
use diesel_migrations::{MigrationHarness, RustMigration, RustMigrationSource};
use diesel_named_lock::{
    NamedLockExt,
    migration::{self, MIGRATIONS, MigrationError, MigrationExt},
};
use testkit::{
    common::*,
    database::{Database, database},
};

use crate::copied::{clear_mark, clear_mark_in_rust};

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

/// Returns a database in which the migration `version` has failed halfway.
fn half_migrated(version: &'static str) -> Database {
    let (database, mut source) = (database(), RustMigrationSource::new());
    let fail = |conn: &mut MysqlConnection| conn.batch_execute("CREATE TABLE half (id INT); NONSENSE");
    source.add_migration(version, "half", fail).unwrap();
    database.connect().run_pending_migrations_locked(source, AMPLE_TIME).unwrap_err();
    database
}

fn versions(database: &Database) -> Vec<String> {
    database.connect().applied_migrations().unwrap().iter().map(ToString::to_string).collect()
}

#[test]
fn the_repair_in_code_lets_instances_start_together_after_a_migration_was_withdrawn() {
    let database = half_migrated("20261115090000");
    thread::scope(|scope| {
        for mut conn in [(); 4].map(|()| database.connect()) {
            scope.spawn(move || clear_mark::migrate(&mut conn).unwrap());
        }
    });
    assert_eq!(versions(&database), ["20260102000000", "20260101000000"]);
}

#[test]
fn the_repair_in_code_runs_a_corrected_migration_in_rust_also_without_autocommit() {
    let database = half_migrated("20261115090000");
    let mut conn = database.connect();
    conn.batch_execute("SET autocommit = 0").unwrap();
    clear_mark_in_rust::migrate(&mut conn).unwrap();
    assert_eq!(versions(&database), ["20261115090000"]);
}

#[test]
fn the_repair_in_code_works_through_the_async_wrapper() {
    let database = half_migrated("20261115090000");
    let url = testkit::nonblocking::polling::async_driver_url(&database.tcp_url());
    clear_mark::migrate(&mut AsyncConnectionWrapper::<AsyncMysqlConnection>::establish(&url).unwrap()).unwrap();
    assert_eq!(versions(&database), ["20260102000000", "20260101000000"]);
}

#[test]
fn the_repair_in_code_keeps_the_mark_of_another_migration() {
    let database = half_migrated("20261116090000");
    let before = versions(&database);
    let error = clear_mark::migrate(&mut database.connect()).unwrap_err();
    assert_matches!(error.downcast_ref(), Some(MigrationError::Unfinished { .. }));
    assert_eq!(versions(&database), before);
}
