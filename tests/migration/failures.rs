//! Tests the errors that are returned when migrations fail or can't start.

use std::{assert_matches, io, thread};

use diesel::{connection::SimpleConnection, prelude::*};
use diesel_named_lock::{
    NamedLockError,
    migration::{MigrationError, MigrationExt, Step},
};

use testkit::common::*;

use crate::{fixture::*, prices::Shop};

#[test]
fn a_failed_migration_is_reported_with_its_version_and_the_completed_versions() {
    let database = database();
    let migrations = migrations(&[
        ("1_one", "CREATE TABLE one (id INT)", ""),
        ("2_two", "CREATE TABLE half (id INT); CREATE TABLE one (id INT)", ""),
        ("3_three", "CREATE TABLE three (id INT)", ""),
    ]);
    let error = database.connect().run_pending_migrations_locked(source(&migrations), AMPLE_TIME).unwrap_err();
    let message = error.to_string();
    let start = "migration 2_two failed to run (version 2; completed before it: 1) at statement 2: ";
    assert!(message.starts_with(start) && format!("{error:?}").contains(&message), "{error:?}");
    let MigrationError::Failed { step, version, name, done, .. } = error else { panic!("{message}") };
    assert_eq!((step, version.to_string().as_str(), name.as_str()), (Step::Run, "2", "2_two"));
    assert_eq!(version_strings(done), ["1"]);
    assert_free(&lock_name(&database));
    assert_matches!(&applied(&database)[..], [mark, one] if mark.starts_with("zz-unfinished-up-") && one == "1");
    assert!(database.has_table("half") && !database.has_table("three"));
}

#[test]
fn the_error_gives_the_number_of_the_statement_that_failed() {
    let prepared = "SET @sql = 'DO 0; '; PREPARE s FROM 'DO 0'; EXECUTE s; NONSENSE";
    for (up, number) in
        [("NONSENSE; DO 1", 1), ("-- a; b\nSELECT ';'; DO 2;\nDROP TABLE missing; DO 4", 3), (prepared, 4)]
    {
        let folder = migrations(&[("1_one", up, "")]);
        let assert_number = |result| match result {
            Err(MigrationError::Failed { statement, .. }) => assert_eq!(statement, Some(number), "{up}"),
            other => panic!("{other:?}"),
        };
        assert_number(database().connect().run_pending_migrations_locked(source(&folder), AMPLE_TIME));
        #[cfg(feature = "async")]
        assert_number(
            crate::nonblocking::wrapper(&database().tcp_url())
                .run_pending_migrations_locked(source(&folder), AMPLE_TIME),
        );
    }
}

#[test]
fn a_session_killed_in_the_middle_is_reported_with_the_version_that_was_running() {
    let database = database();
    let gate = unique_name("gate");
    let _gate_holder = hold_elsewhere(&gate);
    let stuck = format!("CREATE TABLE half (id INT); DO GET_LOCK('{gate}', 60)");
    let migrations = migrations(&[("1_one", "CREATE TABLE one (id INT)", ""), ("2_two", &stuck, "")]);
    let pool = database.pool_of_one();
    let mut conn = pool.get().unwrap();
    let own = id(&mut conn);
    let outcome = thread::scope(|scope| {
        scope.spawn(|| {
            wait_until_waiting(own);
            kill(own);
        });
        conn.run_pending_migrations_locked(source(&migrations), AMPLE_TIME)
    });
    match outcome {
        Err(MigrationError::Failed { version, done, .. }) => {
            assert_eq!((version.to_string().as_str(), version_strings(done)), ("2", vec!["1".to_owned()]));
        }
        other => panic!("{other:?}"),
    }
    drop(conn);
    assert_free_soon(&lock_name(&database));
    assert_healthy(&pool, &lock_name(&database));
}

