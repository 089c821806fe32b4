//! Tests that a guard's transactions still work after one of them has failed to commit.

use diesel::{connection::SimpleConnection, prelude::*, r2d2::Pool};
use diesel_named_lock::{NamedLock, pool::NamedLockPool};
use testkit::{
    backend::DbConnection,
    clusters::{connect_to, start},
    common::*,
    database::database,
    interrupting::InterruptingProxy,
};

/// Runs three transactions on a `NamedLockGuard`, and three on the guard of a `NamedLockPool`. Each transaction inserts
/// its number. The first transaction also calls `refuse`, which must make that transaction fail. `allow` is called
/// after the failure.
fn assert_only_the_first_fails(
    url: &str,
    observer: &mut DbConnection,
    refuse: impl Fn(&mut DbConnection) -> QueryResult<()>,
    allow: impl Fn(),
) {
    let lock = NamedLock::new(unique_name("refused")).unwrap();
    let work = |conn: &mut DbConnection, call| {
        conn.batch_execute(&format!("INSERT INTO written VALUES ({call})"))?;
        if call == 1 { refuse(conn) } else { Ok(()) }
    };
    let mut check = |transaction: &mut dyn FnMut(i64) -> QueryResult<()>| {
        observer.batch_execute("CREATE TABLE written (n INT PRIMARY KEY) ENGINE = InnoDB").unwrap();
        transaction(1).unwrap_err();
        allow();
        assert_eq!([transaction(2), transaction(3)], [Ok(()), Ok(())]);
        assert_eq!(number(observer, "SELECT CAST(SUM(n) AS SIGNED) AS number FROM written"), Some(2 + 3));
        observer.batch_execute("DROP TABLE written").unwrap();
    };

    let mut guard = lock.acquire(DbConnection::establish(url).unwrap()).unwrap();
    check(&mut |call| guard.transaction(|conn| work(conn, call)));
    guard.release().unwrap();

    let locks = NamedLockPool::new(Pool::builder().max_size(1).build(Manager::new(url)).unwrap());
    let mut guard = locks.acquire(&lock).unwrap();
    check(&mut |call| guard.transaction(|conn| work(conn, call)));
    guard.release().unwrap();
}

/// When a read-only server refuses a `COMMIT`, it also ends the transaction.
#[test]
fn a_commit_that_a_read_only_server_refuses_does_not_affect_the_next_transactions() {
    let server = start(&[]);
    let mut root = connect_to(&server);
    root.batch_execute("CREATE USER writer; GRANT INSERT ON test.* TO writer").unwrap();
    let set_read_only = |value: u8| connect_to(&server).batch_execute(&format!("SET GLOBAL read_only = {value}"));
    let url = server.url().replace("root@", "writer@");
    assert_only_the_first_fails(&url, &mut root, |_| set_read_only(1), || set_read_only(0).unwrap());
}

/// After an interrupted `COMMIT`, the transaction is still open on the server.
#[test]
fn an_interrupted_commit_does_not_affect_the_next_transactions() {
    let database = database();
    let proxy = InterruptingProxy::to(&database.tcp_url());
    // The first interruption hits the `COMMIT`, and any further ones hit the rollback that follows.
    for times in [1, 2, 9] {
        let refuse = |_: &mut DbConnection| {
            proxy.interrupt(times, "");
            Ok(())
        };
        assert_only_the_first_fails(proxy.url(), &mut database.connect(), refuse, || {});
    }
}

/// After a failed `RELEASE SAVEPOINT`, Diesel still counts the savepoint as open. Diesel's next rollback therefore goes
/// only to that savepoint, and doesn't end the transaction.
#[test]
fn an_interrupted_release_of_a_savepoint_does_not_affect_the_next_transactions() {
    let database = database();
    let proxy = InterruptingProxy::to(&database.tcp_url());
    let refuse = |conn: &mut DbConnection| {
        proxy.interrupt(1, "RELEASE SAVEPOINT");
        conn.transaction(|_| Ok(()))
    };
    assert_only_the_first_fails(proxy.url(), &mut database.connect(), refuse, || {});
}
