use std::time::Duration;

use axum::{extract::State, http::StatusCode};
use diesel_async::{AsyncMysqlConnection, pooled_connection::bb8::Pool};
use diesel_named_lock::{NamedLockError, nonblocking::pool::NamedLockPool};

// Created once, with `NamedLockPool::new(pool)`.
type Locks = NamedLockPool<Pool<AsyncMysqlConnection>>;

pub async fn sell(State(locks): State<Locks>) -> StatusCode {
    let sold = locks.with_named_lock_transaction("shop:stock", Duration::from_secs(2), async |conn| {
        sell_if_in_stock(conn).await
    });
    sold.await.unwrap_or_else(|error| {
        log::error!("could not sell: {error}");
        if error.is_transient() { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::INTERNAL_SERVER_ERROR }
    })
}
