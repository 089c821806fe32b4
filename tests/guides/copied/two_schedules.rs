use std::time::Duration;

use diesel_named_lock::{
    NamedLock, NamedLockConnection, NamedLockError,
    job::{JobOutcome, SingletonJob},
};

const MINUTE: Duration = Duration::from_secs(60);

/// Call it with an hourly job `backup:incremental`, and with a daily job `backup:full`.
pub fn back_up(
    job: &SingletonJob,
    conn: &mut (impl NamedLockConnection + Send),
    work: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<JobOutcome<()>> {
    let lock = NamedLock::new("backup")?.timeout(MINUTE).idle_limit(MINUTE);
    match lock.run(conn, |conn| Ok(job.run_kept_alive(conn, |_, _| work()))) {
        // A backup is still running, so leave this job to a later call.
        Err(NamedLockError::Timeout { holder, .. }) => Ok(JobOutcome::Busy(holder.map(|holder| *holder))),
        outcome => outcome?,
    }
}
