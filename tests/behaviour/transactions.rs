//! Tests that a section's transaction begins after the lock is acquired, and ends before the lock is released.

use std::{assert_matches, sync::mpsc, thread};

use diesel::{
    connection::{InstrumentationEvent, SimpleConnection},
    prelude::*,
    result::Error,
    sql_query,
};
use diesel_named_lock::{NamedLock, NamedLockError, NamedLockExt};

use testkit::common::*;

/// Creates a table with one counter, set to zero. Returns a query that reads the counter, and the table's name.
fn create_counter_table() -> (String, String) {
    let table = unique_name("counter");
    let mut conn = connect();
    sql_query(format!("CREATE TABLE {table} (n INT NOT NULL) ENGINE = InnoDB")).execute(&mut conn).unwrap();
    sql_query(format!("INSERT INTO {table} VALUES (0)")).execute(&mut conn).unwrap();
    (format!("SELECT CAST(n AS SIGNED) AS number FROM {table}"), table)
}

#[test]
fn the_snapshot_is_taken_after_the_lock_and_sees_what_the_last_holder_wrote() {
    let ((query, table), name) = (create_counter_table(), unique_name("snapshot"));
    let mut elsewhere = hold_elsewhere(&name);
    let mut conn = connect();
    conn.batch_execute("SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ").unwrap();
    let own_id = id(&mut conn);
    let seen = thread::scope(|scope| {
        let section = scope.spawn(|| {
            conn.with_named_lock_transaction(&name, AMPLE_TIME, |conn| Ok::<_, NamedLockError>(number(conn, &query)))
        });
        wait_until_waiting(own_id);
        sql_query(format!("UPDATE {table} SET n = 1")).execute(&mut elsewhere.conn).unwrap();
        assert_eq!(release_lock(&mut elsewhere.conn, &name), Some(1));
        section.join().unwrap()
    });
    assert_eq!(seen.unwrap(), Some(1));
}

#[test]
fn the_next_holder_sees_the_committed_write() {
    let ((query, table), name) = (create_counter_table(), unique_name("commit"));
    let (ready, waiting) = mpsc::channel();
    let mut next = connect();
    let next_id = id(&mut next);
    thread::scope(|scope| {
        let section = scope.spawn(|| {
            connect().with_named_lock_transaction(&name, AMPLE_TIME, |conn| {
                ready.send(()).unwrap();
                wait_until_waiting(next_id);
                sql_query(format!("UPDATE {table} SET n = 1")).execute(conn)?;
                Ok::<_, NamedLockError>(())
            })
        });
        waiting.recv_timeout(PATIENCE).unwrap();
        let seen: Result<_, NamedLockError> = next.with_named_lock(&name, AMPLE_TIME, |conn| Ok(number(conn, &query)));
        assert_eq!(seen.unwrap(), Some(1));
        section.join().unwrap().unwrap();
    });
}

#[test]
fn no_update_is_lost_among_several_sessions() {
    let ((query, table), name) = (create_counter_table(), unique_name("increment"));
    let lock = NamedLock::new(&name).unwrap().timeout(AMPLE_TIME);
    let (threads, rounds) = (4, 25);
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                let mut conn = connect();
                for _ in 0..rounds {
                    let outcome: Result<(), NamedLockError> = lock.run_transaction(&mut conn, |conn| {
                        let n = number(conn, &query).unwrap();
                        sql_query(format!("UPDATE {table} SET n = {}", n + 1)).execute(conn)?;
                        Ok(())
                    });
                    outcome.unwrap();
                }
            });
        }
    });
    assert_eq!(number(&mut connect(), &query), Some(threads * rounds));
}

#[test]
fn an_error_rolls_back_and_the_lock_is_free() {
    let ((query, table), name) = (create_counter_table(), unique_name("rollback"));
    let mut conn = connect();
    let outcome: Result<(), NamedLockError> = conn.with_named_lock_transaction(&name, AMPLE_TIME, |conn| {
        sql_query(format!("UPDATE {table} SET n = 1")).execute(conn)?;
        Err(Error::RollbackTransaction.into())
    });
    assert_matches!(outcome, Err(NamedLockError::Database(Error::RollbackTransaction)));
    assert_eq!(number(&mut conn, &query), Some(0));
    assert_free(&name);
}

