//! Three hosts call a nightly job every ten minutes, for four days. One run fails, and another is killed. During one
//! night, all hosts are down.
//!
//! `job` and `tick` are the application's code. The rest of the file takes the place of cron, and simulates the passing
//! days by setting the clock of each database session.
//!
//! `examples/run singleton_job` runs this example on a private server, or on the server at `DATABASE_URL` if that is
//! set. The example creates its own database, and drops it at the end.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use diesel::{MysqlConnection, connection::SimpleConnection, prelude::*};
use diesel_named_lock::{
    NamedLockConnection, NamedLockExt,
    job::{JobError, JobOutcome, JobRun, SingletonJob},
};
use jiff::Timestamp;
use test_server::Server;

/// The SQL that creates the table of job runs. An application runs `diesel_named_lock::migration::MIGRATIONS` instead.
const MIGRATIONS: &str = concat!(
    include_str!("../../migrations/00000000000002-namedlock_create_named_lock_ledger/up.sql"),
    include_str!("../../migrations/00000000000004-namedlock_upgrade_named_lock_ledger/up.sql"),
);
const DATABASE: &str = "diesel_named_lock_singleton_job";
const MINUTE: Duration = Duration::from_mins(1);
const HOUR: Duration = Duration::from_hours(1);

fn job() -> Result<SingletonJob, JobError> {
    Ok(SingletonJob::new("example:nightly-report")?
        .per_database()
        .once_per(24 * HOUR)
        .offset(2 * HOUR)
        .retry_backoff(15 * MINUTE, 2 * HOUR)
        .max_attempts(5)
        .fail_if_given_up()
        .idle_limit(MINUTE))
}

/// Runs the job if it is due. Returns whether this call wrote the report.
fn tick(conn: &mut (impl NamedLockConnection + Send), write_report: impl FnOnce(JobRun) -> Result<()>) -> Result<bool> {
    Ok(job()?.run_kept_alive(conn, |_watch, run| write_report(run))? == JobOutcome::Ran(()))
}

fn main() -> Result<()> {
    let server = Server::shared();
    println!("three hosts, one report a day from 02:00 UTC, on {} {}\n", server.product(), server.version());
    let mut conn = MysqlConnection::establish(server.url())?;
    conn.batch_execute(&format!("CREATE DATABASE {DATABASE}; USE {DATABASE}; {MIGRATIONS}"))?;
    let reports: Result<Vec<_>> = (0..4).map(|day| play_day(day, &mut conn)).collect();
    conn.batch_execute(&format!("DROP DATABASE {DATABASE}"))?;
    ensure!(reports? == [1; 4], "a day has no report, or several");
    println!("\nyes: each day has exactly one report");
    Ok(())
}

/// Simulates one day, and returns the number of reports that were written.
fn play_day(day: u32, operator: &mut MysqlConnection) -> Result<u32> {
    let start = "2030-01-01T02:00:00Z".parse::<Timestamp>()? + day * 24 * HOUR;
    let downtime = if day == 1 { 7 * 60 } else { 0 };
    let (mut hosts, mut reports) = ([connect()?, connect()?, connect()?], 0);
    for minute in (downtime..24 * 60).step_by(10) {
        for turn in 0..3 {
            // The hosts' timers fire at slightly different times. The first timer fires a little early, so its call
            // waits for the job's period to begin.
            let now = start + minute * MINUTE + Duration::from_secs(2) * turn - Duration::from_millis(250);
            let host = (day + minute + turn) as usize % 3;
            hosts[host].batch_execute(&format!("SET timestamp = {}", now.as_duration().as_secs_f64()))?;
            let written = tick(&mut hosts[host], |run| {
                print!("{:.0}  host {}, attempt {}: ", now.max(start), host + 1, run.attempt);
                write_report(day, run.attempt, operator)
            });
            match written {
                Ok(written) => reports += u32::from(written),
                Err(error) => {
                    println!("{error}");
                    hosts[host] = connect()?;
                }
            }
        }
    }
    Ok(reports)
}

fn write_report(day: u32, attempt: u64, operator: &mut MysqlConnection) -> Result<()> {
    match (day, attempt) {
        (1, _) => println!("done, after all hosts were down for seven hours"),
        (2, 1) => bail!("the disk is full"),
        (3, 1) => {
            let session = job()?.status(operator)?.context("no run in the ledger")?.connection_id;
            operator.batch_execute(&format!("KILL {session}"))?;
            // Wait until the killed session has lost its lock. On a busy server, the simulated day could otherwise be
            // over before the session has ended.
            let lock = job()?.lock_name_on(operator)?;
            operator.with_named_lock(lock, MINUTE, |_| QueryResult::Ok(()))?;
            bail!("killed")
        }
        _ => println!("done"),
    }
    Ok(())
}

fn connect() -> Result<MysqlConnection> {
    let mut conn = MysqlConnection::establish(Server::shared().url())?;
    conn.batch_execute(&format!("USE {DATABASE}"))?;
    Ok(conn)
}
