use std::{error::Error, time::Duration};

use diesel::{prelude::*, r2d2::{ConnectionManager, Pool}};
use diesel_migrations::EmbeddedMigrations;
use diesel_named_lock::{job::SingletonJob, migration::{self, MigrationError, MigrationExt}};

pub fn at_start(conn: &mut impl MigrationExt, yours: EmbeddedMigrations) -> Result<(), MigrationError> {
    conn.run_pending_migrations_locked(yours, Duration::from_secs(600))?;
    conn.run_pending_migrations_locked(migration::MIGRATIONS, Duration::from_secs(600))?; // The table that records jobs.
    Ok(())
}

pub fn every_few_minutes(pool: &Pool<ConnectionManager<MysqlConnection>>) -> Result<(), Box<dyn Error>> {
    let job = SingletonJob::new("shop:clean-up")?.per_database().once_per(Duration::from_secs(24 * 60 * 60));
    println!("{}", job.run(&mut pool.get()?, |conn| clean_up(conn))?);
    Ok(())
}
