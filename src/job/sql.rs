//! The runs of jobs: the table `named_lock_ledger`, as this crate's migration makes it.
//!
//! Each run is written to one row or two: that of the job, whose key is empty, and that of its key or its periods.
//!
//! Texts go as bytes both ways, as UTF-8: what is sent as a text, the server takes to be in the session's character
//! set, and converts. The empty key is `x''`: a literal or parameter that is an empty string, MariaDB takes for NULL if
//! the session's `sql_mode` has `EMPTY_STRING_IS_NULL`. All times are UTC, whatever the session's time zone is.

use std::{
    marker::PhantomData,
    time::{SystemTime, UNIX_EPOCH},
};

use diesel::{
    query_builder::{AstPass, Query, QueryFragment, QueryId},
    result::QueryResult,
    sql_types::{BigInt, Binary, Bool, Nullable, Unsigned},
};

use super::{
    due::Policy,
    flags::{self, RunFlags},
    period::PERIOD_KEY,
    row::{Row, RowSqlType},
    server_time::Micros,
};
use crate::{
    name::LockName,
    statement::{backend::NamedLockBackend, push_bytes, push_table},
};

const NOW: &str = "UTC_TIMESTAMP(6)";
const EPOCH: &str = "CAST('1970-01-01' AS DATETIME(6))";
const ALL_IN_ORDER: &str = "ORDER BY job, job_key LIMIT 18446744073709551615";

/// A statement that returns rows of the SQL type `ST`, or a part of a statement.
#[derive(Clone, PartialEq)]
pub(super) struct Fragment<ST = ()>(Vec<Part>, PhantomData<ST>);

#[derive(Clone, PartialEq)]
enum Part {
    Text(&'static str),
    Bytes(Vec<u8>),
    Number(u64),
}

/// Puts each of `values` in the place of a `?`.
fn sql<const N: usize>(template: &'static str, values: [Fragment; N]) -> Fragment {
    let mut values = values.into_iter();
    let mut parts = Vec::new();
    for text in template.split('?') {
        parts.push(Part::Text(text));
        parts.extend(values.next().into_iter().flat_map(|value| value.0));
    }
    Fragment(parts, PhantomData)
}

fn raw(text: &'static str) -> Fragment {
    sql(text, [])
}

fn bytes(value: impl AsRef<[u8]>) -> Fragment {
    Fragment(vec![Part::Bytes(value.as_ref().to_vec())], PhantomData)
}

/// A bare parameter inside `IF` would be a string.
fn number(value: u64) -> Fragment {
    sql("CAST(? AS UNSIGNED)", [Fragment(vec![Part::Number(value)], PhantomData)])
}

fn time(value: SystemTime) -> Fragment {
    let micros = value.duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as u64;
    sql("(? + INTERVAL ? MICROSECOND)", [raw(EPOCH), number(micros)])
}

fn micros(time: &'static str) -> Fragment {
    sql("TIMESTAMPDIFF(MICROSECOND, ?, ?)", [raw(EPOCH), raw(time)])
}

fn list(items: impl IntoIterator<Item = Fragment>) -> Fragment {
    let parts = items.into_iter().flat_map(|item| sql(", ?", [item]).0);
    Fragment(parts.skip(1).collect(), PhantomData)
}

impl Fragment {
    fn returning<ST>(self) -> Fragment<ST> {
        Fragment(self.0, PhantomData)
    }
}

impl<DB: NamedLockBackend, ST> QueryFragment<DB> for Fragment<ST> {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        for part in &self.0 {
            match part {
                Part::Text(text) => push_table(&mut out, text),
                Part::Bytes(bytes) => push_bytes(&mut out, bytes)?,
                Part::Number(number) => DB::bind::<Unsigned<BigInt>, _>(&mut out, number)?,
            }
        }
        Ok(())
    }
}

impl<ST> QueryId for Fragment<ST> {
    type QueryId = ();
    const HAS_STATIC_QUERY_ID: bool = false;
}

impl<ST> Query for Fragment<ST> {
    type SqlType = ST;
}

