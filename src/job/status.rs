//! Reads the last run of one job or of all jobs, and determines whether each run is still in progress.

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
use crate::{
    driver::{Driver, retry::Failed},
    section::queries::who_holds,
};

impl SingletonJob {
    pub(super) async fn last_run<D: Driver<C>, C>(&self, conn: &mut C) -> Result<Option<JobStatus>, JobError> {
        self.check_values()?;
        let mut previous = None;
        loop {
            let snapshot = self.snapshot::<D, C>(conn).await?;
            let Some(row) = self.relevant_row(&snapshot) else { return Ok(None) };
            let lock = snapshot.lock_of(row, self.name());
            // Connection ids repeat after a server restart. A later run may therefore have the same id and the same
            // lock. In that case, a holder with that id belongs to the later run, and does not prove that the run in
            // `row` is alive.
            let is_superseded = snapshot.rows().any(|other| {
                other.started > row.started
                    && other.connection_id == row.connection_id
                    && snapshot.lock_of(other, self.name()) == lock
            });
            let holder = match row.has_ended() || is_superseded {
                true => None,
                false => match who_holds::<D, C>(conn, &lock).await {
                    Ok(ownership) => ownership.holder,
                    Err(error) => return Err(self.read_error::<D, C>(conn, Failed { number: None, error })),
                },
            };
            let status = self.status_of(row, holder == Some(row.connection_id.into()));
            // We checked the lock after reading the row, so a run that ended in between looks abandoned. Report an
            // abandoned run only when two consecutive reads agree.
            if status.state != JobState::Abandoned || previous.as_ref() == Some(&status) {
                return Ok(Some(status));
            }
            previous = Some(status);
        }
    }

    /// Returns the status of the run in `row`. A run without flags does not show whether it was the last allowed
    /// attempt, so `given_up` is also set if this job's own options allow no retry.
    fn status_of(&self, row: &Row, holds_lock: bool) -> JobStatus {
        let mut status = row.status(holds_lock);
        status.given_up |=
            self.has_ledger() && !holds_lock && row.past_run().is_some_and(|past| self.policy.gives_up(past));
        status
    }

    pub(super) async fn find_given_up_keys<D: Driver<C>, C>(&self, conn: &mut C) -> Result<Vec<String>, JobError> {
        self.check_values()?;
        let rows = ledger::read::<D, C>(conn, &sql::listing::unsuccessful_keys(self.name().as_str())).await;
        // If this job has periods, its retry options apply to the periods, so don't judge its keys by them.
        let policy = if self.policy.period.is_some() { Policy::default() } else { self.policy.clone() };
        let mut keys = Vec::new();
        for row in rows.map_err(|failed| self.read_error::<D, C>(conn, failed))? {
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
    let rows = ledger::read::<D, C>(conn, &sql::listing::read_all()).await?;
    let (periods, rows): (Vec<_>, Vec<_>) = rows.into_iter().partition(Row::is_period_row);
    let mut periods: HashMap<_, _> = periods.into_iter().map(|row| (row.job(), row)).collect();
    let mut entries = Vec::with_capacity(rows.len());
    for row in rows {
        let (job, key) = (row.job(), row.key());
        // The job row is sorted before the job's key rows, so it is the row that gets paired with the period row.
        let snapshot = Snapshot::new(periods.remove(&job).into_iter().chain([row]));
        let Some(row) = snapshot.key.as_ref().or(snapshot.summary()) else { continue };
        // A run without an end may still be running, so check its lock. If the job's name is not a valid lock name, the
        // row was written by hand and there is no lock to check.
        let status = match (row.has_ended(), SingletonJob::new(job.as_str())) {
            (false, Ok(named_job)) => SingletonJob { key: key.clone(), ..named_job }.last_run::<D, C>(conn).await?,
            _ => None,
        };
        entries.push(LedgerEntry { job, key, status: status.unwrap_or_else(|| row.status(false)) });
    }
    Ok(entries)
}
