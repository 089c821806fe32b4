//! Reads the last run of one job, or of all, and finds out whether it is still running.

use super::{
    error::{JobError, LedgerError},
    ledger,
    outcome::{JobState, JobStatus, LedgerEntry},
    row::{Row, find},
    singleton::SingletonJob,
    sql,
};
use crate::{
    driver::{
        Driver,
        retry::{RetryOn, retry},
    },
    section::ask::who_holds,
};

impl SingletonJob {
    pub(super) async fn last_run<D: Driver<C>, C>(&self, conn: &mut C) -> Result<Option<JobStatus>, JobError> {
        self.check_values()?;
        let mut seen = None;
        loop {
            let rows = ledger::read::<D, C>(conn, self.rows()).await.map_err(|failed| self.unreadable(failed))?;
            let Some(row) = find(&rows, self.key.is_some()) else { return Ok(None) };
            // Only the last run of a job can hold the job's lock. An older one may have had the same connection id.
            let is_last = rows.iter().all(|other| other.started == row.started);
            let holder = match row.key_lock().or_else(|| is_last.then(|| self.name().clone())) {
                Some(lock) if !row.has_ended() => {
                    who_holds::<D, C>(conn, &lock).await.map_err(|error| self.unusable(error))?.holder
                }
                _ => None,
            };
            let status = row.status(holder == Some(row.connection_id.into()));
            // The lock was looked at after the row was read: the run may have ended in between.
            if status.state != JobState::Abandoned || seen.as_ref() == Some(&status) {
                return Ok(Some(status));
            }
            seen = Some(status);
        }
    }
}

pub(super) async fn read_all<D: Driver<C>, C>(conn: &mut C) -> Result<Vec<LedgerEntry>, LedgerError> {
    let rows: Vec<Row> = retry!(D, conn, RetryOn::UnknownError, D::rows(conn, sql::read_all()).await)?;
    let mut entries = Vec::with_capacity(rows.len());
    for row in rows {
        let (job, key) = (row.job(), row.key());
        // A run that has not ended may still be running, so it is looked up. A name that is not valid was written by hand.
        let status = match (row.has_ended(), SingletonJob::new(job.as_str())) {
            (false, Ok(of_name)) => SingletonJob { key: key.clone(), ..of_name }.last_run::<D, C>(conn).await?,
            _ => None,
        };
        entries.push(LedgerEntry { job, key, status: status.unwrap_or_else(|| row.status(false)) });
    }
    Ok(entries)
}
