//! Decides which migrations to run or revert.

use diesel::migration::{Migration, MigrationSource, MigrationVersion};
use diesel_migrations::{MigrationError as Diesels, MigrationHarness};

use super::{
    attempt::{read_history, take_steps},
    error::MigrationError,
    sql::outline::Outline,
    versions,
};
use crate::{
    migration_mark::{History, Step},
    statement::backend::NamedLockBackend,
};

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
/// Returns [`MigrationError::Failed`] if a migration fails. Returns [`MigrationError::Unfinished`],
/// [`MigrationError::InvalidVersion`] or [`MigrationError::Unplanned`] without running anything.
pub fn run_pending<DB: NamedLockBackend>(
    harness: &mut impl MigrationHarness<DB>,
    source: impl MigrationSource<DB>,
) -> Result<Vec<MigrationVersion<'static>>, MigrationError> {
    let plan = Plan::read(harness, &source)?;
    let pending = harness.pending_migrations(source).map_err(MigrationError::unplanned)?;
    // A build that does not contain the unfinished migration can still start.
    if pending.is_empty() && !plan.history.is_unfinished_in(&plan.all) {
        return Ok(Vec::new());
    }
    plan.refuse_if_unfinished(Step::Run, &pending)?;
    take_steps(harness, &plan.history, plan.can_read_sql, pending.iter().map(|migration| (Step::Run, migration)))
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
/// `source`. The other errors are those of [`run_pending`].
pub fn revert_last<DB: NamedLockBackend>(
    harness: &mut impl MigrationHarness<DB>,
    source: impl MigrationSource<DB>,
) -> Result<MigrationVersion<'static>, MigrationError> {
    revert_last_if_unchanged(harness, source, None)
}

/// Reverts the last migration, unless it is not the one that was the last in the history `before`.
pub(super) fn revert_last_if_unchanged<DB: NamedLockBackend>(
    harness: &mut impl MigrationHarness<DB>,
    source: impl MigrationSource<DB>,
    before: Option<History>,
) -> Result<Version, MigrationError> {
    let plan = Plan::read(harness, &source)?;
    let last = plan.last_to_revert()?;
    if let Some(before) = before.and_then(|before| plan.newest_applied(&before, 1).ok()?.pop())
        && before.name().version() != last.name().version()
    {
        return Err(MigrationError::LastChanged { before: before.name().to_string(), name: last.name().to_string() });
    }
    take_steps(harness, &plan.history, plan.can_read_sql, [(Step::Revert, last)])?;
    Ok(last.name().version().as_owned())
}

/// Reverts all migrations, highest version first, and returns the versions that it reverted. Acquires no lock: call it
/// inside a section.
///
/// This keeps this crate's tables, unless `source` [contains their
/// migrations](crate::migration#two-sets-of-migrations).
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
/// Returns [`MigrationError::Unplanned`] if one of your applied migrations is not in `source`. In that case nothing is
/// reverted, unlike with Diesel's `revert_all_migrations`. The other errors are those of [`run_pending`].
pub fn revert_all<DB: NamedLockBackend>(
    harness: &mut impl MigrationHarness<DB>,
    source: impl MigrationSource<DB>,
) -> Result<Vec<MigrationVersion<'static>>, MigrationError> {
    let plan = Plan::read(harness, &source)?;
    let steps = plan.to_revert(usize::MAX)?.into_iter().map(|migration| (Step::Revert, migration));
    take_steps(harness, &plan.history, plan.can_read_sql, steps)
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
/// Returns [`MigrationError::NewerPending`] if a migration with a higher version is pending, or any error of
/// [`revert_last`].
pub fn redo_last<DB: NamedLockBackend>(
    harness: &mut impl MigrationHarness<DB>,
    source: impl MigrationSource<DB>,
) -> Result<MigrationVersion<'static>, MigrationError> {
    let plan = Plan::read(harness, &source)?;
    let last = plan.last_to_revert()?;
    let pending = harness.pending_migrations(source).map_err(MigrationError::unplanned)?;
    let mut names = pending.iter().map(|migration| migration.name());
    if let Some(newer) = names.find(|name| name.version() > last.name().version()) {
        return Err(MigrationError::NewerPending { name: last.name().to_string(), pending: newer.to_string() });
    }
    take_steps(harness, &plan.history, plan.can_read_sql, [(Step::Revert, last), (Step::Run, last)])?;
    Ok(last.name().version().as_owned())
}

