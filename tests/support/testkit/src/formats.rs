//! Recreates the tables and rows of earlier releases of diesel-named-lock from `tests/formats`. A release is identified
//! by its commit hash.

use diesel::{connection::SimpleConnection, dsl::sql, prelude::*, sql_types::Text};
use diesel_migrations::{FileBasedMigrations, MigrationHarness};

use crate::database::{Database, database};

pub const FIRST_RELEASE: &str = "491ff8d";
/// The releases whose tables need an upgrade.
pub const RELEASES: [&str; 2] = [FIRST_RELEASE, "915f84b"];
pub const ALL_RELEASES: [&str; 5] = [FIRST_RELEASE, "915f84b", "54a3d8e", "82727cb", "3dce7fb"];

pub fn migrations_of(release: &str) -> FileBasedMigrations {
    FileBasedMigrations::from_path(format!("{}/../../formats/{release}", env!("CARGO_MANIFEST_DIR")))
        .expect("a release")
}

/// Returns a database with the tables of `release` and some sample rows. The last fencing token of the lock `report` is
/// 3.
pub fn database_of(release: &str) -> Database {
    let database = database();
    let mut conn = database.connect();
    conn.run_pending_migrations(migrations_of(release)).expect("the migrations of a release");
    conn.batch_execute(include_str!("../../../formats/rows.sql")).expect("rows");
    database
}

/// Returns every row of `named_lock_fences` and `named_lock_ledger` as text, using only the columns that all releases
/// have.
pub fn stored_rows(database: &Database) -> Vec<String> {
    let query = "SELECT CONCAT_WS('|', HEX(name), token) FROM named_lock_fences UNION ALL
                 SELECT HEX(CONCAT_WS('|', job, job_key, runs, started_at, counts_from, ended_at, error, host, process_id,
                                      connection_id))
                 FROM named_lock_ledger ORDER BY 1";
    sql::<Text>(query).load(&mut database.connect()).expect("both tables")
}
