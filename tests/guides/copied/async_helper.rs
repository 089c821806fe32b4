use std::time::Duration;

use diesel::QueryResult;
use diesel_named_lock::nonblocking::{AsyncWork, NamedLockConnection, NamedLockExt};

pub async fn with_stock<C, T, F>(conn: &mut C, work: F) -> QueryResult<T>
where
    C: NamedLockConnection,
    T: Send,
    for<'r> F: AsyncFnOnce(&'r mut C) -> QueryResult<T> + AsyncWork<&'r mut C, QueryResult<T>, Future: Send> + Send,
{
    conn.with_named_lock("shop:stock", Duration::from_secs(5), work).await
}
