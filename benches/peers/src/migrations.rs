//! Measures what the lock and the mark add to Diesel's migrations, and whether that depends on the size of the tables.

use std::{fs, time::Instant};

use diesel::{Connection, MysqlConnection, connection::SimpleConnection};
use diesel_migrations::{FileBasedMigrations, MigrationHarness};
use diesel_named_lock::migration::MigrationExt;
use test_server::{Product, Server};

use crate::{
    figure::{Figure, compare},
    threads::LOCK_TIMEOUT,
};

/// The title of each table, its number of migrations, and its number of rounds.
const TABLES: [(&str, usize, usize); 2] = [("One migration", 1, 101), ("500 migrations", 500, 7)];

type Migrate = fn(&mut MysqlConnection, FileBasedMigrations) -> usize;

const DIESEL: Migrate = |conn, source| conn.run_pending_migrations(source).expect("migrations").len();
const LOCKED: Migrate =
    |conn, source| conn.run_pending_migrations_locked(source, LOCK_TIMEOUT).expect("migrations").len();

/// The title of each row, the database in which it migrates, and its way to migrate.
const ROWS: [(&str, &str, Migrate); 3] = [
    ("Diesel alone, on a table of one row", "small", DIESEL),
    ("with the lock and the mark", "small", LOCKED),
    ("the same on a table of 1,048,576 rows", "large", LOCKED),
];

pub fn measure() -> Vec<Figure> {
    // The mark needs additional commits, so flush each commit to the disk, as the servers do by default.
    let server =
        Server::start_with(Product::wanted(), &["--innodb-flush-log-at-trx-commit=1".into()]).expect("a server");
    let mut admin = MysqlConnection::establish(server.url()).expect("a connection");
    for (database, doublings) in [("small", 0), ("large", 20)] {
        let create = "CREATE TABLE prices (id INT PRIMARY KEY, cents INT); INSERT INTO prices VALUES (0, 0)";
        admin.batch_execute(&format!("CREATE DATABASE {database}; USE {database}; {create}")).expect("a table");
        for power in 0..doublings {
            let double = format!("INSERT INTO prices SELECT id + {}, cents FROM prices", 1 << power);
            admin.batch_execute(&double).expect("rows");
        }
        admin.applied_migrations().expect("Diesel's table");
    }
    let measure_table = |(title, count, rounds): (&'static str, usize, usize)| {
        let folder = tempfile::tempdir().expect("a folder");
        for version in 1..=count {
            let migration = folder.path().join(format!("{version:04}_raise"));
            let up = "UPDATE prices SET cents = cents + 1 WHERE id = 0";
            fs::create_dir(&migration).and_then(|()| fs::write(migration.join("up.sql"), up)).expect("a migration");
        }
        let milliseconds = |(_, database, migrate): (_, &str, Migrate)| {
            let mut conn = MysqlConnection::establish(server.url()).expect("a connection");
            conn.batch_execute(&format!("USE {database}; DELETE FROM __diesel_schema_migrations")).expect("a reset");
            let source = FileBasedMigrations::from_path(folder.path()).expect("a source");
            let start = Instant::now();
            assert_eq!(migrate(&mut conn, source), count);
            start.elapsed().as_secs_f64() * 1e3
        };
        let rounds: Vec<_> = (0..rounds).map(|_| ROWS.map(milliseconds).into()).collect();
        compare(title, &server, ROWS.iter().map(|(row, ..)| *row).zip(0..), &rounds, "ms")
    };
    TABLES.into_iter().flat_map(measure_table).collect()
}
