//! Tests which lock migrations acquire, and how to use a custom lock or a wrapped harness.

use std::{assert_matches, thread, time::Duration};

use diesel::{RunQueryDsl, connection::SimpleConnection, dsl::sql, sql_types::Text};
use diesel_migrations::{HarnessWithOutput, MigrationHarness};
use diesel_named_lock::{
    NamedLock, NamedLockError,
    migration::{self, MigrationError, MigrationExt},
};
use log::Level;
use testkit::{
    clusters::{connect_to, start},
    common::*,
    logged::logged,
};

use crate::{fixture::*, prices::guides_sql};

#[track_caller]
fn assert_busy<T: std::fmt::Debug>(outcome: Result<T, MigrationError>) {
    assert_matches!(outcome, Err(MigrationError::Lock(NamedLockError::Timeout { .. })));
}

#[test]
fn while_the_lock_is_held_elsewhere_nothing_is_run_or_reverted() {
    let (database, migrations) = (database(), three_tables());
    let mut conn = database.connect();
    let short = Duration::from_millis(1);
    let elsewhere = hold_elsewhere(&lock_name(&database));
    assert_busy(conn.run_pending_migrations_locked(source(&migrations), short));
    assert!(!database.has_table("one"));
    drop(elsewhere);

    conn.run_pending_migrations_locked(source(&migrations), AMPLE_TIME).unwrap();
    let _elsewhere = hold_elsewhere(&lock_name(&database));
    assert_busy(conn.revert_last_migration_locked(source(&migrations), short));
    assert_busy(conn.revert_all_migrations_locked(source(&migrations), short));
    assert_busy(conn.redo_last_migration_locked(source(&migrations), short));
    assert_eq!(applied(&database), ["3", "2", "1"]);
}

#[test]
fn a_pooled_connection_migrates_and_returns_to_the_pool_without_the_lock() {
    let (database, migrations) = (database(), three_tables());
    let pool = database.pool_of_one();
    let ran = pool.get().unwrap().run_pending_migrations_locked(source(&migrations), AMPLE_TIME).unwrap();
    assert_eq!(version_strings(ran), ["1", "2", "3"]);
    assert_healthy(&pool, &lock_name(&database));
}

#[test]
fn databases_on_one_server_do_not_wait_for_each_other() {
    let (one, other) = (database(), database());
    let _elsewhere = hold_elsewhere(&lock_name(&one));
    let ran = other.connect().run_pending_migrations_locked(source(&three_tables()), Duration::ZERO).unwrap();
    assert_eq!(version_strings(ran), ["1", "2", "3"]);
}

/// A database name has at most 64 characters (MySQL manual, "Identifier Length Limits").
#[test]
fn the_longest_database_name_has_a_valid_lock_and_letter_case_is_ignored() {
    let plain = unique_name("case");
    let long = database_named(format!("{plain}_{}", "l".repeat(63 - plain.len())));
    assert_eq!(long.name.len(), 64);
    long.connect().run_pending_migrations_locked(source(&three_tables()), AMPLE_TIME).unwrap();

    let (lower, upper) = (database_named(format!("{plain}_a")), database_named(format!("{plain}_A")));
    assert_eq!(lock_name(&lower), lock_name(&upper));
    assert_ne!(lock_name(&lower), lock_name(&long));
}

#[test]
fn the_guides_query_returns_the_locks_name_unless_the_databases_name_has_other_characters() {
    let query = ["SELECT CONCAT(", "LEFT(SHA2("].map(guides_sql).join(" ");
    for (prefix, matches) in [("shop", true), ("My_Shop_2", true), ("my$shop", false)] {
        // MySQL 8.4 and older cut `DATABASE()` off after 34 characters if a derived table selects it.
        for length in [0, 64] {
            let database = database_named(format!("{:_<length$}", unique_name(prefix)));
            let name: String = sql::<Text>(&query).get_result(&mut database.connect()).unwrap();
            assert_eq!(name == lock_name(&database), matches, "{name}");
        }
    }
}

#[test]
fn a_database_has_one_lock_whatever_the_sessions_character_set() {
    let database = database_named(unique_name("é店"));
    let mut conn = connect();
    conn.batch_execute(&format!("USE {}", database.name)).unwrap();
    let usual = migration::database_lock(&mut conn).unwrap();
    for charset in ["latin1", "ascii", "gbk"] {
        conn.batch_execute(&format!("SET NAMES {charset}")).unwrap();
        assert_eq!(migration::database_lock(&mut conn).unwrap(), usual, "{charset}");
    }
    let ran = conn.run_pending_migrations_locked(source(&three_tables()), AMPLE_TIME).unwrap();
    assert_eq!(version_strings(ran), ["1", "2", "3"]);
}

