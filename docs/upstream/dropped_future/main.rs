//! Shows three ways in which a `diesel-async` connection misbehaves after one of its futures was dropped.

use std::{env, error::Error, future::poll_fn, pin::pin, task::Poll, time::Duration};

use diesel::{QueryResult, QueryableByName, define_sql_function, sql_query, sql_types::Integer};
use diesel_async::{
    AnsiTransactionManager, AsyncConnection, AsyncMysqlConnection, RunQueryDsl, SimpleAsyncConnection,
    TransactionManager,
};
use tokio::time::timeout;

define_sql_function! { fn sleep(seconds: Integer) -> Integer; }
define_sql_function! { fn greatest(one: Integer, other: Integer) -> Integer; }

#[derive(Debug, QueryableByName)]
struct Row {
    #[diesel(sql_type = Integer)]
    #[expect(dead_code, reason = "printed")]
    n: i32,
}

/// Runs a query that sleeps for `seconds` and then returns `number`. `SLEEP` returns 0, so `GREATEST` picks `number`.
async fn ask(conn: &mut AsyncMysqlConnection, number: i32, seconds: i32) -> QueryResult<i32> {
    diesel::select(greatest(sleep(seconds), number)).get_result(conn).await
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let url = env::var("DATABASE_URL")?;
    on_one_connection(&url).await?;
    while_it_is_prepared(&url).await?;
    // Run this case in a separate task, because it panics in a debug build.
    println!("a transaction after a dropped BEGIN: {:?}", tokio::spawn(after_a_dropped_begin(url)).await);
    Ok(())
}

async fn on_one_connection(url: &str) -> Result<(), Box<dyn Error>> {
    let conn = &mut AsyncMysqlConnection::establish(url).await?;
    ask(conn, 0, 0).await?;
    println!("111, dropped after 0.1 s: {:?}", timeout(Duration::from_millis(100), ask(conn, 111, 1)).await);
    for number in [222, 333, 444] {
        println!("{number}: {:?}", ask(conn, number, 0).await);
    }
    Ok(())
}

async fn while_it_is_prepared(url: &str) -> Result<(), Box<dyn Error>> {
    let mut conn = AsyncMysqlConnection::establish(url).await?;
    let mut other = AsyncMysqlConnection::establish(url).await?;
    other.batch_execute("DROP TABLE IF EXISTS dropped_future; CREATE TABLE dropped_future (n INT)").await?;
    other.batch_execute("INSERT INTO dropped_future VALUES (1), (2), (3)").await?;
    poll_once(sql_query("DELETE FROM dropped_future WHERE n = ?").bind::<Integer, _>(1).execute(&mut conn)).await;
    let found =
        sql_query("SELECT n FROM dropped_future WHERE n = ?").bind::<Integer, _>(2).load::<Row>(&mut conn).await;
    println!("DELETE … WHERE n = 1, dropped at once, then SELECT … WHERE n = 2: {found:?}");
    // The `SELECT` has read an earlier response, so the server may still be executing the `DELETE`. Let it finish.
    tokio::time::sleep(Duration::from_millis(100)).await;
    let left: Vec<Row> = sql_query("SELECT n FROM dropped_future").load(&mut other).await?;
    println!("left: {left:?}");
    Ok(other.batch_execute("DROP TABLE dropped_future").await?)
}

/// Polls the future once, and drops it.
async fn poll_once(future: impl Future) {
    let mut future = pin!(future);
    let first = poll_fn(|context| Poll::Ready(future.as_mut().poll(context))).await;
    assert!(first.is_pending(), "the server was faster");
}

async fn after_a_dropped_begin(url: String) -> QueryResult<bool> {
    let mut conn = AsyncMysqlConnection::establish(&url).await.expect("a connection");
    poll_once(AnsiTransactionManager::begin_transaction(&mut conn)).await;
    assert!(AnsiTransactionManager::is_broken_transaction_manager(&mut conn));
    conn.transaction(async |_| Ok::<_, diesel::result::Error>(())).await?;
    Ok(AnsiTransactionManager::is_broken_transaction_manager(&mut conn))
}
