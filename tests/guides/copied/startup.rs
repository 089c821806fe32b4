use std::time::Duration;

use diesel::{prelude::*, r2d2::{ConnectionManager, PooledConnection}};
use diesel_migrations::EmbeddedMigrations;
use diesel_named_lock::{job::SingletonJob, migration::{self, MigrationError, MigrationExt}};

pub fn at_start(conn: &mut impl MigrationExt, yours: EmbeddedMigrations) -> Result<(), MigrationError> {
    conn.run_pending_migrations_locked(yours, Duration::from_mins(10))?;
    conn.run_pending_migrations_locked(migration::MIGRATIONS, Duration::from_mins(10))?; // The table that records jobs.
    Ok(())
}

/// If `pool.get()` or this function fails, log the error and keep calling.
pub fn every_few_minutes(conn: &mut PooledConnection<ConnectionManager<MysqlConnection>>) -> QueryResult<()> {
    let job = SingletonJob::new("shop:clean-up")?.per_database().once_per(Duration::from_hours(24));
    println!("{}", job.run_transaction(conn, |conn| clean_up(conn))?);
    Ok(())
}