#[test]
fn a_lock_lost_during_migrations_is_reported_with_the_completed_versions() {
    let database = database();
    let releases_lock =
        migrations(&[("1_one", "CREATE TABLE one (id INT)", ""), ("2_two", "DO RELEASE_ALL_LOCKS()", "")]);
    match database.connect().run_pending_migrations_locked(source(&releases_lock), AMPLE_TIME) {
        Err(MigrationError::Lost { done, source: NamedLockError::Lost { .. }, .. }) => {
            assert_eq!(version_strings(done), ["1", "2"])
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_connection_without_a_database_is_refused() {
    let (mut conn, gone) = (connect(), unique_name("gone"));
    conn.batch_execute(&format!("CREATE DATABASE {gone}; USE {gone}; DROP DATABASE {gone}")).unwrap();
    let error = conn.run_pending_migrations_locked(source(&three_tables()), AMPLE_TIME).unwrap_err();
    assert_matches!(error, MigrationError::NoDatabase);
    conn.batch_execute("DO 0").unwrap();
}

#[test]
fn an_open_transaction_is_refused_and_nothing_is_run() {
    let database = database();
    let mut conn = database.connect();
    conn.transaction(|conn| {
        let error = conn.run_pending_migrations_locked(source(&three_tables()), AMPLE_TIME).unwrap_err();
        assert_matches!(error, MigrationError::Lock(NamedLockError::OpenTransaction { .. }));
        QueryResult::Ok(())
    })
    .unwrap();
    assert!(!database.has_table("one"));
}

#[test]
fn a_broken_connection_is_reported_and_nothing_is_run() {
    let database = database();
    let mut conn = database.connect();
    let own = id(&mut conn);
    kill(own);
    wait_until("the session to end", || !is_alive(own));
    let error = conn.run_pending_migrations_locked(source(&three_tables()), AMPLE_TIME).unwrap_err();
    assert_matches!(error, MigrationError::Unplanned { .. });
    assert!(!database.has_table("one"));
}

/// The harness's query waits for a locked row, and is killed after the server has begun to respond. With libmariadb,
/// running that query again from Diesel's statement cache would hang forever.
#[test]
fn after_a_query_of_the_harness_was_killed_the_same_connection_can_try_again() {
    let (database, migrations) = (database(), three_tables());
    let mut conn = database.connect();
    conn.run_pending_migrations_locked(source(&migrations), AMPLE_TIME).unwrap();
    // With these settings, a plain `SELECT` waits for locked rows.
    conn.batch_execute("SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE; SET autocommit = 0").unwrap();
    let (own, mut other) = (id(&mut conn), database.connect());
    other.batch_execute("BEGIN; SELECT * FROM __diesel_schema_migrations FOR UPDATE").unwrap();

    let tries = thread::spawn(move || {
        let pending = crate::fixture::migrations(&[("4_four", "DO 4", "")]);
        let mut run = || conn.run_pending_migrations_locked(source(&pending), AMPLE_TIME);
        (run(), run())
    });
    // Kill the query that this crate sends before it acquires the lock, and then the query of Diesel's harness.
    for query in ["^SELECT CAST.version", "^SELECT `__diesel_schema_migrations`"] {
        wait_until_running(own, query);
        kill_query(own);
    }
    other.batch_execute("ROLLBACK").unwrap();
    wait_until("both tries", || tries.is_finished());
    let (first, second) = tries.join().unwrap();
    assert_matches!(first, Err(MigrationError::Unplanned { .. }));
    assert_eq!(version_strings(second.unwrap()), ["4"]);
}

#[test]
fn the_message_has_a_cause_that_the_migrations_error_gives_only_as_its_source() {
    #[derive(Debug, thiserror::Error)]
    #[error("no prices")]
    struct NoPrices(#[source] io::Error);

    let failed = Shop::new(&[], &[]).run_in_rust(|_| {
        Err(diesel::result::Error::DeserializationError(NoPrices(io::Error::other("the file is missing")).into()))
    });
    let message = failed.unwrap_err().to_string();
    assert!(message.contains("no prices: the file is missing; it has changed nothing"), "{message}");
}
