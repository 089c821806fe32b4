//! Tests `named-lock init`, which prints or applies the SQL that creates and upgrades the crate's tables.

use diesel::connection::SimpleConnection;
use testkit::{common::server, database::database, formats::*};

use crate::fixture;

#[test]
fn init_prints_sql_for_the_requested_tables_or_by_default_for_all() {
    for (options, fence, jobs) in [
        (&[][..], true, true),
        (&["--fence"], true, false),
        (&["--jobs"], false, true),
        (&["--jobs", "--fence"], true, true),
    ] {
        let database = database();
        fixture::init(&database, options);
        let has = ["named_lock_fences", "named_lock_ledger"].map(|table| database.has_table(table));
        assert_eq!(has, [fence, jobs], "{options:?}");
    }
}

#[test]
fn the_printed_sql_upgrades_tables_that_doctor_reports_as_old() {
    for release in ALL_RELEASES {
        let database = database_of(release);
        let is_reported =
            || fixture::finish(fixture::tool_at(&database.url, &["doctor"])).stdout.contains("old format");
        let before = stored_rows(&database);
        assert_eq!(is_reported(), RELEASES.contains(&release));
        for _ in 0..2 {
            fixture::init(&database, &[]);
            assert!(!is_reported());
            assert_eq!(stored_rows(&database), before);
        }
    }
}

#[test]
fn init_apply_upgrades_the_tables_of_each_release() {
    for database in RELEASES.map(database_of) {
        let tool = |arguments: &[&str]| fixture::finish(fixture::tool_at(&database.url, arguments));
        let jobs = [["--once-per", "1d"], ["--once-for", "key"]]
            .map(|[option, value]| ["run", &database.name, option, value, "--fenced", "echo", "ran"]);
        let before = stored_rows(&database);
        for refused in jobs.map(|job| tool(&job)) {
            assert_eq!((refused.status, &*refused.stdout), (69, ""));
            fixture::assert_one_message(&refused.stderr, "needs an upgrade");
            fixture::assert_one_message(&refused.stderr, "run `named-lock init --apply`");
        }
        for _ in 0..2 {
            assert_eq!(tool(&["init", "--apply"]).status, 0);
            assert_eq!(stored_rows(&database), before);
        }
        for ran in jobs.map(|job| tool(&job)) {
            assert_eq!((ran.status, &*ran.stdout), (0, "ran\n"));
        }
    }
}

#[test]
fn an_upgrade_that_fails_is_reported() {
    let database = database_of(FIRST_RELEASE);
    let mut reader = database.connect();
    reader.batch_execute("BEGIN; DELETE FROM named_lock_ledger").unwrap();
    let blocked = fixture::finish(fixture::tool_at(&database.url, &["init", "--apply"]));
    assert_eq!(blocked.status, 69);
    fixture::assert_one_message(&blocked.stderr, "can't be created or upgraded: Lock wait timeout");
    let no_database = server().tcp_url().trim_end_matches("test");
    assert_eq!(fixture::finish(fixture::tool_at(no_database, &["init", "--apply"])).status, 64);
}

#[cfg(feature = "migrations")]
#[test]
fn init_apply_waits_for_the_migration_lock_and_later_migrations_still_succeed() {
    use diesel_migrations::MigrationHarness;
    use diesel_named_lock::migration::{MIGRATIONS, database_lock};
    use testkit::{common::*, database::database_named, program::Program};

    // `str::to_lowercase` and the crate's case folding disagree about `İ`, and about a final `Σ`.
    let database = database_named(unique_name("Shop_İzmir_ΟΔΟΣ"));
    // Diesel does not decode the database's name in a URL.
    let mut conn = connect();
    conn.batch_execute(&format!("USE {}", database.name)).unwrap();
    let migrating = database_lock(&mut conn).unwrap().acquire(connect()).unwrap();
    let hosts = [(); 2].map(|()| Program::start(&mut fixture::tool_at(&database.url, &["init", "--apply"])));
    let waiters =
        format!("SELECT COUNT(*) AS number FROM {} WHERE STATE = 'User lock' AND DB = DATABASE()", process_list());
    wait_until("both hosts to wait", || number(&mut conn, &waiters) == Some(2));
    drop(migrating);
    assert_eq!(hosts.map(|mut host| host.status()), [0; 2]);
    assert_eq!(number(&mut conn, "SELECT COUNT(*) AS number FROM named_lock_ledger"), Some(0));
    assert!(conn.applied_migrations().unwrap().is_empty());
    conn.run_pending_migrations(MIGRATIONS).unwrap();
}
