//! Tests the documented advice for migrations that leave their connection idle for longer than the idle limit.

use std::{thread, time::Duration};

use diesel::{connection::SimpleConnection, prelude::*, result::Error};
use diesel_migrations::{RustMigration, RustMigrationSource};
use diesel_named_lock::migration::{self, MIGRATIONS, MigrationError, MigrationExt};
use testkit::{common::*, database::database};

const REMEDY: &str = "SET SESSION wait_timeout = 600";

/// Runs a migration that sends one statement, and then computes for longer than the default idle limit.
fn migrate(statement: &'static str) -> Result<usize, MigrationError> {
    let migration = RustMigration::new(move |conn: &mut MysqlConnection| {
        conn.batch_execute(statement)?;
        outlast_idle_session(migration::IDLE_LIMIT.as_secs() + 1);
        Ok(())
    });
    let mut source = RustMigrationSource::new();
    source.add_migration("1", "computes", migration).unwrap();
    database().connect().run_pending_migrations_locked(source, AMPLE_TIME).map(|ran| ran.len())
}

#[test]
fn a_migration_that_exceeds_the_idle_limit_fails_with_the_limit_and_a_remedy() {
    let error = migrate("DO 0").unwrap_err();
    assert!(["idle for 30s", REMEDY].iter().all(|part| error.to_string().contains(part)), "{error}");
    assert!(matches!(error, MigrationError::Failed { source, .. } if source.is::<Error>()));
}

#[test]
fn raising_wait_timeout_as_the_guide_says_lets_an_idle_migration_finish() {
    assert!(include_str!("../../docs/migrations.md").contains(REMEDY));
    assert_eq!(migrate(REMEDY).unwrap(), 1);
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
