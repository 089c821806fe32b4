//! Tests that the next start just runs a migration again if its attempt has changed nothing, or if it is safe to
//! repeat.

use std::{
    fs,
    panic::{AssertUnwindSafe, catch_unwind},
    thread,
};

use diesel::connection::SimpleConnection;
use diesel_migrations::MigrationHarness;
use diesel_named_lock::migration::{Aftermath, MigrationError, MigrationExt};
use testkit::common::*;

use crate::{fixture::*, prices::*};

#[track_caller]
fn assert_unchanged(shop: &Shop, result: Result<(), MigrationError>, versions: &[&str]) {
    let message = result.as_ref().unwrap_err().to_string();
    assert_eq!(aftermath(result), Aftermath::Unchanged, "{message}");
    assert!(message.contains("has changed nothing") && !message.contains("partly"), "{message}");
    assert_eq!(applied(&shop.database), versions);
}

#[track_caller]
fn assert_run_needs_no_repair(shop: &Shop) {
    assert_unchanged(shop, shop.run(), &["1"]);
    shop.write("up.sql", TO_CENTS);
    shop.assert_next_start_is_correct();
}

#[test]
fn a_first_statement_that_fails_without_effect_needs_no_repair() {
    for first in [
        ADD_KEY,
        DUPLICATE_ROW,
        "NONSENSE",
        "CREATE TABLE products (id INT)",
        "CREATE UNIQUE INDEX sku ON products (sku)",
        "RENAME TABLE products TO old, missing TO products",
        "--\r\n-- Saved on Windows.\r\n--\r\nDROP TABLE missing",
        "/* Old, unused. */ DROP TABLE `miss-ing`",
        &format!("SET SESSION lock_wait_timeout = 1; SET @note = 'a; b'; {ADD_KEY}"),
    ] {
        assert_run_needs_no_repair(&Shop::new(&[first, TO_CENTS], &[]));
        assert_run_needs_no_repair(&Shop::new(&[first, TO_CENTS], &[]).without_transaction());
    }
}

#[test]
fn in_a_combined_source_a_failed_first_alter_or_a_rolled_back_transaction_needs_no_repair() {
    for up in [
        [ADD_KEY, TO_CENTS],
        ["NONSENSE", TO_CENTS],
        ["CREATE UNIQUE INDEX sku ON products (sku)", TO_CENTS],
        ["RENAME TABLE products TO old, missing TO products", TO_CENTS],
        [DUPLICATE_ROW, TO_CENTS],
        [TO_CENTS, DUPLICATE_ROW],
    ] {
        let shop = Shop::new(&up, &[]);
        assert_unchanged(&shop, shop.run_combined(), &["1"]);
    }
}

#[test]
fn a_transaction_that_is_rolled_back_after_an_error_needs_no_repair() {
    for up in [
        &[TO_CENTS, DUPLICATE_ROW][..],
        &["SET foreign_key_checks = 0", TO_CENTS, "ALTER TABLE NONSENSE NONSENSE"],
        &["START TRANSACTION", TO_CENTS, DUPLICATE_ROW, "COMMIT"],
        &["/* A fix. */ BEGIN WORK", TO_CENTS, DUPLICATE_ROW, "COMMIT"],
        &["CREATE TEMPORARY TABLE spare SELECT id FROM products", TO_CENTS, DUPLICATE_ROW],
    ] {
        assert_run_needs_no_repair(&Shop::new(up, &[]));
    }
    assert_run_needs_no_repair(&Shop::new(&["BEGIN", TO_CENTS, DUPLICATE_ROW, "COMMIT"], &[]).without_transaction());
}

#[test]
fn an_unrelated_myisam_table_does_not_make_a_repair_necessary_after_an_error() {
    for up in [&[TO_CENTS, DUPLICATE_ROW][..], &[ADD_KEY]] {
        let shop = Shop::new(up, &[]);
        shop.execute(&["CREATE TABLE old (id INT) ENGINE = MyISAM"]);
        assert_run_needs_no_repair(&shop);
    }
}

