use std::time::Duration;

use diesel::prelude::*;
use diesel_async::{AsyncMysqlConnection, RunQueryDsl, pooled_connection::bb8::Pool};
use diesel_named_lock::nonblocking::pool::NamedLockPool;

diesel::table! { orders { id -> Integer, paid -> Bool } }

/// `charge` is the call to the payment provider.
pub async fn pay(
    locks: NamedLockPool<Pool<AsyncMysqlConnection>>,
    id: i32,
    charge: impl Future<Output = anyhow::Result<()>> + Send + 'static,
) -> anyhow::Result<()> {
    let task = tokio::spawn(async move {
        let paid = locks.with_named_lock(format!("shop:order:{id}"), Duration::from_secs(30), async |conn| {
            let order = orders::table.find(id);
            if !order.select(orders::paid).first::<bool>(conn).await? {
                charge.await?;
                diesel::update(order).set(orders::paid.eq(true)).execute(conn).await?;
            }
            anyhow::Ok(())
        });
        // The caller may be gone, so the task logs the error.
        paid.await.inspect_err(|error| log::error!("order {id}: {error:#}"))
    });
    task.await?
}
