//! Runs Diesel's migrations in one process at a time. Needs the feature `migrations`.
//!
//! `diesel_migrations` takes no lock. If several processes start together on an empty database, one migrates and the
//! others fail ("table already exists"). [`MigrationExt`] runs the migrations under a named lock. It checks which
//! migrations are pending while it holds the lock, so a process that had to wait finds nothing left to do:
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use diesel::{prelude::*, r2d2::{ConnectionManager, Pool}};
//! use diesel_migrations::{EmbeddedMigrations, embed_migrations};
//! use diesel_named_lock::migration::MigrationExt;
//!
//! const MIGRATIONS: EmbeddedMigrations = embed_migrations!();
//!
//! fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let pool = Pool::new(ConnectionManager::<MysqlConnection>::new("mysql://app@127.0.0.1/shop"))?;
//!     for version in pool.get()?.run_pending_migrations_locked(MIGRATIONS, Duration::from_mins(10))? {
//!         println!("this process ran {version}");
//!     }
//!     Ok(())
//! }
//! ```
//!
//! In the repository, `examples/run migration_guard` shows six processes that migrate together, first without the lock
//! and then with it.
//!
//! # A migration that fails
//!
//! MySQL commits each `CREATE`, `ALTER` and `DROP` by itself (MySQL manual, "Statements That Cause an Implicit
//! Commit"), so a migration that fails or is killed may have partly taken effect. Later calls of this module then
//! return [`MigrationError::Unfinished`] instead of repeating it. [The
//! guide](crate::docs::migrations#when-a-migration-fails) gives the exceptions and the repair.
//!
//! # Using your own lock or harness
//!
//! The free functions of this module, such as [`run_pending`], work on any [`MigrationHarness`]. They acquire no lock,
//! so call them inside a section. This example uses the same lock as `MigrationExt`, with a harness that prints its
//! progress:
//!
//! ```no_run
//! # use std::time::Duration;
//! # use diesel::MysqlConnection;
//! # use diesel_migrations::{EmbeddedMigrations, embed_migrations};
//! use diesel_migrations::HarnessWithOutput;
//! use diesel_named_lock::migration::{self, MigrationError};
//!
//! # const MIGRATIONS: EmbeddedMigrations = embed_migrations!();
//! # fn run(conn: &mut MysqlConnection) -> Result<(), MigrationError> {
//! migration::database_lock(conn)?.timeout(Duration::from_mins(10)).run(conn, |conn| {
//!     migration::run_pending(&mut HarnessWithOutput::write_to_stdout(conn), MIGRATIONS)
//! })?;
//! # Ok(())
//! # }
//! ```
//!
//! A harness of your own must keep its records in Diesel's table `__diesel_schema_migrations`, because the marks are
//! stored there. To remove marks and to commit, these functions also pass it a migration with the version
//! `00000000000000`. That migration always returns an error, so that it is not recorded.
//!
//! To use a different lock name, put `NamedLock::new("shop:schema")?.idle_limit(migration::IDLE_LIMIT)` in place of
//! `database_lock(conn)?`. Without that [idle limit](IDLE_LIMIT), a host that vanishes keeps the lock until
//! `wait_timeout` expires, by default after 8 hours. Unlike `MigrationExt`, your own section keeps the limit of 30
//! seconds whatever its timeout, so [raise the limit](IDLE_LIMIT) if a migration must survive a longer stall.
//!
//! # What a migration leaves in its session
//!
//! A session keeps what a migration has set in it, such as `foreign_key_checks = 0`, and the next user of a pooled
//! connection would inherit that setting. So after the call's last migration, [`MigrationExt`] unlocks tables, and
//! restores the session's system variables and current database. The connection stays usable. User variables, temporary
//! tables, roles and named locks stay in the session, as they do with Diesel alone. A migration must clean those up
//! itself. Nothing is restored between migrations, so a `SET` or `USE` also applies to the later migrations of the same
//! call, as with Diesel alone.
//!
//! If a migration fails or panics, `MigrationExt` kills the session. A pool replaces the connection, but you must
//! reconnect if the connection does not come from a pool. If the call is inside another section, that section loses its
//! lock. The session is also killed, with a warning in the log, if a setting can't be restored.
//!
//! The free functions of this module only unlock tables and restore the current database, which Diesel needs in order
//! to record a migration. They restore no variables, and kill no session.
//!
//! # Two sets of migrations
//!
//! Your migrations and this crate's [`MIGRATIONS`] are both recorded in Diesel's table `__diesel_schema_migrations`.
//! Diesel identifies each migration by a version string. The version strings of this crate's migrations end in
//! `namedlock`, so they never collide with one that is a date. They also sort before every date, so if your versions
//! are dates, the highest version is one of yours. Run one set after the other, in any order, on the same connection:
//!
//! ```no_run
//! # use std::time::Duration;
//! # use diesel::MysqlConnection;
//! # use diesel_migrations::{EmbeddedMigrations, embed_migrations};
//! # use diesel_named_lock::migration::{MigrationError, MigrationExt};
//! # const MIGRATIONS: EmbeddedMigrations = embed_migrations!();
//! # fn run(conn: &mut MysqlConnection) -> Result<(), MigrationError> {
//! conn.run_pending_migrations_locked(MIGRATIONS, Duration::from_mins(10))?;
//! conn.run_pending_migrations_locked(diesel_named_lock::migration::MIGRATIONS, Duration::from_mins(10))?;
//! # Ok(())
//! # }
//! ```
//!
//! A revert or redo ignores this crate's migrations unless they are in the source that you pass. So reverting all of
//! your own set keeps this crate's tables. If you do want to drop them, together with your fencing tokens and job runs,
//! combine both sets with Diesel's [`CombinedMigrationSource`](diesel_migrations::CombinedMigrationSource).
//!
//! # Batches, and `KILL QUERY`
//!
//! Diesel sends a file of SQL as one batch. If `KILL QUERY` interrupts the batch between two statements, the server
//! silently drops the rest. Then the client waits for the next response, while the server waits for the next statement.
//! The lock stays held until one side times out, by default after 8 hours (`wait_timeout`). Any `batch_execute` of
//! several statements has this fault, on MariaDB and on MySQL, with or without this crate.
//!
//! To end such a hang, the migration lock has an [idle limit](IDLE_LIMIT). After that time, the server closes the
//! connection, which fails the migration and frees the lock. A statement that runs for longer than the limit is not
//! affected.
//!
//! # Limitations
//!
//! * **The free functions of this module don't override `sql_select_limit`**, which also limits Diesel's list of the
//!   applied migrations. Don't set this variable in their session.
//! * **Only programs that acquire the lock are excluded.** `diesel migration run` does not acquire it, so [run that
//!   command under `named-lock run`](crate::docs::migrations#diesels-command-line).

