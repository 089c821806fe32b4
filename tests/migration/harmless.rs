//! Tests that the mark costs little, and stops no migration that Diesel alone runs.

use std::{assert_matches, fs};

use diesel::{connection::SimpleConnection, prelude::*};
use diesel_migrations::MigrationHarness;
use diesel_named_lock::migration::{Aftermath, MigrationError, MigrationExt};
use testkit::{backend::DbConnection, common::*, interrupting::InterruptingProxy, round_trips::round_trips_of};

use crate::{fixture::*, prices::*};

/// Unless it is given `--single-transaction`, `mariadb-dump` locks every table of the database in this way.
#[test]
fn a_migration_in_rust_can_begin_with_a_backup_that_locks_all_tables() {
    let shop = Shop::new(&[], &[]);
    let url = shop.database.url.clone();
    let back_up_and_convert = move |conn: &mut DbConnection| {
        let lock = "SET lock_wait_timeout = 20; LOCK TABLES __diesel_schema_migrations READ, products READ";
        DbConnection::establish(&url).unwrap().batch_execute(lock)?;
        conn.batch_execute(TO_CENTS)
    };
    shop.run_in_rust(back_up_and_convert).unwrap();
    shop.assert_next_start_is_correct();
}

#[test]
fn a_setting_that_a_migration_leaves_behind_stops_no_later_migration_and_is_restored() {
    let mut settings = vec!["max_join_size = 1", "sql_select_limit = 0", "sql_safe_updates = 1", "sql_mode = 'ANSI'"];
    settings.extend((!is_mysql()).then_some("sql_mode = 'EMPTY_STRING_IS_NULL'"));
    for setting in settings {
        let (control, database, other) = (database(), database(), database());
        let (set, switch) = (format!("SET {setting}"), format!("USE {}", other.name));
        let files = [
            ("1_set", &set[..], ""),
            ("2_create", "CREATE TABLE two (id INT)", ""),
            ("3_insert", "INSERT INTO two VALUES (1)", ""),
            ("4_use", &switch, ""),
            ("5_create", "CREATE TABLE five (id INT)", ""),
        ];
        control.connect().run_pending_migrations(source(&migrations(&files[..3]))).expect(setting);
        let (folder, mut conn) = (migrations(&files), database.connect());
        fs::write(folder.path().join("2_create/metadata.toml"), "run_in_transaction = false").unwrap();
        conn.run_pending_migrations_locked(source(&folder), AMPLE_TIME).expect(setting);
        assert_eq!(version_strings(conn.applied_migrations().expect(setting)), ["5", "4", "3", "2", "1"]);
        assert!(other.has_table("five"), "{setting}");
    }
}

/// MySQL has deprecated `:=`, so a later version may refuse each statement that contains it.
#[test]
fn if_the_status_counters_cannot_be_stored_migrations_run_and_a_failed_alter_keeps_its_mark() {
    let run = |shop: &Shop| {
        let proxy = InterruptingProxy::to(&shop.database.tcp_url());
        let mut conn = DbConnection::establish(proxy.url()).unwrap();
        proxy.interrupt(u32::MAX, ":=");
        conn.run_pending_migrations_locked(source(&shop.folder), AMPLE_TIME)
    };
    let (correct, failing) = (Shop::new(&[TO_CENTS], &[]), Shop::new(&[ADD_KEY], &[]));
    run(&correct).unwrap();
    correct.assert_next_start_is_correct();
    assert_matches!(run(&failing), Err(MigrationError::Failed { statement: None, aftermath: Aftermath::Marked, .. }));
    refusal(failing.run());
}

/// The server counts each batch of a C client library as two more statements.
#[test]
fn the_mark_adds_at_most_eight_statements_to_a_file() {
    for up in ["CREATE TABLE IF NOT EXISTS one (id INT)", "INSERT INTO one VALUES (1)"] {
        let statements_of_one_more = |migrate: fn(&mut DbConnection, _)| {
            let [two, three] = [2, 3].map(|count| {
                let folder = migrations(&[("1_one", up, ""), ("2_two", up, ""), ("3_three", up, "")][..count]);
                let database = database();
                let mut conn = database.connect();
                conn.batch_execute("CREATE TABLE one (id INT)").unwrap();
                round_trips_of(&mut conn, |conn| migrate(conn, source(&folder))).0
            });
            three - two
        };
        let diesel = statements_of_one_more(|conn, source| drop(conn.run_pending_migrations(source).unwrap()));
        let marked = statements_of_one_more(|conn, source| {
            conn.run_pending_migrations_locked(source, AMPLE_TIME).unwrap();
        });
        assert!(marked <= diesel + 8, "{marked} statements instead of {diesel} for {up}");
    }
}
