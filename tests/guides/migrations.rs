//! Tests the documented advice for migrations that fail, or that leave their connection idle for a long time.

use std::{assert_matches, fs, thread, time::Duration};

use diesel::{connection::SimpleConnection, prelude::*, result::Error};
use diesel_async::{AsyncMysqlConnection, async_connection_wrapper::AsyncConnectionWrapper};
use diesel_migrations::{
    CombinedMigrationSource, FileBasedMigrations, MigrationHarness, RustMigration, RustMigrationSource,
};
use diesel_named_lock::{
    NamedLockExt,
    migration::{self, MIGRATIONS, MigrationError, MigrationExt},
};
use testkit::{
    common::*,
    database::{Database, database},
};

use crate::copied::{clear_mark, clear_mark_in_any_source, service};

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

/// The version whose mark the guide's loop clears.
const OLD_VERSION: &str = "20261115090000";
const NEW_VERSION: &str = "20261115090001";
const TO_CENTS: &str = "UPDATE products SET price = price * 100";
/// Unlike [`TO_CENTS`], this statement is safe whether or not the prices have been converted.
const TO_CENTS_ONCE: &str = "UPDATE products SET price = price * 100 WHERE price < 100";
const TYPO: &str = "ALTER TABLE products ADD UNIQUE (misspelt)";
/// This statement fails, because two products have the same `sku`.
const ADD_KEY: &str = "ALTER TABLE products ADD UNIQUE (sku)";
const KILL: &str = "COMMIT; KILL CONNECTION_ID()";

fn in_rust(version: &'static str, statements: &[&str]) -> RustMigrationSource<MysqlConnection> {
    let (mut source, sql) = (RustMigrationSource::new(), statements.join(";"));
    source.add_migration(version, "cents", move |conn: &mut MysqlConnection| conn.batch_execute(&sql)).unwrap();
    source
}

/// Returns a database with two products that cost 5.
fn shop() -> Database {
    let database = database();
    let create = "CREATE TABLE products (id INT PRIMARY KEY, sku INT, price BIGINT);
                  INSERT INTO products VALUES (1, 7, 5), (2, 7, 5)";
    database.connect().batch_execute(create).unwrap();
    database
}

/// Returns a shop in which the migration `version` has converted the prices, and has then stopped at `last`.
fn half_migrated(version: &'static str, last: &str) -> Database {
    let database = shop();
    database.connect().run_pending_migrations_locked(in_rust(version, &[TO_CENTS, last]), AMPLE_TIME).unwrap_err();
    database
}

fn price(database: &Database) -> i64 {
    number(&mut database.connect(), "SELECT price AS number FROM products WHERE id = 1").unwrap()
}

fn versions(database: &Database) -> Vec<String> {
    database.connect().applied_migrations().unwrap().iter().map(ToString::to_string).collect()
}

/// Starts four instances together, and returns how many of them have started.
fn start_together<E>(database: &Database, start: impl Fn(&mut MysqlConnection) -> Result<(), E> + Sync) -> usize {
    let start = &start;
    thread::scope(|scope| {
        let conns = [(); 4].map(|()| database.connect());
        let instances = conns.map(|mut conn| scope.spawn(move || start(&mut conn).is_ok()));
        instances.into_iter().map(|instance| usize::from(instance.join().unwrap())).sum()
    })
}

#[test]
fn the_repair_in_code_lets_instances_start_together_after_a_migration_was_withdrawn() {
    for last in [TYPO, KILL] {
        let database = half_migrated(OLD_VERSION, last);
        assert_eq!(start_together(&database, clear_mark::migrate), 4);
        assert_eq!(versions(&database), ["20260102000000", "20260101000000"]);
        assert_eq!(price(&database), 500);
    }
}

