//! The queries that list many rows of the ledger.

use diesel::sql_types::{BigInt, Binary, Nullable, Unsigned};

use super::{Fragment, Part, PhantomData, bytes, is_key, join, raw, select, sql, unflagged_key_runs};
use crate::{
    job::row::{RowId, RowSqlType},
    name::LockName,
};

/// Selects the rows that follow the row `after`, either of all jobs or only of `job`.
fn rows_after(job: Option<&str>, after: Option<&RowId>) -> Fragment {
    match (job, after) {
        (None, None) => raw("TRUE"),
        (Some(job), None) => sql("job = ?", [bytes(job)]),
        (Some(job), Some(after)) => sql("job = ? AND job_key > ?", [bytes(job), bytes(&after.key)]),
        (None, Some(after)) => {
            sql("(job = ? AND job_key > ? OR job > ?)", [bytes(&after.job), bytes(&after.key), bytes(&after.job)])
        }
    }
}

/// Finds the last row of a page of `length` rows. The query returns nothing if fewer rows are left.
///
/// A `LIMIT` in the query for the [`page`] would not do. Because of that query's join, the server would read and sort
/// all remaining rows for each page.
pub(in crate::job) fn page_end(job: Option<&str>, after: Option<&RowId>, length: u64) -> Fragment<(Binary, Binary)> {
    // `OFFSET` accepts a parameter, but not the cast that `number` adds.
    let offset = Fragment(vec![Part::Number(length - 1)], PhantomData);
    let select = "SELECT job, job_key FROM named_lock_ledger FORCE INDEX (PRIMARY) WHERE ? ORDER BY job, job_key LIMIT 1 OFFSET ?";
    sql(select, [rows_after(job, after), offset]).returning()
}

/// Reads the rows that follow the row `after`, up to and including the row `end`, in the order of the primary key.
pub(in crate::job) fn page(job: Option<&str>, after: Option<&RowId>, end: Option<&RowId>) -> Fragment<RowSqlType> {
    let up_to_end = end.map_or(raw("TRUE"), |end| {
        sql("(job = ? AND job_key <= ? OR job < ?)", [bytes(&end.job), bytes(&end.key), bytes(&end.job)])
    });
    let rest = "WHERE ? AND ? ORDER BY job, job_key LIMIT 18446744073709551615";
    select(unflagged_key_runs(false), sql(rest, [rows_after(job, after), up_to_end]))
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

/// Reads the holder of each of `locks`, which must not be empty. The row of a free lock is NULL.
pub(in crate::job) fn holders(locks: &[LockName]) -> Fragment<Nullable<Unsigned<BigInt>>> {
    let holder = |lock: &LockName| sql("SELECT CAST(IS_USED_LOCK(?) AS UNSIGNED)", [bytes(lock.as_str())]);
    sql("? LIMIT 18446744073709551615", [join(" UNION ALL ", locks.iter().map(holder))]).returning()
}
