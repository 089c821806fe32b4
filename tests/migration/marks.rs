//! Tests that a migration which may have partly taken effect keeps its mark, and what that mark prevents.

use std::{
    assert_matches, fs,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::SeqCst},
        mpsc,
    },
    time::Duration,
};

use diesel::{
    connection::{BoxableConnection, InstrumentationEvent, SimpleConnection},
    migration::{Migration, MigrationMetadata, MigrationName, MigrationSource, Result as AnyResult},
    prelude::*,
};
use diesel_migrations::{FileBasedMigrations, HarnessWithOutput, MigrationHarness};
use diesel_named_lock::migration::{self, Aftermath, MIGRATIONS, MigrationError, MigrationExt};
use testkit::{
    backend::{Db, DbConnection},
    clusters::{assert_follows, connect_to, replicas, start},
    common::*,
    interrupting::InterruptingProxy,
};

use crate::{fixture::*, prices::*, process::Process};

/// Asserts that migration 2 fails and keeps its mark, after it has converted the price.
#[track_caller]
fn assert_failure_is_marked(shop: &Shop) {
    assert_eq!(aftermath(shop.run()), Aftermath::Marked);
    shop.assert_repeat_is_refused();
}

#[test]
fn a_migration_that_fails_after_committing_a_change_is_not_repeated() {
    for up in [
        &[TO_CENTS, ADD_KEY][..],
        &[DDL, TO_CENTS, DUPLICATE_ROW],
        &[TO_CENTS, "COMMIT", DUPLICATE_ROW],
        &[TO_CENTS, "BEGIN", DUPLICATE_ROW],
        &["BEGIN", TO_CENTS, "BEGIN", DUPLICATE_ROW],
        &["BEGIN", TO_CENTS, DDL, DUPLICATE_ROW],
        &["BEGIN", TO_CENTS, DDL, "SET autocommit = 0", DUPLICATE_ROW],
        &[TO_CENTS, "LOCK TABLES products WRITE", DUPLICATE_ROW],
        &["ROLLBACK", TO_CENTS, DUPLICATE_ROW],
        &["SET @a = ';'", "ALTER TABLE products DROP price, ADD price INT DEFAULT 500", "SET @b = nonsense"],
        &[TO_CENTS, DDL, "USE information_schema", "NONSENSE"],
        &[TO_CENTS, DDL, "SET sql_select_limit = 0, max_error_count = 0", "NONSENSE"],
    ] {
        println!("{up:?}");
        assert_failure_is_marked(&Shop::new(up, &[]));
    }
    assert_failure_is_marked(&Shop::new(&[TO_CENTS, DUPLICATE_ROW], &[]).without_transaction());
}

#[test]
fn a_first_statement_that_fails_halfway_is_not_repeated() {
    let shop = Shop::new(&["CALL to_cents()"], &[]);
    shop.execute(&[&format!("CREATE PROCEDURE to_cents() BEGIN {TO_CENTS}; COMMIT; {DUPLICATE_ROW}; END")]);
    assert_failure_is_marked(&shop);

    // The second row gets the same price as the first.
    let update = "UPDATE products SET price = 500 ORDER BY id";
    for shop in [Shop::new(&[update], &[]), Shop::new(&[update], &[]).without_transaction()] {
        shop.execute(&[TO_MYISAM, "UPDATE products SET price = id", "ALTER TABLE products ADD UNIQUE (price)"]);
        assert_failure_is_marked(&shop);
    }
}

#[test]
fn a_first_statement_that_may_drop_a_table_although_it_fails_keeps_its_mark() {
    const REPLACE: &str = "CREATE OR REPLACE TABLE products (id INT PRIMARY KEY) SELECT 1 AS id UNION ALL SELECT 1";
    let assert_marked_if_dropped = |up: &str, run: fn(&Shop) -> Result<(), MigrationError>| {
        let shop = Shop::new(&[up], &[]);
        let aftermath = aftermath(run(&shop));
        assert!(is_mysql() || !shop.database.has_table("products"), "{up}");
        assert!(shop.database.has_table("products") || aftermath == Aftermath::Marked, "{up}");
    };
    for up in ["DROP TABLE products, missing", REPLACE, &format!("/* New. */ {REPLACE}"), &format!("/*M! {REPLACE} */")]
    {
        if !(is_mysql() && up.starts_with("/*M!")) {
            assert_marked_if_dropped(up, Shop::run);
            assert_marked_if_dropped(up, Shop::run_combined);
        }
    }
    assert_marked_if_dropped("", |shop| shop.run_in_rust(|conn| conn.batch_execute(REPLACE)));
}