// `locked` acquires the lock, and restores or kills the session afterwards (`sql::settings`). Inside the lock, `steps`
// decides which migrations to run, and `attempt` runs each one under a mark (`crate::migration_mark`). Both see only a
// harness, so `adapter` gives them the connection. For `MigrationExt`, that harness is `Retrying`.

mod adapter;
mod attempt;
mod error;
mod locked;
mod retrying;
mod sql;
mod steps;
mod versions;

use std::time::Duration;

use diesel::{
    migration::{MigrationSource, MigrationVersion},
    mysql::Mysql,
};
use diesel_migrations::{EmbeddedMigrations, MigrationHarness, embed_migrations};

pub use self::{
    error::{Aftermath, MigrationError},
    steps::{redo_last, revert_all, revert_last, run_pending},
};
use self::{
    locked::{history_without_lock, is_up_to_date, locked},
    sql::current_database,
    steps::revert_last_if_unchanged,
};
pub use crate::migration_mark::Step;
use crate::{
    driver::{
        abort::is_abort,
        blocking::{Blocking, ready},
        cache,
        connection::{AnyConnection, NamedLockConnection},
        proxysql,
        transaction_manager::TransactionStatus,
    },
    error::NamedLockError,
    lock::NamedLock,
    name::{LockName, MIGRATIONS_PREFIX as LOCK_PREFIX},
    statement::backend::NamedLockBackend,
};