/// Selects the row of a job, that of one of its keys, or both.
#[derive(Debug, Clone, Copy)]
pub(super) struct Rows<'a> {
    pub(super) job: &'a str,
    pub(super) with_job_row: bool,
    pub(super) key: Option<&'a str>,
}

impl Rows<'_> {
    fn keys(self) -> impl Iterator<Item = Fragment> {
        self.with_job_row.then(|| raw("x''")).into_iter().chain(self.key.map(bytes))
    }

    fn filter(self) -> Fragment {
        sql("job = ? AND job_key IN (?)", [bytes(self.job), list(self.keys())])
    }
}

/// The start of a run.
pub(super) struct Start {
    /// `None` stands for the time of the statement.
    pub(super) at: Option<SystemTime>,
    pub(super) host: String,
    pub(super) is_upgraded: bool,
    /// For the row of the job, and for that of the key.
    pub(super) values: [Values; 2],
}

/// These are values and not increments, so that the statement can be retried. `None` keeps the stored value, which the
/// end of another key may be changing.
#[derive(Clone)]
pub(super) struct Values {
    pub(super) runs: u64,
    pub(super) attempt: u64,
    pub(super) succeeded: Option<SystemTime>,
    pub(super) failures: Option<u64>,
    pub(super) key_lock: Option<String>,
    pub(super) flags: RunFlags,
}

/// Each `SELECT` has a `LIMIT`, which overrides the session's `sql_select_limit`.
pub(super) fn now() -> Fragment<Micros> {
    sql("SELECT ? LIMIT 1", [micros(NOW)]).returning()
}

pub(super) fn database() -> Fragment<Nullable<Binary>> {
    raw("SELECT CAST(DATABASE() AS BINARY) LIMIT 1").returning()
}

pub(super) fn read(rows: Rows<'_>) -> Fragment<RowSqlType> {
    select(raw("0"), raw("NULL"), sql("WHERE ? LIMIT 2", [rows.filter()]))
}

/// Reads the job's row, the period row, and the row of the key.
pub(super) fn snapshot(job: &str, key: Option<&str>, policy: &Policy) -> Fragment<RowSqlType> {
    let keys = list([raw("x''"), bytes(PERIOD_KEY)].into_iter().chain(key.map(bytes)));
    select(
        sql("IS_USED_LOCK(?) IS NULL", [bytes(job)]),
        if key.is_some() || policy.interval.is_some() { raw("NULL") } else { old_key_runs(policy.period.is_some()) },
        sql("WHERE job = ? AND job_key IN (?) LIMIT 3", [bytes(job), keys]),
    )
}

pub(super) fn read_all() -> Fragment<RowSqlType> {
    select(raw("0"), old_key_runs(false), raw(ALL_IN_ORDER))
}

pub(super) fn unsuccessful_keys(job: &str) -> Fragment<RowSqlType> {
    let filter = "WHERE job = ? AND ? AND (ended_at IS NULL OR error IS NOT NULL) ?";
    select(raw("0"), raw("NULL"), sql(filter, [bytes(job), is_key(), raw(ALL_IN_ORDER)]))
}

fn is_key() -> Fragment {
    sql("job_key NOT IN (x'', ?)", [bytes(PERIOD_KEY)])
}

/// Computes [`Row::old_key_runs`]. That reads all keys of a job, but only if it has periods and an older release has
/// written its row.
fn old_key_runs(has_periods: bool) -> Fragment {
    let others = || raw("FROM named_lock_ledger AS other WHERE job = named_lock_ledger.job");
    let period_start = || sql("(SELECT started_at ? AND job_key = ?)", [others(), bytes(PERIOD_KEY)]);
    let has_no_flags = || sql("(waived_run > runs AND waived_run MOD ? = runs) IS NOT TRUE", [number(flags::UNIT)]);
    let old_keys = || sql("? AND ? AND ?", [others(), is_key(), has_no_flags()]);
    let has_periods = if has_periods { raw("TRUE") } else { sql("? IS NOT NULL", [period_start()]) };
    sql(
        "IF(job_key = x'' AND ? AND ? \
         AND EXISTS (SELECT 1 ? AND started_at = named_lock_ledger.started_at AND connection_id = named_lock_ledger.connection_id), \
         (SELECT CAST(SUM(runs) AS UNSIGNED) ? AND (started_at < ?) IS NOT TRUE), NULL)",
        [has_no_flags(), has_periods, old_keys(), old_keys(), period_start()],
    )
}

