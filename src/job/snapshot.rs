//! The rows of one job, and which of them has its last period.
//!
//! Older releases keep a period in the job's row, and overwrite that row with each key. So a period's run is written
//! twice: to the job's row, where they look for it, and to the *period row*, which they take for a key and leave alone.
//! Keys of this release don't write the job's row if the job has periods.

use super::row::{Reader, Row};
use crate::name::LockName;

#[derive(Default)]
pub(super) struct Snapshot {
    pub(super) job: Option<Row>,
    pub(super) key: Option<Row>,
    period: Option<Row>,
}

impl Snapshot {
    pub(super) fn new(rows: impl IntoIterator<Item = Row>) -> Self {
        let mut snapshot = Self::default();
        for row in rows {
            match (row.is_for_key(), row.is_period_row()) {
                (true, _) => snapshot.key = Some(row),
                (_, true) => snapshot.period = Some(row),
                _ => snapshot.job = Some(row),
            }
        }
        if let (Some(job), Some(period)) = (&snapshot.job, &mut snapshot.period) {
            period.inherit_waiver(job);
        }
        snapshot
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = &Row> {
        [&self.job, &self.key, &self.period].into_iter().flatten()
    }

    pub(super) fn reader(&self) -> Option<&Reader> {
        self.rows().next().map(|row| &row.reader)
    }

    /// Whether the session is known to have autocommit. It is unknown if there is no row.
    pub(super) fn autocommits(&self) -> bool {
        self.reader().is_some_and(|reader| reader.autocommits)
    }

    /// Whether this release has run a period of the job.
    pub(super) fn has_periods(&self) -> bool {
        self.period.is_some() || self.job.as_ref().and_then(Row::flags).is_some_and(|flags| flags.is_for_period)
    }

    /// Returns the last run that counts for a period.
    ///
    /// If older releases have run a period and then a key, the period's record is gone. The key stands in for it then,
    /// as it does for them.
    pub(super) fn last_period(&self) -> Option<&Row> {
        let job = self.job.as_ref()?;
        let runs_since = job.runs.saturating_sub(self.period.as_ref().map_or(0, |row| row.runs));
        let only_keys_ran_since = self.period.as_ref().is_some_and(|period| period.is_same_run(job))
            || job.flags().is_some_and(|flags| flags.is_for_key)
            || job.old_key_runs.is_some_and(|runs| runs >= runs_since);
        if only_keys_ran_since { self.period.as_ref() } else { Some(job) }
    }

    /// Returns the run that stands for the job as a whole.
    pub(super) fn summary(&self) -> Option<&Row> {
        if self.has_periods() { self.last_period() } else { self.job.as_ref() }
    }

    /// Returns the lock of a run that has not ended. The period row has no room for it.
    pub(super) fn lock_of(&self, row: &Row, job: &LockName) -> LockName {
        let job_row = self.job.as_ref().filter(|job| row.is_period_row() && job.is_same_run(row));
        job_row.unwrap_or(row).lock().unwrap_or_else(|| job.clone())
    }
}
