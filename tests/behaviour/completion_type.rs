//! Tests that the crate's own rollbacks end the transaction and keep the session. The setting `completion_type` can
//! make a bare `ROLLBACK` begin another transaction (`CHAIN`) or end the session (`RELEASE`).

use std::panic::{AssertUnwindSafe, catch_unwind};

use diesel::{connection::SimpleConnection, prelude::*, r2d2::Pool, result::Error};
use diesel_named_lock::{NamedLockExt, pool::CleanSessions};

use testkit::{backend::DbConnection, common::*, interrupting::InterruptingProxy};

use crate::clean_sessions::{rows, table};

const COMPLETION_TYPES: [&str; 3] = ["NO_CHAIN", "CHAIN", "RELEASE"];

fn insert(conn: &mut DbConnection, table: &str) -> QueryResult<()> {
    conn.batch_execute(&format!("INSERT INTO {table} VALUES (1)"))
}

/// Runs `first_use` on the only connection of a pool with `CleanSessions`, and inserts a row in each of five later
/// checkouts. Asserts that all rows are committed, and that the pool still has the same session.
fn assert_later_writes_survive(completion_type: &str, first_use: fn(&mut DbConnection) -> QueryResult<()>) {
    let pool = Pool::builder().max_size(1).build(CleanSessions::new(Manager::new(server().url()))).unwrap();
    let mut conn = pool.get().unwrap();
    let (session, table) = (id(&mut conn), table(&mut conn));
    conn.batch_execute(&format!("SET completion_type = '{completion_type}'")).unwrap();
    first_use(&mut conn).unwrap();
    drop(conn);
    for _ in 0..5 {
        insert(&mut pool.get().unwrap(), &table).unwrap();
    }
    assert_eq!(rows(&mut connect(), &table), Some(5), "{completion_type}");
    assert_eq!(id(&mut pool.get().unwrap()), session, "{completion_type}");
}

#[test]
fn clean_sessions_loses_no_later_write_after_a_raw_begin() {
    for completion_type in COMPLETION_TYPES {
        assert_later_writes_survive(completion_type, |conn| conn.batch_execute("BEGIN"));
    }
}

#[test]
fn clean_sessions_loses_no_later_write_after_a_chained_commit() {
    assert_later_writes_survive("CHAIN", |conn| conn.transaction(|_| Ok(())));
    assert_later_writes_survive("CHAIN", |conn| {
        conn.with_named_lock_transaction(unique_name("chained"), AMPLE_TIME, |_| Ok(()))
    });
}

/// With Diesel alone, the pool discards a connection whose transaction was left open. A section rolls back instead, so
/// the pool reuses that connection.
#[test]
fn no_later_write_is_lost_after_a_diesel_transaction_was_left_open() {
    let first_uses: [fn(&mut DbConnection) -> QueryResult<()>; 3] = [
        |conn| conn.transaction(|_| panic_on_purpose()),
        |conn| conn.with_named_lock_transaction(unique_name("panics"), AMPLE_TIME, |_| panic_on_purpose()),
        |conn| conn.with_named_lock(unique_name("left_open"), AMPLE_TIME, begin),
    ];
    for completion_type in COMPLETION_TYPES {
        for (index, first_use) in first_uses.iter().enumerate() {
            let pool = pool_of_one();
            let mut conn = pool.get().unwrap();
            let table = table(&mut conn);
            conn.batch_execute(&format!("SET completion_type = '{completion_type}'")).unwrap();
            assert!(!matches!(catch_unwind(AssertUnwindSafe(|| first_use(&mut conn))), Ok(Ok(()))));
            drop(conn);
            insert(&mut pool.get().unwrap(), &table).unwrap();
            assert_eq!(rows(&mut connect(), &table), Some(1), "{completion_type}, first use {index}");
        }
    }
}

/// The proxy interrupts Diesel's `ROLLBACK`, and then the crate's first attempt to roll back.
#[test]
fn the_retry_of_an_interrupted_rollback_ends_the_transaction_and_keeps_the_session() {
    type Section = fn(&mut DbConnection, &dyn Fn(&mut DbConnection) -> QueryResult<()>) -> QueryResult<()>;
    let sections: [Section; 3] = [
        |conn, work| conn.with_named_lock_transaction(unique_name("locked"), AMPLE_TIME, work),
        |conn, work| conn.with_named_lock(unique_name("own"), AMPLE_TIME, |conn| conn.transaction(work)),
        |conn, work| {
            conn.with_named_lock(unique_name("open"), AMPLE_TIME, |conn| begin(conn).and_then(|()| work(conn)))
        },
    ];
    let proxy = InterruptingProxy::to(server().tcp_url());
    for completion_type in COMPLETION_TYPES {
        for (index, section) in sections.iter().enumerate() {
            let context = format!("{completion_type}, section {index}");
            let mut conn = DbConnection::establish(proxy.url()).unwrap();
            let table = table(&mut conn);
            conn.batch_execute(&format!("SET completion_type = '{completion_type}'")).unwrap();
            proxy.interrupt(2, "ROLLBACK");
            section(&mut conn, &|conn| insert(conn, &table).and(Err(Error::NotFound))).unwrap_err();
            assert_eq!(proxy.interrupted(), 2, "{context}");
            insert(&mut conn, &table).expect(&context);
            assert_eq!(rows(&mut connect(), &table), Some(1), "{context}");
        }
    }
}