/// The migrations that create this crate's tables: one for [fencing tokens](crate::fence::next_token), and one that
/// records the runs of a [`SingletonJob`](crate::job::SingletonJob).
///
/// They also upgrade the tables of any earlier version of this crate, keep every row, and are safe to repeat.
///
/// The SQL is in the folder `migrations/` of this crate. Copy it if you would rather have it among your own migrations.
/// The [module documentation](self#two-sets-of-migrations) shows how to run these migrations beside yours.
///
/// ```no_run
/// # use std::time::Duration;
/// # use diesel::MysqlConnection;
/// # use diesel_named_lock::migration::{MigrationError, MigrationExt};
/// # fn run(conn: &mut MysqlConnection) -> Result<(), MigrationError> {
/// conn.run_pending_migrations_locked(diesel_named_lock::migration::MIGRATIONS, Duration::from_mins(10))?;
/// # Ok(())
/// # }
/// ```
pub const MIGRATIONS: EmbeddedMigrations = embed_migrations!();

/// Runs and reverts Diesel's migrations while holding the [migration lock of the current database](database_lock). This
/// trait is implemented for every connection that is a [`MigrationHarness`], pooled or not.
///
/// Each method waits for the lock for at most `timeout`, and logs a message at `info` level if it has to wait. The time
/// that a migration may run is not limited. While it holds the lock, the method checks which migrations it has to run
/// or revert. Each migration is committed when it is done, also in a session without autocommit.
///
/// `timeout` also determines the migrations' [idle limit](IDLE_LIMIT), so use the same timeout in all processes.
///
/// After a success, the session's settings are restored. After a failed migration, **the session is killed**.
/// See [what a migration leaves in its session](self#what-a-migration-leaves-in-its-session).
pub trait MigrationExt<DB: NamedLockBackend = Mysql>: NamedLockConnection<DB> + MigrationHarness<DB> + 'static {
    /// Runs the pending migrations, oldest first, and returns the versions that this call ran. The list is empty if
    /// another process has already run them.
    ///
    /// If nothing is pending, this method returns without acquiring the lock. So it does not wait while another process
    /// holds the lock to run different migrations, and it succeeds even if one of those has failed.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use diesel::MysqlConnection;
    /// # use diesel_migrations::{EmbeddedMigrations, embed_migrations};
    /// # use diesel_named_lock::migration::{MigrationError, MigrationExt};
    /// # const MIGRATIONS: EmbeddedMigrations = embed_migrations!();
    /// # fn run(conn: &mut MysqlConnection) -> Result<(), MigrationError> {
    /// let ran = conn.run_pending_migrations_locked(MIGRATIONS, Duration::from_mins(10))?;
    /// println!("{} migrations run by this process", ran.len());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns any [`MigrationError`].
    fn run_pending_migrations_locked<S>(
        &mut self,
        source: S,
        timeout: Duration,
    ) -> Result<Vec<MigrationVersion<'static>>, MigrationError>
    where
        S: MigrationSource<DB>,
    {
        if is_up_to_date(self, &source)? {
            return Ok(Vec::new());
        }
        locked(self, timeout, |harness| run_pending(harness, source))
    }

    /// Reverts the applied migration with the highest version, and returns its version.
    ///
    /// As in Diesel, that need not be the migration that ran last, for example after you have merged an older branch.
    ///
    /// The call reverts only the migration that was the last one when the call began. So of several processes that call
    /// this method together, only one reverts a migration. A call that begins after that revert reverts the next one.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use diesel::MysqlConnection;
    /// # use diesel_migrations::{EmbeddedMigrations, embed_migrations};
    /// # use diesel_named_lock::migration::{MigrationError, MigrationExt};
    /// # const MIGRATIONS: EmbeddedMigrations = embed_migrations!();
    /// # fn run(conn: &mut MysqlConnection) -> Result<(), MigrationError> {
    /// let version = conn.revert_last_migration_locked(MIGRATIONS, Duration::from_mins(10))?;
    /// println!("{version} reverted");
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`MigrationError::LastChanged`] if another process has run or reverted the last migration meanwhile.
    /// Also returns [`MigrationError::Lock`], [`MigrationError::NoDatabase`], [`MigrationError::Lost`], or any error of
    /// [`revert_last`].
    fn revert_last_migration_locked<S>(
        &mut self,
        source: S,
        timeout: Duration,
    ) -> Result<MigrationVersion<'static>, MigrationError>
    where
        S: MigrationSource<DB>,
    {
        let before = history_without_lock(self)?;
        locked(self, timeout, |harness| Ok([revert_last_if_unchanged(harness, source, before)?]))
            .map(|[version]| version)
    }

    /// Reverts all migrations, highest version first, and returns the versions that this call reverted.
    ///
    /// This keeps this crate's tables, unless `source` [contains their migrations](self#two-sets-of-migrations).
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use diesel::MysqlConnection;
    /// # use diesel_migrations::{EmbeddedMigrations, embed_migrations};
    /// # use diesel_named_lock::migration::{MigrationError, MigrationExt};
    /// # const MIGRATIONS: EmbeddedMigrations = embed_migrations!();
    /// # fn run(conn: &mut MysqlConnection) -> Result<(), MigrationError> {
    /// let reverted = conn.revert_all_migrations_locked(MIGRATIONS, Duration::from_mins(10))?;
    /// println!("{} migrations reverted", reverted.len());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`MigrationError::Lock`], [`MigrationError::NoDatabase`], [`MigrationError::Lost`], or any error of
    /// [`revert_all`].
    fn revert_all_migrations_locked<S>(
        &mut self,
        source: S,
        timeout: Duration,
    ) -> Result<Vec<MigrationVersion<'static>>, MigrationError>
    where
        S: MigrationSource<DB>,
    {
        locked(self, timeout, |harness| revert_all(harness, source))
    }

    /// Reverts the applied migration with the highest version, runs it again, and returns its version. No other process
    /// can run migrations in between. The redo is refused while a newer migration is pending.
    ///
    /// As in Diesel, that need not be the migration that ran last, for example after you have merged an older branch.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use diesel::MysqlConnection;
    /// # use diesel_migrations::{EmbeddedMigrations, embed_migrations};
    /// # use diesel_named_lock::migration::{MigrationError, MigrationExt};
    /// # const MIGRATIONS: EmbeddedMigrations = embed_migrations!();
    /// # fn run(conn: &mut MysqlConnection) -> Result<(), MigrationError> {
    /// let version = conn.redo_last_migration_locked(MIGRATIONS, Duration::from_mins(10))?;
    /// println!("{version} reverted and run again");
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`MigrationError::Lock`], [`MigrationError::NoDatabase`], [`MigrationError::Lost`], or any error of
    /// [`redo_last`].
    fn redo_last_migration_locked<S>(
        &mut self,
        source: S,
        timeout: Duration,
    ) -> Result<MigrationVersion<'static>, MigrationError>
    where
        S: MigrationSource<DB>,
    {
        locked(self, timeout, |harness| Ok([redo_last(harness, source)?])).map(|[version]| version)
    }
}