#[test]
fn the_repair_in_code_does_not_repeat_a_corrected_migration_that_has_kept_its_version() {
    for last in [TYPO, KILL] {
        let database = half_migrated(OLD_VERSION, last);
        let errors = [(); 3].map(|()| {
            clear_mark_in_any_source::start(&mut database.connect(), in_rust(OLD_VERSION, &[TO_CENTS, ADD_KEY]))
                .unwrap_err()
        });
        assert_eq!(price(&database), 500);
        for error in errors {
            assert_matches!(error.downcast_ref(), Some(MigrationError::Unfinished { .. }));
        }
    }
}

#[test]
fn the_repair_in_code_does_not_repeat_the_new_version_if_that_stops_halfway_too() {
    for last in [ADD_KEY, KILL] {
        let database = half_migrated(OLD_VERSION, TYPO);
        let add_fee = "UPDATE products SET price = price + 1";
        let start = |conn: &mut _| clear_mark_in_any_source::start(conn, in_rust(NEW_VERSION, &[add_fee, last]));
        for _ in 0..3 {
            assert_eq!((start_together(&database, start), price(&database)), (0, 501));
        }
    }
}

#[test]
fn the_new_version_of_a_combined_sources_file_runs_whether_the_old_one_has_failed_succeeded_or_not_begun() {
    let folder = tempfile::tempdir().unwrap();
    let corrected = folder.path().join(format!("{NEW_VERSION}_cents"));
    fs::create_dir(&corrected).and_then(|()| fs::write(corrected.join("up.sql"), TO_CENTS_ONCE)).unwrap();
    let mut source = CombinedMigrationSource::default();
    source.add_source(FileBasedMigrations::from_path(folder.path()).unwrap());
    let succeeded = shop();
    succeeded.connect().run_pending_migrations_locked(in_rust(OLD_VERSION, &[TO_CENTS]), AMPLE_TIME).unwrap();
    for database in [half_migrated(OLD_VERSION, TYPO), half_migrated(OLD_VERSION, KILL), succeeded, shop()] {
        assert_eq!(start_together(&database, |conn| clear_mark_in_any_source::start(conn, source.clone())), 4);
        assert_eq!((versions(&database)[0].as_str(), price(&database)), (NEW_VERSION, 500));
    }
}

#[test]
fn the_repair_in_code_runs_the_new_version_of_a_migration_in_rust_also_without_autocommit() {
    let database = half_migrated(OLD_VERSION, TYPO);
    let mut conn = database.connect();
    conn.batch_execute("SET autocommit = 0").unwrap();
    clear_mark_in_any_source::start(&mut conn, in_rust(NEW_VERSION, &[TO_CENTS_ONCE])).unwrap();
    assert_eq!(versions(&database), [NEW_VERSION]);
    assert_eq!(price(&database), 500);
}

#[test]
fn the_repair_in_code_works_through_the_async_wrapper() {
    let database = half_migrated(OLD_VERSION, TYPO);
    let url = testkit::nonblocking::polling::async_driver_url(&database.tcp_url());
    clear_mark::migrate(&mut AsyncConnectionWrapper::<AsyncMysqlConnection>::establish(&url).unwrap()).unwrap();
    assert_eq!(versions(&database), ["20260102000000", "20260101000000"]);
}

#[test]
fn the_repair_in_code_keeps_the_mark_of_another_migration() {
    let database = half_migrated("20261116090000", TYPO);
    let before = versions(&database);
    let error = clear_mark::migrate(&mut database.connect()).unwrap_err();
    assert_matches!(error.downcast_ref(), Some(MigrationError::Unfinished { .. }));
    assert_eq!(versions(&database), before);
}

#[test]
fn the_complete_service_runs_a_corrected_file_although_the_crates_migrations_are_pending() {
    let database = shop();
    let failing = in_rust("20260101000000", &["CREATE TABLE half (id INT)", TYPO]);
    database.connect().run_pending_migrations_locked(failing, AMPLE_TIME).unwrap_err();
    service::start(database.url.clone()).unwrap();
    assert_eq!(number(&mut database.connect(), "SELECT COUNT(*) AS number FROM clean_ups"), Some(1));
}
