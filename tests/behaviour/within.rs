//! Tests `run_within` with a pool whose connection type is an enum that wraps the real connection. The closure receives
//! the whole enum.

use std::{
    assert_matches, mem,
    panic::{AssertUnwindSafe, catch_unwind},
};

use diesel::{
    connection::SimpleConnection,
    prelude::*,
    r2d2::{ConnectionManager, Pool},
};
use diesel_named_lock::{NamedLock, NamedLockError};
use testkit::{backend::DbConnection, common::*, database::database};

#[derive(diesel::MultiConnection)]
enum Multi {
    Server(DbConnection),
}

fn inner_connection(Multi::Server(conn): &mut Multi) -> &mut DbConnection {
    conn
}

fn pool(url: &str) -> Pool<ConnectionManager<Multi>> {
    Pool::builder().max_size(1).build(ConnectionManager::new(url)).unwrap()
}

fn lock() -> (NamedLock, String) {
    let name = unique_name("within");
    (NamedLock::new(&name).unwrap(), name)
}

#[test]
fn the_inner_connection_holds_the_lock_until_the_closure_returns() {
    let ((lock, name), mut db) = (lock(), pool(server().url()).get().unwrap());
    let seen = lock.run_within(&mut *db, inner_connection, |db| db.transaction(|_| QueryResult::Ok(holder(&name))));
    assert_eq!(seen, Ok(Some(id(inner_connection(&mut db)))));
    assert_free(&name);
}

#[test]
fn a_timeout_names_the_holder() {
    let (lock, name) = lock();
    let elsewhere = hold_elsewhere(&name);
    match lock.no_wait().run_within(&mut Multi::Server(connect()), inner_connection, |_| Ok(())) {
        Err(NamedLockError::Timeout { holder: Some(holder), .. }) => assert_eq!(holder.connection_id, elsewhere.id),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_transaction_left_open_through_the_enum_is_rolled_back_also_after_a_panic() {
    let ((lock, name), database) = (lock(), database());
    let mut db = pool(&database.url).get().unwrap();
    db.batch_execute("CREATE TABLE sales (n INT)").unwrap();
    for panics in [false, true] {
        let work = |db: &mut Multi| {
            begin(db)?;
            db.batch_execute("INSERT INTO sales VALUES (1)")?;
            if panics { panic_on_purpose() } else { Ok(()) }
        };
        match catch_unwind(AssertUnwindSafe(|| lock.run_within(&mut *db, inner_connection, work))) {
            Ok(outcome) => assert_matches!(outcome, Err(NamedLockError::TransactionLeftOpen { .. })),
            Err(_) => assert!(panics),
        }
        assert_free(&name);
        assert_eq!(number(inner_connection(&mut db), "SELECT COUNT(*) AS number FROM sales"), Some(0));
    }
}

#[test]
fn a_transaction_begun_through_the_enum_refuses_a_new_lock() {
    let refused = Multi::Server(connect()).transaction(|db| lock().0.run_within(db, inner_connection, |_| Ok(())));
    assert_matches!(refused, Err(NamedLockError::OpenTransaction { .. }));
}

#[test]
fn a_session_that_was_swapped_out_is_killed() {
    let ((lock, name), mut spare) = (lock(), Multi::Server(connect()));
    let outcome = lock.run_within(&mut Multi::Server(connect()), inner_connection, |db| {
        mem::swap(db, &mut spare);
        Ok(())
    });
    assert_matches!(outcome, Err(NamedLockError::ConnectionSwapped { ended: true, .. }));
    assert_free(&name);
}

#[test]
fn an_accessor_that_no_longer_finds_the_connection_panics_without_aborting() {
    let (lock, name) = lock();
    let work = |slot: &mut Option<_>| QueryResult::Ok(slot.take().is_some());
    catch_unwind(|| lock.run_within(&mut Some(connect()), |slot| slot.as_mut().unwrap(), work)).unwrap_err();
    assert_free_soon(&name);
}