#[test]
fn migrations_can_run_under_a_custom_lock() {
    let (database, migrations) = (database(), three_tables());
    let mut conn = database.connect();
    let name = unique_name("schema");
    let _elsewhere = hold_elsewhere(&lock_name(&database));
    let own = id(&mut conn);
    let outcome = NamedLock::new(&name).unwrap().run(&mut conn, |conn| {
        assert_eq!(holder(&name), Some(own));
        migration::run_pending(conn, source(&migrations))
    });
    assert_eq!(version_strings(outcome.unwrap()), ["1", "2", "3"]);

    let _elsewhere = hold_elsewhere(&name);
    let lock = NamedLock::new(&name).unwrap().no_wait();
    assert_busy(lock.run(&mut conn, |conn| migration::revert_last(conn, source(&migrations))));
}

#[test]
fn a_harness_with_output_works_under_the_lock_of_the_database() {
    let (database, migrations) = (database(), three_tables());
    let mut conn = database.connect();
    let (lock, lock_name, mut output) =
        (migration::database_lock(&mut conn).unwrap(), lock_name(&database), Vec::new());
    let ran = lock.run(&mut conn, |conn| {
        assert!(holder(&lock_name).is_some());
        migration::run_pending(&mut HarnessWithOutput::new(conn, &mut output), source(&migrations))
    });
    assert_eq!(version_strings(ran.unwrap()), ["1", "2", "3"]);

    // The harness's own methods also work under the lock, with Diesel's boxed error type.
    let outcome: Result<_, Box<dyn std::error::Error + Send + Sync>> = lock.run(&mut conn, |conn| {
        let mut harness = HarnessWithOutput::new(conn, &mut output);
        Ok(harness.revert_last_migration(source(&migrations))?.to_string())
    });
    assert_eq!(outcome.unwrap(), "3");
    let output = String::from_utf8(output).unwrap();
    let lines: Vec<_> = output.lines().collect();
    assert_eq!(
        lines,
        [
            "Running migration 1_one",
            "Running migration 2_two",
            "Running migration 3_three",
            "Rolling back migration 3_three"
        ]
    );
}

#[test]
fn only_a_process_that_has_to_wait_logs_a_line_at_info() {
    let (database, migrations) = (database(), three_tables());
    let (mut conn, name) = (database.connect(), lock_name(&database));
    let (elsewhere, session) = (hold_elsewhere(&name), id(&mut conn));
    let other_process = thread::spawn(move || {
        wait_until_waiting(session);
        drop(elsewhere);
    });
    let mut entries = logged(|| {
        conn.run_pending_migrations_locked(source(&migrations), PATIENCE).unwrap();
        conn.revert_all_migrations_locked(source(&migrations), PATIENCE).unwrap();
    });
    other_process.join().unwrap();
    entries.retain(|entry| entry.level <= Level::Info);
    assert_matches!(&entries[..], [wait] if wait.level == Level::Info && wait.text.contains(&name), "{entries:?}");
}

#[test]
fn on_another_server_that_is_read_only_only_a_lock_that_allows_it_migrates() {
    let (server, folder) = (start(&[]), three_tables());
    let mut conn = connect_to(&server);
    conn.batch_execute("SET GLOBAL read_only = 1").unwrap();
    let refused = conn.run_pending_migrations_locked(source(&folder), AMPLE_TIME);
    assert_matches!(refused, Err(MigrationError::Lock(NamedLockError::ReadOnly { .. })));
    let message = refused.unwrap_err().to_string();
    let advice = "`migration::run_pending` under `migration::database_lock(conn)?.allow_read_only()`";
    assert!(message.contains(advice) && message.contains("diesel-migrations:test"), "{message}");
    let lock = migration::database_lock(&mut conn).unwrap().allow_read_only();
    assert_eq!(lock.run(&mut conn, |conn| migration::run_pending(conn, source(&folder))).unwrap().len(), 3);
    assert_eq!(conn.run_pending_migrations_locked(source(&folder), AMPLE_TIME).unwrap(), []);
}
