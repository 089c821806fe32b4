//! The subcommand `jobs`, which lists the recorded runs of singleton jobs, or checks one job for a monitoring system.

pub mod advice;
mod check;

use std::time::{Duration, SystemTime};

use clap::Args;
use diesel_async::AsyncMysqlConnection;
use diesel_named_lock::{
    LockName,
    nonblocking::job::{JobState, JobStatus, LedgerCursor, LedgerEntry, LedgerError, SingletonJob, read_ledger_page},
};
use serde_json::{Value, json};

use crate::{
    exit_status,
    failure::Failure,
    output::{one_line, print},
    server::{ServerOptions, with_response_limit},
    sql::connect_for_ledger,
    table::table,
    values::{positional_name, positive_duration},
};

/// When a job's command fails, `named-lock run` records the error as this prefix followed by the exit status.
pub const EXIT_STATUS_PREFIX: &str = "exit status ";

const HEADER: [&str; 8] = ["JOB", "KEY", "PERIOD", "RUNS", "STARTED", "TOOK", "WHERE", "STATE"];

const HELP: &str = "\
Exit status with --success-within, in the convention of monitoring plugins:
   0  OK: the job has succeeded within that time, and no key is failing
   2  CRITICAL: the job has not succeeded within that time, has never run, or has given up on its
      last period; or one of its keys is failing or given up
   3  UNKNOWN: the table of job runs can't be read, or the command line is wrong";

/// Lists the last run of each singleton job and of each job key, as recorded in the URL's database
#[derive(Args)]
#[command(after_help = HELP)]
pub struct JobsOptions {
    /// Show only this job. If it has 1,000 keys or more, the table leaves out the keys that have succeeded
    #[arg(value_parser = positional_name)]
    pub name: Option<LockName>,

    /// Print JSON
    #[arg(long)]
    pub json: bool,

    /// Act as a monitoring check. Fail if the job has not succeeded within this time, such as 26h, or has used up its
    /// attempts. Also fail if any of its keys has failed and has not succeeded within this time
    #[arg(long, value_name = "TIME", value_parser = positive_duration, requires = "name", conflicts_with = "json")]
    pub success_within: Option<Duration>,

    #[command(flatten)]
    pub server: ServerOptions,
}

pub async fn jobs(options: &JobsOptions) -> Result<u8, Failure> {
    if let (Some(name), Some(limit)) = (&options.name, options.success_within) {
        return check::check(&options.server, name, limit).await;
    }
    let mut conn = connect_for_ledger(&options.server).await?;
    let cursor = options.name.as_ref().map_or_else(LedgerCursor::all_jobs, |name| LedgerCursor::one_job(name.as_str()));
    match options.json {
        true => print_json(&mut conn, cursor).await?,
        false => print_table(&mut conn, cursor, options.name.as_ref()).await?,
    }
    Ok(exit_status::OK)
}

pub async fn next_page(
    conn: &mut AsyncMysqlConnection,
    cursor: &mut LedgerCursor,
) -> Result<Vec<LedgerEntry>, Failure> {
    with_response_limit(read_ledger_page(conn, cursor)).await?.map_err(|error| match error {
        LedgerError::NoTable { .. } => Failure::no_ledger("`jobs`", "SELECT"),
        error => Failure::unavailable(error),
    })
}

/// Prints each page as soon as it has been read, so that a large ledger needs no more memory than a small one.
async fn print_json(conn: &mut AsyncMysqlConnection, mut cursor: LedgerCursor) -> Result<(), Failure> {
    let mut is_empty = true;
    while !cursor.is_finished() {
        let mut text = String::new();
        for entry in next_page(conn, &mut cursor).await? {
            text += if is_empty { "{\n  \"jobs\": [" } else { "," };
            text += &format!("\n{:#}", to_json(&entry)).replace('\n', "\n    ");
            is_empty = false;
        }
        print(text)?;
    }
    print(if is_empty { "{\n  \"jobs\": []\n}\n" } else { "\n  ]\n}\n" })
}

