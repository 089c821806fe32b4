//! Reads the last run of one job, or of all, and finds out whether it is still running.

use std::collections::HashMap;

use super::{
    due::Policy,
    error::{JobError, LedgerError},
    ledger,
    outcome::{JobState, JobStatus, LedgerEntry},
    row::Row,
    singleton::SingletonJob,
    snapshot::Snapshot,
    sql,
};
use crate::{driver::Driver, section::queries::who_holds};

impl SingletonJob {
    pub(super) async fn last_run<D: Driver<C>, C>(&self, conn: &mut C) -> Result<Option<JobStatus>, JobError> {
        self.check_values()?;
        let mut previous = None;
        loop {
            let snapshot = self.snapshot::<D, C>(conn).await?;
            let Some(row) = self.relevant_row(&snapshot) else { return Ok(None) };
            let lock = snapshot.lock_of(row, self.name());
            // A session with the same id may hold the lock for a later run, because ids repeat after a restart of the
            // server.
            let is_superseded = snapshot.rows().any(|other| {
                other.started > row.started
                    && other.connection_id == row.connection_id
                    && snapshot.lock_of(other, self.name()) == lock
            });
            let holder = match row.has_ended() || is_superseded {
                true => None,
                false => who_holds::<D, C>(conn, &lock).await.map_err(|error| self.connection_error(error))?.holder,
            };
            let status = self.status_of(row, holder == Some(row.connection_id.into()));
            // The lock was looked at after the row was read: the run may have ended in between.
            if status.state != JobState::Abandoned || previous.as_ref() == Some(&status) {
                return Ok(Some(status));
            }
            previous = Some(status);
        }
    }

    /// The options of this job count too, because older releases don't mark a last attempt.
    fn status_of(&self, row: &Row, holds_lock: bool) -> JobStatus {
        let mut status = row.status(holds_lock);
        status.given_up |=
            self.has_ledger() && !holds_lock && row.past_run().is_some_and(|past| self.policy.gives_up(past));
        status
    }

    pub(super) async fn find_given_up_keys<D: Driver<C>, C>(&self, conn: &mut C) -> Result<Vec<String>, JobError> {
        self.check_values()?;
        let rows = ledger::read::<D, C>(conn, &sql::unsuccessful_keys(self.name().as_str())).await;
        // The attempts that a period has say nothing about keys.
        let policy = if self.policy.period.is_some() { Policy::default() } else { self.policy.clone() };
        let mut keys = Vec::new();
        for row in rows.map_err(|failed| self.read_error(failed))? {
            let job = Self { key: row.key(), policy: policy.clone(), ..self.clone() };
            if job.status_of(&row, false).given_up
                && (row.has_ended() || job.last_run::<D, C>(conn).await?.is_some_and(|run| run.given_up))
            {
                keys.extend(job.key);
            }
        }
        Ok(keys)
    }
}

pub(super) async fn read_all<D: Driver<C>, C>(conn: &mut C) -> Result<Vec<LedgerEntry>, LedgerError> {
    let rows = ledger::read::<D, C>(conn, &sql::read_all()).await?;
    let (periods, rows): (Vec<_>, Vec<_>) = rows.into_iter().partition(Row::is_period_row);
    let mut periods: HashMap<_, _> = periods.into_iter().map(|row| (row.job(), row)).collect();
    let mut entries = Vec::with_capacity(rows.len());
    for row in rows {
        let (job, key) = (row.job(), row.key());
        // The job's row comes before those of its keys, so it gets the period row.
        let snapshot = Snapshot::new(periods.remove(&job).into_iter().chain([row]));
        let Some(row) = snapshot.key.as_ref().or(snapshot.summary()) else { continue };
        // A run that has not ended may still be running, so it is looked up. A name that is not valid was written by
        // hand.
        let status = match (row.has_ended(), SingletonJob::new(job.as_str())) {
            (false, Ok(named_job)) => SingletonJob { key: key.clone(), ..named_job }.last_run::<D, C>(conn).await?,
            _ => None,
        };
        entries.push(LedgerEntry { job, key, status: status.unwrap_or_else(|| row.status(false)) });
    }
    Ok(entries)
}
