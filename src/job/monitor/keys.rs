//! Finds the keys of a job whose last run has not succeeded.

use crate::{
    driver::Driver,
    job::{JobError, JobState, LedgerEntry, SingletonJob, due::Policy, ledger, sql::listing},
};

impl SingletonJob {
    /// Returns the entries of the keys whose last run has failed, is abandoned or is in progress, sorted by key.
    pub(super) async fn find_unsuccessful_keys<D: Driver<C>, C>(
        &self,
        conn: &mut C,
    ) -> Result<Vec<LedgerEntry>, JobError> {
        self.check_values()?;
        let rows = ledger::read::<D, C>(conn, &listing::unsuccessful_keys(self.name().as_str())).await;
        // If this job has periods, its retry options apply to the periods, so don't judge its keys by them.
        let policy = if self.policy.period.is_some() { Policy::default() } else { self.policy.clone() };
        let mut entries = Vec::new();
        for row in rows.map_err(|failed| self.read_error::<D, C>(conn, failed))? {
            let job = Self { key: row.key(), policy: policy.clone(), ..self.clone() };
            let status = match row.has_ended() {
                true => Some(job.status_of(&row, false)),
                false => job.last_run::<D, C>(conn).await?,
            };
            // A run without an end may have succeeded since we read its row.
            let status = status.filter(|status| !matches!(status.state, JobState::Succeeded { .. }));
            entries.extend(status.map(|status| LedgerEntry { job: row.job(), key: job.key, status }));
        }
        entries.sort_by(|a, b| a.key.cmp(&b.key));
        Ok(entries)
    }

    pub(super) async fn find_given_up_keys<D: Driver<C>, C>(&self, conn: &mut C) -> Result<Vec<String>, JobError> {
        let entries = self.find_unsuccessful_keys::<D, C>(conn).await?;
        Ok(entries.into_iter().filter(|entry| entry.status.given_up).filter_map(|entry| entry.key).collect())
    }
}
