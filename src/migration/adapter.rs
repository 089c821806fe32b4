//! Reaches the connection behind a [`MigrationHarness`]. A harness gives its connection only to the migrations that it
//! runs, so this module disguises closures as migrations.

use std::{cell::RefCell, fmt};

use diesel::{
    backend::Backend,
    connection::BoxableConnection,
    migration::{Migration, MigrationMetadata, MigrationName, MigrationVersion, Result},
    result::QueryResult,
};
use diesel_migrations::MigrationHarness;

/// A migration that calls `body`, whether it is run or reverted.
pub(super) struct ClosureMigration<'a, F> {
    name: &'a dyn MigrationName,
    metadata: &'a dyn MigrationMetadata,
    body: RefCell<F>,
}

impl<'a, F> ClosureMigration<'a, F> {
    pub(super) fn new<DB: Backend>(name: &'a dyn MigrationName, metadata: &'a dyn MigrationMetadata, body: F) -> Self
    where
        F: FnMut(&mut dyn BoxableConnection<DB>) -> Result<()>,
    {
        Self { name, metadata, body: RefCell::new(body) }
    }
}

impl<DB: Backend, F: FnMut(&mut dyn BoxableConnection<DB>) -> Result<()>> Migration<DB> for ClosureMigration<'_, F> {
    fn run(&self, conn: &mut dyn BoxableConnection<DB>) -> Result<()> {
        self.body.borrow_mut()(conn)
    }

    fn revert(&self, conn: &mut dyn BoxableConnection<DB>) -> Result<()> {
        self.body.borrow_mut()(conn)
    }

    fn metadata(&self) -> &dyn MigrationMetadata {
        self.metadata
    }

    fn name(&self) -> &dyn MigrationName {
        self.name
    }
}

/// Calls `work` with the harness's connection, outside a transaction.
pub(super) fn with_connection<DB: Backend>(
    harness: &mut impl MigrationHarness<DB>,
    mut work: impl FnMut(&mut dyn BoxableConnection<DB>) -> QueryResult<()>,
) -> Result<()> {
    let mut result = None;
    let ran = harness.run_migration(&ClosureMigration::new(&Housekeeping, &Housekeeping, |conn| {
        result = Some(work(conn));
        // The harness would record a version after `Ok`.
        Err("this is not a failure: diesel-named-lock has only used the connection for its bookkeeping".into())
    }));
    match result {
        Some(result) => Ok(result?),
        None => ran.map(drop),
    }
}

/// The name and the metadata of the migration that [`with_connection`] runs.
struct Housekeeping;

impl MigrationName for Housekeeping {
    /// Returns the one version for which Diesel's `HarnessWithOutput` prints nothing.
    fn version(&self) -> MigrationVersion<'_> {
        "00000000000000".into()
    }
}

impl fmt::Display for Housekeeping {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}_named_lock_housekeeping", self.version())
    }
}

impl MigrationMetadata for Housekeeping {
    fn run_in_transaction(&self) -> bool {
        false
    }
}
