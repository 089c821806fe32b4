use std::{sync::mpsc, thread, time::Duration};

use anyhow::Context;
use diesel_named_lock::{
    NamedLockConnection,
    job::{JobOutcome, JobRun, SingletonJob},
};

pub fn run_for_at_most(
    limit: Duration,
    job: &SingletonJob,
    conn: &mut (impl NamedLockConnection + Send),
    work: impl FnOnce(JobRun) -> anyhow::Result<()> + Send + 'static,
) -> anyhow::Result<JobOutcome<()>> {
    job.run_kept_alive(conn, |_, run| {
        let (sender, result) = mpsc::channel();
        thread::spawn(move || sender.send(work(run)));
        result.recv_timeout(limit).context("the work has hung or panicked")?
    })
}
