//! Combines the ledger rows of one job, and determines which row describes the job's last period.
//!
//! The run of a period is written to two rows: the job row, and the *period row*, which has a reserved key. Once a job
//! has periods, the runs of its keys leave the job row alone. But a stored ledger may have a key's run there, as
//! `tests/formats/written/0.7.0-paced-keys.sql` does. The period row then keeps the record of the last period.
//!
//! Stored runs without [flags](super::flags) follow other rules. Such a run is always in the job row, whether it was
//! for a period or for a key, and never in the period row. So the period row may be missing, or may show an earlier
//! period than the job row.

use super::row::{Reader, Row};
use crate::name::LockName;

/// The rows of one job that a single query returned. A field is `None` if its row does not exist or was not requested.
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

    /// Returns whether the session is known to have autocommit on. The setting is read along with each row, so this
    /// returns `false` if there are no rows.
    pub(super) fn autocommits(&self) -> bool {
        self.reader().is_some_and(|reader| reader.autocommits)
    }

    /// Returns whether the period row or the job row's flags show that the job has periods. This does not detect a job
    /// whose periods were all recorded without flags.
    pub(super) fn has_periods(&self) -> bool {
        self.period.is_some() || self.job.as_ref().and_then(Row::flags).is_some_and(|flags| flags.is_for_period)
    }

    /// Returns whether a later run has the same connection id and the same lock as the run in `row`, which can happen
    /// because ids repeat after a server restart. A holder with that id then does not prove that the earlier run is
    /// alive.
    pub(super) fn is_superseded(&self, row: &Row, job: &LockName) -> bool {
        self.rows().any(|other| {
            other.started > row.started
                && other.connection_id == row.connection_id
                && self.lock_of(other, job) == self.lock_of(row, job)
        })
    }

    /// Returns the row with the last run that counts for a period. The result is the period row if all later runs were
    /// for keys. Otherwise it is the job row.
    ///
    /// If a period and then a key were both recorded without flags, the key's run has overwritten the only record of
    /// that period. The key's run then counts for the period.
    pub(super) fn last_period(&self) -> Option<&Row> {
        let job = self.job.as_ref()?;
        let runs_since = job.runs.saturating_sub(self.period.as_ref().map_or(0, |row| row.runs));
        let only_keys_ran_since = self.period.as_ref().is_some_and(|period| period.is_same_run(job))
            || job.flags().is_some_and(|flags| flags.is_for_key)
            || job.unflagged_key_runs.is_some_and(|runs| runs >= runs_since);
        if only_keys_ran_since { self.period.as_ref() } else { Some(job) }
    }

    /// Returns the row that represents the job as a whole: its last period if it has periods, and otherwise its last
    /// run for any key.
    pub(super) fn summary(&self) -> Option<&Row> {
        if self.has_periods() { self.last_period() } else { self.job.as_ref() }
    }

    /// Returns the lock that the unfinished run in `row` acquired. The period row uses its `key_lock` column for the
    /// schedule, so the lock for the run of a period is read from the job row, provided that both rows show the same
    /// run.
    pub(super) fn lock_of(&self, row: &Row, job: &LockName) -> LockName {
        let job_row = self.job.as_ref().filter(|job| row.is_period_row() && job.is_same_run(row));
        job_row.unwrap_or(row).lock().unwrap_or_else(|| job.clone())
    }
}
