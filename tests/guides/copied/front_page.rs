use std::time::Duration;

use diesel::{prelude::*, r2d2::{ConnectionManager, PooledConnection}};
use diesel_named_lock::job::{JobOutcome, SingletonJob};

pub fn tick(conn: &mut PooledConnection<ConnectionManager<MysqlConnection>>) -> QueryResult<JobOutcome<usize>> {
    let job = SingletonJob::new("shop:clean-up")?.per_database().once_per(Duration::from_hours(24));
    job.run_transaction(conn, |conn| archive_old_carts(conn))
}