impl<DB: NamedLockBackend, C: NamedLockConnection<DB> + MigrationHarness<DB> + 'static> MigrationExt<DB> for C {}

/// The [idle limit](NamedLock::idle_limit) of [`database_lock`]: 30 seconds.
///
/// The methods of [`MigrationExt`] have this limit while they wait. Once they hold the lock, their limit is half of
/// their `timeout`, but at least 30 seconds and at most 5 minutes. The limit never exceeds the session's own timeouts.
///
/// If the migrating client is silent for the whole limit, the server ends its session, which frees the lock. The limit
/// applies only between statements, so a single statement may run for hours. The limit protects other processes from a
/// host that vanishes, and from a [batch that `KILL QUERY` has interrupted](self#batches-and-kill-query). Give those
/// processes a timeout well above the limit, so that they are still waiting when the lock becomes free.
///
/// A healthy client can also lose its lock and its connection. This happens if a migration written in Rust computes for
/// longer than the limit without sending a statement, or if the network stalls for that long. The migration may then
/// need a [repair](crate::docs::migrations#repairing-a-failed-migration).
///
/// For a limit above 5 minutes, begin the migration with `SET SESSION wait_timeout = 600`, which also applies to the
/// later migrations of the same call. Or call [`run_pending`] under a lock with that limit. In either case, also raise
/// the timeout for acquiring the lock well above the new limit:
///
/// ```no_run
/// # use std::time::Duration;
/// # use diesel::MysqlConnection;
/// # use diesel_migrations::{EmbeddedMigrations, embed_migrations};
/// # use diesel_named_lock::migration;
/// # const MIGRATIONS: EmbeddedMigrations = embed_migrations!();
/// # fn run(conn: &mut MysqlConnection) -> Result<(), Box<dyn std::error::Error>> {
/// let limit = Duration::from_mins(10);
/// let lock = migration::database_lock(conn)?.idle_limit(limit).timeout(3 * limit);
/// lock.run(conn, |conn| migration::run_pending(conn, MIGRATIONS))?;
/// # Ok(())
/// # }
/// ```
pub const IDLE_LIMIT: Duration = Duration::from_secs(30);

