//! Tests how many sessions an async pool has on the server if requests are cancelled while their statements wait for a
//! locked row. Each request has its own named lock, so none of them waits for that.

use diesel::connection::SimpleConnection;
use diesel_async::{SimpleAsyncConnection, pooled_connection::deadpool::Pool};
use diesel_named_lock::nonblocking::pool::NamedLockPool;
use testkit::{
    common::*,
    database::{Database, database},
};
use tokio::{sync::mpsc, task::JoinSet};

use crate::fixture::*;

const POOL_SIZE: usize = 2;
const REQUESTS: usize = 30;
const WAITS_FOR_THE_ROW: &str = "INFO LIKE 'UPDATE stock%'";

type Locks = NamedLockPool<Pool<AsyncDbConnection>, Db>;

/// Returns a pool, and a connection whose open transaction locks the row that [`sell`] updates.
fn stall(database: &Database) -> (Locks, DbConnection) {
    let mut blocker = database.connect();
    blocker.batch_execute("CREATE TABLE stock AS SELECT 0 AS sold; BEGIN; UPDATE stock SET sold = 0").unwrap();
    (NamedLockPool::new(deadpool_of(&database.tcp_url(), POOL_SIZE)), blocker)
}

/// Calls `on_start` with the session's id once the section has begun.
async fn sell(locks: Locks, on_start: impl FnOnce(u64) + Send) {
    let sold = locks.with_named_lock(unique_name("order"), NEVER, async |conn| {
        on_start(testkit::nonblocking::id(conn).await);
        conn.batch_execute("UPDATE stock SET sold = sold + 1").await
    });
    sold.await.unwrap();
}

#[tokio::test]
async fn the_statements_of_cancelled_sections_can_exceed_the_pools_size_plus_16() {
    let (database, mut observer) = (database(), connect());
    let (locks, _blocker) = stall(&database);
    let (started, mut starts) = mpsc::unbounded_channel();
    let mut requests = JoinSet::new();
    let handles: Vec<_> = (0..REQUESTS)
        .map(|index| {
            let started = started.clone();
            requests.spawn(sell(locks.clone(), move |session| started.send((index, session)).unwrap()))
        })
        .collect();
    for _ in 0..=POOL_SIZE + 16 {
        let (index, session) = starts.recv().await.unwrap();
        let condition = format!("ID = {session} AND {WAITS_FOR_THE_ROW}");
        until(PATIENCE, "the statement to wait", || sessions(&mut observer, &database, &condition) == 1).await;
        handles[index].abort();
    }
    assert!(sessions(&mut observer, &database, WAITS_FOR_THE_ROW) as usize > POOL_SIZE + 16);
}

#[tokio::test]
async fn spawned_sections_of_cancelled_requests_use_only_the_pools_sessions() {
    let (database, mut observer) = (database(), connect());
    let (locks, blocker) = stall(&database);
    let (started, mut starts) = mpsc::unbounded_channel();
    let mut requests = JoinSet::new();
    for _ in 0..REQUESTS {
        let started = started.clone();
        requests.spawn(tokio::spawn(sell(locks.clone(), move |session| started.send(session).unwrap())));
    }
    let mut waiting = || sessions(&mut observer, &database, WAITS_FOR_THE_ROW) as usize;
    until(PATIENCE, "the statements to wait", || waiting() == POOL_SIZE).await;
    requests.shutdown().await;
    drop((blocker, started));

    let mut used = std::collections::HashSet::new();
    while let Some(session) = starts.recv().await {
        used.insert(session);
    }
    assert_eq!(used.len(), POOL_SIZE);
    let mut conn = database.connect();
    until(PATIENCE, "all sales", || number(&mut conn, "SELECT sold AS number FROM stock") == Some(REQUESTS as i64))
        .await;
}
