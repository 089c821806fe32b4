use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use diesel_async::{
    AsyncConnection, AsyncMysqlConnection, RunQueryDsl,
    pooled_connection::{AsyncDieselConnectionManager, ManagerConfig, RecyclingMethod},
};

const TEST: &str = "UPDATE stock SET amount = amount WHERE FALSE";

/// `url` must have the parameter `prefer_socket=false`.
pub fn writable(url: &str) -> AsyncDieselConnectionManager<AsyncMysqlConnection> {
    let last_test_failed = Arc::new(AtomicBool::new(false));
    let failed = last_test_failed.clone();
    let mut config = ManagerConfig::<AsyncMysqlConnection>::default();
    config.recycling_method = RecyclingMethod::CustomFunction(Box::new(move |conn| {
        let failed = failed.clone();
        Box::pin(async move {
            let tested = diesel::sql_query(TEST).execute(conn).await;
            failed.store(tested.is_err(), Ordering::Relaxed);
            tested.map(drop)
        })
    }));
    config.custom_setup = Box::new(move |url| {
        // Clear the flag here, because a caller's timeout can cancel the pause, and the next caller must get through.
        let must_pause = last_test_failed.swap(false, Ordering::Relaxed);
        Box::pin(async move {
            if must_pause {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            AsyncMysqlConnection::establish(url).await
        })
    });
    AsyncDieselConnectionManager::new_with_config(url, config)
}