/// The migrations of a source, and what Diesel's table says about them.
struct Plan<DB> {
    all: Vec<AnyMigration<DB>>,
    history: History,
    can_read_sql: bool,
}

impl<DB: NamedLockBackend> Plan<DB> {
    fn read<S: MigrationSource<DB>>(
        harness: &mut impl MigrationHarness<DB>,
        source: &S,
    ) -> Result<Self, MigrationError> {
        let history = read_history(harness).map_err(MigrationError::unplanned)?;
        let all = source.migrations().map_err(MigrationError::unplanned)?;
        versions::check(&all, &history.applied)?;
        Ok(Self { all, history, can_read_sql: Outline::can_read::<S>() })
    }

    /// Fails if there is an unfinished attempt, unless the call is about to repeat it with a file that is safe to
    /// repeat. The call takes `step` with each of the `migrations`.
    fn refuse_if_unfinished<'m>(
        &self,
        step: Step,
        migrations: impl IntoIterator<Item = &'m AnyMigration<DB>>,
    ) -> Result<(), MigrationError>
    where
        DB: 'm,
    {
        let mut repeated = Vec::new();
        for migration in migrations {
            let attempts = self.history.attempts(step, &migration.name().version());
            if !attempts.is_empty()
                && self.can_read_sql
                && Outline::read(migration, step).is_some_and(|sql| sql.is_repeatable)
            {
                repeated.extend(attempts);
            }
        }
        let Some(mark) = self.history.unfinished.iter().find(|mark| !repeated.contains(mark)) else { return Ok(()) };
        let name = self.all.iter().map(|migration| migration.name()).find(|name| mark.is_for(&name.version()));
        Err(MigrationError::Unfinished {
            step: mark.step,
            version: name.map_or_else(|| mark.version.clone().into(), |name| name.version().as_owned()),
            name: name.map(ToString::to_string),
            began: mark.began(),
            clear: mark.clearing_statement(),
        })
    }

    fn find(&self, version: &Version) -> Option<&AnyMigration<DB>> {
        self.all.iter().find(|migration| migration.name().version() == *version)
    }

    /// Returns at most `count` migrations to revert, highest version first. An unfinished attempt is reported before
    /// any other error, which it may have caused.
    fn to_revert(&self, count: usize) -> Result<Vec<&AnyMigration<DB>>, MigrationError> {
        let applied = self.newest_applied(&self.history, count);
        self.refuse_if_unfinished(Step::Revert, applied.iter().flatten().copied())?;
        applied
    }

    fn last_to_revert(&self) -> Result<&AnyMigration<DB>, MigrationError> {
        self.to_revert(1)?.pop().ok_or_else(|| MigrationError::unplanned(Diesels::NoMigrationRun))
    }

    /// Returns at most `count` of the migrations that are applied in `history`, highest version first. This crate's
    /// migrations count only if the source contains them.
    fn newest_applied(&self, history: &History, count: usize) -> Result<Vec<&AnyMigration<DB>>, MigrationError> {
        let mut applied: Vec<_> = history.applied.iter().map(Version::as_owned).collect();
        for version in &history.applied {
            // Translate an old version string of this crate into the current one, unless the source has the old string.
            // That is the case in an application that copied the old migration folders.
            if let Some(current) = versions::renamed(version).filter(|_| self.find(version).is_none()) {
                applied.retain(|other| other != version && *other != current);
                applied.insert(applied.partition_point(|other| *other > current), current);
            }
        }
        applied.retain(|version| !versions::is_own(version) || self.find(version).is_some());
        let find = |version| self.find(&version).ok_or(Diesels::UnknownMigrationVersion(version));
        applied.into_iter().take(count).map(find).collect::<Result<_, _>>().map_err(MigrationError::unplanned)
    }
}
