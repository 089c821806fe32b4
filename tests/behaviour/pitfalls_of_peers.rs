//! Tests how this crate handles problems that users of named locks in other languages run into.

use std::{
    assert_matches,
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use backon::{BlockingRetryable, ConstantBuilder};
use diesel::{
    connection::SimpleConnection,
    prelude::*,
    result::{DatabaseErrorKind, Error},
    sql_query,
};
use diesel_named_lock::{NamedLock, NamedLockError, NamedLockExt};

use testkit::{backend::DbConnection, common::*};

fn create_counter_table() -> String {
    let table = unique_name("trouble");
    connect()
        .batch_execute(&format!(
            "CREATE TABLE {table} (n INT NOT NULL) ENGINE = InnoDB; INSERT INTO {table} VALUES (5)"
        ))
        .unwrap();
    table
}

fn read(conn: &mut DbConnection, table: &str) -> Option<i64> {
    number(conn, &format!("SELECT CAST(n AS SIGNED) AS number FROM {table}"))
}

/// A row lock timeout is error 1205, "Lock wait timeout exceeded". Diesel doesn't expose error numbers, so callers need
/// different error variants to distinguish it from a busy named lock.
#[test]
fn row_lock_timeouts_and_named_lock_timeouts_are_different_errors() {
    let (table, name) = (create_counter_table(), unique_name("told_apart"));
    let mut other = connect();
    other.batch_execute(&format!("BEGIN; UPDATE {table} SET n = 6")).unwrap();
    let mut conn = connect();
    conn.batch_execute("SET innodb_lock_wait_timeout = 1").unwrap();
    let mut sell = || {
        conn.with_named_lock_transaction(&name, Duration::from_millis(1500), |conn| {
            sql_query(format!("UPDATE {table} SET n = n - 1")).execute(conn)?;
            Ok::<_, NamedLockError>(())
        })
    };

    let row_lock = sell().unwrap_err();
    assert_matches!(row_lock, NamedLockError::Database(Error::DatabaseError(DatabaseErrorKind::Unknown, _)));
    assert!(!row_lock.is_timeout() && !row_lock.is_transient());
    assert_free(&name);

    other.batch_execute("COMMIT").unwrap();
    let elsewhere = hold_elsewhere(&name);
    let start = Instant::now();
    let named_lock = sell().unwrap_err();
    assert_matches!(named_lock, NamedLockError::Timeout { .. });
    // A wait for a named lock is not subject to `innodb_lock_wait_timeout`.
    assert!(start.elapsed() >= Duration::from_millis(1500), "{:?}", start.elapsed());

    drop(elsewhere);
    wait_until("the lock to be free", || holder(&name).is_none());
    sell().unwrap();
    assert_eq!(read(&mut conn, &table), Some(5));
}

/// On a row lock timeout, InnoDB rolls back only the failed statement. The section must not commit the statements
/// before it.
#[test]
fn a_row_lock_timeout_rolls_back_the_sections_earlier_writes() {
    let (free, taken, name) = (create_counter_table(), create_counter_table(), unique_name("half"));
    let mut other = connect();
    other.batch_execute(&format!("BEGIN; UPDATE {taken} SET n = 6")).unwrap();
    let mut conn = connect();
    conn.batch_execute("SET innodb_lock_wait_timeout = 1").unwrap();
    let outcome: Result<(), NamedLockError> = conn.with_named_lock_transaction(&name, AMPLE_TIME, |conn| {
        sql_query(format!("UPDATE {free} SET n = 4")).execute(conn)?;
        sql_query(format!("UPDATE {taken} SET n = 4")).execute(conn)?;
        Ok(())
    });
    assert_matches!(outcome, Err(NamedLockError::Database(_)));
    assert_eq!(read(&mut conn, &free), Some(5));
    assert_free(&name);
}

#[test]
fn a_retry_with_backoff_sees_the_holder_and_eventually_gets_the_lock() {
    let (pool, name) = (pool_of_one(), unique_name("retry"));
    let mut elsewhere = hold_elsewhere(&name);
    let id_elsewhere = elsewhere.id;
    let mut holders = Vec::new();
    let attempt = || {
        let mut conn = pool.get().expect("a checkout");
        conn.with_named_lock(&name, Duration::from_millis(50), |_| Ok::<_, NamedLockError>(()))
    };
    let outcome = attempt
        .retry(ConstantBuilder::new().with_delay(Duration::from_millis(20)).with_max_times(50))
        .sleep(thread::sleep)
        .when(NamedLockError::is_transient)
        .notify(|error, _| {
            let NamedLockError::Timeout { holder, .. } = error else { panic!("{error:?}") };
            holders.push(holder.as_ref().map(|holder| holder.connection_id));
            // Release the lock after two failures, so that the third attempt succeeds.
            if holders.len() == 2 {
                assert_eq!(release_lock(&mut elsewhere.conn, &name), Some(1));
            }
        })
        .call();
    outcome.unwrap();
    assert_eq!(holders[..2], [Some(id_elsewhere.into()), Some(id_elsewhere.into())]);
    assert_free(&name);
}

/// A common mistake is to call `GET_LOCK` after the transaction has taken its snapshot. The transaction then misses
/// what the previous holder wrote.
#[test]
fn raw_get_lock_inside_a_transaction_reads_stale_data_and_a_section_there_is_refused() {
    let (table, name) = (create_counter_table(), unique_name("stale"));
    let mut conn = connect();
    conn.batch_execute("SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ").unwrap();
    let mut last_holder = hold_elsewhere(&name);

    let (seen, refused) = conn
        .transaction(|conn| {
            assert_eq!(read(conn, &table), Some(5));
            sql_query(format!("UPDATE {table} SET n = 4")).execute(&mut last_holder.conn)?;
            assert_eq!(release_lock(&mut last_holder.conn, &name), Some(1));

            assert_eq!(get_lock(conn, &name, 20), Some(1));
            let seen = read(conn, &table);
            assert_eq!(release_lock(conn, &name), Some(1));
            let refused: Result<(), NamedLockError> = conn.with_named_lock(&name, AMPLE_TIME, |_| Ok(()));
            Ok::<_, Error>((seen, refused))
        })
        .unwrap();
    assert_eq!(seen, Some(5), "the lock was held, and what was read is older than it");
    assert_matches!(refused, Err(NamedLockError::OpenTransaction { depth: 1, .. }));

    let seen: Result<_, NamedLockError> =
        conn.with_named_lock_transaction(&name, AMPLE_TIME, |conn| Ok(read(conn, &table)));
    assert_eq!(seen.unwrap(), Some(4));
}

/// Some other libraries wait forever by default. The `waiting` module tests that timeouts are honoured.
#[test]
fn the_default_timeout_is_ten_seconds_and_not_forever() {
    let lock = NamedLock::new("default").unwrap();
    assert_eq!(lock, lock.clone().timeout(NamedLock::DEFAULT_TIMEOUT));
    assert_ne!(lock, lock.clone().wait_forever());
    assert_eq!(NamedLock::DEFAULT_TIMEOUT, Duration::from_secs(10));
}

#[test]
fn kill_query_interrupts_wait_forever() {
    let name = unique_name("for_ever");
    let mut conn = connect();
    let own_id = id(&mut conn);
    let (sender, receiver) = mpsc::channel();
    thread::scope(|scope| {
        // Create the holder inside the scope, so that a failed assertion drops it and releases the lock. Otherwise the
        // scope would never end, because the thread would keep waiting for the lock.
        let _elsewhere = hold_elsewhere(&name);
        scope.spawn(|| {
            let lock = NamedLock::new(&name).unwrap().wait_forever();
            let outcome: Result<(), NamedLockError> = lock.run(&mut conn, |_| Ok(()));
            sender.send(outcome).unwrap();
        });
        wait_until_waiting(own_id);
        kill_query(own_id);
        let outcome = receiver.recv_timeout(AMPLE_TIME).expect("the wait to end");
        assert_matches!(outcome, Err(NamedLockError::Interrupted { .. }));
    });
}
