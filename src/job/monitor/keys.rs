//! Finds the keys of a job whose last run has not succeeded.

use super::abandoned::AbandonedRuns;
use crate::{
    driver::Driver,
    job::{JobError, JobState, JobStatus, LedgerEntry, SingletonJob, due::Policy, ledger, sql::listing},
};

impl SingletonJob {
    /// Returns the entries of the keys whose last run has failed, is abandoned or is in progress, sorted by key.
    pub(super) async fn find_unsuccessful_keys<D: Driver<C>, C>(
        &self,
        conn: &mut C,
    ) -> Result<Vec<LedgerEntry>, JobError> {
        self.find_keys::<D, C>(conn, |status| !matches!(status.state, JobState::Succeeded { .. })).await
    }

    pub(super) async fn find_given_up_keys<D: Driver<C>, C>(&self, conn: &mut C) -> Result<Vec<String>, JobError> {
        let entries = self.find_keys::<D, C>(conn, |status| status.given_up).await?;
        Ok(entries.into_iter().filter_map(|entry| entry.key).collect())
    }

    /// Returns the entries of the unsuccessful keys whose status `is_wanted`, sorted by key. A run without an end is
    /// looked up only if it would be wanted as an abandoned run.
    async fn find_keys<D: Driver<C>, C>(
        &self,
        conn: &mut C,
        is_wanted: fn(&JobStatus) -> bool,
    ) -> Result<Vec<LedgerEntry>, JobError> {
        self.check_values()?;
        // The retry options of a job with periods or an interval apply to that schedule, so don't judge its keys by
        // them.
        let has_schedule = self.policy.period.or(self.policy.interval).is_some();
        let policy = if has_schedule { Policy::default() } else { self.policy.clone() };
        let job_for = |key| Self { key, policy: policy.clone(), ..self.clone() };
        let query = listing::unsuccessful_keys(self.name().as_str());
        let rows = ledger::read::<D, C>(conn, &query).await;
        let mut rows = rows.map_err(|failed| self.read_error::<D, C>(conn, failed))?;
        rows.retain(|row| is_wanted(&job_for(row.key()).status_of(row, false)));
        let abandoned = AbandonedRuns::find::<D, C>(conn, &rows, &query).await;
        let abandoned = abandoned.map_err(|failed| self.read_error::<D, C>(conn, failed))?;
        let mut entries = Vec::new();
        for row in rows {
            let job = job_for(row.key());
            let status = match abandoned.needs_lookup(&row) {
                true => job.last_run::<D, C>(conn).await?.filter(is_wanted),
                false => Some(job.status_of(&row, false)),
            };
            entries.extend(status.map(|status| LedgerEntry { job: row.job(), key: job.key, status }));
        }
        entries.sort_by(|a, b| a.key.cmp(&b.key));
        Ok(entries)
    }
}
