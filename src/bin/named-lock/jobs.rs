//! The subcommand `jobs`, which lists the recorded runs of singleton jobs, or checks one job for a monitoring system.

use std::time::{Duration, SystemTime};

use clap::Args;
use diesel_named_lock::{
    LockName,
    nonblocking::job::{JobError, JobState, LedgerEntry, LedgerError, SingletonJob, read_ledger, server_time},
};
use humantime::format_duration;
use serde_json::{Value, json};

use crate::{
    exit_status,
    failure::Failure,
    output::{one_line, print},
    server::{ServerOptions, with_response_limit},
    table::table,
    values::{positional_name, positive_duration},
};

/// When a job's command fails, `named-lock run` records the error as this prefix followed by the exit status.
pub const EXIT_STATUS_PREFIX: &str = "exit status ";

const HEADER: [&str; 7] = ["JOB", "KEY", "RUNS", "STARTED", "TOOK", "WHERE", "STATE"];

const HELP: &str = "\
Exit status with --success-within, in the convention of monitoring plugins:
   0  OK: the job has succeeded within that time
   2  CRITICAL: the job has not succeeded within that time, has never run, or has given up on its
      last period or on a key
   3  UNKNOWN: the table of job runs can't be read, or the command line is wrong";

/// Lists the last run of each singleton job and of each job key, as recorded in the URL's database
#[derive(Args)]
#[command(after_help = HELP)]
pub struct JobsOptions {
    /// Show only this job
    #[arg(value_parser = positional_name)]
    pub name: Option<LockName>,

    /// Print JSON
    #[arg(long)]
    pub json: bool,

    /// Act as a monitoring check. Fail if the job has not succeeded within this time, such as 26h. Also fail if the
    /// job's last period or any of its keys is given up, which means that all attempts have failed
    #[arg(long, value_name = "TIME", value_parser = positive_duration, requires = "name", conflicts_with = "json")]
    pub success_within: Option<Duration>,

    #[command(flatten)]
    pub server: ServerOptions,
}

pub async fn jobs(options: &JobsOptions) -> Result<u8, Failure> {
    if let (Some(name), Some(limit)) = (&options.name, options.success_within) {
        let checked = check(&options.server, name, limit).await;
        let (status, text) = checked.unwrap_or_else(|failure| (exit_status::UNKNOWN, format!("UNKNOWN: {failure}")));
        return print(format!("{}\n", one_line(&text))).map(|()| status);
    }
    let mut conn = options.server.address()?.connect().await?;
    let mut entries = with_response_limit(read_ledger(&mut conn)).await?.map_err(|error| match error {
        LedgerError::NoTable { .. } => Failure::no_ledger("`jobs`", "SELECT"),
        error => Failure::unavailable(error),
    })?;
    entries.retain(|entry| options.name.as_ref().is_none_or(|name| entry.job == name.as_str()));
    print(match options.json {
        true => format!("{:#}\n", json!({ "jobs": entries.iter().map(to_json).collect::<Value>() })),
        false if entries.is_empty() => "no job has run\n".to_owned(),
        false => table(HEADER, &entries.iter().map(row).collect::<Vec<_>>()),
    })?;
    Ok(exit_status::OK)
}

/// Checks a job for `--success-within`. Returns the exit status and the line to print for the monitoring system.
async fn check(server: &ServerOptions, name: &LockName, limit: Duration) -> Result<(u8, String), Failure> {
    let mut conn = server.address()?.connect().await?;
    let job = SingletonJob::new(name)?;
    let last = with_response_limit(job.status(&mut conn)).await?.map_err(|error| match error {
        JobError::NoLedger { .. } => Failure::no_ledger(format!("job `{name}`"), "SELECT"),
        error => error.into(),
    })?;
    let now = with_response_limit(server_time(&mut conn)).await?.map_err(Failure::unavailable)?;
    let (is_recent, success) = match last.as_ref().and_then(|last| Some((last.last_success?, last.failures))) {
        Some((success, failures)) => {
            let age = now.duration_since(success).unwrap_or_default();
            let rounded = format_duration(Duration::from_secs(age.as_secs()));
            (age <= limit, format!("last succeeded {rounded} ago; failures since: {failures}"))
        }
        None => (false, "has no recorded success".to_owned()),
    };
    let run = if last.is_some_and(|last| last.given_up) { "; its last run was given up" } else { "" };
    let keys = match &with_response_limit(job.given_up_keys(&mut conn)).await??[..] {
        [] => String::new(),
        [key] => format!("; key {key:?} was given up"),
        [key, more @ ..] => format!("; key {key:?} and {} more were given up", more.len()),
    };
    let is_ok = is_recent && run.is_empty() && keys.is_empty();
    let (status, word) = if is_ok { (exit_status::OK, "OK") } else { (exit_status::CRITICAL, "CRITICAL") };
    Ok((status, format!("{word}: job `{name}` {success}{run}{keys}")))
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
    })
}

fn row(LedgerEntry { job, key, status, .. }: &LedgerEntry) -> [String; 7] {
    let (state, ended, error) = describe(&status.state);
    let given_up = if status.given_up { " (given up)" } else { "" };
    [
        job.clone(),
        key.clone().unwrap_or_default(),
        status.runs.to_string(),
        format_time(status.started),
        ended.map_or_else(String::new, |ended| format_run_time(status.started, ended)),
        format!("process {} on {}, connection {}", status.process_id, status.host, status.connection_id),
        error.map_or_else(|| state.to_owned(), |error| format!("{state}: {}", one_line(error))) + given_up,
    ]
}

/// Formats a time as RFC 3339. A time before 1970 can't be formatted that way, but may occur if somebody has edited the
/// table to make a job due.
fn format_time(started: SystemTime) -> String {
    match started < SystemTime::UNIX_EPOCH {
        true => "before 1970".to_owned(),
        false => humantime::format_rfc3339_seconds(started).to_string(),
    }
}

/// Formats the duration of a run. Reports zero if the clock went backwards.
fn format_run_time(started: SystemTime, ended: SystemTime) -> String {
    format!("{:.1}s", ended.duration_since(started).unwrap_or_default().as_secs_f64())
}
