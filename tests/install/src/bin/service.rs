//! A service that runs the migrations and a one-time job. It then runs 20 sections, and prints the fencing token of
//! each.

use std::{env, error::Error, time::Duration};

use diesel::{
    prelude::*,
    r2d2::{ConnectionManager, Pool},
};
use diesel_named_lock::{fence::*, job::*, migration::*, pool::CleanSessions, *};

const TIMEOUT: Duration = Duration::from_secs(120);

fn main() -> Result<(), Box<dyn Error>> {
    let manager = CleanSessions::new(ConnectionManager::<MysqlConnection>::new(env::var("DATABASE_URL")?));
    let pool = Pool::builder().max_size(2).build(manager)?;
    let mut conn = pool.get()?;
    conn.run_pending_migrations_locked(MIGRATIONS, TIMEOUT)?;

    let job = SingletonJob::new("welcome")?.once_for("first").no_retry_after_failure().retry_abandoned_after(TIMEOUT);
    if let JobOutcome::Ran(()) = job.run(&mut conn, |_| Ok::<_, JobError>(()))? {
        println!("the job ran");
    }
    for _ in 0..20 {
        println!("{}", checked_token(&mut conn)?);
    }
    Ok(())
}

/// Acquires the lock, checks the section's fencing token and returns it. The check fails if another process was issued
/// a token during the section.
fn checked_token(conn: &mut impl NamedLockConnection) -> Result<FencingToken, FenceError> {
    let name = LockName::hashed("Größe des Berichts");
    conn.with_named_lock(&name, TIMEOUT, |conn| {
        let token = next_token(conn, &name)?;
        conn.transaction(|conn| check(conn, &name, token)).map(|()| token)
    })
}
