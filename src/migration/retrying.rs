//! The migration harness of [`MigrationExt`](super::MigrationExt).

use std::thread;

use diesel::migration::{Migration, MigrationVersion, Result};
use diesel_migrations::MigrationHarness;

use super::{sql::applied_versions, versions};
use crate::driver::{
    blocking::{Blocking, ready},
    cache,
    connection::AnyConnection,
    retry::pauses,
    transaction::roll_back,
    transaction_manager::TransactionStatus,
};

/// Wraps a connection's harness, and retries this crate's own migrations on Galera.
pub(super) struct Retrying<'c, C> {
    pub(super) conn: &'c mut C,
    pub(super) is_galera: bool,
}

impl<C: AnyConnection + MigrationHarness<C::Backend>> Retrying<'_, C> {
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
            if !Blocking::is_in_test_transaction(self.conn) && ready(roll_back::<Blocking, C>(self.conn)).is_ok() {
                Blocking::set_no_transaction(self.conn);
            }
            thread::sleep(pause);
        }
    }
}

impl<C: AnyConnection + MigrationHarness<C::Backend>> MigrationHarness<C::Backend> for Retrying<'_, C> {
    fn run_migration(&mut self, migration: &dyn Migration<C::Backend>) -> Result<MigrationVersion<'static>> {
        let version = migration.name().version();
        if !self.is_galera || !versions::is_own(&version) {
            return self.conn.run_migration(migration);
        }
        self.retry_on_galera(|harness| {
            let is_applied = ready(applied_versions::<Blocking, C>(harness.conn))?.contains(&version);
            if is_applied { Ok(version.as_owned()) } else { harness.conn.run_migration(migration) }
        })
    }

    fn revert_migration(&mut self, migration: &dyn Migration<C::Backend>) -> Result<MigrationVersion<'static>> {
        self.conn.revert_migration(migration)
    }

    fn applied_migrations(&mut self) -> Result<Vec<MigrationVersion<'static>>> {
        self.retry_on_galera(|harness| {
            // Diesel's method creates the table, but `sql_select_limit` can cut its list short.
            harness.conn.applied_migrations()?;
            Ok(ready(applied_versions::<Blocking, C>(harness.conn))?)
        })
    }
}
