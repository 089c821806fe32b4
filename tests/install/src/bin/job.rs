//! `job KEY COMMAND...` runs the migrations, runs the command as a job once for the key, and prints the outcome. The
//! key `-` stands for the current period.
//!
//! `tests/install/run` builds this program with the current release, and with the old releases at commits 915f84b and
//! 54a3d8e.

use std::{env, error::Error, process::Command, time::Duration};

use diesel::prelude::*;
use diesel_named_lock::{
    job::{JobOutcome, SingletonJob},
    migration::{MIGRATIONS, MigrationExt},
};

#[allow(dead_code, reason = "only releases that lack the methods use these")]
trait NewerOptions: Sized {
    fn lock_per_key(self) -> Self {
        self
    }

    fn once_per(self, _: Duration) -> Self {
        panic!("this release has no periods")
    }
}

impl NewerOptions for SingletonJob {}

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<_> = env::args().collect();
    let mut conn = MysqlConnection::establish(&env::var("DATABASE_URL")?)?;
    conn.run_pending_migrations_locked(MIGRATIONS, Duration::from_secs(120))?;
    let job = SingletonJob::new("invoices")?;
    let job = match &*arguments[1] {
        "-" => job.once_per(Duration::from_secs(3650 * 86_400)),
        key => job.once_for(key).lock_per_key(),
    };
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
