//! Measures what the lock and the mark add to Diesel's migrations.

use std::{fs, time::Instant};

use diesel::{Connection, MysqlConnection, connection::SimpleConnection};
use diesel_migrations::{FileBasedMigrations, MigrationHarness};
use diesel_named_lock::migration::MigrationExt;
use tempfile::TempDir;
use test_server::{Product, Server};

use crate::{
    figure::{Figure, compare},
    threads::LOCK_TIMEOUT,
};

const MIGRATIONS: usize = 100;

type Migrate = fn(&mut MysqlConnection, FileBasedMigrations) -> usize;

const ROWS: [(&str, Migrate); 2] = [
    ("Diesel alone", |conn, source| conn.run_pending_migrations(source).expect("migrations").len()),
    ("this crate", |conn, source| conn.run_pending_migrations_locked(source, LOCK_TIMEOUT).expect("migrations").len()),
];

const EMPTY_DATABASE: &str = "DROP DATABASE IF EXISTS shop; CREATE DATABASE shop; USE shop;
    CREATE TABLE prices (id INT PRIMARY KEY, cents INT); INSERT INTO prices VALUES (0, 0)";

pub fn measure() -> Vec<Figure> {
    // The mark needs additional commits, and their cost depends on settings that the test servers relax. So flush each
    // commit to the disk, and keep MySQL's binary log, as the servers do by default.
    let mut options = vec!["--innodb-flush-log-at-trx-commit=1".into(), "--innodb-flush-method=fsync".into()];
    if !Product::wanted().is_mariadb() {
        options.extend(["--log-bin=log".into(), "--server-id=1".into()]);
    }
    let server = Server::start_with(Product::wanted(), &options).expect("a server");
    let updates = folder(|_| "UPDATE prices SET cents = cents + 1 WHERE id = 0".into());
    let schema = folder(schema_change);
    // The last table uses the database that the table before it has migrated.
    let tables = [
        ("100 migrations that each update one row", &updates, EMPTY_DATABASE, MIGRATIONS, 15),
        ("100 migrations of a schema", &schema, EMPTY_DATABASE, MIGRATIONS, 15),
        ("A start with 100 migrations and none pending", &schema, "USE shop", 0, 101),
    ];
    let measure_table = |(title, folder, set_up, pending, rounds): (&'static str, &TempDir, &str, usize, usize)| {
        let milliseconds = |(_, migrate): (_, Migrate)| {
            let mut conn = MysqlConnection::establish(server.url()).expect("a connection");
            conn.batch_execute(set_up).expect("a database");
            let source = FileBasedMigrations::from_path(folder.path()).expect("a source");
            let start = Instant::now();
            assert_eq!(migrate(&mut conn, source), pending);
            start.elapsed().as_secs_f64() * 1e3
        };
        let rounds: Vec<_> = (0..rounds).map(|_| ROWS.map(milliseconds).into()).collect();
        compare(title, &server, ROWS.iter().map(|(row, _)| *row).zip(0..), &rounds, "ms")
    };
    tables.into_iter().flat_map(measure_table).collect()
}

/// Creates a folder of migrations, and calls `up` with the index of each one to get its SQL.
fn folder(up: fn(usize) -> String) -> TempDir {
    let folder = tempfile::tempdir().expect("a folder");
    for index in 0..MIGRATIONS {
        let migration = folder.path().join(format!("{:04}_step", index + 1));
        fs::create_dir(&migration).and_then(|()| fs::write(migration.join("up.sql"), up(index))).expect("a migration");
    }
    folder
}

/// Returns one of five migrations that create a table, develop it, and add a row.
fn schema_change(index: usize) -> String {
    let table = format!("table_{}", index / 5);
    match index % 5 {
        0 => format!(
            "CREATE TABLE {table} (id BIGINT AUTO_INCREMENT PRIMARY KEY, name VARCHAR(100) NOT NULL UNIQUE,
                 created_at DATETIME NOT NULL DEFAULT CURRENT_TIMESTAMP)"
        ),
        1 => format!("ALTER TABLE {table} ADD price_id INT"),
        2 => format!("CREATE INDEX by_age ON {table} (created_at)"),
        3 => format!("ALTER TABLE {table} ADD FOREIGN KEY (price_id) REFERENCES prices (id)"),
        _ => format!("INSERT INTO {table} (name, price_id) VALUES ('default', 0)"),
    }
}