/// Returns the lock that [`MigrationExt`] acquires. Each database of a server has its own lock, so that applications on
/// different databases don't wait for each other.
///
/// This function queries the name of the current database. It also clears the connection's statement cache, because
/// after `USE`, a cached query of Diesel's harness would still read the migrations of the previous database.
///
/// The lock ignores the letter case of the database's name, because `Shop` and `shop` are the same database on some
/// systems. The lock's [idle limit](NamedLock::idle_limit) is [`IDLE_LIMIT`].
///
/// Set a [`timeout`](NamedLock::timeout) before you acquire the lock. The default of 10 seconds is shorter than the
/// idle limit, so a waiter may time out before the lock of a vanished host is free.
///
/// ```no_run
/// # use diesel::MysqlConnection;
/// # use diesel_named_lock::migration::{self, MigrationError};
/// # fn run(conn: &mut MysqlConnection) -> Result<(), MigrationError> {
/// // In database `shop`: diesel-migrations:shop#2fbd3c597539c6aae67fc62ae8f724b2
/// println!("{}", migration::database_lock(conn)?.names()[0]);
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// Returns [`MigrationError::NoDatabase`] if no database is selected, or [`MigrationError::Unplanned`] if the server
/// does not respond. This crate may have killed the connection's session, for example after a failed migration. In that
/// case, this function returns [`NamedLockError::Broken`].
pub fn database_lock<C: AnyConnection>(conn: &mut C) -> Result<NamedLock, MigrationError> {
    let database = match ready(current_database::<Blocking, C>(conn)) {
        Ok(database) => database,
        Err(failed) if is_abort::<Blocking, C>(conn, &failed.error) => {
            return Err(NamedLockError::Database(failed.error).into());
        }
        // This connection is marked as broken. Say so, because the driver's error alone would suggest a server outage.
        Err(failed) if Blocking::depth(conn).is_err() => {
            return Err(NamedLockError::broken(LockName::from_static(LOCK_PREFIX), failed.error).into());
        }
        Err(failed) => return Err(MigrationError::unplanned(failed.error)),
    };
    let name = LockName::for_migrations(&database.ok_or(MigrationError::NoDatabase)?);
    proxysql::keep_batches_working(conn).map_err(NamedLockError::Database)?;
    cache::clear_on_any_driver(conn);
    Ok(NamedLock::new(name)?.idle_limit(IDLE_LIMIT))
}
