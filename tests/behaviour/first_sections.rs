//! Tests the first section on a connection whose statement cache already contains a failed statement.
//!
//! The crate's `Instrumentation` hook was not yet installed when that statement failed, so the first section must clear
//! the cache without knowing of the failure.

use std::{assert_matches, time::Duration};

use diesel::{
    connection::{CacheSize, SimpleConnection},
    prelude::*,
    result::{DatabaseErrorKind::UniqueViolation, Error::DatabaseError},
};
use diesel_named_lock::{NamedLock, NamedLockError, NamedLockExt, permits::SharedLock};
use testkit::{backend::DbConnection, common::*, database::database, failing::*, round_trips::cold_round_trips_of};

use crate::failed_statements::{FALLIBLE_METHODS, OTHER_METHODS, lock};

fn connect_and_fail() -> DbConnection {
    let mut conn = connect();
    assert!(failing_query(&mut conn).is_err());
    conn
}

fn run_empty_section(lock: &NamedLock, conn: &mut DbConnection) -> Result<(), NamedLockError> {
    lock.run(conn, |_| Ok(()))
}

#[test]
fn every_method_can_execute_the_failed_statement() {
    assert_no_round_hangs(|progress| {
        for method in FALLIBLE_METHODS.iter().chain(&OTHER_METHODS) {
            progress.report();
            let pool = pool_of_one();
            assert!(failing_query(&mut pool.get().unwrap()).is_err());
            assert_eq!(method(&lock(), &pool, succeeding_query), Ok(1.0));
        }
    });
}

#[test]
fn every_kind_of_lock_can_execute_the_failed_statement() {
    assert_no_round_hangs(|progress| {
        let shared = SharedLock::new(unique_name("shared")).unwrap();
        for lock in [
            lock().timeout(PATIENCE + Duration::from_millis(500)),
            lock().idle_limit(NEVER),
            lock().reentrant(),
            NamedLock::all_of([unique_name("a"), unique_name("b")]).unwrap(),
            shared.shared(),
            shared.exclusive(),
        ] {
            progress.report();
            assert_eq!(lock.run(&mut connect_and_fail(), succeeding_query), Ok(1.0), "{lock:?}");
        }
    });
}

#[test]
fn a_section_after_an_empty_section_can_execute_the_failed_statement() {
    assert_no_hang(|| {
        let mut conn = connect_and_fail();
        run_empty_section(&lock(), &mut conn).unwrap();
        assert_eq!(lock().run(&mut conn, succeeding_query), Ok(1.0));
    });
}

#[test]
fn a_section_after_a_busy_lock_can_execute_the_failed_statement() {
    assert_no_round_hangs(|progress| {
        let name = unique_name("busy");
        let _elsewhere = hold_elsewhere(&name);
        for timeout in [Duration::ZERO, Duration::from_millis(100)] {
            progress.report();
            let mut conn = connect_and_fail();
            let busy = run_empty_section(&NamedLock::new(&name).unwrap().timeout(timeout), &mut conn);
            assert!(busy.unwrap_err().is_timeout());
            assert_eq!(lock().run(&mut conn, succeeding_query), Ok(1.0));
        }
    });
}

#[test]
fn a_section_after_one_that_was_refused_in_a_transaction_can_execute_the_failed_statement() {
    assert_no_round_hangs(|progress| {
        for refused in [lock(), lock().reentrant()] {
            progress.report();
            let mut conn = connect_and_fail();
            assert!(!conn.still_holds(&refused.names()[0]).unwrap());
            let outcome = conn.transaction(|conn| run_empty_section(&refused, conn));
            assert_matches!(outcome, Err(NamedLockError::OpenTransaction { .. }));
            assert_eq!(lock().run(&mut conn, succeeding_query), Ok(1.0));
        }
    });
}