/// Finds out whether the run in a job's row is in no key's row. Among 1,000 keys or more it is assumed to be, so that a
/// start stays quick.
pub(super) fn has_no_key(row: &Row) -> Fragment<Bool> {
    let select = "SELECT COUNT(*) < 1000 AND MAX(started_at = ? AND connection_id = ?) IS NOT TRUE \
         FROM (SELECT started_at, connection_id FROM named_lock_ledger WHERE job = ? AND ? LIMIT 1000) AS some_keys LIMIT 1";
    sql(select, [time(row.started.0), number(row.connection_id), bytes(row.job()), is_key()]).returning()
}

/// Reads both formats of the table: a natural join takes a column from its right side only if the left side lacks it.
fn select(is_lock_free: Fragment, old_key_runs: Fragment, rest: Fragment) -> Fragment<RowSqlType> {
    // MariaDB has the name `transaction_isolation` since 11.1.1, and MySQL since 5.7.20. There, one of the two comments
    // makes the old name a mere alias. Each server skips the other's comment (MariaDB manual, "Comment Syntax").
    let select = "SELECT job, job_key, runs, ?, CAST(error AS BINARY), CAST(host AS BINARY), \
         process_id, connection_id, tracked_run, attempt, ?, failures, key_lock, waived_run, \
         ?, CONNECTION_ID(), @@autocommit <> 0, \
         (SELECT @@session. /*M!110101 transaction_isolation AS */ /*!50720 transaction_isolation AS */ tx_isolation) \
         <> 'READ-UNCOMMITTED', ?, ? \
         FROM named_lock_ledger NATURAL LEFT JOIN (SELECT NULL AS tracked_run, NULL AS attempt, NULL AS succeeded_at, \
         NULL AS failures, NULL AS key_lock, NULL AS waived_run) AS missing ?";
    let times = list(["started_at", "counts_from", "ended_at"].map(micros));
    sql(select, [times, micros("succeeded_at"), micros(NOW), is_lock_free, old_key_runs, rest]).returning()
}

pub(super) fn start(rows: Rows<'_>, start: &Start) -> Fragment {
    let [of_job, of_key] = start.values.each_ref().map(|values| start_columns(start, values));
    let names = list(of_job.iter().map(|(name, _)| raw(name)));
    let columns = rows.with_job_row.then_some(&of_job).into_iter().chain([&of_key]);
    let inserts = rows.keys().zip(columns).map(|(key, columns)| {
        let values = columns.iter().map(|(_, value)| value.clone().unwrap_or(raw("DEFAULT")));
        sql("(?, ?, ?)", [bytes(rows.job), key, list(values)])
    });
    let updates = of_job.iter().zip(&of_key).map(|((name, of_job), (_, of_key))| {
        let value = |value: &Option<Fragment>| value.clone().unwrap_or(raw(name));
        match rows.key.is_none() || of_job == of_key {
            true => sql("? = ?", [raw(name), value(of_job)]),
            false => sql("? = IF(job_key = x'', ?, ?)", [raw(name), value(of_job), value(of_key)]),
        }
    });
    sql(
        "INSERT INTO named_lock_ledger (job, job_key, ?) VALUES ? ON DUPLICATE KEY UPDATE ?",
        [names, list(inserts), list(updates)],
    )
}

fn start_columns(start: &Start, values: &Values) -> Vec<(&'static str, Option<Fragment>)> {
    let at = start.at.map_or(raw(NOW), time);
    let mut columns = vec![
        ("runs", Some(number(values.runs))),
        ("started_at", Some(at.clone())),
        ("counts_from", Some(at)),
        ("ended_at", Some(raw("NULL"))),
        ("error", Some(raw("NULL"))),
        ("host", Some(bytes(&start.host))),
        ("process_id", Some(number(std::process::id().into()))),
        ("connection_id", Some(raw("CONNECTION_ID()"))),
    ];
    if start.is_upgraded {
        columns.extend([
            ("tracked_run", Some(number(values.runs))),
            ("attempt", Some(number(values.attempt))),
            ("succeeded_at", values.succeeded.map(time)),
            ("failures", values.failures.map(number)),
            ("key_lock", Some(values.key_lock.as_ref().map_or(raw("NULL"), bytes))),
            ("waived_run", Some(number(values.flags.encode(values.runs)))),
        ]);
    }
    columns
}

