//! A child process that runs migrations, as each instance of an application does at startup.

use diesel::prelude::*;
use diesel_migrations::FileBasedMigrations;
use diesel_named_lock::migration::{MigrationError, MigrationExt};
use tempfile::TempDir;
use testkit::{
    backend::DbConnection,
    child::{self, Child},
    common::{PATIENCE, id},
};

use crate::fixture::{Database, database, three_tables, version_strings};

/// This test is also the entry point of the child processes.
#[test]
fn a_single_process_runs_every_migration() {
    if let Some(arguments) = child::arguments() {
        return migrate(&arguments);
    }
    let (database, migrations) = (database(), three_tables());
    let mut process = Process::start(&database, &migrations);
    process.proceed();
    assert_eq!(process.outcome(), "ran 1 2 3");
}

/// Runs in the child process. Prints the connection id, waits for [`Process::proceed`], migrates, and prints the
/// outcome.
fn migrate(arguments: &[String]) {
    let mut conn = DbConnection::establish(&arguments[0]).expect("a connection");
    let source = FileBasedMigrations::from_path(&arguments[1]).expect("a folder of migrations");
    child::send_to_parent(id(&mut conn));
    child::wait_for_parent();
    match conn.run_pending_migrations_locked(source, PATIENCE) {
        Ok(ran) => child::send_to_parent(format!("ran {}", version_strings(ran).join(" ")).trim_end()),
        Err(MigrationError::Failed { version, .. }) => child::send_to_parent(format!("failed at {version}")),
        Err(MigrationError::Unfinished { version, .. }) => child::send_to_parent(format!("refused at {version}")),
        Err(error) => child::send_to_parent(error),
    }
}

pub struct Process {
    pub connection_id: u64,
    child: Child,
}

impl Process {
    /// Starts the process and waits until it has connected.
    pub fn start(database: &Database, migrations: &TempDir) -> Self {
        let folder = migrations.path().to_str().expect("a plain path");
        let mut child = Child::start(
            &[&database.url, folder],
            &["--exact", "process::a_single_process_runs_every_migration", "--nocapture"],
        );
        let connection_id = child.receive().parse().expect("its connection id");
        Self { connection_id, child }
    }

    /// Lets the process start migrating.
    pub fn proceed(&mut self) {
        self.child.proceed();
    }

    /// Waits for the process to exit, and returns the outcome that it printed.
    pub fn outcome(mut self) -> String {
        let outcome = self.child.receive();
        assert!(self.child.wait().success());
        outcome
    }

    pub fn kill(self) {
        self.child.kill();
    }
}
