//! Times one request of an async service, which checks out a connection, acquires a lock, runs one query and releases
//! the lock. Each round trip takes 1 ms.

use std::time::Instant;

use diesel::{IntoSql, QueryResult, select, sql_types::Integer};
use diesel_async::{
    AsyncMysqlConnection, RunQueryDsl,
    pooled_connection::{AsyncDieselConnectionManager, bb8::Pool},
};
use diesel_named_lock::nonblocking::{NamedLockExt, pool::NamedLockPool};
use distributed_lock_core::prelude::*;
use distributed_lock_mysql::MySqlLockProvider;
use futures_util::future::join_all;
use sqlx::mysql::MySqlPoolOptions;
use test_server::{Product, Server};
use tokio::runtime;

use crate::{
    figure::{Figure, compare},
    slow_network::start_proxy,
    threads::LOCK_TIMEOUT,
};

const NAME: &str = "bench:service";
const ROUNDS: usize = 11;
const REQUESTS: u32 = 64;
const ROWS: [&str; 3] = ["distributed-lock-mysql 0.2", "`with_named_lock`", "`NamedLockPool`"];

/// Each entry holds a table's title, its number of tasks, and whether its pools test connections at checkout.
const TABLES: [(&str, u32, bool); 4] = [
    ("A request: one task, default pools", 1, true),
    ("A request: 8 tasks on one lock, default pools", 8, true),
    ("A request: one task, no checkout tests", 1, false),
    ("A request: 8 tasks on one lock, no checkout tests", 8, false),
];

pub fn measure() -> Vec<Figure> {
    let server = Server::start(Product::wanted()).expect("a private server");
    let url = start_proxy(&server);
    let runtime = runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let (mut times, mut connections) = (Vec::new(), Vec::new());
    for (table, tasks, tests_checkouts) in TABLES {
        let (rounds, opened) = runtime.block_on(serve(&url, tasks, tests_checkouts));
        times.extend(compare(table, &server, ROWS.into_iter().zip(0..), &rounds, "µs"));
        for (row, count) in ROWS.into_iter().zip(opened).filter(|_| tests_checkouts) {
            let row = format!("{row}, {tasks} at a time");
            connections.push(Figure::new(
                "Connections that the default pools opened",
                &server,
                row,
                &[count.into()],
                "",
            ));
        }
    }
    times.into_iter().chain(connections).collect()
}

/// Returns the times of each round, and the number of connections that each contender opened. Both are in the order of
/// [`ROWS`].
async fn serve(url: &str, tasks: u32, tests_checkouts: bool) -> (Vec<Vec<f64>>, [u32; 3]) {
    let [peer_query_pool, plain, queued] = [(); 3].map(|()| {
        // Without `prefer_socket=false`, the driver would switch to the Unix socket and bypass the simulated latency.
        let manager = AsyncDieselConnectionManager::new(format!("{url}?prefer_socket=false"));
        Pool::<AsyncMysqlConnection>::builder().test_on_check_out(tests_checkouts).build_unchecked(manager)
    });
    let locks = NamedLockPool::new(queued.clone());
    let options = MySqlPoolOptions::new().test_before_acquire(tests_checkouts);
    let peer_lock_pool = options.connect(&format!("{url}?ssl-mode=disabled")).await.expect("a pool");
    let lock =
        MySqlLockProvider::builder().pool(peer_lock_pool.clone()).build().await.expect("a provider").create_lock(NAME);

    let by_peer = async || {
        let held = lock.acquire(Some(LOCK_TIMEOUT)).await.expect("the lock");
        let result = query(&mut peer_query_pool.get().await.expect("a connection")).await;
        held.release().await.expect("the release");
        result
    };
    let by_checkout = async || {
        plain
            .get()
            .await
            .expect("a connection")
            .with_named_lock(NAME, LOCK_TIMEOUT, async |conn| query(conn).await)
            .await
    };
    let by_queue = async || locks.with_named_lock(NAME, LOCK_TIMEOUT, async |conn| query(conn).await).await;
    let mut rounds = Vec::new();
    for _ in 0..=ROUNDS {
        rounds.push(vec![time(tasks, &by_peer).await, time(tasks, &by_checkout).await, time(tasks, &by_queue).await]);
    }
    // Discard the first round, because it opens the connections.
    rounds.remove(0);
    (
        rounds,
        [
            peer_lock_pool.size() + peer_query_pool.state().connections,
            plain.state().connections,
            queued.state().connections,
        ],
    )
}

async fn query(conn: &mut AsyncMysqlConnection) -> QueryResult<i32> {
    select(1.into_sql::<Integer>()).get_result(conn).await
}

/// Runs one round of requests, and returns the elapsed microseconds divided by the number of requests.
async fn time(tasks: u32, request: &impl AsyncFn() -> QueryResult<i32>) -> f64 {
    let task = async |_| {
        for _ in 0..REQUESTS / tasks {
            assert_eq!(request().await, Ok(1));
        }
    };
    let start = Instant::now();
    join_all((0..tasks).map(task)).await;
    start.elapsed().as_secs_f64() * 1e6 / f64::from(REQUESTS)
}
