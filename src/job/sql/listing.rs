//! The queries that list many rows of the ledger.

use super::{Fragment, bytes, is_key, raw, select, sql, unflagged_key_runs};
use crate::job::row::RowSqlType;

const ALL_IN_ORDER: &str = "ORDER BY job, job_key LIMIT 18446744073709551615";

pub(in crate::job) fn read_all() -> Fragment<RowSqlType> {
    select(unflagged_key_runs(false), raw(ALL_IN_ORDER))
}

pub(in crate::job) fn unsuccessful_keys(job: &str) -> Fragment<RowSqlType> {
    let filter = "WHERE job = ? AND ? AND (ended_at IS NULL OR error IS NOT NULL) ?";
    select(raw("NULL"), sql(filter, [bytes(job), is_key(), raw(ALL_IN_ORDER)]))
}
