//! Tests how many sessions an async pool has on the server if requests are cancelled while their statements wait for a
//! locked row. Each request has its own named lock, so none of them waits for that.

use diesel::connection::SimpleConnection;
use diesel_async::SimpleAsyncConnection;
use diesel_named_lock::nonblocking::pool::{ConnectionPool, NamedLockPool};
use testkit::{
    common::*,
    database::{Database, database},
};
use tokio::{sync::mpsc, task::JoinSet};

use crate::fixture::*;

const POOL_SIZE: usize = 2;
const REQUESTS: usize = 30;
const WAITS_FOR_THE_ROW: &str = "INFO LIKE 'UPDATE stock%'";

/// Calls `on_start` with the session's id once the section has begun.
async fn sell<P: ConnectionPool<Db>>(locks: NamedLockPool<P, Db>, on_start: impl FnOnce(u64) + Send) {
    let sold = locks.with_named_lock(unique_name("order"), NEVER, async |conn| {
        on_start(testkit::nonblocking::id(conn).await);
        conn.batch_execute("UPDATE stock SET sold = sold + 1").await
    });
    sold.await.unwrap();
}

/// Starts all requests at once, so that they queue for connections ahead of any `KILL`. Cancels each request when its
/// statement has stalled.
async fn cancel_stalled_requests<P: ConnectionPool<Db>>(pool: P, database: &Database) {
    let (locks, mut blocker, mut observer) = (NamedLockPool::new(pool), database.connect(), connect());
    blocker.batch_execute("CREATE TABLE stock AS SELECT 0 AS sold; BEGIN; UPDATE stock SET sold = 0").unwrap();
    let (started, mut starts) = mpsc::unbounded_channel();
    let mut requests = JoinSet::new();
    let handles: Vec<_> = (0..REQUESTS)
        .map(|index| {
            let started = started.clone();
            requests.spawn(sell(locks.clone(), move |session| started.send((index, session)).unwrap()))
        })
        .collect();
    for _ in 0..REQUESTS {
        let (index, session) = starts.recv().await.unwrap();
        let condition = format!("ID = {session} AND {WAITS_FOR_THE_ROW}");
        until(PATIENCE, "the statement to wait", || sessions(&mut observer, database, &condition) == 1).await;
        let stalled = sessions(&mut observer, database, WAITS_FOR_THE_ROW) as usize;
        assert!(stalled <= 2 * POOL_SIZE, "{stalled} statements are stalled");
        handles[index].abort();
    }
    until(PATIENCE, "the statements to end", || sessions(&mut observer, database, WAITS_FOR_THE_ROW) == 0).await;
    drop(blocker);
    sell(locks, drop).await;
    assert_eq!(number(&mut database.connect(), "SELECT sold AS number FROM stock"), Some(1));
}

#[tokio::test]
async fn cancelled_sections_of_bb8_do_not_fill_a_stalled_server() {
    let database = database();
    cancel_stalled_requests(bb8_of(&database.tcp_url(), POOL_SIZE as u32), &database).await;
}

#[tokio::test]
async fn cancelled_sections_of_deadpool_do_not_fill_a_stalled_server() {
    let database = database();
    cancel_stalled_requests(deadpool_of(&database.tcp_url(), POOL_SIZE), &database).await;
}
