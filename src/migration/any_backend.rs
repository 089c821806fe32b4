//! Runs and reverts migrations one by one, so that an error can report which ones were completed.
//!
//! These functions work like those of [`migration`](super), but accept both backends, `Mysql` and `Mariadb`. They
//! acquire no lock.

use diesel::migration::{Migration, MigrationSource, MigrationVersion};
use diesel_migrations::{MigrationError as Diesels, MigrationHarness};

use super::{
    error::{MigrationError, Step},
    versions,
};
use crate::statement::backend::NamedLockBackend;

type Version = MigrationVersion<'static>;
type AnyMigration<DB> = Box<dyn Migration<DB>>;

/// Like [`migration::run_pending`](super::run_pending), with the same errors.
pub fn run_pending<DB: NamedLockBackend>(
    harness: &mut impl MigrationHarness<DB>,
    source: impl MigrationSource<DB>,
) -> Result<Vec<MigrationVersion<'static>>, MigrationError> {
    let pending = harness.pending_migrations(source).map_err(MigrationError::unplanned)?;
    take_steps(harness, pending.iter().map(|migration| (Step::Run, migration)))
}

/// Like [`migration::revert_last`](super::revert_last), with the same errors.
pub fn revert_last<DB: NamedLockBackend>(
    harness: &mut impl MigrationHarness<DB>,
    source: impl MigrationSource<DB>,
) -> Result<MigrationVersion<'static>, MigrationError> {
    let last = last_applied(harness, source)?;
    take_steps(harness, [(Step::Revert, &last)])?;
    Ok(last.name().version().as_owned())
}

/// Like [`migration::revert_all`](super::revert_all), with the same errors.
pub fn revert_all<DB: NamedLockBackend>(
    harness: &mut impl MigrationHarness<DB>,
    source: impl MigrationSource<DB>,
) -> Result<Vec<MigrationVersion<'static>>, MigrationError> {
    let applied = newest_applied(harness, source, usize::MAX)?;
    take_steps(harness, applied.iter().map(|migration| (Step::Revert, migration)))
}

/// Like [`migration::redo_last`](super::redo_last), with the same errors.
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
        // The first release of this crate recorded its migrations under different version strings. Translate each old
        // string into the current one, unless `source` has the old string. That is the case in an application that
        // copied the old migration folders.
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
