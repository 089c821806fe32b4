//! Tests that `prepared_transaction` saves round trips, and otherwise behaves like Diesel's transaction.

use std::{
    assert_matches,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::mpsc,
};

use diesel::{
    connection::{InstrumentationEvent, SimpleConnection},
    prelude::*,
    result::Error,
};
use diesel_named_lock::{NamedLock, NamedLockError, pool::NamedLockPool};
use testkit::{
    backend::DbConnection,
    common::*,
    database::{Database, database},
    interrupting::InterruptingProxy,
    round_trips::{round_trips_of, warm_up},
};

fn lock() -> NamedLock {
    NamedLock::new(unique_name("prepared")).unwrap().timeout(AMPLE_TIME)
}

/// Runs `scenario` once without and once with `prepared_transaction`, each time with a new, empty table `t`.
fn with_and_without_option(scenario: impl Fn(&NamedLock, &mut DbConnection, &Database)) {
    for lock in [lock(), lock().prepared_transaction()] {
        let database = database();
        let mut conn = database.connect();
        conn.batch_execute("CREATE TABLE t (n INT)").unwrap();
        scenario(&lock, &mut conn, &database);
        assert_free(lock.names()[0].as_str());
    }
}

fn insert(conn: &mut DbConnection) -> QueryResult<()> {
    conn.batch_execute("INSERT INTO t VALUES (1)")
}

fn insert_and_fail(conn: &mut DbConnection) -> QueryResult<()> {
    insert(conn).and(Err(Error::NotFound))
}

fn rows(conn: &mut DbConnection) -> i64 {
    number(conn, "SELECT COUNT(*) AS number FROM t").unwrap()
}

#[test]
fn a_prepared_transaction_takes_four_round_trips_instead_of_eight() {
    for (lock, round_trips) in [(lock(), 8), (lock().prepared_transaction(), 4)] {
        let section = |conn: &mut DbConnection| lock.run_transaction(conn, |_| Ok::<_, Error>(())).unwrap();
        let mut conn = connect();
        warm_up(|| section(&mut conn));
        assert_eq!(round_trips_of(&mut conn, section), (round_trips, 0));
    }
}

#[test]
fn a_lock_pool_honours_prepared_transaction() {
    let (locks, (queries, seen)) = (NamedLockPool::new(pool_of_one()), mpsc::channel());
    locks.pool().get().unwrap().set_instrumentation(move |event: InstrumentationEvent<'_>| {
        if let InstrumentationEvent::StartQuery { query, .. } = event {
            queries.send(query.to_string()).unwrap();
        }
    });
    locks.run_transaction(&lock().prepared_transaction(), |_| Ok::<_, Error>(())).unwrap();
    assert!(seen.try_iter().any(|query| query.starts_with("COMMIT AND CHAIN")));
}

#[test]
fn ok_commits_and_an_error_or_a_panic_rolls_back_whatever_the_settings() {
    for setting in ["autocommit = 1", "autocommit = 0", "completion_type = CHAIN"] {
        with_and_without_option(|lock, conn, database| {
            conn.batch_execute(&format!("SET {setting}")).unwrap();
            assert_eq!(lock.run_transaction(conn, insert_and_fail), Err(Error::NotFound));
            let panics = || lock.run_transaction(conn, |conn| insert(conn).inspect(|()| panic_on_purpose()));
            assert!(catch_unwind(AssertUnwindSafe(panics)).is_err());
            lock.run_transaction(conn, insert).unwrap();
            assert_eq!(rows(&mut database.connect()), 1, "{setting}");
        });
    }
}

#[test]
fn a_nested_transaction_is_a_savepoint_and_hooks_see_the_same_events() {
    with_and_without_option(|lock, conn, _| {
        let (events, seen) = mpsc::channel();
        conn.set_instrumentation(move |event: InstrumentationEvent<'_>| match event {
            InstrumentationEvent::BeginTransaction { depth, .. } => events.send(("begin", depth.get())).unwrap(),
            InstrumentationEvent::CommitTransaction { depth, .. } => events.send(("commit", depth.get())).unwrap(),
            InstrumentationEvent::RollbackTransaction { depth, .. } => events.send(("rollback", depth.get())).unwrap(),
            _ => {}
        });
        lock.run_transaction(conn, |conn| insert(conn).map(|()| conn.transaction(insert_and_fail).unwrap_err()))
            .unwrap();
        assert_eq!(rows(conn), 1);
        assert_eq!(Vec::from_iter(seen.try_iter()), [("begin", 1), ("begin", 2), ("rollback", 2), ("commit", 1)]);
    });
}

#[test]
fn set_transaction_applies_to_the_next_transaction_only() {
    with_and_without_option(|lock, conn, database| {
        let sees_a_later_commit = |conn: &mut DbConnection| {
            let before = rows(conn);
            insert(&mut database.connect()).map(|()| rows(conn) > before)
        };
        conn.batch_execute("SET TRANSACTION ISOLATION LEVEL READ COMMITTED").unwrap();
        assert_eq!(lock.run_transaction(conn, sees_a_later_commit), Ok(true));
        assert_eq!(lock.run_transaction(conn, sees_a_later_commit), Ok(false));
        conn.batch_execute("SET TRANSACTION READ ONLY").unwrap();
        assert!(lock.run_transaction(conn, insert).is_err());
        assert_eq!(lock.run_transaction(conn, insert), Ok(()));
    });
}

#[test]
fn a_test_transaction_is_not_committed() {
    with_and_without_option(|lock, conn, database| {
        conn.begin_test_transaction().unwrap();
        lock.run_transaction(conn, insert).unwrap();
        assert_eq!((rows(conn), rows(&mut database.connect())), (1, 0));
    });
}

#[test]
fn an_interrupted_commit_is_reported_and_rolled_back_on_a_connection_that_stays_usable() {
    with_and_without_option(|lock, _, database| {
        let proxy = InterruptingProxy::to(server().tcp_url());
        let mut conn = DbConnection::establish(proxy.url()).unwrap();
        conn.batch_execute(&format!("USE {}", database.name)).unwrap();
        for times in [1, 2, 9] {
            let outcome = lock.run_transaction(&mut conn, |conn| insert(conn).map(|()| proxy.interrupt(times, "")));
            assert_matches!(outcome, Err(Error::DatabaseError(..) | Error::RollbackErrorOnCommit { .. }));
            lock.run_transaction(&mut conn, insert).unwrap();
        }
        assert_eq!(rows(&mut database.connect()), 3);
    });
}

#[test]
fn nothing_is_committed_if_the_closure_leaves_a_savepoint_open() {
    with_and_without_option(|lock, conn, database| {
        let error = lock.run_transaction(conn, |conn| begin(conn).and_then(|()| insert(conn))).unwrap_err();
        assert_matches!(error.into(), NamedLockError::TransactionLeftOpen { .. });
        assert_eq!(rows(&mut database.connect()), 0);
    });
}
