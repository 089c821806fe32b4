use std::time::Duration;

use diesel_named_lock::{
    NamedLock, NamedLockConnection, NamedLockError, Watch,
    job::{JobOutcome, SingletonJob},
};

const MINUTE: Duration = Duration::from_secs(60);

/// Call it with an hourly job `backup:incremental`, and with a daily job `backup:full`.
pub fn back_up(
    job: &SingletonJob,
    conn: &mut (impl NamedLockConnection + Send),
    work: impl FnOnce(&Watch) -> anyhow::Result<()>,
) -> anyhow::Result<JobOutcome<()>> {
    let lock = NamedLock::new("backup")?.timeout(MINUTE).idle_limit(MINUTE);
    match lock.section(conn, |conn| job.run_kept_alive(conn, |watch, _| work(watch))) {
        // A backup is still running, so leave this job to a later call.
        Err(NamedLockError::Timeout { holder, .. }) => Ok(JobOutcome::Busy(holder.map(|holder| *holder))),
        section => section?.into_result(),
    }
}
