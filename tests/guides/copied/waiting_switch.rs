use std::time::Duration;

use diesel::{
    prelude::*,
    r2d2::{ConnectionManager, PooledConnection},
};
use diesel_named_lock::{
    NamedLock,
    job::{JobError, JobOutcome, SingletonJob},
};

/// Pass the times that the job has in `wait_for_lock` and `idle_limit`.
pub fn tick_and_wait(
    conn: &mut PooledConnection<ConnectionManager<MysqlConnection>>,
    job: &SingletonJob,
    wait: Duration,
    idle_limit: Duration,
    work: impl FnOnce(&mut MysqlConnection) -> QueryResult<()>,
) -> Result<JobOutcome<()>, JobError> {
    let old_lock = NamedLock::new(job.lock_name())?.timeout(wait).idle_limit(idle_limit);
    old_lock.run(conn, |conn| job.clone().per_database().run(conn, |conn| Ok(work(conn)?)))
}
