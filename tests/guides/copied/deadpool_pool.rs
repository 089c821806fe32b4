use std::time::Duration;

use diesel_async::{
    AsyncMysqlConnection,
    pooled_connection::{
        AsyncDieselConnectionManager,
        deadpool::{BuildError, Hook, HookError, Pool},
    },
};

pub fn pool(url: &str, max_age: Duration) -> Result<Pool<AsyncMysqlConnection>, BuildError> {
    Pool::builder(AsyncDieselConnectionManager::new(url))
        .runtime(deadpool::Runtime::Tokio1)
        .wait_timeout(Some(Duration::from_secs(30)))
        .create_timeout(Some(Duration::from_mins(2)))
        .recycle_timeout(Some(Duration::from_secs(10)))
        .pre_recycle(Hook::sync_fn(move |_, metrics| {
            if metrics.age() < max_age { Ok(()) } else { Err(HookError::message("the connection is too old")) }
        }))
        .build()
}
