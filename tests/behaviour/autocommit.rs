//! Tests that a closure which switches autocommit off and then fails does not leave it off for the next user.

use std::panic::{AssertUnwindSafe, catch_unwind};

use diesel::{connection::SimpleConnection, prelude::*, result::Error};
use diesel_named_lock::{NamedLock, job::SingletonJob, permits::Permits, pool::NamedLockPool};
use testkit::{
    backend::DbConnection,
    common::*,
    database::{Database, database},
    hooks::before_each_statement,
    round_trips::{round_trips_of, warm_up},
};

const SWITCHES: [&str; 3] =
    ["SET autocommit = 0; INSERT INTO stock VALUES (0); COMMIT", "CALL switch_off()", "/*!40000 SET autocommit = 0 */"];

fn shop() -> Database {
    let database = database();
    let mut conn = database.connect();
    for sql in [
        "CREATE TABLE stock (amount INT) ENGINE = InnoDB",
        "CREATE PROCEDURE switch_off() SET autocommit = 0",
        include_str!("../../migrations/00000000000002-namedlock_create_named_lock_ledger/up.sql"),
    ] {
        conn.batch_execute(sql).unwrap();
    }
    database
}

fn lock() -> NamedLock {
    NamedLock::new(unique_name("autocommit")).unwrap()
}

#[track_caller]
fn assert_next_write_is_stored(shop: &Database, conn: &mut DbConnection, case: &str) {
    conn.batch_execute("INSERT INTO stock VALUES (1)").unwrap();
    let stored = number(&mut shop.connect(), "SELECT COUNT(*) AS number FROM stock WHERE amount = 1");
    assert_eq!(stored, Some(1), "{case}");
    conn.batch_execute("DELETE FROM stock").unwrap();
}