#[test]
fn a_migration_that_empties_diesels_table_and_fails_gets_its_mark_back() {
    let squash = "DELETE FROM __diesel_schema_migrations WHERE version <> '1'";
    assert_failure_is_marked(&Shop::new(&[squash, TO_CENTS, ADD_KEY], &[]));
}

#[test]
fn on_another_server_a_replica_gets_no_mark_from_migrations_that_switch_the_binary_log() {
    let servers: [_; 2] = replicas::primary_and_replicas();
    let folder = migrations(&[
        ("1_off", "SET sql_log_bin = 0; CREATE TABLE local_one (id INT)", ""),
        ("2_still_off", "CREATE TABLE local_two (id INT)", ""),
        ("3_on", "SET sql_log_bin = 1; CREATE TABLE shared (id INT)", ""),
        ("4_off", "SET sql_log_bin = 0", ""),
    ]);
    for name in ["1_off", "3_on", "4_off"] {
        fs::write(folder.path().join(name).join("metadata.toml"), "run_in_transaction = false").unwrap();
    }
    let [mut primary, mut replica] = servers.each_ref().map(connect_to);
    primary.run_pending_migrations_locked(source(&folder), AMPLE_TIME).unwrap();
    assert_follows(&mut primary, &mut replica);
    let rows = "SELECT CAST(SUM(IF(version = '3', 1, 100)) AS SIGNED) AS number FROM __diesel_schema_migrations";
    assert_eq!(number(&mut replica, rows), Some(1));
    assert!(replica.batch_execute("SELECT * FROM local_two").is_err());
    assert_eq!(version_strings(primary.applied_migrations().unwrap()), ["4", "3", "2", "1"]);
}

#[test]
fn a_rebuild_that_fails_keeps_its_rows_at_the_next_start() {
    let rebuild = [
        "DROP TABLE IF EXISTS spare",
        "RENAME TABLE products TO spare",
        "CREATE TABLE products (id INT, sku INT UNIQUE, price BIGINT)",
        "INSERT INTO products SELECT * FROM spare",
    ];
    let shop = Shop::new(&rebuild, &[]);
    shop.run().unwrap_err();
    refusal(shop.run());
    assert_eq!(number(&mut shop.database.connect(), "SELECT COUNT(*) AS number FROM spare"), Some(2));
}

#[test]
fn of_six_processes_that_start_together_one_fails_and_five_are_refused() {
    let shop = Shop::new(&[TO_CENTS, ADD_KEY], &[]);
    let mut processes = [(); 6].map(|()| Process::start(&shop.database, &shop.folder));
    processes.iter_mut().for_each(Process::proceed);
    let mut outcomes = processes.map(Process::outcome);
    outcomes.sort();
    assert_eq!((outcomes[0].as_str(), &outcomes[1..]), ("failed at 2", &["refused at 2"; 5].map(String::from)[..]));
    assert_eq!(shop.price(), 500);
}

#[test]
fn a_migration_that_is_killed_after_committing_a_change_is_not_repeated() {
    for (shop, up) in [
        (Shop::new(&[], &[]), &[TO_CENTS, DDL][..]),
        (Shop::new(&[], &[]), &["ROLLBACK", TO_CENTS]),
        (Shop::new(&[], &[]).without_transaction(), &[TO_CENTS]),
    ] {
        shop.kill_after(up);
        shop.assert_repeat_is_refused();
    }
}

#[test]
fn a_migration_whose_statement_outlives_its_connection_is_not_repeated() {
    let shop = Shop::new(&[DDL, TO_CENTS], &[]);
    let error = shop.break_connection_during("UPDATE", "products", || assert_eq!(shop.price(), 5));
    assert_eq!(aftermath::<()>(Err(error)), Aftermath::Marked);
    shop.assert_repeat_is_refused();
}

#[test]
fn a_change_to_a_myisam_table_is_not_repeated_after_a_failure_or_a_kill() {
    let (failing, killed) = (Shop::new(&[TO_CENTS, DUPLICATE_ROW], &[]), Shop::new(&[], &[]));
    failing.execute(&[TO_MYISAM]);
    assert_failure_is_marked(&failing);
    killed.execute(&[TO_MYISAM]);
    killed.kill_after(&[TO_CENTS]);
    killed.assert_repeat_is_refused();
}

