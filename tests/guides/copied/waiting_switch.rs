use std::time::Duration;

use diesel_named_lock::{
    NamedLock, NamedLockConnection,
    job::{JobError, JobOutcome, SingletonJob},
};

/// Pass the times that the job has in `wait_for_lock` and `idle_limit`.
pub fn tick_and_wait(
    conn: &mut impl NamedLockConnection,
    job: &SingletonJob,
    wait: Duration,
    idle_limit: Duration,
) -> Result<JobOutcome<()>, JobError> {
    let old_lock = NamedLock::new(job.lock_name())?.timeout(wait).idle_limit(idle_limit);
    old_lock.run(conn, |conn| job.clone().per_database().run(conn, |_| Ok(()))) // Your work.
}
