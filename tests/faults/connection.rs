//! Scenarios in which the closure misuses its connection.

use std::mem;

use diesel::{connection::SimpleConnection, prelude::*, sql_query};

use crate::{
    fixture::{Checkout, Fixture},
    scenario::{Outcome::*, PoolConnection::*, Scenario, scenario},
    sql::{id, number, release_lock},
};

pub fn scenarios() -> Vec<Scenario> {
    vec![
        // If the closure replaces its connection, the section ends the original session, and returns only once the
        // lock is free.
        scenario("connection_swapped", connection_swapped, &[ConnectionSwapped]).pool(&[Replaced]),
        scenario("connection_forgotten", connection_forgotten, &[ConnectionSwapped]).pool(&[Replaced]),
        scenario("connection_replaced", connection_replaced, &[ConnectionSwapped]).pool(&[Replaced]),
        // The closure releases the lock, and another session acquires it. The section must report the loss, but keep
        // its healthy connection and leave the other session's lock alone.
        scenario("lock_released_by_hand", lock_released_by_hand, &[Lost]).since("the thief's release").pool(&[Kept]),
        scenario("raw_begin_left_open", raw_begin_left_open, &[TransactionLeftOpen]).pool(&[Kept]),
        scenario("transaction_left_open", transaction_left_open, &[TransactionLeftOpen]).pool(&[Kept]),
    ]
}

fn with_another_connection(
    fixture: &Fixture,
    replace: impl FnOnce(&mut Checkout),
    inspect: impl FnOnce(&mut Checkout),
) {
    let pool = fixture.pool();
    let (mut conn, session_id) = fixture.checkout(&pool);
    fixture.section(&fixture.lock(), &mut conn, |conn| {
        replace(conn);
        Result::Ok(())
    });
    fixture.measure_free_from_now();
    inspect(&mut conn);
    fixture.until_gone(session_id);
    drop(conn);
    fixture.check_pool(&pool);
}

fn connection_swapped(fixture: &Fixture) {
    let mut other = fixture.connect();
    let other_id = id(&mut other);
    with_another_connection(
        fixture,
        |conn| mem::swap(&mut **conn, &mut other),
        |conn| {
            fixture.check(id(conn) == other_id, "the session that was swapped in was harmed");
        },
    );
}

fn connection_forgotten(fixture: &Fixture) {
    with_another_connection(fixture, |conn| mem::forget(mem::replace(&mut **conn, fixture.connect())), |_| ());
}

fn connection_replaced(fixture: &Fixture) {
    with_another_connection(fixture, |conn| **conn = fixture.connect(), |_| ());
}

fn lock_released_by_hand(fixture: &Fixture) {
    let pool = fixture.pool();
    let (mut conn, _) = fixture.checkout(&pool);
    let mut other_holder = None;
    fixture.section(&fixture.lock(), &mut conn, |conn| {
        assert!(release_lock(conn, &fixture.name)?);
        other_holder = Some(fixture.rival());
        Result::Ok(())
    });
    fixture.release_and_measure(other_holder.expect("the work has run"));
    drop(conn);
    fixture.check_pool(&pool);
}

fn raw_begin_left_open(fixture: &Fixture) {
    let pool = fixture.pool();
    let (mut conn, _) = fixture.checkout(&pool);
    let table = fixture.table();
    fixture.section(&fixture.lock(), &mut conn, |conn| {
        conn.batch_execute("BEGIN")?;
        sql_query(format!("UPDATE {table} SET a = 7")).execute(conn)?;
        Result::Ok(())
    });
    fixture.check(fixture.value_in(&table) == Some(0), "the raw transaction was committed");
    let query = format!("SELECT a AS number FROM {table}");
    fixture.check(number(&mut conn, &query) == Some(0), "the raw transaction is still open");
    fixture.check_lock_and_pool(conn, &pool);
}

fn transaction_left_open(fixture: &Fixture) {
    use diesel::connection::{AnsiTransactionManager, TransactionManager};

    let pool = fixture.pool();
    let (mut conn, _) = fixture.checkout(&pool);
    let table = fixture.table();
    fixture.section(&fixture.lock(), &mut conn, |conn| {
        AnsiTransactionManager::begin_transaction(&mut **conn)?;
        sql_query(format!("UPDATE {table} SET a = 7")).execute(conn)?;
        Result::Ok(())
    });
    let query = format!("SELECT a AS number FROM {table}");
    fixture.check(number(&mut conn, &query) == Some(0), "the transaction was not rolled back");
    fixture.check_lock_and_pool(conn, &pool);
}
