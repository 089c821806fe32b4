use diesel::QueryResult;
use diesel_async::{AnsiTransactionManager, AsyncMysqlConnection, TransactionManager, pooled_connection::deadpool};
use diesel_named_lock::nonblocking::NamedLock;

pub struct Shop { pub conn: deadpool::Object<AsyncMysqlConnection> }

pub async fn sell(shop: &mut Shop) -> QueryResult<bool> {
    NamedLock::new("shop:sales")?.run_within_local(shop, |shop| &mut shop.conn, async |shop| {
        AnsiTransactionManager::begin_transaction(&mut *shop.conn).await?;
        let sold = sell_if_in_stock(shop).await?;
        AnsiTransactionManager::commit_transaction(&mut *shop.conn).await?;
        Ok(sold)
    }).await
}