#[test]
fn a_retry_after_a_rollback_writes_once_but_repeats_effects_outside_the_database() {
    let ((query, table), name) = (create_counter_table(), unique_name("retry"));
    let (mut conn, mut charges) = (connect(), 0);
    for fails in [true, false] {
        let outcome = conn.with_named_lock_transaction(&name, AMPLE_TIME, |conn| {
            charges += 1;
            sql_query(format!("UPDATE {table} SET n = n + 1")).execute(conn)?;
            if fails { Err(Error::RollbackTransaction) } else { Ok(()) }
        });
        assert_eq!(outcome.is_err(), fails, "{outcome:?}");
    }
    assert_eq!((number(&mut conn, &query), charges), (Some(1), 2));
}

#[test]
fn a_row_lock_timeout_is_returned_as_the_closures_error_and_the_lock_is_released() {
    let ((_, table), name) = (create_counter_table(), unique_name("row_lock"));
    let mut elsewhere = connect();
    elsewhere.batch_execute(&format!("BEGIN; UPDATE {table} SET n = 2")).unwrap();
    let pool = pool_of_one();
    let mut conn = pool.get().unwrap();
    conn.batch_execute("SET innodb_lock_wait_timeout = 1").unwrap();
    let outcome: Result<(), NamedLockError> = conn.with_named_lock_transaction(&name, AMPLE_TIME, |conn| {
        sql_query(format!("UPDATE {table} SET n = 1")).execute(conn)?;
        Ok(())
    });
    assert_matches!(outcome, Err(NamedLockError::Database(Error::DatabaseError(..))));
    assert_free(&name);
    drop(conn);
    assert_healthy(&pool, &name);
}

#[test]
fn a_transaction_may_be_opened_and_closed_in_a_plain_section() {
    let ((query, table), name) = (create_counter_table(), unique_name("inside"));
    let mut conn = connect();
    let outcome: Result<(), NamedLockError> = conn.with_named_lock(&name, AMPLE_TIME, |conn| {
        conn.transaction(|conn| {
            sql_query(format!("UPDATE {table} SET n = 1")).execute(conn)?;
            Ok(())
        })
    });
    outcome.unwrap();
    assert_eq!(number(&mut conn, &query), Some(1));
    assert_free(&name);
}

#[test]
fn a_transaction_whose_session_ends_between_commit_and_release_is_lost_but_committed() {
    let ((query, table), name) = (create_counter_table(), unique_name("committed"));
    let mut conn = connect();
    let own_id = id(&mut conn);
    conn.set_instrumentation(move |event: InstrumentationEvent<'_>| {
        if matches!(event, InstrumentationEvent::FinishQuery { query, .. } if query.to_string() == "COMMIT") {
            kill(own_id);
            wait_until("the session to end", || !is_alive(own_id));
        }
    });
    let outcome = conn.with_named_lock_transaction(&name, AMPLE_TIME, |conn| {
        Ok(sql_query(format!("UPDATE {table} SET n = n + 1")).execute(conn)?)
    });
    assert_matches!(outcome, Err(NamedLockError::Lost { .. }));
    assert_eq!(number(&mut connect(), &query), Some(1));
}

#[test]
fn a_transaction_whose_session_ends_before_the_commit_returns_diesels_error() {
    let ((query, table), name) = (create_counter_table(), unique_name("uncommitted"));
    let outcome = connect().with_named_lock_transaction(&name, AMPLE_TIME, |conn| {
        sql_query(format!("UPDATE {table} SET n = n + 1")).execute(conn)?;
        let own_id = id(conn);
        kill(own_id);
        wait_until("the session to end", || !is_alive(own_id));
        Ok(())
    });
    assert_matches!(outcome, Err(NamedLockError::Database(_)));
    assert_eq!(number(&mut connect(), &query), Some(0));
}
