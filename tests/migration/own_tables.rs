//! Tests the crate's own migrations with minimal privileges, with restrictive server settings, and on Galera.

use diesel::{connection::SimpleConnection, dsl::sql, prelude::*, sql_types::Text};
use diesel_migrations::MigrationHarness;
use diesel_named_lock::{
    migration::{MIGRATIONS, MigrationExt},
    operator::{Topic, server_report},
};
use test_server::galera_library;
use testkit::{
    backend::DbConnection,
    clusters::{connect_to, galera::first_node},
    common::*,
    formats::*,
    hooks::before_statement,
    interrupting::InterruptingProxy,
};

use crate::fixture::*;

/// Returns the columns and constraints of the crate's two tables. Leaves out the index that only a new ledger has.
pub fn definitions(conn: &mut DbConnection) -> Vec<String> {
    let mut lines = Vec::new();
    for (view, columns) in [
        (
            "COLUMNS",
            "ORDINAL_POSITION, COLUMN_NAME, COLUMN_TYPE, IS_NULLABLE, COLUMN_DEFAULT, COLLATION_NAME, NULLIF(NULLIF(COLUMN_KEY, 'MUL'), '')",
        ),
        ("TABLE_CONSTRAINTS", "CONSTRAINT_NAME, CONSTRAINT_TYPE"),
    ] {
        let query = format!(
            "SELECT CONCAT_WS(' ', TABLE_NAME, {columns}) FROM information_schema.{view}
             WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME LIKE 'named_lock_%' ORDER BY 1"
        );
        lines.extend(sql::<Text>(&query).load::<String>(conn).unwrap());
    }
    lines
}

#[track_caller]
fn assert_current(database: &Database) {
    assert_eq!(definitions(&mut database.connect()), definitions(&mut database_of("54a3d8e").connect()));
}

/// Connects as a new account that may record migrations, and whose privileges on the crate's two tables are limited to
/// `privileges`.
fn migrator(database: &Database, privileges: &str) -> DbConnection {
    let [fences, ledger] = ["fences", "ledger"].map(|table| format!("{privileges} ON named_lock_{table}"));
    database.connect_with_grants(&["CREATE, SELECT, INSERT ON __diesel_schema_migrations", &fences, &ledger])
}

#[test]
fn a_new_database_needs_only_the_privilege_to_create() {
    for privileges in ["CREATE", "CREATE, SELECT"] {
        let database = database();
        migrator(&database, privileges).run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
        assert_current(&database);
    }
}

#[test]
fn the_tables_are_created_and_upgraded_with_alter_algorithm_inplace() {
    for database in [database(), database_of(FIRST_RELEASE)] {
        let mut conn = database.connect();
        conn.batch_execute("SET @unused = 0 /*M! , alter_algorithm = INPLACE */").unwrap();
        conn.run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
        assert_current(&database);
    }
}

#[test]
fn an_upgrade_without_a_privilege_fails_and_names_it() {
    for database in RELEASES.map(database_of) {
        for (privileges, missing) in [("CREATE, ALTER", "SELECT"), ("CREATE, SELECT", "ALTER")] {
            let error =
                migrator(&database, privileges).run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap_err();
            assert!(error.to_string().contains(&format!("{missing} command denied")), "{error}");
        }
        migrator(&database, "CREATE, ALTER, SELECT").run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
        assert_current(&database);
    }
}

#[test]
fn the_report_finds_both_upgrades_that_were_recorded_without_effect() {
    let database = database_of(FIRST_RELEASE);
    let mut migrator = migrator(&database, "CREATE, ALTER");
    migrator.run_pending_migrations(migrations_of("54a3d8e")).unwrap();
    for (conn, advice) in [(&mut database.connect(), "named-lock init --apply"), (&mut migrator, "SELECT")] {
        let report = server_report(conn).unwrap();
        let found =
            report.findings.iter().filter(|found| found.topic == Topic::TableFormat && found.advice.contains(advice));
        assert_eq!(found.count(), 2, "{report}");
    }
}

#[test]
fn on_galera_a_migration_of_the_crate_is_retried_after_a_refused_commit() {
    if is_mysql() {
        return skip("MariaDB");
    } else if galera_library().is_err() {
        return skip_without("Galera");
    }
    let node = first_node();
    for autocommit in [0, 1] {
        let proxy = InterruptingProxy::to(node.tcp_url());
        let (mut conn, name) = (DbConnection::establish(proxy.url()).unwrap(), unique_name("refused"));
        conn.batch_execute(&format!("CREATE DATABASE {name}; USE {name}; SET autocommit = {autocommit}")).unwrap();
        conn.set_instrumentation(before_statement(1, "INSERT INTO `__diesel", move || proxy.interrupt(1, "COMMIT")));
        assert_eq!(conn.run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap().len(), 4);
        let recorded = format!("SELECT COUNT(*) AS number FROM {name}.__diesel_schema_migrations");
        assert_eq!(number(&mut connect_to(&node), &recorded), Some(4));
    }
}
