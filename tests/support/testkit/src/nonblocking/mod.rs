//! Async connections, pools and helpers. To observe the server from another session, async tests use the blocking
//! helpers in [`crate::common`].

pub mod polling;

use self::polling::async_driver_url;
use std::{
    future::poll_fn,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    task::Poll,
    time::Duration,
};

use diesel::{QueryResult, QueryableByName, sql_query, sql_types::BigInt};
use diesel_async::{
    AsyncConnection, RunQueryDsl, TransactionManager,
    pooled_connection::{AsyncDieselConnectionManager, bb8, deadpool},
};
use tokio::time::{sleep, timeout};

use crate::{
    backend::{AsyncDbConnection, Db},
    common::{PATIENCE, server, unique_name},
};

pub type Manager = AsyncDieselConnectionManager<AsyncDbConnection>;

/// A duration for a sleep or a timeout that should not run out, for example because the test drops the future first.
pub const LONG: Duration = Duration::from_mins(1);

pub async fn connect() -> AsyncDbConnection {
    AsyncDbConnection::establish(&async_driver_url(server().tcp_url()))
        .await
        .expect("an async connection to the test server")
}

/// Returns a bb8 pool of at most `size` connections to the shared server.
pub async fn bb8_of(size: u32) -> bb8::Pool<AsyncDbConnection> {
    let builder = bb8::Pool::builder().max_size(size).connection_timeout(PATIENCE);
    builder.build(Manager::new(async_driver_url(server().tcp_url()))).await.expect("a pool of bb8")
}

pub fn deadpool_of(size: usize) -> deadpool::Pool<AsyncDbConnection> {
    deadpool::Pool::builder(Manager::new(async_driver_url(server().tcp_url())))
        .max_size(size)
        .build()
        .expect("a pool of deadpool")
}

#[derive(QueryableByName)]
pub struct Number {
    #[diesel(sql_type = BigInt)]
    number: i64,
}

/// Runs a query of the form `SELECT … AS number`, and returns its single value.
pub async fn number<C: AsyncConnection<Backend = Db>>(conn: &mut C, query: &str) -> i64 {
    sql_query(query).get_result::<Number>(conn).await.unwrap_or_else(|error| panic!("{query}: {error}")).number
}

/// Returns the session's `CONNECTION_ID()`.
pub async fn id<C: AsyncConnection<Backend = Db>>(conn: &mut C) -> u64 {
    number(conn, "SELECT CONNECTION_ID() AS number").await as u64
}

/// Polls `future` until `condition` is true, and then drops the future. Panics if the future completes first, or after
/// [`PATIENCE`]. `what` describes the condition in the panic message.
pub async fn drop_when<F: Future>(future: F, what: &str, condition: impl Fn() -> bool) {
    let met = async {
        while !condition() {
            sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::select! {
        _ = future => panic!("it ended before {what}"),
        met = timeout(PATIENCE, met) => met.unwrap_or_else(|_| panic!("waited {PATIENCE:?} in vain for {what}")),
    }
}

/// Runs `future`, and returns whether it has panicked. The panic is caught.
pub async fn panics(future: impl Future) -> bool {
    let mut future = pin!(future);
    poll_fn(|cx| match catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(cx))) {
        Ok(poll) => poll.map(|_| false),
        Err(_) => Poll::Ready(true),
    })
    .await
}

/// Begins a transaction, or a savepoint inside one, and leaves it open.
pub async fn begin<C: AsyncConnection<Backend = Db>>(conn: &mut C) -> QueryResult<()> {
    C::TransactionManager::begin_transaction(conn).await
}

/// Creates a table with one integer column `n`, and returns its name. The table is never dropped.
pub async fn table<C: AsyncConnection<Backend = Db>>(conn: &mut C) -> String {
    let table = unique_name("table");
    conn.batch_execute(&format!("CREATE TABLE {table} (n INT) ENGINE=InnoDB")).await.expect("CREATE TABLE");
    table
}

/// Waits until `done` returns `true`, while other tasks keep running. Panics after [`PATIENCE`].
pub async fn until(what: &str, done: impl Fn() -> bool) {
    drop_when(std::future::pending::<()>(), what, done).await;
}

/// For each `name => function(size);`, defines a module `name` with two tests. They call `function` with a bb8 pool and
/// with a deadpool pool of that size.
#[macro_export]
macro_rules! on_either_pool {
    ($($case:ident => $run:ident($size:expr);)*) => {$(
        mod $case {
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn on_bb8() {
                super::$run($crate::nonblocking::bb8_of($size).await).await;
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn on_deadpool() {
                super::$run($crate::nonblocking::deadpool_of($size)).await;
            }
        }
    )*};
}
pub use on_either_pool;