type Work<'a> = &'a dyn Fn(&mut DbConnection) -> QueryResult<()>;
type Section<'a> = &'a dyn Fn(&mut DbConnection, Work<'_>) -> QueryResult<()>;

#[test]
fn the_next_write_is_stored_after_an_error_or_a_panic() {
    let shop = shop();
    let job = || SingletonJob::new(unique_name("autocommit")).unwrap();
    let several = NamedLock::all_of([unique_name("first"), unique_name("second")]).unwrap();
    let sections: [(&str, Section<'_>); _] = [
        ("run", &|conn, work| lock().run(conn, work)),
        ("run_transaction", &|conn, work| lock().run_transaction(conn, work)),
        ("several", &|conn, work| several.run(conn, work)),
        ("permit", &|conn, work| Permits::new(unique_name("permit"), 2).unwrap().permit().run(conn, work)),
        ("outer", &|conn, work| lock().run(conn, |conn| work(conn).or_else(|error| lock().run(conn, |_| Err(error))))),
        ("job", &|conn, work| job().run(conn, work).map(drop)),
        ("job with a ledger", &|conn, work| job().once_for(1).run(conn, work).map(drop)),
    ];
    for has_own_hook in [false, true] {
        let mut conn = shop.connect();
        if has_own_hook {
            conn.set_instrumentation(before_each_statement(|_| {}));
        }
        for (name, section) in sections {
            for (sql, panics) in SWITCHES.into_iter().flat_map(|sql| [(sql, false), (sql, true)]) {
                let work = |conn: &mut DbConnection| {
                    conn.batch_execute(sql).unwrap();
                    if panics { panic_on_purpose() } else { Err(Error::NotFound) }
                };
                let ended = catch_unwind(AssertUnwindSafe(|| section(&mut conn, &work)));
                assert_eq!(ended.ok(), (!panics).then_some(Err(Error::NotFound)));
                assert_next_write_is_stored(&shop, &mut conn, &format!("{name}, {sql}, {panics}, {has_own_hook}"));
            }
        }
    }
}

/// `section` can't tell whether its closure's value is an error.
#[test]
fn the_next_write_is_stored_after_section_whatever_its_closure_returns() {
    let shop = shop();
    let mut conn = shop.connect();
    for (sql, succeeds) in SWITCHES.into_iter().flat_map(|sql| [(sql, false), (sql, true)]) {
        let work = |conn: &mut DbConnection| conn.batch_execute(sql).and(succeeds.ok_or(Error::NotFound));
        assert_eq!(lock().section(&mut conn, work).unwrap().into_result(), succeeds.ok_or(Error::NotFound));
        assert_next_write_is_stored(&shop, &mut conn, &format!("{sql}, {succeeds}"));
    }
}

#[test]
fn section_costs_no_more_than_run_unless_the_closure_may_have_set_autocommit() {
    let lock = lock();
    for has_own_hook in [false, true] {
        let mut conn = connect();
        if has_own_hook {
            conn.set_instrumentation(before_each_statement(|_| {}));
        }
        let work = |conn: &mut DbConnection| conn.batch_execute("DO 1");
        let mut cost = |section: Section<'_>| round_trips_of(&mut conn, |conn| section(conn, &work).unwrap());
        let run: Section<'_> = &|conn, work| lock.run(conn, work);
        warm_up(|| cost(run));
        assert_eq!(cost(&|conn, work| lock.section(conn, work)?.into_result()), cost(run), "{has_own_hook}");
    }
}

#[test]
fn a_connection_returns_to_its_pool_with_autocommit_from_a_guard_or_a_pooled_section() {
    let shop = shop();
    let pool = shop.pool_of_one();
    let locks = NamedLockPool::new(pool.clone());
    let fail = |conn: &mut DbConnection| conn.batch_execute(SWITCHES[0]).and(Err::<(), _>(Error::NotFound));
    let sections: [(&str, &dyn Fn() -> QueryResult<()>); _] = [
        ("run", &|| locks.run(&lock(), |conn| fail(conn))),
        ("section", &|| locks.section(&lock(), |conn| fail(conn)).unwrap().value),
        ("dropped pooled guard", &|| fail(&mut locks.acquire(&lock()).unwrap())),
        ("dropped guard", &|| fail(&mut lock().acquire(pool.get().unwrap()).unwrap())),
        ("released guard", &|| {
            let mut guard = lock().acquire(pool.get().unwrap()).unwrap();
            let failed = guard.transaction(|conn| fail(conn));
            guard.release().unwrap();
            failed
        }),
    ];
    for (name, section) in sections {
        assert_eq!(section(), Err(Error::NotFound));
        assert_next_write_is_stored(&shop, &mut pool.get().unwrap(), name);
    }
}

#[test]
fn the_next_write_is_stored_after_a_transaction_was_left_open() {
    let shop = shop();
    let mut conn = shop.connect();
    lock().run(&mut conn, |conn| conn.batch_execute(SWITCHES[0]).and_then(|()| begin(conn))).unwrap_err();
    assert_next_write_is_stored(&shop, &mut conn, "left open");
}

#[test]
fn autocommit_stays_off_after_a_successful_run_and_if_it_was_off_before_the_section() {
    let mut conn = connect();
    for result in [Ok(()), Err(Error::NotFound)] {
        let _ = lock().run(&mut conn, |conn| conn.batch_execute("SET autocommit = 0").and(result));
        assert_eq!(number(&mut conn, "SELECT @@autocommit + 0 AS number"), Some(0));
    }
    lock().section(&mut conn, |conn| conn.batch_execute("SET autocommit = 0")).unwrap().into_result().unwrap();
    assert_eq!(number(&mut conn, "SELECT @@autocommit + 0 AS number"), Some(0));
}

#[test]
fn a_failure_costs_no_more_than_a_success_unless_the_closure_may_have_set_autocommit() {
    let (shop, lock) = (shop(), lock());
    let mut conn = shop.connect();
    lock.run(&mut conn, |conn| conn.batch_execute("SET autocommit = 1")).unwrap();
    for sql in ["DELETE FROM stock", "SET @n = 1", "BEGIN; COMMIT", "TRUNCATE stock"] {
        let mut cost = |fails: bool| {
            let work = |conn: &mut DbConnection| conn.batch_execute(sql).and((!fails).ok_or(Error::NotFound));
            round_trips_of(&mut conn, |conn| drop(lock.run(conn, work)))
        };
        warm_up(|| cost(false));
        assert_eq!(cost(true), cost(false), "{sql}");
    }
}