#[test]
fn a_change_to_a_myisam_table_in_another_database_is_not_repeated_after_a_kill() {
    let (mut shop, other) = (Shop::new(&[], &[]), Shop::new(&[], &[]));
    other.execute(&[TO_MYISAM]);
    shop.database.url = shop.database.tcp_url();
    shop.kill_after(&[&TO_CENTS.replace("products", &format!("{}.products", other.database.name))]);
    refusal(shop.run());
    assert_eq!(other.price(), 500);
}

#[test]
fn on_another_server_that_enforces_gtid_consistency_a_change_to_a_myisam_table_succeeds_and_is_marked() {
    let server =
        start(&["--log-bin=log", "--server-id=1", "--loose-gtid-mode=ON", "--loose-enforce-gtid-consistency=ON"]);
    for format in ["ROW", "MIXED"] {
        let run = |up: &str| {
            let mut conn = DbConnection::establish(server.url()).unwrap();
            conn.batch_execute(&format!("CREATE DATABASE IF NOT EXISTS in_{format}; USE in_{format}")).unwrap();
            conn.batch_execute(&format!("SET binlog_format = '{format}'")).unwrap();
            let create =
                format!("CREATE DATABASE {format}_old; CREATE TABLE {format}_old.log (id INT) ENGINE = MyISAM");
            let insert = format!("INSERT INTO {format}_old.log VALUES (1)");
            let last = format!("{insert}; {up}");
            let folder = migrations(&[("1_create", &create, ""), ("2_insert", &insert, ""), ("3_last", &last, "")]);
            conn.run_pending_migrations_locked(source(&folder), AMPLE_TIME)
        };
        let failed = run("NONSENSE");
        assert_matches!(failed, Err(MigrationError::Failed { statement: Some(2), .. }));
        refusal(run("DO 0"));
        let rows = format!("SELECT COUNT(*) AS number FROM {format}_old.log");
        assert_eq!(number(&mut DbConnection::establish(server.url()).unwrap(), &rows), Some(2));
    }
}

#[test]
fn a_migration_in_rust_that_fails_or_panics_after_committing_a_change_is_not_repeated() {
    let works: [Work; 6] = [
        |conn| execute(conn, &[TO_CENTS, ADD_KEY]),
        |conn| execute(conn, &[TO_CENTS, DDL]).map(|()| panic_on_purpose()),
        |conn| conn.batch_execute("ROLLBACK").and_then(|()| execute(conn, &[TO_CENTS, DUPLICATE_ROW])),
        |conn| conn.batch_execute(&format!("ROLLBACK; {TO_CENTS}; KILL CONNECTION_ID()")),
        // The only statement that the server executes succeeds.
        |conn| execute(conn, &[ALTER_PRICES]).and(Err(diesel::result::Error::NotFound)),
        |conn| execute(conn, &[ALTER_PRICES, "NONSENSE"]),
    ];
    const ALTER_PRICES: &str = "ALTER TABLE products DROP price, ADD price INT DEFAULT 500";
    for work in works {
        let shop = Shop::new(&[], &[]);
        let result = catch_unwind(AssertUnwindSafe(|| shop.run_in_rust(work)));
        assert_eq!(result.map_or(Aftermath::Marked, aftermath), Aftermath::Marked);
        refusal(shop.run_in_rust(work));
        assert_eq!(shop.price(), 500);
    }
}

/// Without its file of messages, MySQL 5.7 sends errors without text, which Diesel takes for successes.
#[test]
fn on_another_server_whose_errors_have_no_text_a_half_applied_migration_keeps_its_mark() {
    if !is_mysql_5_7() {
        return skip("MySQL 5.7");
    }
    let (server, mut shop) = (start(&["--lc-messages-dir=/nonexistent"]), Shop::new(&[], &[]));
    shop.database.url = server.url().into();
    let work: Work = |conn| execute(conn, &[TO_CENTS, DDL]).and(Err(diesel::result::Error::NotFound));
    shop.execute(&["CREATE TABLE products AS SELECT 1 AS id, 5 AS price"]);
    assert_eq!(aftermath(shop.run_in_rust(work)), Aftermath::Marked);
    refusal(shop.run_in_rust(work));
    assert_eq!(shop.price(), 500);
}

/// A migration in Rust that counts its runs, and passes each of them on to a file of SQL.
struct Counting(Box<dyn Migration<Db>>, Arc<AtomicU32>);

impl Migration<Db> for Counting {
    fn run(&self, conn: &mut dyn BoxableConnection<Db>) -> AnyResult<()> {
        self.1.fetch_add(1, SeqCst);
        self.0.run(conn)
    }

