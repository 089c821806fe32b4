//! Finds the abandoned runs among many keys at once.
//!
//! `status` takes six round trips for an abandoned run, and a job can have thousands of abandoned keys. This module
//! makes the same checks in the same order, but each query covers many keys.

use std::{collections::HashSet, time::SystemTime};

use crate::{
    driver::{Driver, retry::Failed},
    job::{
        ledger,
        row::{Row, RowSqlType},
        sql::Fragment,
    },
    name::LockName,
};

/// The number of locks whose holders one query reads.
const LOCKS_PER_QUERY: usize = 500;

/// A set of runs that are certainly abandoned. Any other run without an end needs its own lookup.
pub(super) struct AbandonedRuns(HashSet<RunId>);

/// A run's job, key, number and start.
type RunId = (String, Option<String>, u64, SystemTime);

impl AbandonedRuns {
    /// Checks the keys' runs among `rows`, which `query` has returned.
    pub(super) async fn find<D: Driver<C>, C>(
        conn: &mut C,
        rows: &[Row],
        query: &Fragment<RowSqlType>,
    ) -> Result<Self, Failed> {
        let unfinished: Vec<_> = rows.iter().filter(|row| row.is_for_key() && !row.has_ended()).collect();
        let mut locks: Vec<_> =
            unfinished.iter().filter_map(|row| row.lock().or_else(|| LockName::new(row.job()).ok())).collect();
        locks.dedup();
        let mut holders = HashSet::new();
        for locks in locks.chunks(LOCKS_PER_QUERY) {
            holders.extend(ledger::holders::<D, C>(conn, locks).await?);
        }
        let without_lock: HashSet<_> =
            unfinished.into_iter().filter(|row| !holders.contains(&row.connection_id)).map(run_id).collect();
        if without_lock.is_empty() {
            return Ok(Self(without_lock));
        }
        // A run that has ended since the first read has no lock either, so read the rows again.
        let rows = ledger::read::<D, C>(conn, query).await?;
        Ok(Self(
            rows.iter().filter(|row| !row.has_ended()).map(run_id).filter(|run| without_lock.contains(run)).collect(),
        ))
    }

    /// Returns whether the run in `row` may still be in progress.
    pub(super) fn needs_lookup(&self, row: &Row) -> bool {
        !row.has_ended() && !self.0.contains(&run_id(row))
    }
}

fn run_id(row: &Row) -> RunId {
    (row.job(), row.key(), row.runs, row.started.0)
}
