//! Tests a network stall that begins after the server has executed a migration, and before Diesel has recorded its
//! version.

use std::{assert_matches, thread};

use diesel::{connection::SimpleConnection, prelude::*};
use diesel_named_lock::migration::{MigrationError, MigrationExt};
use tempfile::TempDir;
use testkit::{backend::DbConnection, common::*, proxy::Proxy};

use crate::{
    fixture::*,
    prices::{guides_sql, refusal},
};

/// Returns two migrations: the first stores 5, and the second multiplies it by 100 and then executes `last_statement`.
/// The stored value is 500 only if the second migration ran exactly once.
fn multiplying_migrations(last_statement: &str) -> TempDir {
    let multiply = format!("ALTER TABLE users MODIFY n BIGINT; UPDATE users SET n = n * 100; {last_statement}");
    migrations(&[
        ("1_create", "CREATE TABLE users (n INT); INSERT INTO users VALUES (5)", ""),
        ("2_multiply", &multiply, ""),
    ])
}

/// Runs the migrations through a proxy that withholds the response to the second migration until `stall` returns. That
/// migration sets its session's `wait_timeout` to the SQL expression in the `wait_timeout` argument. `stall` receives
/// the session's id.
fn migrate_through_stall(
    database: &Database,
    wait_timeout: &str,
    stall: impl FnOnce(u64),
) -> Result<Vec<String>, MigrationError> {
    let (proxy, gate) = (Proxy::to(server()), unique_name("gate"));
    let mut gate_holder = hold_elsewhere(&gate);
    let migrations = multiplying_migrations(&format!("SET wait_timeout = {wait_timeout}; DO GET_LOCK('{gate}', 60)"));
    let mut conn = DbConnection::establish(proxy.url()).unwrap();
    conn.batch_execute(&format!("USE {}", database.name)).unwrap();
    let session = id(&mut conn);
    let migrating =
        thread::spawn(move || conn.run_pending_migrations_locked(source(&migrations), AMPLE_TIME).map(version_strings));
    wait_until_waiting(session);
    proxy.partition();
    release_lock(&mut gate_holder.conn, &gate);
    proxy.until_withheld();
    stall(session);
    proxy.resume();
    migrating.join().unwrap()
}

#[track_caller]
fn assert_next_start_runs_nothing(database: &Database) {
    let mut conn = database.connect();
    let ran = conn.run_pending_migrations_locked(source(&multiplying_migrations("DO 0")), AMPLE_TIME).unwrap();
    assert_eq!((ran.len(), number(&mut conn, "SELECT n AS number FROM users")), (0, Some(500)));
}

#[test]
fn a_stall_of_seven_seconds_does_not_make_a_migration_run_twice() {
    let database = database();
    let outcome = migrate_through_stall(&database, "@@wait_timeout", |_| outlast_idle_session(7));
    assert_next_start_runs_nothing(&database);
    assert_eq!(outcome.unwrap(), ["1", "2"]);
}

#[test]
fn after_a_stall_beyond_the_idle_limit_the_migration_is_not_repeated() {
    let database = database();
    let outcome = migrate_through_stall(&database, "1", |session| {
        wait_until("the server to end the idle session", || !is_alive(session));
    });
    assert_matches!(&outcome, Err(MigrationError::Failed { version, .. }) if *version == "2".into());
    let mut conn = database.connect();
    let clear = refusal(conn.run_pending_migrations_locked(source(&multiplying_migrations("DO 0")), AMPLE_TIME));
    conn.batch_execute(&format!("{}; {clear}", guides_sql("INSERT INTO __diesel_schema_migrations"))).unwrap();
    assert_next_start_runs_nothing(&database);
}
