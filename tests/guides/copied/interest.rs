use std::time::Duration;

use diesel::{
    prelude::*,
    r2d2::{ConnectionManager, PooledConnection},
    sql_query,
};
use diesel_named_lock::job::SingletonJob;

const HOUR: Duration = Duration::from_hours(1);

/// If `pool.get()` or this function fails, log the error and keep calling.
pub fn tick(conn: &mut PooledConnection<ConnectionManager<MysqlConnection>>) -> QueryResult<()> {
    let job = SingletonJob::new("shop:interest")?
        .per_database() // staging on the same server has another lock
        .once_per(24 * HOUR)
        .offset(2 * HOUR) // days begin at 02:00 UTC
        .idle_limit(HOUR); // a vanished host keeps the lock and its rows for this long
    let outcome = job.run_transaction(conn, |conn| sql_query("UPDATE loans SET debt = debt * 1.0001").execute(conn))?;
    println!("{outcome}");
    Ok(())
}
