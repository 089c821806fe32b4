//! The application's code, which each of the two processes runs.

use std::{error::Error, io::Write, time::Duration};

use axum::{Router, extract::State, http::StatusCode, routing::post};
use diesel::prelude::*;
use diesel_async::{
    AsyncMysqlConnection, RunQueryDsl,
    pooled_connection::{AsyncDieselConnectionManager, bb8::Pool},
};
use diesel_named_lock::{
    NamedLockError,
    nonblocking::{NamedLockConnection, pool::NamedLockPool},
};
use tokio::{io::AsyncReadExt, net::TcpListener, time::sleep};

use crate::{LOCK, diesel_named_lock_sales as sales, diesel_named_lock_stock as stock};

type Locks = NamedLockPool<Pool<AsyncMysqlConnection>>;

/// Adds `prefer_socket=false` to a URL. Without that parameter, the driver may switch to a Unix socket on this host,
/// and so bypass a proxy or take the lock on another server.
pub fn without_socket_switch(url: &str) -> String {
    format!("{url}{}prefer_socket=false", if url.contains('?') { '&' } else { '?' })
}

pub async fn serve(url: &str) -> Result<(), Box<dyn Error>> {
    let manager = AsyncDieselConnectionManager::<AsyncMysqlConnection>::new(without_socket_switch(url));
    let pool = Pool::builder().max_size(4).build(manager).await?;
    // Fail now if the pool can't connect, for example with a wrong password. A checkout would report only a timeout.
    pool.dedicated_connection().await?;
    let locks = Locks::new(pool);
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    println!("{}", listener.local_addr()?.port());
    std::io::stdout().flush()?;
    let router = Router::new().route("/sell", post(sell)).with_state(locks);
    axum::serve(listener, router).with_graceful_shutdown(end_of_input()).await?;
    Ok(())
}

async fn sell(State(locks): State<Locks>) -> Result<String, StatusCode> {
    let left = locks.with_named_lock_transaction(LOCK, Duration::from_secs(20), async |conn| sell_one(conn).await);
    left.await.map(|left| format!("{left} left\n")).map_err(|error| {
        eprintln!("could not sell: {error}");
        if error.is_transient() { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::INTERNAL_SERVER_ERROR }
    })
}

/// Sells one item, and returns how many are left. Two calls must not run at the same time.
async fn sell_one(conn: &mut impl NamedLockConnection) -> Result<i32, NamedLockError> {
    let amount: i32 = stock::table.select(stock::amount).first(conn).await?;
    // The sleep stands in for a computation. A section that makes a payment would have to run in `tokio::spawn`,
    // because this future is dropped if the client disconnects. See docs/async.md.
    sleep(Duration::from_millis(2)).await;
    let left = amount - 1;
    diesel::update(stock::table).set(stock::amount.eq(left)).execute(conn).await?;
    diesel::insert_into(sales::table).values(sales::left_in_stock.eq(left)).execute(conn).await?;
    Ok(left)
}

/// Waits until the demonstration closes standard input. A real application would wait for a signal instead.
async fn end_of_input() {
    let _ = tokio::io::stdin().read(&mut [0]).await;
}
