//! The SQL statements for the ledger, which is the table `named_lock_ledger` that this crate's migrations create.
//!
//! Each run is written to one or two rows: the job row (whose key is empty) and the row of the run's key or period. All
//! times are in UTC, regardless of the session's time zone.
//!
//! Text is sent and received as UTF-8 bytes, because the server would interpret a string in the session's character set
//! and convert it. The empty key is written as `x''`, because MariaDB treats an empty string literal or parameter as
//! NULL if the session's `sql_mode` includes `EMPTY_STRING_IS_NULL`.

pub(super) mod listing;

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

/// A statement that returns rows of the SQL type `ST`, or a part of a statement.
#[derive(Clone, PartialEq)]
pub(super) struct Fragment<ST = ()>(Vec<Part>, PhantomData<ST>);

#[derive(Clone, PartialEq)]
enum Part {
    Text(&'static str),
    Bytes(Vec<u8>),
    Number(u64),
}

/// Builds a fragment from `template` by replacing each `?` with the next of `values`.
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

/// Binds a number. The cast is needed because the server would treat a bare parameter inside `IF` as a string.
fn number(value: u64) -> Fragment {
    sql("CAST(? AS UNSIGNED)", [Fragment(vec![Part::Number(value)], PhantomData)])
}

fn time(value: SystemTime) -> Fragment {
    let micros = value.duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as u64;
    sql("(? + INTERVAL ? MICROSECOND)", [raw(EPOCH), number(micros)])
}

/// Converts the `DATETIME` expression `time` to microseconds since 1970.
fn micros(time: &'static str) -> Fragment {
    sql("TIMESTAMPDIFF(MICROSECOND, ?, ?)", [raw(EPOCH), raw(time)])
}

fn list(items: impl IntoIterator<Item = Fragment>) -> Fragment {
    join(", ", items)
}

fn join(separator: &'static str, items: impl IntoIterator<Item = Fragment>) -> Fragment {
    let parts = items.into_iter().flat_map(|item| [Part::Text(separator)].into_iter().chain(item.0));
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

/// Identifies the ledger rows that a statement applies to: the job row, the row of one key, or both.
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

/// The data that is written to the ledger when a run starts.
pub(super) struct Start {
    /// The start time of the run. If it is `None`, the server's time at the execution of the statement is used.
    pub(super) at: Option<SystemTime>,
    pub(super) host: String,
    /// The values for the job row, followed by the values for the key row or period row.
    pub(super) values: [Values; 2],
}

/// The values that the start of a run writes to one row.
///
/// The counters are absolute values rather than increments, so that the statement can be retried safely. If `succeeded`
/// or `failures` is `None`, the column keeps its stored value, because the run of another key may be ending and
/// updating that column at the same time.
#[derive(Clone)]
pub(super) struct Values {
    pub(super) runs: u64,
    pub(super) attempt: u64,
    pub(super) succeeded: Option<SystemTime>,
    pub(super) failures: Option<u64>,
    pub(super) key_lock: Option<String>,
    pub(super) flags: RunFlags,
}

/// Reads the server's current time. Like the other queries in this module, it has a `LIMIT` in order to override the
/// session's `sql_select_limit`.
pub(super) fn now() -> Fragment<Micros> {
    sql("SELECT ? LIMIT 1", [micros(NOW)]).returning()
}

pub(super) fn database() -> Fragment<Nullable<Binary>> {
    raw("SELECT CAST(DATABASE() AS BINARY) LIMIT 1").returning()
}

pub(super) fn read(rows: Rows<'_>) -> Fragment<RowSqlType> {
    select(raw("NULL"), sql("WHERE ? LIMIT 2", [rows.filter()]))
}

/// Reads the job's row, the period row, and the row of the key.
pub(super) fn snapshot(job: &str, key: Option<&str>, policy: &Policy) -> Fragment<RowSqlType> {
    let keys = list([raw("x''"), bytes(PERIOD_KEY)].into_iter().chain(key.map(bytes)));
    let needs_key_runs = key.is_none() && policy.interval.is_none();
    select(
        if needs_key_runs { unflagged_key_runs(policy.period.is_some()) } else { raw("NULL") },
        sql("WHERE job = ? AND job_key IN (?) LIMIT 3", [bytes(job), keys]),
    )
}

fn is_key() -> Fragment {
    sql("job_key NOT IN (x'', ?)", [bytes(PERIOD_KEY)])
}

/// Builds the expression for [`Row::unflagged_key_runs`]. To evaluate the expression, the server has to read all keys
/// of a job. It does so only if the job has periods and the job row has no flags.
fn unflagged_key_runs(has_periods: bool) -> Fragment {
    let others = || raw("FROM named_lock_ledger AS other WHERE job = named_lock_ledger.job");
    let period_start = || sql("(SELECT started_at ? AND job_key = ?)", [others(), bytes(PERIOD_KEY)]);
    let has_no_flags = || sql("(waived_run > runs AND waived_run MOD ? = runs) IS NOT TRUE", [number(flags::UNIT)]);
    let unflagged_keys = || sql("? AND ? AND ?", [others(), is_key(), has_no_flags()]);
    let has_periods = if has_periods { raw("TRUE") } else { sql("? IS NOT NULL", [period_start()]) };
    sql(
        "IF(job_key = x'' AND ? AND ? \
         AND EXISTS (SELECT 1 ? AND started_at = named_lock_ledger.started_at AND connection_id = named_lock_ledger.connection_id), \
         (SELECT CAST(SUM(runs) AS UNSIGNED) ? AND (started_at < ?) IS NOT TRUE), NULL)",
        [has_no_flags(), has_periods, unflagged_keys(), unflagged_keys(), period_start()],
    )
}

/// Queries whether the run in the job row `row` had no key. If no key row shows the same run, we assume that the run
/// had no key. To keep the start of a run fast, the query reads at most 1,000 keys. It returns false for a job with
/// 1,000 keys or more.
pub(super) fn has_no_key(row: &Row) -> Fragment<Bool> {
    let select = "SELECT COUNT(*) < 1000 AND MAX(started_at = ? AND connection_id = ?) IS NOT TRUE \
         FROM (SELECT started_at, connection_id FROM named_lock_ledger WHERE job = ? AND ? LIMIT 1000) AS some_keys LIMIT 1";
    sql(select, [time(row.started.0), number(row.connection_id), bytes(row.job()), is_key()]).returning()
}

/// Builds a query for [`Row`]s. Jobs can't run on a ledger that is not upgraded, but its rows stay readable, so the
/// query joins the ledger with a row of NULLs for the columns that the upgrade adds. A natural join takes a column from
/// its right side only if the left side lacks it.
fn select(unflagged_key_runs: Fragment, rest: Fragment) -> Fragment<RowSqlType> {
    // The variable `tx_isolation` is called `transaction_isolation` since MariaDB 11.1.1 and MySQL 5.7.20. On those
    // versions, one of the two executable comments inserts the new name, which turns the old name into a column alias.
    // MySQL and MariaDB each skip the comment that is meant for the other (MariaDB manual, "Comment Syntax").
    let select = "SELECT job, job_key, runs, ?, CAST(error AS BINARY), CAST(host AS BINARY), \
         process_id, connection_id, tracked_run, attempt, ?, failures, key_lock, waived_run, \
         ?, CONNECTION_ID(), @@autocommit <> 0, \
         (SELECT @@session. /*M!110101 transaction_isolation AS */ /*!50720 transaction_isolation AS */ tx_isolation) \
         <> 'READ-UNCOMMITTED', ? \
         FROM named_lock_ledger NATURAL LEFT JOIN (SELECT NULL AS tracked_run, NULL AS attempt, NULL AS succeeded_at, \
         NULL AS failures, NULL AS key_lock, NULL AS waived_run) AS missing ?";
    let times = list(["started_at", "counts_from", "ended_at"].map(micros));
    sql(select, [times, micros("succeeded_at"), micros(NOW), unflagged_key_runs, rest]).returning()
}

/// Records the start of a run in `rows`, and inserts the rows that don't exist yet.
pub(super) fn start(rows: Rows<'_>, start: &Start) -> Fragment {
    write_rows(rows, start.values.each_ref().map(|values| start_columns(start, values)))
}

/// Records a run that succeeds at once. A single statement does that, so that no crash can leave an abandoned run.
pub(super) fn succeeded_run(rows: Rows<'_>, start: &Start) -> Fragment {
    let mut columns = start.values.each_ref().map(|values| start_columns(start, values));
    for (row, columns) in columns.iter_mut().enumerate() {
        let holds_schedule = row == 1 && rows.key == Some(PERIOD_KEY);
        for (name, value) in columns {
            match *name {
                "ended_at" | "succeeded_at" => *value = Some(raw(NOW)),
                "failures" => *value = Some(number(0)),
                "key_lock" if !holds_schedule => *value = Some(raw("NULL")),
                _ => {}
            }
        }
    }
    write_rows(rows, columns)
}

/// The names of columns, with their values. `None` keeps the stored value, or uses the default in a new row.
type Columns = Vec<(&'static str, Option<Fragment>)>;

/// Inserts or updates `rows`, with the columns for the job row and those for the key row or period row.
fn write_rows(rows: Rows<'_>, [of_job, of_key]: [Columns; 2]) -> Fragment {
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

/// Returns the columns that the start of a run writes.
fn start_columns(start: &Start, values: &Values) -> Columns {
    let at = start.at.map_or(raw(NOW), time);
    vec![
        ("runs", Some(number(values.runs))),
        ("started_at", Some(at.clone())),
        ("counts_from", Some(at)),
        ("ended_at", Some(raw("NULL"))),
        ("error", Some(raw("NULL"))),
        ("host", Some(bytes(&start.host))),
        ("process_id", Some(number(std::process::id().into()))),
        ("connection_id", Some(raw("CONNECTION_ID()"))),
        ("tracked_run", Some(number(values.runs))),
        ("attempt", Some(number(values.attempt))),
        ("succeeded_at", values.succeeded.map(time)),
        ("failures", values.failures.map(number)),
        ("key_lock", Some(values.key_lock.as_ref().map_or(raw("NULL"), bytes))),
        ("waived_run", Some(number(values.flags.encode(values.runs)))),
    ]
}

/// Records the end of this session's run. The statement matches no row if another session has started a run in the
/// meantime.
pub(super) fn end(rows: Rows<'_>, error: Option<&str>) -> Fragment {
    let unlock = sql("key_lock = IF(job_key = ?, key_lock, NULL)", [bytes(PERIOD_KEY)]);
    let tracked = match error {
        None => sql("succeeded_at = UTC_TIMESTAMP(6), failures = 0, ?, ", [unlock]),
        // Increment `failures` only while the run has no end, so that a retry does not count the failure twice.
        Some(_) => sql("failures = failures + (ended_at IS NULL), ?, ", [unlock]),
    };
    sql(
        "UPDATE named_lock_ledger SET ?ended_at = UTC_TIMESTAMP(6), error = ? WHERE ? AND connection_id = CONNECTION_ID()",
        [tracked, error.map_or(raw("NULL"), bytes), rows.filter()],
    )
}

/// Stores `flags` in the row of this session's run, unless the run has been waived.
pub(super) fn set_flags(row: Rows<'_>, flags: u64) -> Fragment {
    sql(
        "UPDATE named_lock_ledger SET waived_run = IF(waived_run = runs, runs, ?) \
         WHERE ? AND connection_id = CONNECTION_ID()",
        [number(flags), row.filter()],
    )
}

/// Records a success like [`end`], but matches the run's own `row` only if the write of [`set_flags`] is still there. A
/// cluster can roll a transaction back without reporting that, and without removing its savepoints.
pub(super) fn end_if_flagged(row: Rows<'_>, flags: u64) -> Fragment {
    sql("? AND waived_run IN (runs, ?)", [end(row, None), number(flags)])
}

/// Copies the result of a key's run to the job row. `key_lock` is the lock that the run held. The statement always
/// updates the job's last success or failure count. It marks the run in the job row as ended only if no run for another
/// key has started in the meantime.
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

/// Moves `counts_from` back to the current time if it lies in the future, which happens after the server's clock was
/// set back. The job's interval then counts from now.
pub(super) fn count_from_now(rows: Rows<'_>) -> Fragment {
    sql("UPDATE named_lock_ledger SET counts_from = LEAST(counts_from, UTC_TIMESTAMP(6)) WHERE ?", [rows.filter()])
}

pub(super) fn waive(rows: Rows<'_>) -> Fragment {
    sql("UPDATE named_lock_ledger SET waived_run = runs WHERE ?", [rows.filter()])
}

/// Like [`waive`], but matches only rows whose run is not later than the job's run number `run`.
pub(super) fn waive_up_to(rows: Rows<'_>, run: u64) -> Fragment {
    sql("? AND runs <= ?", [waive(rows), number(run)])
}

/// Like [`waive`], but matches only rows that show the same run as `row`. The run's number alone would not do, because
/// it starts again when a key is removed.
pub(super) fn waive_run(rows: Rows<'_>, row: &Row) -> Fragment {
    sql("? AND runs = ? AND started_at = ?", [waive(rows), number(row.runs), time(row.started.0)])
}

/// Like [`waive`], but matches no row, so the server only checks the columns and the privileges.
pub(super) fn waive_nothing(rows: Rows<'_>) -> Fragment {
    sql("? AND FALSE", [waive(rows)])
}

/// Reads up to 500 keys whose last run is older than `before`, starting after `after_key`. For each key, the query also
/// returns whether its last run has ended. The query does not lock the rows.
pub(super) fn old_keys(job: &str, before: SystemTime, after_key: Option<&[u8]>) -> Fragment<(Binary, Bool)> {
    let select = "SELECT job_key, ended_at IS NOT NULL FROM named_lock_ledger WHERE ? AND job_key > ? ORDER BY job_key LIMIT 500";
    sql(select, [is_old(job, before), after_key.map_or(raw("x''"), bytes)]).returning()
}

/// Deletes the rows of `keys`. The statement checks their age again, because a new run may have started since the keys
/// were read. The statement also forces the primary index, because a table scan would lock the rows of other jobs.
pub(super) fn remove_keys(job: &str, before: SystemTime, keys: &[Vec<u8>]) -> Fragment {
    sql(
        "DELETE named_lock_ledger FROM named_lock_ledger FORCE INDEX (PRIMARY) WHERE ? AND job_key IN (?)",
        [is_old(job, before), list(keys.iter().map(bytes))],
    )
}

fn is_old(job: &str, before: SystemTime) -> Fragment {
    sql("job = ? AND ? AND COALESCE(ended_at, started_at) < ?", [bytes(job), is_key(), time(before)])
}
