//! The functions of [`any_backend`], fixed to the `Mysql` backend. They are separate functions because an additional
//! type parameter for the backend would break callers that specify `H` and `S`.

use diesel::{
    migration::{MigrationSource, MigrationVersion},
    mysql::Mysql,
};
use diesel_migrations::MigrationHarness;

use super::{any_backend, error::MigrationError};

/// Runs the pending migrations, oldest first, and returns the versions that it ran. Acquires no lock: call it inside a
/// section.
///
/// ```no_run
/// # use diesel::MysqlConnection;
/// # use diesel_migrations::{EmbeddedMigrations, embed_migrations};
/// # use diesel_named_lock::migration::{self, MigrationError};
/// # const MIGRATIONS: EmbeddedMigrations = embed_migrations!();
/// # fn run(conn: &mut MysqlConnection) -> Result<(), MigrationError> {
/// let lock = migration::database_lock(conn)?.wait_forever();
/// let ran = lock.run(conn, |conn| migration::run_pending(conn, MIGRATIONS))?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// Returns [`MigrationError::Unplanned`] or [`MigrationError::Failed`].
pub fn run_pending<H, S>(harness: &mut H, source: S) -> Result<Vec<MigrationVersion<'static>>, MigrationError>
where
    H: MigrationHarness<Mysql>,
    S: MigrationSource<Mysql>,
{
    any_backend::run_pending(harness, source)
}

/// Reverts the applied migration with the highest version, and returns its version. Acquires no lock: call it inside a
/// section.
///
/// As in Diesel, that need not be the migration that ran last, for example after you have merged an older branch.
///
/// ```no_run
/// # use diesel::MysqlConnection;
/// # use diesel_migrations::{EmbeddedMigrations, embed_migrations};
/// # use diesel_named_lock::migration::{self, MigrationError};
/// # const MIGRATIONS: EmbeddedMigrations = embed_migrations!();
/// # fn run(conn: &mut MysqlConnection) -> Result<(), MigrationError> {
/// let lock = migration::database_lock(conn)?.wait_forever();
/// let version = lock.run(conn, |conn| migration::revert_last(conn, MIGRATIONS))?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// Returns [`MigrationError::Unplanned`] if no migration is applied, or if the highest applied version is not in
/// `source`. Returns [`MigrationError::Failed`] if reverting the migration fails.
pub fn revert_last<H, S>(harness: &mut H, source: S) -> Result<MigrationVersion<'static>, MigrationError>
where
    H: MigrationHarness<Mysql>,
    S: MigrationSource<Mysql>,
{
    any_backend::revert_last(harness, source)
}

/// Reverts all migrations, highest version first, and returns the versions that it reverted. Acquires no lock: call it
/// inside a section.
///
/// This can [drop this crate's tables](crate::migration#two-sets-of-migrations), and with them your fencing tokens and
/// job runs.
///
/// ```no_run
/// # use diesel::MysqlConnection;
/// # use diesel_migrations::{EmbeddedMigrations, embed_migrations};
/// # use diesel_named_lock::migration::{self, MigrationError};
/// # const MIGRATIONS: EmbeddedMigrations = embed_migrations!();
/// # fn run(conn: &mut MysqlConnection) -> Result<(), MigrationError> {
/// let lock = migration::database_lock(conn)?.wait_forever();
/// let reverted = lock.run(conn, |conn| migration::revert_all(conn, MIGRATIONS))?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// Returns [`MigrationError::Unplanned`] if an applied migration is not in `source`. In that case nothing is reverted,
/// unlike with Diesel's `revert_all_migrations`. Returns [`MigrationError::Failed`] if reverting a migration fails.
pub fn revert_all<H, S>(harness: &mut H, source: S) -> Result<Vec<MigrationVersion<'static>>, MigrationError>
where
    H: MigrationHarness<Mysql>,
    S: MigrationSource<Mysql>,
{
    any_backend::revert_all(harness, source)
}

/// Reverts the applied migration with the highest version, runs it again, and returns its version. Acquires no lock:
/// call it inside a section.
///
/// As in Diesel, that need not be the migration that ran last, for example after you have merged an older branch.
///
/// ```no_run
/// # use diesel::MysqlConnection;
/// # use diesel_migrations::{EmbeddedMigrations, embed_migrations};
/// # use diesel_named_lock::migration::{self, MigrationError};
/// # const MIGRATIONS: EmbeddedMigrations = embed_migrations!();
/// # fn run(conn: &mut MysqlConnection) -> Result<(), MigrationError> {
/// let lock = migration::database_lock(conn)?.wait_forever();
/// let version = lock.run(conn, |conn| migration::redo_last(conn, MIGRATIONS))?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// Returns the errors of [`revert_last`].
pub fn redo_last<H, S>(harness: &mut H, source: S) -> Result<MigrationVersion<'static>, MigrationError>
where
    H: MigrationHarness<Mysql>,
    S: MigrationSource<Mysql>,
{
    any_backend::redo_last(harness, source)
}
