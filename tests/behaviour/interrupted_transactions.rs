//! Tests transactions whose `COMMIT` or `ROLLBACK` is interrupted several times in a row, as by `KILL QUERY`.

use std::{assert_matches, time::Duration};

use diesel::{
    connection::SimpleConnection,
    prelude::*,
    r2d2::Pool,
    result::{DatabaseErrorKind, Error},
};
use diesel_named_lock::{NamedLock, NamedLockError, Section};

use testkit::{backend::DbConnection, common::*, interrupting::InterruptingProxy};

const INTERRUPTION_COUNTS: [u32; 5] = [1, 2, 4, 5, 9];

/// Runs a transaction under a lock, with a closure that returns `outcome`. A proxy interrupts the next `times`
/// statements after the closure. Asserts that the lock is free and the session is still usable, and returns the
/// section's result.
fn interrupted(times: u32, outcome: Result<(), Error>) -> Result<(), Error> {
    let (proxy, name) = (InterruptingProxy::to(server().tcp_url()), unique_name("interrupted_transaction"));
    let mut conn = DbConnection::establish(proxy.url()).expect("a connection through the proxy");
    let session = id(&mut conn);
    let lock = NamedLock::new(&name).unwrap().timeout(AMPLE_TIME);
    let result = lock.run_transaction(&mut conn, |_| {
        proxy.interrupt(times, "");
        outcome
    });
    assert_eq!(proxy.interrupted(), times);
    assert_eq!(holder(&name), None, "interrupted {times} times: it is held");
    assert_eq!(id(&mut conn), session);
    // A new section succeeds only if the connection is neither in a transaction nor marked as broken.
    let again: Result<_, Error> = lock.run_transaction(&mut conn, |_| Ok(()));
    again.expect("a connection that is healthy");
    result
}

#[test]
fn an_interrupted_rollback_keeps_the_session_and_returns_the_closures_error() {
    for times in INTERRUPTION_COUNTS {
        let result = interrupted(times, Err(Error::NotFound));
        assert_matches!(result, Err(Error::NotFound), "interrupted {times} times");
    }
}

/// The caller has to learn that the rollback failed, because the enclosing transaction could still commit the closure's
/// writes.
#[test]
fn a_failed_rollback_to_a_savepoint_is_reported_instead_of_the_closures_error() {
    let proxy = InterruptingProxy::to(server().tcp_url());
    let conn = DbConnection::establish(proxy.url()).expect("a connection through the proxy");
    let mut guard = NamedLock::new(unique_name("savepoint")).unwrap().acquire(conn).unwrap();
    begin(&mut *guard).unwrap();
    let result: Result<(), Error> = guard.transaction(|_| {
        proxy.interrupt(1, "ROLLBACK TO");
        Err(Error::NotFound)
    });
    assert_matches!(result, Err(Error::DatabaseError(..)));
}

#[test]
fn an_interrupted_commit_is_reported_and_keeps_the_session() {
    for times in INTERRUPTION_COUNTS {
        let result = interrupted(times, Ok(()));
        let expected = matches!(result, Err(Error::DatabaseError(..) | Error::RollbackErrorOnCommit { .. }));
        assert!(expected, "interrupted {times} times: {result:?}");
    }
}

/// Runs a section whose closure rolls back its own Diesel transaction. A proxy interrupts the next `times` statements
/// that contain `sql`. The closure passes the resulting error through `handle_error`.
///
/// Asserts that the session survives, but that the pool does not reuse the connection.
fn interrupt_closures_rollback(
    times: u32,
    sql: &str,
    handle_error: fn(Error) -> Result<(), Error>,
) -> Section<Result<(), Error>> {
    let (proxy, name, table) =
        (InterruptingProxy::to(server().tcp_url()), unique_name("interrupted_own"), unique_name("t"));
    connect().batch_execute(&format!("CREATE TABLE {table} (a INT) ENGINE = InnoDB")).expect("a table");
    let rows = format!("SELECT COUNT(*) AS number FROM {table}");
    let pool = Pool::builder().max_size(1).build(Manager::new(proxy.url())).expect("a pool");
    let mut conn = pool.get().expect("a connection through the proxy");
    let (session, wait_timeout) = (id(&mut conn), "SELECT CAST(@@wait_timeout AS SIGNED) AS number");
    let idle_before = number(&mut conn, wait_timeout);
    let lock = NamedLock::new(&name).unwrap().timeout(AMPLE_TIME).idle_limit(Duration::from_mins(1));
    let section = lock.section(&mut conn, |conn| {
        let rolled_back: Result<(), Error> = conn.transaction(|conn| {
            conn.batch_execute(&format!("INSERT INTO {table} VALUES (1)"))?;
            proxy.interrupt(times, sql);
            Err(Error::NotFound)
        });
        rolled_back.or_else(handle_error)
    });
    let context = format!("`{sql}` interrupted {times} times");
    assert_eq!(proxy.interrupted(), times, "{context}");
    assert_eq!(holder(&name), None, "{context}");
    assert_eq!(id(&mut conn), session, "{context}: killed");
    assert_eq!(number(&mut conn, wait_timeout), idle_before, "{context}");
    // Check that the transaction was rolled back. Another session must see the row that is inserted here, but not the
    // row that the closure inserted.
    conn.batch_execute(&format!("INSERT INTO {table} VALUES (2)")).expect("a plain statement");
    assert_eq!(number(&mut connect(), &rows), Some(1), "{context}");
    let refused = conn.transaction(|_| QueryResult::Ok(()));
    assert_matches!(refused, Err(Error::BrokenTransactionManager), "{context}");
    drop(conn);
    assert_ne!(id(&mut pool.get().expect("another connection")), session, "{context}: the pool keeps it");
    section.expect("the closure ran")
}

#[test]
fn an_interrupted_rollback_inside_the_closure_is_reported_and_keeps_the_session() {
    for (times, sql) in INTERRUPTION_COUNTS.into_iter().flat_map(|times| [(times, ""), (times, "ROLLBACK")]) {
        let Section { value, error, .. } = interrupt_closures_rollback(times, sql, Err);
        // The closure's value is the error of the interrupted `ROLLBACK`, rather than `NotFound`.
        assert_matches!(value, Err(Error::DatabaseError(DatabaseErrorKind::Unknown, _)));
        assert_matches!(error, Some(NamedLockError::TransactionLeftOpen { depth: None, .. }));
    }
}

#[test]
fn a_closure_that_ignores_its_failed_rollback_gets_transaction_left_open() {
    for times in INTERRUPTION_COUNTS {
        let outcome = interrupt_closures_rollback(times, "ROLLBACK", |_| Ok(())).into_result();
        let result = outcome.map_err(NamedLockError::from);
        assert_matches!(result, Err(NamedLockError::TransactionLeftOpen { depth: None, .. }));
    }
}