    fn revert(&self, conn: &mut dyn BoxableConnection<Db>) -> AnyResult<()> {
        self.0.revert(conn)
    }

    fn metadata(&self) -> &dyn MigrationMetadata {
        self.0.metadata()
    }

    fn name(&self) -> &dyn MigrationName {
        self.0.name()
    }
}

struct CountingSource(FileBasedMigrations, Arc<AtomicU32>);

impl MigrationSource<Db> for CountingSource {
    fn migrations(&self) -> AnyResult<Vec<Box<dyn Migration<Db>>>> {
        Ok(self.0.migrations()?.into_iter().map(|file| Box::new(Counting(file, Arc::clone(&self.1))) as _).collect())
    }
}

#[test]
fn a_migration_in_rust_that_wraps_a_failing_file_runs_once() {
    let (shop, runs) = (Shop::new(&[TO_CENTS, ADD_KEY], &[]), Arc::default());
    let counting = CountingSource(source(&shop.folder), Arc::clone(&runs));
    let failed = shop.database.connect().run_pending_migrations_locked(counting, AMPLE_TIME);
    assert_eq!((aftermath(failed), runs.load(SeqCst)), (Aftermath::Marked, 1));
}

#[test]
fn a_rollback_in_a_file_of_a_combined_source_does_not_remove_the_mark() {
    let shop = Shop::new(&["ROLLBACK", TO_CENTS, DUPLICATE_ROW], &[]);
    shop.run_combined().unwrap_err();
    shop.assert_repeat_is_refused();
}

#[test]
fn the_free_functions_mark_a_migration_through_any_harness_which_prints_nothing_more() {
    let shop = Shop::new(&[TO_CENTS, ADD_KEY], &[FROM_CENTS, TYPO]);
    let (mut conn, mut output) = (shop.database.connect(), Vec::new());
    let mut harness = HarnessWithOutput::new(&mut conn, &mut output);
    migration::run_pending(&mut harness, source(&shop.folder)).unwrap_err();
    let clear = refusal(migration::run_pending(&mut harness, source(&shop.folder)));
    shop.execute(&[FROM_CENTS, REMOVE_DUPLICATE, &clear]);
    migration::run_pending(&mut harness, source(&shop.folder)).unwrap();
    assert_eq!(applied(&shop.database), ["2", "1"]);
    migration::revert_last(&mut harness, source(&shop.folder)).unwrap_err();
    refusal(migration::revert_last(&mut harness, source(&shop.folder)));
    let printed = "Running migration 2_cents\nRunning migration 2_cents\nRolling back migration 2_cents\n";
    assert_eq!((String::from_utf8(output).unwrap().as_str(), shop.price()), (printed, 5));
}

#[test]
fn the_free_functions_commit_the_record_in_a_session_without_autocommit() {
    let shop = Shop::new(&[TO_CENTS], &[]).without_transaction();
    let mut conn = shop.database.connect();
    conn.batch_execute("SET autocommit = 0").unwrap();
    migration::run_pending(&mut conn, source(&shop.folder)).unwrap();
    assert_eq!((applied(&shop.database), shop.price()), (version_strings(["2", "1"]), 500));
}

#[cfg(feature = "async")]
#[test]
fn the_async_wrapper_keeps_the_mark_only_of_a_migration_that_changed_something() {
    for (up, expected) in [
        (&[TO_CENTS, ADD_KEY][..], Aftermath::Marked),
        (&["SELECT 1", TO_CENTS, ADD_KEY], Aftermath::Marked),
        (&[ADD_KEY, TO_CENTS], Aftermath::Unchanged),
        (&[TO_CENTS, DUPLICATE_ROW], Aftermath::Unchanged),
    ] {
        let shop = Shop::new(up, &[]);
        let mut conn = crate::nonblocking::wrapper(&shop.database.tcp_url());
        assert_eq!(aftermath(conn.run_pending_migrations_locked(source(&shop.folder), AMPLE_TIME)), expected, "{up:?}");
        shop.execute(&[REMOVE_DUPLICATE]);
        assert_eq!((shop.run().is_ok(), shop.price()), (expected == Aftermath::Unchanged, 500), "{up:?}");
    }
}