/// Ends this session's run. Matches no row if another session has started a run since.
pub(super) fn end(rows: Rows<'_>, error: Option<&str>, is_upgraded: bool) -> Fragment {
    let unlock = sql("key_lock = IF(job_key = ?, key_lock, NULL)", [bytes(PERIOD_KEY)]);
    let tracked = match (is_upgraded, error) {
        (false, _) => raw(""),
        (true, None) => sql("succeeded_at = UTC_TIMESTAMP(6), failures = 0, ?, ", [unlock]),
        // A retry of the statement must not count the failure again.
        (true, Some(_)) => sql("failures = failures + (ended_at IS NULL), ?, ", [unlock]),
    };
    sql(
        "UPDATE named_lock_ledger SET ?ended_at = UTC_TIMESTAMP(6), error = ? WHERE ? AND connection_id = CONNECTION_ID()",
        [tracked, error.map_or(raw("NULL"), bytes), rows.filter()],
    )
}

/// Counts the end of a run under `key_lock` in the row of its job. That row ends too, unless another key has started
/// since.
pub(super) fn end_in_job_row(job: &str, key_lock: &LockName, error: Option<&str>) -> Fragment {
    let is_this_run = || sql("connection_id = CONNECTION_ID() AND key_lock = ?", [bytes(key_lock.as_str())]);
    let result = match error {
        None => raw("succeeded_at = UTC_TIMESTAMP(6), failures = 0"),
        Some(error) => {
            sql("failures = failures + 1, error = IF(?, ?, CAST(error AS BINARY))", [is_this_run(), bytes(error)])
        }
    };
    // Without the cast, MySQL 8.0 garbles the time in a session with a character set such as `ucs2`.
    sql(
        "UPDATE named_lock_ledger SET ?, ended_at = CAST(IF(?, UTC_TIMESTAMP(6), ended_at) AS DATETIME(6)), \
         key_lock = IF(?, NULL, key_lock) WHERE job = ? AND job_key = x''",
        [result, is_this_run(), is_this_run(), bytes(job)],
    )
}

/// Lets runs that seem to start in the future, because the clock was set back, count from now on.
pub(super) fn count_from_now(rows: Rows<'_>) -> Fragment {
    sql("UPDATE named_lock_ledger SET counts_from = LEAST(counts_from, UTC_TIMESTAMP(6)) WHERE ?", [rows.filter()])
}

pub(super) fn make_due(rows: Rows<'_>) -> Fragment {
    sql("UPDATE named_lock_ledger SET waived_run = runs WHERE ?", [rows.filter()])
}

/// Reads the next 500 old keys without locking them, and whether each has ended.
pub(super) fn old_keys(job: &str, before: SystemTime, after_key: Option<&[u8]>) -> Fragment<(Binary, Bool)> {
    let select = "SELECT job_key, ended_at IS NOT NULL FROM named_lock_ledger WHERE ? AND job_key > ? ORDER BY job_key LIMIT 500";
    sql(select, [is_old(job, before), after_key.map_or(raw("x''"), bytes)]).returning()
}

/// Checks the age again, because a key may have been started since it was read. A table scan would lock the rows of
/// other jobs.
pub(super) fn remove_keys(job: &str, before: SystemTime, keys: &[Vec<u8>]) -> Fragment {
    sql(
        "DELETE named_lock_ledger FROM named_lock_ledger FORCE INDEX (PRIMARY) WHERE ? AND job_key IN (?)",
        [is_old(job, before), list(keys.iter().map(bytes))],
    )
}

fn is_old(job: &str, before: SystemTime) -> Fragment {
    sql("job = ? AND ? AND COALESCE(ended_at, started_at) < ?", [bytes(job), is_key(), time(before)])
}
