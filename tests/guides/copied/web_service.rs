use std::time::Duration;

use diesel::{prelude::*, r2d2::ConnectionManager, sql_query, sql_types::BigInt};
use diesel_named_lock::{NamedLockError, pool::NamedLockPool};

// Create `locks` once, with `NamedLockPool::new(pool)`.
pub fn sell(locks: &NamedLockPool<ConnectionManager<MysqlConnection>>, id: i64) -> (u16, &'static str) {
    let sold = locks.with_named_lock_transaction(format!("shop:product:{id}"), Duration::from_secs(5), |conn| {
        sql_query("UPDATE products SET stock = stock - 1 WHERE id = ?").bind::<BigInt, _>(id).execute(conn)?;
        Ok::<_, NamedLockError>(())
    });
    let Err(error) = sold else { return (200, "sold") };
    eprintln!("could not sell: {error}");
    if error.is_transient() { (503, "busy") } else { (500, "failed") }
}
