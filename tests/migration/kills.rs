//! Kills migrating processes at random instants, and checks that the next start never repeats a change.

use std::{thread, time::Instant};

use diesel::connection::SimpleConnection;
use diesel_named_lock::migration::{MigrationError, MigrationExt};
use testkit::common::*;

use crate::{fixture::*, process::Process};

const KILLS: u32 = 25;
const MIGRATIONS: u32 = 5;

/// Runs migrations that each count their execution and then execute `rest`, and kills the process at a random instant.
/// Starts again after each kill, and returns how many of those starts were refused.
fn refusals_after_kills(engine: &str, rest: &str, in_transaction: bool) -> u32 {
    let files: Vec<_> = (1..=MIGRATIONS)
        .map(|step| (format!("{step}_count"), format!("INSERT INTO executions VALUES ({step}); {rest}")))
        .collect();
    let folder = migrations(&files.iter().map(|(name, up)| (&name[..], &up[..], "")).collect::<Vec<_>>());
    for (name, _) in &files {
        let metadata = format!("run_in_transaction = {in_transaction}");
        std::fs::write(folder.path().join(name).join("metadata.toml"), metadata).unwrap();
    }
    let database = isolated_database();
    let mut conn = database.connect();
    conn.batch_execute(&format!("CREATE TABLE executions (step INT) ENGINE = {engine}")).unwrap();
    conn.run_pending_migrations_locked(source(&folder), AMPLE_TIME).unwrap();
    let mut refusals = 0;
    for _ in 0..KILLS {
        // The time that the migrations take depends on the load, so measure it before each kill.
        conn.batch_execute("DELETE FROM __diesel_schema_migrations").unwrap();
        let start = Instant::now();
        conn.run_pending_migrations_locked(source(&folder), AMPLE_TIME).unwrap();
        let delay = start.elapsed().mul_f64(fastrand::f64());
        conn.batch_execute("DELETE FROM __diesel_schema_migrations; DELETE FROM executions").unwrap();

        let mut process = Process::start(&database, &folder);
        let session = process.connection_id;
        process.proceed();
        thread::sleep(delay);
        process.kill();
        let restart = conn.run_pending_migrations_locked(source(&folder), AMPLE_TIME);
        wait_until("the session to end", || !is_alive(session));

        let mut count = |what: &str| number(&mut conn, &format!("SELECT COUNT({what}) AS number FROM executions"));
        assert_eq!(count("*"), count("DISTINCT step"), "a migration was repeated after a kill at {delay:?}");
        match restart {
            Ok(_) => assert_eq!(count("*"), Some(MIGRATIONS.into()), "after a kill at {delay:?}"),
            Err(MigrationError::Unfinished { .. }) => refusals += 1,
            Err(error) => panic!("{error}"),
        }
    }
    println!("{refusals} of {KILLS} starts were refused");
    refusals
}

#[test]
fn no_kill_repeats_a_migration_with_ddl() {
    refusals_after_kills("InnoDB", "CREATE TABLE IF NOT EXISTS other (id INT); DO SLEEP(0.005)", true);
}

#[test]
fn no_kill_repeats_a_migration_without_a_transaction() {
    refusals_after_kills("InnoDB", "DO SLEEP(0.005)", false);
}

#[test]
fn no_kill_repeats_a_change_to_a_myisam_table() {
    refusals_after_kills("MyISAM", "DO SLEEP(0.005)", true);
}

#[test]
fn no_kill_makes_a_repair_necessary_for_migrations_that_only_change_innodb_rows() {
    assert_eq!(refusals_after_kills("InnoDB", "DO SLEEP(0.002)", true), 0);
}
