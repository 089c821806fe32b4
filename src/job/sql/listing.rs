//! The queries that list many rows of the ledger.

use super::{Fragment, Part, PhantomData, bytes, is_key, raw, select, sql, unflagged_key_runs};
use crate::job::row::{RowId, RowSqlType};

/// Reads up to `limit` rows in the order of the primary key, starting after the row `after`. If `job` is given, the
/// query reads only that job's rows.
pub(in crate::job) fn page(job: Option<&str>, after: Option<&RowId>, limit: u64) -> Fragment<RowSqlType> {
    let filter = match (job, after) {
        (None, None) => raw("TRUE"),
        (Some(job), None) => sql("job = ?", [bytes(job)]),
        (Some(job), Some(after)) => sql("job = ? AND job_key > ?", [bytes(job), bytes(&after.key)]),
        (None, Some(after)) => {
            sql("job = ? AND job_key > ? OR job > ?", [bytes(&after.job), bytes(&after.key), bytes(&after.job)])
        }
    };
    // `LIMIT` accepts a parameter, but not the cast that `number` adds.
    let limit = Fragment(vec![Part::Number(limit)], PhantomData);
    select(unflagged_key_runs(false), sql("WHERE ? ORDER BY job, job_key LIMIT ?", [filter, limit]))
}

/// Reads the keys whose last run has failed or has no end, in no particular order.
///
/// The condition names `error` in both of its branches, so that the server can answer it from the index
/// `unsuccessful_runs`. An `ORDER BY` could make the server prefer the primary key, and read all keys of the job.
pub(in crate::job) fn unsuccessful_keys(job: &str) -> Fragment<RowSqlType> {
    let filter =
        "WHERE job = ? AND ? AND (error IS NOT NULL OR error IS NULL AND ended_at IS NULL) LIMIT 18446744073709551615";
    select(raw("NULL"), sql(filter, [bytes(job), is_key()]))
}
