//! The subcommand `init`, which prints or applies the SQL of the library's migrations.

use std::time::Duration;

use diesel_async::SimpleAsyncConnection;
use diesel_named_lock::{cli_support::migrations_lock, nonblocking::NamedLock};

use crate::{exit_status, failure::Failure, options::InitOptions, output::print, server::Address};

const FENCE: &str = include_str!("../../../migrations/00000000000001-namedlock_create_named_lock_fences/up.sql");
const FENCE_UPGRADE: &str =
    include_str!("../../../migrations/00000000000003-namedlock_upgrade_named_lock_fences/up.sql");
const JOBS: &str = include_str!("../../../migrations/00000000000002-namedlock_create_named_lock_ledger/up.sql");
const JOBS_UPGRADE: &str =
    include_str!("../../../migrations/00000000000004-namedlock_upgrade_named_lock_ledger/up.sql");

const LOCK_TIMEOUT: Duration = Duration::from_mins(5);
const IDLE_LIMIT: Duration = Duration::from_mins(1);

pub async fn init(options: &InitOptions) -> Result<u8, Failure> {
    let all = !options.fence && !options.jobs;
    let tables =
        [(options.fence, FENCE), (options.jobs, JOBS), (options.fence, FENCE_UPGRADE), (options.jobs, JOBS_UPGRADE)];
    let wanted: Vec<_> = tables.into_iter().filter(|(wanted, _)| all || *wanted).map(|(_, sql)| sql).collect();
    match options.apply {
        true => apply(&options.server.address()?, wanted.join("\n")).await?,
        false => print(wanted.join("\n"))?,
    }
    Ok(exit_status::OK)
}

/// Executes `sql` in the URL's database, while holding the lock that applications use for their migrations.
///
/// Nothing is recorded in Diesel's table of migrations, because `diesel migration redo --all` would break if the table
/// had versions that the application doesn't know. If an application ships these migrations, running them again has no
/// effect on our tables, and the application then records the migrations itself.
async fn apply(address: &Address, sql: String) -> Result<(), Failure> {
    let database = address.database().ok_or_else(|| Failure::usage("the URL names no database for the tables"))?;
    let lock = NamedLock::new(migrations_lock(&database))?;
    let failed =
        |error| Failure::unavailable(format!("the tables in `{database}` can't be created or upgraded: {error}"));
    let mut conn = address.connect().await?;
    let lock = lock.timeout(LOCK_TIMEOUT).idle_limit(IDLE_LIMIT).allow_read_only();
    lock.run(&mut conn, async |conn| conn.batch_execute(&sql).await.map_err(failed)).await
}
