//! Runs and reverts migrations one by one, so that an error can report which ones were completed.

use diesel::migration::{Migration, MigrationSource, MigrationVersion};
use diesel_migrations::{MigrationError as Diesels, MigrationHarness};

use super::{
    error::{MigrationError, Step},
    versions,
};
use crate::statement::backend::NamedLockBackend;

type Version = MigrationVersion<'static>;
type AnyMigration<DB> = Box<dyn Migration<DB>>;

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
pub fn run_pending<DB: NamedLockBackend>(
    harness: &mut impl MigrationHarness<DB>,
    source: impl MigrationSource<DB>,
) -> Result<Vec<MigrationVersion<'static>>, MigrationError> {
    let pending = harness.pending_migrations(source).map_err(MigrationError::unplanned)?;
    take_steps(harness, pending.iter().map(|migration| (Step::Run, migration)))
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
pub fn revert_last<DB: NamedLockBackend>(
    harness: &mut impl MigrationHarness<DB>,
    source: impl MigrationSource<DB>,
) -> Result<MigrationVersion<'static>, MigrationError> {
    let last = last_applied(harness, source)?;
    take_steps(harness, [(Step::Revert, &last)])?;
    Ok(last.name().version().as_owned())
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
pub fn revert_all<DB: NamedLockBackend>(
    harness: &mut impl MigrationHarness<DB>,
    source: impl MigrationSource<DB>,
) -> Result<Vec<MigrationVersion<'static>>, MigrationError> {
    let applied = newest_applied(harness, source, usize::MAX)?;
    take_steps(harness, applied.iter().map(|migration| (Step::Revert, migration)))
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
pub fn redo_last<DB: NamedLockBackend>(
    harness: &mut impl MigrationHarness<DB>,
    source: impl MigrationSource<DB>,
) -> Result<MigrationVersion<'static>, MigrationError> {
    let last = last_applied(harness, source)?;
    take_steps(harness, [(Step::Revert, &last), (Step::Run, &last)])?;
    Ok(last.name().version().as_owned())
}

fn last_applied<DB: NamedLockBackend>(
    harness: &mut impl MigrationHarness<DB>,
    source: impl MigrationSource<DB>,
) -> Result<AnyMigration<DB>, MigrationError> {
    newest_applied(harness, source, 1)?.pop().ok_or_else(|| MigrationError::unplanned(Diesels::NoMigrationRun))
}

/// Returns at most `count` of the applied migrations, highest version first.
fn newest_applied<DB: NamedLockBackend>(
    harness: &mut impl MigrationHarness<DB>,
    source: impl MigrationSource<DB>,
    count: usize,
) -> Result<Vec<AnyMigration<DB>>, MigrationError> {
    let recorded = harness.applied_migrations().map_err(MigrationError::unplanned)?;
    let mut all = source.migrations().map_err(MigrationError::unplanned)?;
    let mut applied = recorded.iter().map(Version::as_owned).collect::<Vec<_>>();
    for version in recorded {
        // Translate an old version string of this crate into the current one, unless `source` has the old string. That
        // is the case in an application that copied the old migration folders.
        let is_known = all.iter().any(|migration| migration.name().version() == version);
        if let Some(current) = versions::renamed(&version).filter(|_| !is_known) {
            applied.retain(|other| *other != version && *other != current);
            applied.insert(applied.partition_point(|other| *other > current), current);
        }
    }
    let mut take = |version: Version| match all.iter().position(|migration| migration.name().version() == version) {
        Some(index) => Ok(all.swap_remove(index)),
        None => Err(MigrationError::unplanned(Diesels::UnknownMigrationVersion(version))),
    };
    applied.into_iter().take(count).map(&mut take).collect()
}

fn take_steps<'m, DB: NamedLockBackend, H>(
    harness: &mut H,
    steps: impl IntoIterator<Item = (Step, &'m AnyMigration<DB>)>,
) -> Result<Vec<Version>, MigrationError>
where
    H: MigrationHarness<DB>,
{
    let mut done = Vec::new();
    for (step, migration) in steps {
        let outcome = match step {
            Step::Run => harness.run_migration(migration),
            Step::Revert => harness.revert_migration(migration),
        };
        match outcome {
            Ok(version) => done.push(version),
            Err(source) => {
                let name = migration.name();
                let (version, name) = (name.version().as_owned(), name.to_string());
                return Err(MigrationError::Failed { step, version, name, done, source });
            }
        }
    }
    Ok(done)
}
