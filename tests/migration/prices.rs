//! A database with a migration that is not safe to repeat, for the tests of marks and repairs.

use std::{fmt::Debug, fs, thread};

use diesel::{connection::SimpleConnection, prelude::*};
use diesel_migrations::{CombinedMigrationSource, RustMigrationSource};
use diesel_named_lock::migration::{Aftermath, MigrationError, MigrationExt};
use tempfile::TempDir;
use testkit::{backend::DbConnection, common::*, proxy::Proxy};

use crate::{fixture::*, process::Process};

pub const TO_CENTS: &str = "UPDATE products SET price = price * 100";
pub const FROM_CENTS: &str = "UPDATE products SET price = price / 100";
/// This statement fails until [`REMOVE_DUPLICATE`] has run. Even if it fails, it commits the statements before it.
pub const ADD_KEY: &str = "ALTER TABLE products ADD UNIQUE (sku)";
pub const DROP_KEY: &str = "ALTER TABLE products DROP KEY sku";
pub const REMOVE_DUPLICATE: &str = "DELETE FROM products WHERE id = 2";

/// DDL that is safe to repeat. It ends Diesel's transaction, so each later statement commits by itself.
pub const DDL: &str = "CREATE TABLE IF NOT EXISTS other (id INT)";
pub const TYPO: &str = "ALTER TABLE products DROP KEY misspelt";
/// This statement fails, and leaves the transaction open.
pub const DUPLICATE_ROW: &str = "INSERT INTO products VALUES (2, 8, 900)";
pub const TO_MYISAM: &str = "ALTER TABLE products ENGINE = MyISAM";

/// Returns the line of SQL in docs/migrations.md that begins with `start`, adapted to version 2.
pub fn guides_sql(start: &str) -> String {
    let line = include_str!("../../docs/migrations.md").lines().map(str::trim).find(|line| line.starts_with(start));
    line.and_then(|line| line.split(" -- ").next())
        .expect(start)
        .trim_end_matches([';', ' '])
        .replace("20261115090000", "2")
}

/// Returns the guide's SQL with which a file declares that it is safe to repeat.
pub fn declaration_of_safety() -> String {
    ["SET @diesel_named_lock_repeatable", "DELETE FROM __diesel_schema_migrations WHERE version = @"]
        .map(guides_sql)
        .join("; ")
}

/// Asserts that a migration has failed, and returns what it has left behind.
#[track_caller]
pub fn aftermath<T: Debug>(result: Result<T, MigrationError>) -> Aftermath {
    match result {
        Err(MigrationError::Failed { aftermath, .. }) => aftermath,
        other => panic!("{other:?}"),
    }
}

/// Asserts that a call was refused because of a mark, and returns the statement with which its message ends.
#[track_caller]
pub fn refusal<T: Debug>(result: Result<T, MigrationError>) -> String {
    match result {
        Err(error @ MigrationError::Unfinished { .. }) => error.to_string().rsplit_once(": ").unwrap().1.into(),
        other => panic!("{other:?}"),
    }
}

/// The body of a migration in Rust.
pub type Work = fn(&mut DbConnection) -> QueryResult<()>;

/// Prepares and executes each statement, as Diesel does with the queries of a migration in Rust.
pub fn execute(conn: &mut DbConnection, statements: &[&str]) -> QueryResult<()> {
    statements.iter().try_for_each(|&statement| diesel::sql_query(statement).execute(conn).map(drop))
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
        let (database, first) = (isolated_database(), ("1_products", create, "DROP TABLE products"));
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

    /// Runs the pending migrations through a source whose type does not reveal that it consists of files.
    pub fn run_combined(&self) -> Result<(), MigrationError> {
        let mut combined = CombinedMigrationSource::default();
        combined.add_source(source(&self.folder));
        self.database.connect().run_pending_migrations_locked(combined, AMPLE_TIME).map(drop)
    }

    /// Runs `work` in place of migration 2.
    pub fn run_in_rust(
        &self,
        work: impl Fn(&mut DbConnection) -> QueryResult<()> + Send + Sync + 'static,
    ) -> Result<(), MigrationError> {
        let mut source = RustMigrationSource::new();
        source.add_migration("2", "cents", work).unwrap();
        self.database.connect().run_pending_migrations_locked(source, AMPLE_TIME).map(drop)
    }

    pub fn revert(&self) -> Result<(), MigrationError> {
        self.database.connect().revert_last_migration_locked(source(&self.folder), AMPLE_TIME).map(drop)
    }

    pub fn redo(&self) -> Result<(), MigrationError> {
        self.database.connect().redo_last_migration_locked(source(&self.folder), AMPLE_TIME).map(drop)
    }

    /// Returns a shop whose migration 2 has succeeded.
    pub fn migrated(down: &[&str]) -> Self {
        let shop = Self::new(&[TO_CENTS, ADD_KEY], down);
        shop.execute(&[REMOVE_DUPLICATE]);
        shop.assert_next_start_is_correct();
        shop
    }

    pub fn without_transaction(self) -> Self {
        self.write("metadata.toml", "run_in_transaction = false");
        self
    }

    /// Runs the pending migrations in a process, and kills it once migration 2 has executed `up`. Afterwards, that
    /// migration consists of `up` alone.
    pub fn kill_after(&self, up: &[&str]) {
        let (gate, up) = (unique_name("gate"), up.join(";"));
        let gate_holder = hold_elsewhere(&gate);
        self.write("up.sql", &format!("{up}; DO GET_LOCK('{gate}', 600)"));
        let mut process = Process::start(&self.database, &self.folder);
        let session = process.connection_id;
        process.proceed();
        wait_until_running(session, &format!("^ ?DO GET_LOCK..{gate}"));
        process.kill();
        drop(gate_holder);
        wait_until("the session to end", || !is_alive(session));
        self.write("up.sql", &up);
    }

    /// Asserts that the next start is refused, and that the price has been converted exactly once.
    #[track_caller]
    pub fn assert_repeat_is_refused(&self) {
        refusal(self.run());
        assert_eq!(self.price(), 500);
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
