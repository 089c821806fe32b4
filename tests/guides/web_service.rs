//! Tests the README's example for a web service, with r2d2's default settings.

use std::thread;

use diesel::{connection::SimpleConnection, r2d2::Pool};
use diesel_named_lock::pool::NamedLockPool;
use testkit::{
    common::*,
    database::{Database, database},
};

use crate::copied::web_service::sell;

/// Creates a database with the products `id` and `id + 1`, each with a stock of 100. Each test needs its own ids,
/// because the lock names are shared by all databases.
fn shop(id: i64) -> (Database, NamedLockPool<Manager>) {
    let database = database();
    let tables = format!(
        "CREATE TABLE products (id BIGINT PRIMARY KEY, stock INT UNSIGNED);
         INSERT INTO products VALUES ({id}, 100), ({id} + 1, 100)"
    );
    database.connect().batch_execute(&tables).unwrap();
    let locks = NamedLockPool::new(Pool::new(Manager::new(&database.url)).unwrap());
    (database, locks)
}

fn stock(database: &Database, id: i64) -> Option<i64> {
    number(&mut database.connect(), &format!("SELECT CAST(stock AS SIGNED) AS number FROM products WHERE id = {id}"))
}

#[test]
fn thirty_requests_for_a_held_lock_are_busy_and_leave_the_pool_to_other_requests() {
    let (database, locks) = shop(10);
    let _elsewhere = hold_elsewhere("shop:product:10");
    thread::scope(|scope| {
        let requests: Vec<_> = (0..30).map(|_| scope.spawn(|| sell(&locks, 10))).collect();
        wait_until("the requests to time out", || {
            let state = locks.pool().state();
            // One request waits on the server. A second connection may be in use while the next request takes its turn.
            assert!(state.connections - state.idle_connections <= 2, "{state:?}");
            requests.iter().all(|request| request.is_finished())
        });
        assert!(requests.into_iter().all(|request| request.join().unwrap() == (503, "busy")));
    });
    assert_eq!(sell(&locks, 11), (200, "sold"));
    assert_eq!([10, 11].map(|id| stock(&database, id)), [Some(100), Some(99)]);
}

#[test]
fn a_failed_query_gets_a_fixed_answer_and_the_next_request_works_even_with_the_longest_id() {
    let (database, locks) = shop(i64::MIN);
    let set_stock = |stock| database.connect().batch_execute(&format!("UPDATE products SET stock = {stock}")).unwrap();
    set_stock(0);
    assert_eq!(sell(&locks, i64::MIN), (500, "failed"));
    set_stock(1);
    assert_eq!(sell(&locks, i64::MIN), (200, "sold"));
    assert_eq!(stock(&database, i64::MIN), Some(0));
}
