use std::time::Duration;

use diesel::prelude::*;
use diesel_named_lock::{NamedLockExt, job::{JobOutcome, SingletonJob}};

pub fn bill(conn: &mut MysqlConnection, month: &str, wallet: u32) -> QueryResult<JobOutcome<usize>> {
    let job = SingletonJob::new("shop:billing")?.per_database().once_for(format!("{month}:{wallet}")).lock_per_key();
    conn.with_named_lock(format!("shop:wallet:{wallet}"), Duration::from_secs(10), |conn| {
        job.run_transaction(conn, |conn| charge(conn, wallet))
    })
}
