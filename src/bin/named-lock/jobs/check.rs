//! `jobs --success-within`, which checks one job for a monitoring system.

use std::time::Duration;

use diesel_named_lock::{
    LockName,
    cli_support::health,
    nonblocking::job::{Alarm, JobError, SingletonJob},
};
use humantime::format_duration;

use super::advice::Work;
use crate::{
    exit_status,
    failure::Failure,
    output::{monitoring_line, print},
    server::{ServerOptions, with_response_limit},
    sql::connect_for_ledger,
};

/// Prints one line for the monitoring system, and returns the exit status.
pub async fn check(server: &ServerOptions, name: &LockName, limit: Duration) -> Result<u8, Failure> {
    let judged = judge(server, name, limit).await;
    let (status, text) = judged.unwrap_or_else(|failure| (exit_status::UNKNOWN, format!("UNKNOWN: {failure}")));
    print(format!("{}\n", monitoring_line(&text))).map(|()| status)
}

async fn judge(server: &ServerOptions, name: &LockName, limit: Duration) -> Result<(u8, String), Failure> {
    let mut conn = connect_for_ledger(server).await?;
    let job = SingletonJob::new(name)?;
    let health = with_response_limit(health(&job, &mut conn, limit)).await?.map_err(|error| match error {
        JobError::NoLedger { .. } => Failure::no_ledger(format!("job `{name}`"), "SELECT"),
        error => error.into(),
    })?;
    let (status, word) =
        if health.alarms.is_empty() { (exit_status::OK, "OK") } else { (exit_status::CRITICAL, "CRITICAL") };
    let success = match health.last_run.and_then(|last| Some((last.last_success?, last.failures))) {
        Some((success, failures)) => {
            let age = Duration::from_secs(health.now.duration_since(success).unwrap_or_default().as_secs());
            format!("last succeeded {} ago; failures since: {failures}", format_duration(age))
        }
        None => "has no recorded success".to_owned(),
    };
    Ok((status, format!("{word}: job `{name}` {success}{}", summarize(name, &health.alarms))))
}

/// The number of alarms that the line quotes. Monitoring systems cut off a long line.
const QUOTED_ALARMS: usize = 3;

/// Describes the alarms that the time of the job's last success does not explain.
fn summarize(name: &LockName, alarms: &[Alarm]) -> String {
    let mut alarms =
        alarms.iter().filter(|alarm| !matches!(alarm, Alarm::NeverRan { .. } | Alarm::NoRecentSuccess { .. }));
    let quoted: String =
        alarms.by_ref().take(QUOTED_ALARMS).map(|alarm| format!("; {}", describe(name, alarm))).collect();
    match alarms.count() {
        0 => quoted,
        more => format!("{quoted}; further keys with an alarm: {more}"),
    }
}

/// Returns the alarm's text, with advice for this program instead of advice for Rust programmers.
fn describe(name: &LockName, alarm: &Alarm) -> String {
    match alarm {
        Alarm::CommittedEarly { period, .. } => Work::new(name, None, period.clone()).partly_committed(),
        Alarm::KeyGivenUp { key, status, .. } if status.committed_early => {
            Work::new(name, Some(key.clone()), None).partly_committed()
        }
        alarm => alarm.to_string(),
    }
}
