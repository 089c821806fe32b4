use std::time::Duration;

use diesel_async::{
    AsyncConnection, AsyncMysqlConnection,
    pooled_connection::{AsyncDieselConnectionManager, ManagerConfig, RecyclingMethod},
};

/// `url` must have the parameter `prefer_socket=false`.
pub fn writable(url: &str) -> AsyncDieselConnectionManager<AsyncMysqlConnection> {
    let mut config = ManagerConfig::default();
    config.recycling_method = RecyclingMethod::CustomQuery("UPDATE stock SET amount = amount WHERE FALSE".into());
    config.custom_setup = Box::new(|url| {
        Box::pin(async move {
            tokio::time::sleep(Duration::from_millis(100)).await;
            AsyncMysqlConnection::establish(url).await
        })
    });
    AsyncDieselConnectionManager::new_with_config(url, config)
}
