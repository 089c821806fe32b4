//! Tests migrations on a `diesel-async` connection, through `AsyncConnectionWrapper`.

use std::fs;

use diesel::prelude::*;
use diesel_async::{async_connection_wrapper::AsyncConnectionWrapper, pooled_connection::bb8::Pool};
use diesel_migrations::{FileBasedMigrations, MigrationHarness};
use diesel_named_lock::migration::{MigrationError, MigrationExt, database_lock};
use tempfile::TempDir;
use testkit::nonblocking::polling::async_driver_url;
use testkit::{
    backend::AsyncDbConnection,
    common::{AMPLE_TIME, assert_free, assert_free_soon},
    database::{Database, database},
    nonblocking::{Manager, number},
};
use tokio::task::spawn_blocking;

/// Creates a folder of migrations from pairs of a version and an `up.sql`.
fn migrations(all: &[(&str, &str)]) -> TempDir {
    let folder = TempDir::new().expect("a folder");
    for (version, up) in all {
        let own = folder.path().join(format!("{version}_own"));
        fs::create_dir(&own).and_then(|()| fs::write(own.join("up.sql"), up)).expect("up.sql");
    }
    folder
}

pub fn wrapper(url: &str) -> AsyncConnectionWrapper<AsyncDbConnection> {
    AsyncConnectionWrapper::establish(&async_driver_url(url)).expect("a connection")
}

async fn migrate(database: &Database, migrations: &TempDir) -> Result<usize, MigrationError> {
    let (url, source) = (database.tcp_url(), FileBasedMigrations::from_path(migrations.path()).unwrap());
    let migrated = spawn_blocking(move || Ok(wrapper(&url).run_pending_migrations_locked(source, AMPLE_TIME)?.len()));
    migrated.await.expect("no panic")
}

fn lock_name(database: &Database) -> String {
    database_lock(&mut database.connect()).expect("its lock").names()[0].to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_one_of_four_concurrent_callers_runs_the_migrations() {
    let (database, migrations) = (
        database(),
        migrations(&[
            ("1", "CREATE TABLE one (id INT); INSERT INTO one VALUES (1)"),
            ("2", "CREATE TABLE two (id INT)"),
        ]),
    );
    let four = tokio::join!(
        migrate(&database, &migrations),
        migrate(&database, &migrations),
        migrate(&database, &migrations),
        migrate(&database, &migrations)
    );
    let mut ran = [four.0, four.1, four.2, four.3].map(Result::unwrap);
    ran.sort_unstable();
    assert_eq!(ran, [0, 0, 0, 2]);
    assert_eq!(database.connect().applied_migrations().unwrap().len(), 2);
    assert_free(&lock_name(&database));
}

#[tokio::test]
async fn a_failed_migration_reports_its_version_and_frees_the_lock() {
    let (database, migrations) = (database(), migrations(&[("1", "CREATE TABLE one (id INT)"), ("2", "NO SQL")]));
    match migrate(&database, &migrations).await {
        Err(MigrationError::Failed { version, done, .. }) => {
            assert_eq!((version.to_string().as_str(), done.len()), ("2", 1))
        }
        other => panic!("{other:?}"),
    }
    assert_free_soon(&lock_name(&database));
}

#[tokio::test]
async fn a_wrapped_connection_returns_to_its_pool_with_its_settings_restored() {
    let (database, migrations) = (database(), migrations(&[("1", "SET foreign_key_checks = 0")]));
    let pool = Pool::builder().max_size(1).build(Manager::new(async_driver_url(&database.tcp_url()))).await.unwrap();
    let mut conn = AsyncConnectionWrapper::<_>::from(pool.get_owned().await.unwrap());
    let source = FileBasedMigrations::from_path(migrations.path()).unwrap();
    spawn_blocking(move || conn.run_pending_migrations_locked(source, AMPLE_TIME)).await.unwrap().unwrap();
    assert_eq!(number(&mut pool.get().await.unwrap(), "SELECT @@foreign_key_checks AS number").await, 1);
    assert_eq!(pool.state().statistics.connections_created, 1);
}