#[test]
fn a_transaction_that_is_rolled_back_after_a_kill_needs_no_repair() {
    let shop = Shop::new(&[], &[]);
    shop.kill_after(&[TO_CENTS]);
    shop.assert_next_start_is_correct();
}

#[test]
fn a_transaction_that_is_rolled_back_after_a_lost_connection_needs_no_repair() {
    let shop = Shop::new(&[TO_CENTS], &[]);
    shop.break_connection_during("UPDATE", "products", || ());
    shop.assert_next_start_is_correct();
}

#[test]
fn a_transaction_that_is_rolled_back_after_a_deadlock_needs_no_repair() {
    let update = |id| format!("UPDATE products SET price = 0 WHERE id = {id}");
    let shop = Shop::new(&[&update(1), &update(2)], &[]);
    // The server rolls back the transaction that has changed fewer rows.
    let rows: Vec<_> = (10..60).map(|id| format!("({id}, 0, 0)")).collect();
    let (mut rival, mut conn) = (shop.database.connect(), shop.database.connect());
    rival.batch_execute(&format!("BEGIN; INSERT INTO products VALUES {}; {}", rows.join(", "), update(2))).unwrap();
    let (session, source) = (id(&mut conn), source(&shop.folder));
    let migrating = thread::spawn(move || conn.run_pending_migrations_locked(source, AMPLE_TIME).map(drop));
    wait_until_running(session, "^UPDATE.* id = 2$");
    rival.batch_execute(&format!("{}; ROLLBACK", update(1))).unwrap();
    assert_unchanged(&shop, migrating.join().unwrap(), &["1"]);
}

#[test]
fn a_migration_in_rust_that_has_changed_nothing_needs_no_repair() {
    let works: [Work; 5] = [
        |conn| execute(conn, &["CREATE TABLE products (id INT)"]),
        |conn| execute(conn, &[ADD_KEY]),
        |conn| conn.batch_execute(ADD_KEY),
        |conn| execute(conn, &[TO_CENTS]).and(Err(diesel::result::Error::NotFound)),
        |conn| execute(conn, &[TO_CENTS]).map(|()| panic_on_purpose()),
    ];
    for work in works {
        let shop = Shop::new(&[TO_CENTS], &[]);
        if let Ok(result) = catch_unwind(AssertUnwindSafe(|| shop.run_in_rust(work))) {
            assert_unchanged(&shop, result, &["1"]);
        }
        shop.assert_next_start_is_correct();
    }
}

#[test]
fn an_empty_or_missing_file_is_not_said_to_have_taken_effect() {
    assert_run_needs_no_repair(&Shop::new(&[], &[]));
    for shop in [Shop::migrated(&[]), Shop::migrated(&[]).without_transaction()] {
        assert_unchanged(&shop, shop.revert(), &["2", "1"]);
        fs::remove_file(shop.folder.path().join("2_cents/down.sql")).unwrap();
        assert_unchanged(&shop, shop.revert(), &["2", "1"]);
    }
}

#[test]
fn a_file_that_declares_itself_safe_to_repeat_runs_again_after_a_failure() {
    let declaration = declaration_of_safety();
    let up = [&declaration, "UPDATE products SET price = 500", ADD_KEY];
    let [myisam, latin1] = [TO_MYISAM, "ALTER TABLE __diesel_schema_migrations CONVERT TO CHARACTER SET latin1"];
    for (shop, set_up) in [(Shop::new(&up, &[]), myisam), (Shop::new(&up, &[]).without_transaction(), latin1)] {
        shop.execute(&[set_up]);
        assert_eq!(aftermath(shop.run()), Aftermath::Repeatable);
        shop.execute(&[REMOVE_DUPLICATE]);
        shop.assert_next_start_is_correct();
    }
    let shop = Shop::new(&up[..2], &[]);
    shop.database.connect().run_pending_migrations(source(&shop.folder)).unwrap();
    shop.assert_next_start_is_correct();
}
