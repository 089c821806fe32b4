//! `job KEY COMMAND...` migrates, runs the command as a job once for the key, and prints the outcome.
//!
//! It is built with 915f84b and with today's release.

use std::{env, error::Error, process::Command, time::Duration};

use diesel::prelude::*;
use diesel_named_lock::{
    job::{JobOutcome, SingletonJob},
    migration::{MIGRATIONS, MigrationExt},
};

#[allow(dead_code, reason = "only releases that lack the method use this one")]
trait SharedLockOnly: Sized {
    fn lock_per_key(self) -> Self {
        self
    }
}

impl SharedLockOnly for SingletonJob {}

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<_> = env::args().collect();
    let mut conn = MysqlConnection::establish(&env::var("DATABASE_URL")?)?;
    conn.run_pending_migrations_locked(MIGRATIONS, Duration::from_secs(120))?;
    let job = SingletonJob::new("invoices")?.once_for(&arguments[1]).lock_per_key();
    let outcome = job.run(&mut conn, |_| -> Result<(), Box<dyn Error>> {
        let status = Command::new(&arguments[2]).args(&arguments[3..]).status()?;
        if status.success() { Ok(()) } else { Err("failed".into()) }
    });
    match outcome {
        Ok(JobOutcome::Ran(())) => println!("ran"),
        Ok(JobOutcome::Busy(_)) => println!("busy"),
        Ok(JobOutcome::NotDue { .. }) => println!("skipped"),
        Err(error) if error.to_string().contains("named_lock_key_is_running_elsewhere") => println!("refused"),
        Err(error) => println!("{error}"),
    }
    Ok(())
}