#[test]
fn while_a_mark_exists_nothing_is_run_or_reverted() {
    let (run, reverted) = (Shop::new(&[TO_CENTS, TYPO], &[]), Shop::migrated(&[FROM_CENTS, TYPO]));
    run.run().unwrap_err();
    reverted.revert().unwrap_err();
    for (shop, price) in [(run, 500), (reverted, 5)] {
        let mut conn = shop.database.connect();
        refusal(shop.run());
        refusal(shop.revert());
        refusal(shop.redo());
        refusal(conn.revert_all_migrations_locked(source(&shop.folder), AMPLE_TIME));
        refusal(conn.run_pending_migrations_locked(source(&migrations(&[("3_other", DDL, "")])), AMPLE_TIME));
        refusal(conn.run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME));
        assert!(conn.revert_last_migration(source(&shop.folder)).is_err(), "Diesel's harness");
        assert_eq!(shop.price(), price);
    }
}

#[test]
fn the_previous_build_starts_beside_a_mark_without_the_lock() {
    let shop = Shop::new(&[TO_CENTS, ADD_KEY], &[]);
    shop.run().unwrap_err();
    let (previous, mut conn) = (migrations(&[("1_products", "NONSENSE", "")]), shop.database.connect());
    assert_eq!(migration::run_pending(&mut conn, source(&previous)).unwrap(), []);
    let _migrating = hold_elsewhere(&lock_name(&shop.database));
    assert_eq!(conn.run_pending_migrations_locked(source(&previous), Duration::ZERO).unwrap(), []);
}

#[test]
fn diesels_harness_ignores_a_mark_and_its_record_overrules_the_mark() {
    let shop = Shop::new(&[DDL, REMOVE_DUPLICATE, ADD_KEY, "NONSENSE"], &[]);
    shop.run().unwrap_err();
    shop.write("up.sql", TO_CENTS);
    shop.database.connect().run_pending_migrations(source(&shop.folder)).unwrap();
    shop.assert_next_start_is_correct();
}

#[test]
fn a_version_that_is_too_long_for_its_mark_or_has_a_quote_is_marked_too() {
    for version in ["9".repeat(50), "1'é".into()] {
        let (database, name) = (database(), format!("{version}_odd"));
        let run =
            |up| database.connect().run_pending_migrations_locked(source(&migrations(&[(&name, up, "")])), AMPLE_TIME);
        run("CREATE TABLE half (id INT); NONSENSE").unwrap_err();
        database.connect().batch_execute(&refusal(run("DO 0"))).unwrap();
        assert_eq!(version_strings(run("DO 0").unwrap()), [version]);
    }
}

#[test]
fn an_account_that_cannot_delete_a_mark_is_refused_before_any_change_and_given_the_grant() {
    let (database, folder) = (database(), migrations(&[("1_one", "CREATE TABLE one (id INT)", "")]));
    let url = database.url_with_grants(&["CREATE, SELECT, INSERT ON __diesel_schema_migrations", "CREATE ON one"]);
    let run = || DbConnection::establish(&url).unwrap().run_pending_migrations_locked(source(&folder), AMPLE_TIME);
    let message = run().unwrap_err().to_string();
    assert!(message.contains("has changed nothing") && applied(&database).is_empty() && !database.has_table("one"));
    let grant = message.split([':', ';']).find(|part| part.starts_with(" GRANT DELETE ON ")).expect(&message);
    connect().batch_execute(grant).unwrap();
    run().unwrap();
    assert_eq!(applied(&database), ["1"]);
}

#[test]
fn no_statement_fails_around_migrations_that_succeed() {
    let shop = Shop::new(&[TO_CENTS, DDL], &[FROM_CENTS]);
    let (mut conn, (sender, errors)) = (shop.database.connect(), mpsc::channel());
    conn.set_instrumentation(move |event: InstrumentationEvent<'_>| {
        if let InstrumentationEvent::FinishQuery { query, error: Some(error), .. } = event {
            sender.send(format!("{query}: {error}")).unwrap();
        }
    });
    conn.run_pending_migrations_locked(source(&shop.folder), AMPLE_TIME).unwrap();
    conn.redo_last_migration_locked(source(&shop.folder), AMPLE_TIME).unwrap();
    assert_eq!(errors.try_iter().collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn a_migration_succeeds_behind_a_proxy_that_refuses_batches_of_several_statements() {
    let shop = Shop::new(&[TO_CENTS], &[]);
    let proxy = InterruptingProxy::to(&shop.database.tcp_url());
    let mut conn = DbConnection::establish(proxy.url()).unwrap();
    proxy.interrupt(u32::MAX, "; ");
    conn.run_pending_migrations_locked(source(&shop.folder), AMPLE_TIME).unwrap();
    assert!(proxy.interrupted() > 0);
    assert_eq!((applied(&shop.database), shop.price()), (version_strings(["2", "1"]), 500));
}
