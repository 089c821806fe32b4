//! Tests that upgrading the tables of earlier releases keeps every row and its meaning.

use std::{assert_matches, fmt::Write, fs, thread, time::Duration};

use diesel::{connection::SimpleConnection, migration::MigrationSource, prelude::*};
use diesel_migrations::{FileBasedMigrations, MigrationHarness};
use diesel_named_lock::{
    LockName, NamedLock, NamedLockExt,
    fence::{self, FenceError},
    job::{JobError, JobOutcome, JobState, JobStatus, LedgerEntry, SingletonJob, read_ledger},
    migration::{MIGRATIONS, MigrationExt},
};
use testkit::{
    backend::{Db, DbConnection},
    common::*,
    formats::*,
};

use crate::fixture::*;

/// Issues a token for the lock `report`, checks it, and returns it.
fn checked_token(database: &Database) -> Result<u64, FenceError> {
    database.connect().with_named_lock("report", PATIENCE, |conn| {
        let token = fence::next_token(conn, "report")?;
        conn.transaction(|conn| fence::check(conn, "report", token))?;
        Ok(token.get())
    })
}

fn upgrade(database: &Database) {
    database.connect().run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
}

fn upgrade_by_copied_folders(database: &Database) {
    database.connect().run_pending_migrations(FileBasedMigrations::from_path("migrations").unwrap()).unwrap();
}

#[test]
fn an_upgrade_keeps_every_row_of_each_release() {
    for release in ALL_RELEASES {
        for upgrade in [upgrade, upgrade_by_copied_folders] {
            let database = database_of(release);
            let before = stored_rows(&database);
            upgrade(&database);
            assert_eq!((before.len(), &before), (5, &stored_rows(&database)), "{release}");
            assert_eq!(checked_token(&database).unwrap(), 4);
            let run = |key| {
                let job = SingletonJob::new("invoices").unwrap().once_for(key).lock_per_key();
                job.run(&mut database.connect(), |_| Ok::<_, JobError>(())).unwrap()
            };
            assert_matches!((run("monday"), run("tuesday")), (JobOutcome::NotDue { .. }, JobOutcome::Ran(())));
        }
    }
}

/// The fixtures in `tests/formats/written`, each with the format of its tables.
const WRITTEN: [(&str, &str); 7] = [
    ("491ff8d", "491ff8d"),
    ("915f84b", "915f84b"),
    ("54a3d8e", "54a3d8e"),
    ("82f2043", "82727cb"),
    ("mixed", "82727cb"),
    ("0.7.0", "3dce7fb"),
    ("0.7.0-paced-keys", "3dce7fb"),
];

const HOUR: Duration = Duration::from_hours(1);

/// Loads a fixture of [`WRITTEN`] into a new database, and upgrades that database.
fn upgraded_database_with(fixture: &str, format: &str) -> Database {
    let (database, rows) = (database(), fs::read_to_string(format!("tests/formats/written/{fixture}.sql")).unwrap());
    let mut conn = database.connect();
    conn.run_pending_migrations(migrations_of(format)).unwrap();
    conn.batch_execute(&rows).unwrap();
    upgrade(&database);
    database
}

/// Returns the job that wrote `entry`, or `None` for the summary of a job that has only keys. The first word of a job's
/// name gives its schedule.
fn job_of(entry: &LedgerEntry) -> Option<SingletonJob> {
    let job = SingletonJob::new(&entry.job).unwrap();
    match (&entry.key, entry.job.split('-').next()) {
        (Some(key), _) => Some(job.once_for(key)),
        (None, Some("interval")) => Some(job.at_most_every(24 * HOUR)),
        (None, Some("period")) => Some(job.once_per(24 * HOUR).offset(2 * HOUR)),
        (None, _) => None,
    }
}

fn status_text(status: &JobStatus) -> String {
    let time = humantime::format_rfc3339_micros;
    let state = match &status.state {
        JobState::Succeeded { ended, .. } => format!("succeeded {}", time(*ended)),
        JobState::Failed { ended, error, .. } => format!("failed {} with {error:?}", time(*ended)),
        state => format!("{state:?}").to_lowercase(),
    };
    let JobStatus { runs, started, host, process_id, connection_id, last_success, failures, given_up, .. } = status;
    format!(
        "run {runs} started {} on {host}, process {process_id}, connection {}\n  {state}\n  \
         last success {}, failures {failures}, given up: {given_up}",
        time(*started),
        connection_id.get(),
        last_success.map_or("none".to_owned(), |success| time(success).to_string()),
    )
}