/// Prints the entries as a table. If the job `name` has more keys than fit on one page, the table leaves out the keys
/// that have succeeded.
async fn print_table(
    conn: &mut AsyncMysqlConnection,
    mut cursor: LedgerCursor,
    name: Option<&LockName>,
) -> Result<(), Failure> {
    let mut entries = next_page(conn, &mut cursor).await?;
    if let Some(name) = name.filter(|_| !cursor.is_finished()) {
        entries.retain(|entry| entry.key.is_none());
        entries.extend(with_response_limit(SingletonJob::new(name)?.unsuccessful_keys(conn)).await??);
        let footer = "this job has too many keys to show those that have succeeded; --json lists all keys\n";
        return print(table(HEADER, &entries.iter().map(row).collect::<Vec<_>>()) + footer);
    }
    let mut rows: Vec<_> = entries.iter().map(row).collect();
    while !cursor.is_finished() {
        rows.extend(next_page(conn, &mut cursor).await?.iter().map(row));
    }
    print(if rows.is_empty() { "no job has run\n".to_owned() } else { table(HEADER, &rows) })
}

/// Returns the name of the state, the time at which the run ended, and the run's error message.
fn describe(state: &JobState) -> (&'static str, Option<SystemTime>, Option<&str>) {
    match state {
        JobState::Running => ("running", None, None),
        JobState::Abandoned => ("abandoned", None, None),
        JobState::Succeeded { ended, .. } => ("succeeded", Some(*ended), None),
        JobState::Failed { ended, error, .. } => ("failed", Some(*ended), Some(error)),
        _ => ("unknown", None, None),
    }
}

fn to_json(LedgerEntry { job, key, status, .. }: &LedgerEntry) -> Value {
    let (state, ended, error) = describe(&status.state);
    let exit_status =
        error.map_or(ended.map(|_| exit_status::OK), |error| error.strip_prefix(EXIT_STATUS_PREFIX)?.parse().ok());
    json!({
        "job": job,
        "key": key,
        "period": period(status),
        "runs": status.runs,
        "state": state,
        "started": format_time(status.started),
        "ended": ended.map(format_time),
        "error": error,
        "exit_status": exit_status,
        "host": status.host,
        "process_id": status.process_id,
        "connection_id": status.connection_id.get(),
        "last_success": status.last_success.map(format_time),
        "failures": status.failures,
        "given_up": status.given_up,
        "committed_early": status.committed_early,
        "repeat_pending": status.repeat_pending,
    })
}

fn row(LedgerEntry { job, key, status, .. }: &LedgerEntry) -> [String; 8] {
    let (state, ended, error) = describe(&status.state);
    let note = match (status.given_up, status.committed_early) {
        (true, true) => " (given up, partly committed)",
        (true, false) => " (given up)",
        (false, _) if status.repeat_pending => " (repeat pending)",
        (false, _) => "",
    };
    [
        job.clone(),
        key.clone().unwrap_or_default(),
        period(status).unwrap_or_default(),
        status.runs.to_string(),
        format_time(status.started),
        ended.map_or_else(String::new, |ended| format_run_time(status.started, ended)),
        format!("process {} on {}, connection {}", status.process_id, status.host, status.connection_id),
        error.map_or_else(|| state.to_owned(), |error| format!("{state}: {}", one_line(error))) + note,
    ]
}

/// Returns the run's period as `NAMED_LOCK_PERIOD` shows it, and as `--period` takes it.
fn period(status: &JobStatus) -> Option<String> {
    status.period.as_ref().map(|period| format_time(period.start))
}

/// Formats a time as RFC 3339. A time before 1970 can't be formatted that way, but may occur if somebody has edited the
/// table to make a job due.
pub fn format_time(started: SystemTime) -> String {
    match started < SystemTime::UNIX_EPOCH {
        true => "before 1970".to_owned(),
        false => humantime::format_rfc3339_seconds(started).to_string(),
    }
}

/// Formats the duration of a run. Reports zero if the clock went backwards.
fn format_run_time(started: SystemTime, ended: SystemTime) -> String {
    format!("{:.1}s", ended.duration_since(started).unwrap_or_default().as_secs_f64())
}
