//! Reads the entries of the ledger, a page at a time.

use std::collections::HashMap;

use super::abandoned::AbandonedRuns;
use crate::{
    driver::Driver,
    job::{
        LedgerEntry, LedgerError, SingletonJob, ledger,
        row::{Row, RowId, text},
        snapshot::Snapshot,
        sql::listing,
    },
};

/// The number of rows that `read_ledger_page` reads at once.
pub(super) const PAGE_ROWS: u64 = 1000;

/// A position in the ledger, from which [`read_ledger_page`](crate::job::read_ledger_page) continues.
#[derive(Debug, Clone)]
pub struct LedgerCursor {
    job: Option<String>,
    last_row: Option<RowId>,
    is_finished: bool,
}

impl LedgerCursor {
    /// Returns a cursor for the entries of all jobs.
    pub fn all_jobs() -> Self {
        Self { job: None, last_row: None, is_finished: false }
    }

    /// Returns a cursor for the entries of the job `name`. The server reads no rows of other jobs for this cursor.
    pub fn one_job(name: impl Into<String>) -> Self {
        Self { job: Some(name.into()), ..Self::all_jobs() }
    }

    /// Returns whether the last page has been read.
    pub fn is_finished(&self) -> bool {
        self.is_finished
    }

    /// Reads a page of `length` rows, or all remaining rows, and returns their entries. The cursor moves only if the
    /// whole page has been read, so a call that fails can be repeated.
    pub(super) async fn read<D: Driver<C>, C>(
        &mut self,
        conn: &mut C,
        length: Option<u64>,
    ) -> Result<Vec<LedgerEntry>, LedgerError> {
        if self.is_finished {
            return Ok(Vec::new());
        }
        let (job, after) = (self.job.as_deref(), self.last_row.as_ref());
        let end = match length {
            Some(length) => ledger::read_id::<D, C>(conn, &listing::page_end(job, after, length)).await?,
            None => None,
        };
        let query = listing::page(job, after, end.as_ref());
        let rows = ledger::read::<D, C>(conn, &query).await?;
        let abandoned = AbandonedRuns::find::<D, C>(conn, &rows, &query).await?;
        let entries = entries::<D, C>(conn, rows, &abandoned, end.as_ref().map(|end| text(&end.job))).await?;
        (self.is_finished, self.last_row) = (end.is_none(), end);
        Ok(entries)
    }
}

/// Converts the rows of a page to entries. `continued_job` is the job that may have more rows on the next page.
async fn entries<D: Driver<C>, C>(
    conn: &mut C,
    rows: Vec<Row>,
    abandoned: &AbandonedRuns,
    continued_job: Option<String>,
) -> Result<Vec<LedgerEntry>, LedgerError> {
    let (periods, rows): (Vec<_>, Vec<_>) = rows.into_iter().partition(Row::is_period_row);
    let mut periods: HashMap<_, _> = periods.into_iter().map(|row| (row.job(), row)).collect();
    let mut entries = Vec::with_capacity(rows.len());
    for row in rows {
        let (job, key) = (row.job(), row.key());
        // The job row is sorted before the job's key rows, so it is the row that gets paired with the period row.
        let snapshot = Snapshot::new(periods.remove(&job).into_iter().chain([row]));
        let Some(row) = snapshot.key.as_ref().or(snapshot.summary()) else { continue };
        // A run without an end may still be running, so its lock must be checked. The job's own entry also needs a
        // separate query if its period row may be on a later page.
        let needs_lookup = abandoned.needs_lookup(row) || key.is_none() && continued_job.as_ref() == Some(&job);
        // If the job's name is not a valid lock name, the row was written by hand and there is nothing to look up.
        let status = match needs_lookup.then(|| SingletonJob::new(job.as_str())) {
            Some(Ok(named_job)) => SingletonJob { key: key.clone(), ..named_job }.last_run::<D, C>(conn).await?,
            _ => None,
        };
        entries.push(LedgerEntry { job, key, status: status.unwrap_or_else(|| row.status(false)) });
    }
    Ok(entries)
}
