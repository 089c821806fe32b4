//! A migration harness that commits after each migration.

use std::thread;

use diesel::migration::{Migration, MigrationVersion, Result};
use diesel_migrations::MigrationHarness;

use super::{sql::applied_versions, versions};
use crate::driver::{
    blocking::{Blocking, ready},
    cache,
    connection::AnyConnection,
    retry::pauses,
    status,
    transaction::{commit, commit_with_retry, roll_back},
};

/// Wraps a connection's harness, and commits after each migration that it runs or reverts.
///
/// If a migration runs without a transaction, Diesel records its version but never commits. In a session without
/// autocommit, that record would be lost when the connection is closed.
pub(super) struct Committing<'c, C> {
    pub(super) conn: &'c mut C,
    pub(super) is_galera: bool,
}

impl<C: AnyConnection + MigrationHarness<C::Backend>> Committing<'_, C> {
    /// Commits the record that `version` was applied or reverted, and retries if the commit fails.
    ///
    /// On MariaDB, killing a commit that waits for a backup rolls the transaction back, so the retry succeeds with
    /// nothing to commit. After a retry, this method therefore checks Diesel's table, and returns the first error if
    /// the change is missing.
    fn commit(&mut self, version: &MigrationVersion<'_>, applied: bool) -> Result<()> {
        let Err(first) = ready(commit::<Blocking, C>(self.conn)) else { return Ok(()) };
        cache::clear(self.conn);
        ready(commit_with_retry::<Blocking, C>(self.conn)).map_err(|failed| failed.error)?;
        if self.applied_migrations()?.contains(version) == applied { Ok(()) } else { Err(first.into()) }
    }

    /// Runs `step`, and retries it after an error if the server is a Galera node. `step` must be safe to repeat.
    ///
    /// The lock covers only one node, so another node may migrate at the same time. The other node's DDL can then abort
    /// our transaction.
    fn retry_on_galera<T>(&mut self, mut step: impl FnMut(&mut Self) -> Result<T>) -> Result<T> {
        let mut pauses = pauses();
        loop {
            let outcome = step(self);
            let Some(pause) = pauses.next().filter(|_| outcome.is_err() && self.is_galera) else { return outcome };
            cache::clear(self.conn);
            // The server may have reported the abort in its response to Diesel's `ROLLBACK` or `COMMIT`. Diesel does
            // not retry a failed `ROLLBACK`, so roll back here before the next attempt.
            if !status::is_in_test_transaction(self.conn) && ready(roll_back::<Blocking, C>(self.conn)).is_ok() {
                status::set_no_transaction(self.conn);
            }
            thread::sleep(pause);
        }
    }

    fn run_and_commit(&mut self, migration: &dyn Migration<C::Backend>) -> Result<MigrationVersion<'static>> {
        let version = self.conn.run_migration(migration)?;
        self.commit(&version, true)?;
        Ok(version)
    }
}

impl<C: AnyConnection + MigrationHarness<C::Backend>> MigrationHarness<C::Backend> for Committing<'_, C> {
    fn run_migration(&mut self, migration: &dyn Migration<C::Backend>) -> Result<MigrationVersion<'static>> {
        let version = migration.name().version();
        if !self.is_galera || !versions::is_own(&version) {
            return self.run_and_commit(migration);
        }
        self.retry_on_galera(|harness| {
            let is_applied = ready(applied_versions::<Blocking, C>(harness.conn))?.contains(&version);
            if is_applied { Ok(version.as_owned()) } else { harness.run_and_commit(migration) }
        })
    }

    fn revert_migration(&mut self, migration: &dyn Migration<C::Backend>) -> Result<MigrationVersion<'static>> {
        let version = self.conn.revert_migration(migration)?;
        self.commit(&version, false)?;
        Ok(version)
    }

    fn applied_migrations(&mut self) -> Result<Vec<MigrationVersion<'static>>> {
        self.retry_on_galera(|harness| {
            // Diesel's method creates the table, but `sql_select_limit` can cut its list short.
            harness.conn.applied_migrations()?;
            Ok(ready(applied_versions::<Blocking, C>(harness.conn))?)
        })
    }
}
