//! The two directions in which a migration can be applied.

use std::fmt;

use diesel::{
    backend::Backend,
    connection::BoxableConnection,
    migration::{Migration, Result},
};
use diesel_migrations::MigrationHarness;

/// Whether a migration was being run or reverted when it [failed](super::MigrationError::Failed).
///
/// ```
/// use diesel_named_lock::migration::Step;
///
/// assert_eq!(Step::Revert.to_string(), "revert");
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// The migration was being run (its `up.sql`).
    Run,
    /// The migration was being reverted (its `down.sql`).
    Revert,
}

impl Step {
    /// Executes the migration's SQL or code, and records nothing.
    pub(super) fn apply<DB: Backend>(
        self,
        migration: &dyn Migration<DB>,
        conn: &mut dyn BoxableConnection<DB>,
    ) -> Result<()> {
        match self {
            Self::Run => migration.run(conn),
            Self::Revert => migration.revert(conn),
        }
    }

    /// Has the harness execute the migration and record the result.
    pub(super) fn record<DB: Backend>(
        self,
        migration: &dyn Migration<DB>,
        harness: &mut impl MigrationHarness<DB>,
    ) -> Result<()> {
        match self {
            Self::Run => harness.run_migration(migration).map(drop),
            Self::Revert => harness.revert_migration(migration).map(drop),
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Run => "run",
            Self::Revert => "revert",
        })
    }
}
