//! Competes for a lock or a job without waiting, and prints the outcome. `tests/install/run` builds this program with
//! the last release and with the current code, so it may use only what both provide.
//!
//! | arguments | action |
//! |---|---|
//! | `KIND COMMAND...` | Runs the command under a lock of that kind (see [`lock_of`]). |
//! | `job NAME OPTIONS COMMAND...` | Runs the command as a job (see [`job_with`]). |
//! | `job-lock NAME OPTIONS COMMAND...` | Runs the command under the job's lock, without consulting the ledger. |
//! | `status NAME OPTIONS` | Prints the state of the job's last run. |
//! | `migrate` | Runs the crate's migrations, and prints how many were pending. |
//! | `token` | Prints the next fencing token of a lock. |

use std::{env, error::Error, process::Command, time::Duration};

use diesel::prelude::*;
use diesel_named_lock::{
    LockName, NamedLock, NamedLockError, fence,
    job::{JobOutcome, JobState, SingletonJob},
    migration::{self, MIGRATIONS, MigrationError, MigrationExt},
    permits::{Permits, SharedLock},
};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const TEN_YEARS: Duration = Duration::from_hours(3650 * 24);

fn main() -> Result<()> {
    let arguments: Vec<_> = env::args().skip(1).collect();
    let arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
    let conn = &mut MysqlConnection::establish(&env::var("DATABASE_URL")?)?;
    let outcome = match arguments[..] {
        ["migrate"] => match conn.run_pending_migrations_locked(MIGRATIONS, Duration::ZERO) {
            Err(MigrationError::Lock(NamedLockError::Timeout { .. })) => "busy".to_owned(),
            ran => ran?.len().to_string(),
        },
        ["token"] => NamedLock::new("report")?.run(conn, |conn| fence::next_token(conn, "report"))?.to_string(),
        ["status", name, options] => match job_with(name, options)?.status(conn)?.ok_or("no run")?.state {
            JobState::Succeeded { .. } => "succeeded".to_owned(),
            JobState::Failed { .. } => "failed".to_owned(),
            state => format!("{state:?}").to_lowercase(),
        },
        ["job", name, options, ref command @ ..] => match job_with(name, options)?.run(conn, |_| execute(command)) {
            Ok(JobOutcome::Ran(())) => "ran".to_owned(),
            Ok(JobOutcome::Busy(_)) => "busy".to_owned(),
            Ok(JobOutcome::NotDue { .. }) => "skipped".to_owned(),
            Err(error) => error.to_string(),
        },
        ["job-lock", name, options, ref command @ ..] => {
            run_locked(NamedLock::new(job_with(name, options)?.lock_name_on(conn)?)?, conn, command)?
        }
        [kind, ref command @ ..] => run_locked(lock_of(kind, conn)?, conn, command)?,
        [] => return Err("no arguments".into()),
    };
    println!("{outcome}");
    Ok(())
}

fn lock_of(kind: &str, conn: &mut MysqlConnection) -> Result<NamedLock> {
    Ok(match kind {
        "plain" => NamedLock::new("Größe")?,
        "hashed" => NamedLock::new(LockName::hashed("Größe des Berichts"))?,
        "scoped" => NamedLock::new(LockName::scoped("shop", "stock")?)?,
        "permit" => Permits::new("workers", 2)?.permit(),
        "shared" => SharedLock::new("index")?.shared(),
        "exclusive" => SharedLock::new("index")?.exclusive(),
        "migration" => migration::database_lock(conn)?,
        _ => return Err(format!("unknown kind of lock: {kind}").into()),
    })
}

/// Returns a job with the `options`, which are separated by commas.
fn job_with(name: &str, options: &str) -> Result<SingletonJob> {
    options.split_terminator(',').try_fold(SingletonJob::new(name)?, |job, option| match option {
        "once_per" => Ok(job.once_per(TEN_YEARS)),
        "at_most_every" => Ok(job.at_most_every(TEN_YEARS)),
        "lock_per_key" => Ok(job.lock_per_key()),
        "per_database" => Ok(job.per_database()),
        "one_attempt" => Ok(job.max_attempts(1)),
        _ => Ok(job.once_for(option.strip_prefix("key=").ok_or(format!("unknown option: {option}"))?)),
    })
}

fn run_locked(lock: NamedLock, conn: &mut MysqlConnection, command: &[&str]) -> Result<String> {
    match lock.no_wait().run(conn, |_| Ok(execute(command))) {
        Err(NamedLockError::Timeout { .. }) => Ok("busy".to_owned()),
        executed => executed?.map(|()| "ran".to_owned()),
    }
}

fn execute(command: &[&str]) -> Result<()> {
    if Command::new(command[0]).args(&command[1..]).status()?.success() { Ok(()) } else { Err("failed".into()) }
}
