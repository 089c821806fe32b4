//! A database with a migration that is not safe to repeat, for the tests of `repair` and `started_marker`.

use std::{fs, thread};

use diesel::{connection::SimpleConnection, prelude::*};
use diesel_named_lock::migration::{MigrationError, MigrationExt};
use tempfile::TempDir;
use testkit::{backend::DbConnection, common::*, proxy::Proxy};

use crate::{fixture::*, process::Process};

pub const TO_CENTS: &str = "UPDATE products SET price = price * 100";
pub const FROM_CENTS: &str = "UPDATE products SET price = price / 100";
/// This statement fails until [`REMOVE_DUPLICATE`] has run. Even if it fails, it commits the statements before it.
pub const ADD_KEY: &str = "ALTER TABLE products ADD UNIQUE (sku)";
pub const DROP_KEY: &str = "ALTER TABLE products DROP KEY sku";
pub const REMOVE_DUPLICATE: &str = "DELETE FROM products WHERE id = 2";

/// The last part of the guide's repair, in the form that `assert_guide_says` takes.
pub const AFTER_THE_REPAIR: &str = "docs/migrations.md#after-the-repair";

/// Returns the line of SQL in docs/migrations.md that begins with `start`, adapted to version 2.
pub fn guides_sql(start: &str) -> String {
    let line = include_str!("../../docs/migrations.md").lines().map(str::trim).find(|line| line.starts_with(start));
    line.expect(start).trim_end_matches(';').replace("20261115090000", "2")
}

/// A database in which migration 1 has stored a price of 5. Reverting that migration drops the table.
pub struct Shop {
    pub database: Database,
    pub folder: TempDir,
}

impl Shop {
    /// Creates the database. Migration 2 has the statements `up` and `down`, and is pending.
    pub fn new(up: &[&str], down: &[&str]) -> Self {
        let create = "CREATE TABLE products (id INT PRIMARY KEY, sku INT, price BIGINT);
                      INSERT INTO products VALUES (1, 7, 5), (2, 7, 5)";
        let (database, first) = (database(), ("1_products", create, "DROP TABLE products"));
        database.connect().run_pending_migrations_locked(source(&migrations(&[first])), AMPLE_TIME).unwrap();
        Self { database, folder: migrations(&[first, ("2_cents", &up.join(";"), &down.join(";"))]) }
    }

    /// Writes a file of migration 2.
    pub fn write(&self, file: &str, text: &str) {
        fs::write(self.folder.path().join("2_cents").join(file), text).unwrap();
    }

    #[track_caller]
    pub fn execute(&self, statements: &[&str]) {
        self.database.connect().batch_execute(&statements.join(";")).unwrap();
    }

    pub fn price(&self) -> i64 {
        number(&mut self.database.connect(), "SELECT price AS number FROM products WHERE id = 1").unwrap()
    }

    pub fn run(&self) -> Result<(), MigrationError> {
        self.database.connect().run_pending_migrations_locked(source(&self.folder), AMPLE_TIME).map(drop)
    }

    pub fn revert(&self) -> Result<(), MigrationError> {
        self.database.connect().revert_last_migration_locked(source(&self.folder), AMPLE_TIME).map(drop)
    }

    pub fn redo(&self) -> Result<(), MigrationError> {
        self.database.connect().redo_last_migration_locked(source(&self.folder), AMPLE_TIME).map(drop)
    }

    /// Starts three processes together, and asserts that migration 2 fails in each.
    pub fn fail_in_three_processes(&self) {
        let mut processes = [(); 3].map(|()| Process::start(&self.database, &self.folder));
        processes.iter_mut().for_each(Process::proceed);
        assert_eq!(processes.map(Process::outcome), ["failed at 2"; 3]);
    }

    /// Runs the pending migrations, and breaks the connection while a statement that begins with `statement` waits for
    /// the rows of `table`. Calls `meanwhile` before that statement continues. Returns once the session has ended.
    pub fn break_connection_during(&self, statement: &str, table: &str, meanwhile: impl FnOnce()) -> MigrationError {
        let (proxy, mut blocker, source) = (Proxy::to(server()), self.database.connect(), source(&self.folder));
        blocker.batch_execute(&format!("BEGIN; SELECT * FROM {table} FOR UPDATE")).unwrap();
        let mut conn = DbConnection::establish(proxy.url()).unwrap();
        conn.batch_execute(&format!("USE {}", self.database.name)).unwrap();
        let session = id(&mut conn);
        let migrating = thread::spawn(move || conn.run_pending_migrations_locked(source, AMPLE_TIME));
        wait_until_running(session, &format!("^{statement}"));
        proxy.close_the_clients_end_only();
        let error = migrating.join().unwrap().unwrap_err();
        meanwhile();
        blocker.batch_execute("COMMIT").unwrap();
        wait_until_idle(session);
        proxy.close();
        wait_until("the session to end", || !is_alive(session));
        error
    }

    /// Runs the pending migrations, and asserts that migration 2 is recorded and has taken effect exactly once.
    #[track_caller]
    pub fn assert_next_start_is_correct(&self) {
        self.run().unwrap();
        assert_eq!(self.price(), 500);
        assert_eq!(applied(&self.database), ["2", "1"]);
    }

    #[track_caller]
    pub fn assert_reverted(&self) {
        assert_eq!(self.price(), 5);
        assert_eq!(applied(&self.database), ["1"]);
    }
}