/// Such a section only queries who holds the lock, and `still_holds` has already cached a query with the same SQL.
#[test]
fn a_reentrant_section_under_a_lock_of_raw_sql_can_execute_the_failed_statement() {
    assert_no_hang(|| {
        let (mut conn, name) = (connect_and_fail(), unique_name("raw"));
        assert_eq!(get_lock(&mut conn, &name, 0), Some(1));
        assert!(conn.still_holds(&name).unwrap());
        assert_eq!(NamedLock::new(&name).unwrap().reentrant().run(&mut conn, succeeding_query), Ok(1.0));
    });
}

diesel::table! { orders { id -> Integer, customer -> Integer } }

/// The key on `customer` is not unique, so the query fails only after the server has sent its column definitions.
#[test]
fn a_query_that_ran_into_a_row_lock_timeout_does_not_hang() {
    assert_no_hang(|| {
        let database = database();
        let (mut conn, mut rival) = (database.connect(), database.connect());
        let lock_orders = |conn: &mut DbConnection| {
            orders::table.filter(orders::customer.eq(7)).select(orders::id).for_update().load::<i32>(conn)
        };
        let table = "CREATE TABLE orders (id INT PRIMARY KEY, customer INT, KEY (customer))";
        rival.batch_execute(&format!("{table}; INSERT INTO orders VALUES (1, 7); BEGIN")).unwrap();
        lock_orders(&mut rival).unwrap();
        conn.batch_execute("SET innodb_lock_wait_timeout = 1").unwrap();
        assert!(conn.transaction(lock_orders).unwrap_err().to_string().contains("Lock wait timeout"));
        rival.batch_execute("COMMIT").unwrap();
        assert_eq!(lock().run_transaction(&mut conn, lock_orders), Ok(vec![1]));
    });
}

/// If the failed statement stayed in the cache, libmysqlclient would repeat its error. To test with that library, use
/// `tests/run --bundled`.
#[test]
fn an_earlier_duplicate_key_does_not_fail_an_insert() {
    let database = database();
    let mut conn = database.connect();
    let insert = |conn: &mut _, id| diesel::insert_into(orders::table).values(orders::id.eq(id)).execute(conn);
    conn.batch_execute("CREATE TABLE orders (id INT PRIMARY KEY); INSERT INTO orders VALUES (1)").unwrap();
    assert_matches!(insert(&mut conn, 1), Err(DatabaseError(UniqueViolation, _)));
    assert_eq!(lock().run(&mut conn, |conn| insert(conn, 2)), Ok(1));
}

/// Returns how many statements ten empty sections execute, and how many they prepare.
fn round_trips_of_ten_sections(conn: &mut DbConnection) -> (i64, i64) {
    let lock = lock();
    cold_round_trips_of(conn, |conn| (0..10).for_each(|_| run_empty_section(&lock, conn).unwrap()))
}

/// Adds the cost of MySQL's first test for a raw transaction, which is one batch and one prepared statement.
fn with_first_test((executed, prepared): (i64, i64)) -> (i64, i64) {
    if is_mysql() { (executed + 4, prepared + 1) } else { (executed, prepared) }
}

#[test]
fn an_enabled_cache_stays_enabled_and_clearing_it_executes_no_statement() {
    let mut conn = connect_and_fail();
    assert_eq!(round_trips_of_ten_sections(&mut conn), with_first_test((20, 3)));
    assert_eq!(round_trips_of_ten_sections(&mut conn), (20, 0));
}

#[test]
fn a_disabled_cache_stays_disabled() {
    let mut conn = connect_and_fail();
    conn.set_prepared_statement_cache_size(CacheSize::Disabled);
    assert_eq!(round_trips_of_ten_sections(&mut conn), with_first_test((20, 20)));
}

#[test]
fn a_cache_that_is_disabled_after_the_first_section_stays_disabled() {
    let mut conn = connect();
    run_empty_section(&lock(), &mut conn).unwrap();
    conn.set_prepared_statement_cache_size(CacheSize::Disabled);
    assert_eq!(round_trips_of_ten_sections(&mut conn), (20, 20));
}