/// Calls the job, and describes when it is due.
fn due_text(job: &SingletonJob, conn: &mut DbConnection) -> String {
    // This is hour 32 of the fixtures, shortly after their last run.
    conn.batch_execute("SET timestamp = 1900137600").unwrap();
    match job.run_with(conn, |_, run| Ok::<_, JobError>(run.attempt)) {
        Ok(JobOutcome::Ran(attempt)) => format!("now, as attempt {attempt}"),
        Ok(JobOutcome::NotDue { next: Some(next), .. }) => humantime::format_rfc3339_micros(next).to_string(),
        Ok(JobOutcome::NotDue { next: None, .. }) => "never".to_owned(),
        Err(JobError::GivenUp { committed_early: true, .. }) => "after a repair of its partial commit".to_owned(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_runs_that_each_release_recorded_keep_their_status_and_due_time() {
    for (fixture, format) in WRITTEN {
        // A job that is due changes the ledger, so each set of options gets its own copy.
        let databases = [(); 2].map(|()| upgraded_database_with(fixture, format));
        let [mut conn, mut other] = databases.each_ref().map(Database::connect);
        let entries = read_ledger(&mut conn).unwrap();
        for (entry, job) in entries.iter().filter_map(|entry| Some((entry, job_of(entry)?))) {
            assert_eq!(job.status(&mut conn).unwrap().as_ref(), Some(&entry.status), "{fixture}: {entry:?}");
        }
        let mut found = String::new();
        for entry in &entries {
            let key = entry.key.as_ref().map_or(String::new(), |key| format!(", key {key}"));
            writeln!(found, "{}{key}\n  {}", entry.job, status_text(&entry.status)).unwrap();
            if let Some(job) = job_of(entry) {
                let with_backoff = due_text(&job.clone().retry_backoff(6 * HOUR, 48 * HOUR), &mut other);
                writeln!(found, "  due {}; with a backoff: {with_backoff}", due_text(&job, &mut conn)).unwrap();
            }
        }
        let expected = fs::read_to_string(format!("tests/formats/written/{fixture}.txt")).unwrap();
        assert!(found == expected, "{fixture}.txt differs from:\n{found}");
    }
}

#[test]
fn the_tokens_that_each_release_issued_are_followed_by_higher_ones() {
    for (fixture, format) in WRITTEN {
        let database = upgraded_database_with(fixture, format);
        for (name, stored) in [("report", 3), ("Größe ", 2)] {
            let next = database.connect().with_named_lock(name, PATIENCE, |conn| fence::next_token(conn, name));
            assert_eq!(next.unwrap().get(), stored + 1, "{fixture}: {name}");
        }
    }
}

#[test]
fn tables_that_were_made_by_hand_are_adopted() {
    for release in ALL_RELEASES {
        let database = database_of(release);
        database.connect().batch_execute("DROP TABLE __diesel_schema_migrations").unwrap();
        upgrade(&database);
        assert_eq!(checked_token(&database).unwrap(), 4);
    }
    let database = database();
    for migration in MigrationSource::<Db>::migrations(&MIGRATIONS).unwrap() {
        migration.run(&mut database.connect()).unwrap();
    }
    assert_eq!(checked_token(&database).unwrap(), 1);
    upgrade(&database);
    assert_eq!(checked_token(&database).unwrap(), 2);
}

#[test]
fn the_oldest_format_can_be_upgraded_by_hand_and_migrations_can_follow() {
    let database = database_of(FIRST_RELEASE);
    let (_, steps) = include_str!("../../CHANGELOG.md").split_once("the format of commit 491ff8d").unwrap();
    for block in steps.split("```sql").skip(1) {
        database.connect().batch_execute(block.split_once("```").unwrap().0.trim()).unwrap();
    }
    assert_eq!(checked_token(&database).unwrap(), 4);
    upgrade(&database);
    assert_eq!(checked_token(&database).unwrap(), 5);
}

#[test]
fn an_application_that_dropped_the_unused_tables_still_starts() {
    let database = database_of("915f84b");
    database.connect().batch_execute("DROP TABLE named_lock_fences, named_lock_ledger").unwrap();
    upgrade(&database);
    assert_eq!(applied(&database).len(), 4);
}

/// The server hides a table from an account that has no privilege on it. Such an account belongs to an application
/// that does not use the table, and that must still start.
#[test]
fn a_table_that_the_upgrade_cannot_see_is_refused_later_with_advice_that_works() {
    if is_mysql_5_7() {
        return skip("a server that hides the table; on MySQL 5.7, the upgrade fails and names the grant");
    }
    let database = database_of(FIRST_RELEASE);
    let mut conn = database.connect();
    let created = "('00000000000001namedlock'), ('00000000000002namedlock')";
    conn.batch_execute(&format!("INSERT INTO __diesel_schema_migrations (version) VALUES {created}")).unwrap();
    let mut migrator = database.connect_with_grants(&["ALL ON __diesel_schema_migrations"]);
    assert_eq!(migrator.run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap().len(), 2);
    let job = SingletonJob::new(unique_name("job")).unwrap().once_for(1);
    let run = || job.run(&mut database.connect(), |_| Ok::<_, JobError>(()));
    for error in [checked_token(&database).unwrap_err().to_string(), run().unwrap_err().to_string()] {
        assert!(error.contains("`named-lock init --apply` if"), "{error}");
    }
    // This is the SQL that `named-lock init --apply` executes.
    for migration in MigrationSource::<Db>::migrations(&MIGRATIONS).unwrap() {
        migration.run(&mut conn).unwrap();
    }
    assert_eq!((checked_token(&database).unwrap(), run().unwrap()), (5, JobOutcome::Ran(())));
}

#[test]
fn a_fence_check_on_the_first_releases_table_names_the_migrations_to_run() {
    let error = checked_token(&database_of(FIRST_RELEASE)).unwrap_err();
    assert_matches!(error, FenceError::OutdatedTable { .. });
    assert!(error.to_string().contains("migration::MIGRATIONS"), "{error}");
}

#[test]
fn an_upgrade_blocked_by_a_long_transaction_times_out_and_can_be_repeated() {
    for table in ["named_lock_fences", "named_lock_ledger"] {
        let database = database_of(FIRST_RELEASE);
        let (mut old, mut new) = (database.connect(), database.connect());
        old.batch_execute(&format!("BEGIN; SELECT * FROM {table} FOR UPDATE")).unwrap();
        let upgrading = thread::spawn(move || new.run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME));
        wait_until("the upgrade to give up", || upgrading.is_finished());
        let error = upgrading.join().unwrap().unwrap_err().to_string();
        assert!(error.contains("keep the tables") && !error.contains("undo"), "{error}");
        old.batch_execute("COMMIT").unwrap();
        upgrade(&database);
        assert_eq!(checked_token(&database).unwrap(), 4);
    }
}

#[test]
fn a_copy_of_the_crates_old_sql_that_fails_needs_no_repair() {
    let database = database_of(FIRST_RELEASE);
    for sql in [
        "CREATE TABLE named_lock_fences (name INT)",
        "CREATE TABLE named_lock_ledger (name INT)",
        "ALTER TABLE named_lock_ledger DROP CONSTRAINT named_lock_key_is_running_elsewhere",
    ] {
        let copy = migrations(&[("1_locks", sql, "")]);
        let error =
            database.connect().run_pending_migrations_locked(source(&copy), AMPLE_TIME).unwrap_err().to_string();
        assert!(error.contains("has changed nothing") && !error.contains("safe to repeat"), "{error}");
    }
}

#[test]
fn everything_is_reverted_with_or_without_an_upgrade() {
    for release in ALL_RELEASES {
        for is_upgraded in [false, true] {
            let database = database_of(release);
            if is_upgraded {
                upgrade(&database);
            }
            database.connect().revert_all_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
            assert_eq!(applied(&database), [""; 0]);
            assert!(!database.has_table("named_lock_fences") && !database.has_table("named_lock_ledger"));
        }
        let database = database_of(release);
        database.connect().revert_all_migrations_locked(migrations_of(release), AMPLE_TIME).unwrap();
        assert_eq!(applied(&database), [""; 0]);
    }
}

#[test]
fn the_versions_of_the_first_release_do_not_hide_the_last_migration_of_an_application() {
    let (database, theirs) = (database_of(FIRST_RELEASE), migrations(&[("2026-01-01-000000_one", "DO 1", "DO 1")]));
    let mut conn = database.connect();
    conn.run_pending_migrations_locked(source(&theirs), AMPLE_TIME).unwrap();
    assert_eq!(conn.revert_last_migration_locked(source(&theirs), AMPLE_TIME).unwrap().to_string(), "20260101000000");
    assert_eq!(stored_rows(&database).len(), 5);
}

#[test]
fn jobs_run_once_the_migrations_that_their_error_names_have_run() {
    for release in RELEASES {
        for upgrade in [upgrade, upgrade_by_copied_folders] {
            let (database, job) = (database_of(release), SingletonJob::new(unique_name("job")).unwrap().once_for(1));
            let run = || job.run(&mut database.connect(), |_| Ok::<_, JobError>(()));
            let error = run().unwrap_err().to_string();
            assert!(error.contains("migration::MIGRATIONS") && error.contains("`migrations/`"), "{error}");
            upgrade(&database);
            assert_eq!(run().unwrap(), JobOutcome::Ran(()));
        }
    }
}

/// Processes of different releases exclude each other only if they agree on the lock names and their order.
#[test]
fn lock_names_and_their_order_stay_the_same_across_releases() {
    let hashed = LockName::hashed("diesel-migrations:shop");
    assert_eq!(hashed, "diesel-migrations:shop#2fbd3c597539c6aae67fc62ae8f724b2");
    let database = database();
    assert_eq!(LockName::hashed(&format!("diesel-migrations:{}", database.name)), *lock_name(&database));
    assert_eq!(LockName::scoped("shop", "stock").unwrap(), "shop:stock");
    assert_eq!(NamedLock::all_of(["é", "B", "a", "_"]).unwrap().names(), ["_", "a", "B", "é"]);
    let job = SingletonJob::new("invoices").unwrap().once_for("monday");
    let locks = [job.clone(), job.lock_per_key()].map(|job| job.lock_name_on(&mut database.connect()).unwrap());
    assert_eq!(locks, ["invoices", "invoices-monday#628ef94138e15b5ffa0fc719164799ee"]);
}
