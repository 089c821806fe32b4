use std::{error::Error, time::Duration};

use diesel::{prelude::*, r2d2::{ConnectionManager, Pool}};
use diesel_named_lock::job::{JobOutcome, SingletonJob};

pub fn tick(pool: &Pool<ConnectionManager<MysqlConnection>>) -> Result<JobOutcome<usize>, Box<dyn Error>> {
    let job = SingletonJob::new("shop:clean-up")?.per_database().once_per(Duration::from_secs(24 * 60 * 60));
    Ok(job.run(&mut pool.get()?, |conn| archive_old_carts(conn))?)
}
