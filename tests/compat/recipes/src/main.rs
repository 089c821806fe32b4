//! A small shop that runs its migrations, seeds its stock, sells items and sends a report. It prints each action that
//! only one instance may perform, so that a test with several instances can detect duplicates.

mod db;

use std::time::Duration;

use db::{Db, locked, mysql};
use diesel::{
    prelude::*,
    r2d2::{ConnectionManager, Pool},
};
use diesel_migrations::{EmbeddedMigrations, MigrationHarness, embed_migrations};
use diesel_named_lock::{
    job::SingletonJob,
    migration::{self, MigrationExt},
};

const MIGRATIONS: EmbeddedMigrations = embed_migrations!();
const TIMEOUT: Duration = Duration::from_mins(2);

diesel::table! { stock { id -> Integer, amount -> Integer } }

fn main() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let url = std::env::var("DATABASE_URL")?;
    let builder = if url.starts_with("mysql:") { Pool::builder() } else { Pool::builder().max_size(1) };
    let pool = builder.build(ConnectionManager::<Db>::new(url))?;
    let mut db = pool.get()?;
    let ran = match &mut *db {
        Db::Mysql(conn) => {
            conn.run_pending_migrations_locked(migration::MIGRATIONS, TIMEOUT)?;
            conn.run_pending_migrations_locked(MIGRATIONS, TIMEOUT)?
        }
        Db::Sqlite(conn) => conn.run_pending_migrations(MIGRATIONS)?,
    };
    if !ran.is_empty() {
        println!("migrated");
    }
    locked(&mut db, "shop:stock", |db| db.transaction(seed))?;
    drop(db);

    for _ in 0..20 {
        locked(&mut *pool.get()?, "shop:stock", sell)?;
    }
    match &mut *pool.get()? {
        db @ Db::Mysql(_) => drop(SingletonJob::new("shop:report")?.once_for("opening").run_within(db, mysql, report)?),
        db @ Db::Sqlite(_) => report(db)?,
    }
    Ok(())
}

fn seed(db: &mut Db) -> QueryResult<()> {
    if stock::table.count().get_result::<i64>(db)? == 0 {
        diesel::insert_into(stock::table).values((stock::id.eq(1), stock::amount.eq(60))).execute(db)?;
        println!("seeded");
    }
    Ok(())
}

/// Without a lock, two instances would sell the same item.
fn sell(db: &mut Db) -> QueryResult<()> {
    let amount: i32 = stock::table.select(stock::amount).first(db)?;
    diesel::update(stock::table).set(stock::amount.eq(amount - 1)).execute(db)?;
    println!("{amount}");
    Ok(())
}

fn report(db: &mut Db) -> QueryResult<()> {
    println!("reported {} product", stock::table.count().get_result::<i64>(db)?);
    Ok(())
}
