//! The recipes do what their guides say.

use std::{
    sync::atomic::{AtomicU32, Ordering},
    thread,
    time::Duration,
};

use diesel::{connection::SimpleConnection, r2d2::Pool};
use diesel_named_lock::{NamedLock, NamedLockError, NamedLockExt, pool::NamedLockPool};
use testkit::{database::database, world::*};

use crate::{name_from_read::pay, retry::run_with_retry};

#[test]
fn the_recipes_are_those_of_the_guides() {
    assert!(include_str!("../../docs/timeouts.md").contains(include_str!("retry.rs")));
    assert!(include_str!("../../docs/transactions.md").contains(include_str!("name_from_read.rs")));
}

#[test]
fn a_failed_wait_is_retried_but_not_a_closure_whose_nested_section_timed_out() {
    let (outer, inner, runs) = (fresh("outer"), fresh("inner"), AtomicU32::new(0));
    let (outer_holder, _inner_holder) = (hold_elsewhere(&outer), hold_elsewhere(&inner));
    let (locks, lock) = (NamedLockPool::new(pool_of_one()), NamedLock::new(&outer).unwrap().timeout(PATIENCE));
    let waiter = id(&mut locks.pool().get().unwrap());
    let interrupter = thread::spawn(move || {
        wait_until_waiting(waiter);
        kill_query(waiter);
        drop(outer_holder);
    });
    let outcome = run_with_retry(&locks, &lock, |conn| {
        runs.fetch_add(1, Ordering::Relaxed);
        conn.with_named_lock(&inner, Duration::ZERO, |_| Ok(()))
    });
    interrupter.join().unwrap();
    assert!(matches!(outcome, Err(NamedLockError::Timeout { name, .. }) if name == *inner));
    assert_eq!(runs.into_inner(), 1);
}

#[test]
fn an_order_that_moves_during_the_wait_is_paid_under_the_lock_of_its_new_customer() {
    let database = database();
    let (mut payer, mut other) = (database.connect(), database.connect());
    other.batch_execute("CREATE TABLE orders AS SELECT 7 AS id, 1 AS customer, FALSE AS paid").unwrap();
    let (mut first, second, session) = (hold_elsewhere("customer:1"), hold_elsewhere("customer:2"), id(&mut payer));
    let paying = thread::spawn(move || pay(&mut payer, 7));
    wait_until_waiting(session);
    other.batch_execute("UPDATE orders SET customer = 2").unwrap();
    release_lock(&mut first.conn, "customer:1");
    assert_eq!(get_lock(&mut first.conn, "customer:1", 60), Some(1));
    wait_until_waiting(session);
    assert_eq!(number(&mut other, "SELECT paid AS number FROM orders"), Some(0));
    drop(second);
    paying.join().unwrap().unwrap();
    assert_eq!(number(&mut other, "SELECT paid AS number FROM orders"), Some(1));
}

#[test]
fn without_checkout_tests_a_lock_pool_replaces_closed_connections_and_a_plain_section_is_broken() {
    let pool = Pool::builder().max_size(1).test_on_check_out(false).build(Manager::new(server().url())).unwrap();
    let close_idle_connection = || {
        let session = id(&mut pool.get().unwrap());
        kill(session);
        wait_until("the session to end", || !is_alive(session));
    };
    let lock = NamedLock::new(fresh("untested")).unwrap().timeout(SOON);
    close_idle_connection();
    assert!(matches!(lock.section(&mut pool.get().unwrap(), |_| ()), Err(NamedLockError::Broken { .. })));
    close_idle_connection();
    NamedLockPool::new(pool).run(&lock, |_| Ok::<_, NamedLockError>(())).unwrap();
}
