//! Tests the recipe "A migration that must not repeat" in docs/migrations.md.

use diesel_migrations::MigrationHarness;
use diesel_named_lock::migration::MigrationExt;
use testkit::{common::*, manual::assert_guide_says};

use crate::{fixture::*, prices::*, process::Process};

const REFUSAL: &str = "Duplicate entry 'prices in cents'";
const CREATE_OLD_PRICES: &str = "CREATE TABLE old_prices (id INT)";
const DROP_OLD_PRICES: &str = "DROP TABLE old_prices";

fn delete_marker() -> String {
    guides_sql("DELETE FROM __started_migrations")
}

/// Returns a shop whose migration 2 consists of the recipe and the statements `up`.
fn marked_shop(up: &[&str]) -> Shop {
    let insert_marker = guides_sql("INSERT INTO __started_migrations");
    let shop = Shop::new(&[&insert_marker, &up.join(";")], &[DROP_KEY, FROM_CENTS, &delete_marker()]);
    shop.execute(&[&guides_sql("CREATE TABLE __started_migrations")]);
    shop
}

/// Asserts that neither this crate nor Diesel's own harness repeats the migration.
#[track_caller]
fn assert_repeat_is_refused(shop: &Shop) {
    assert!(include_str!("../../docs/migrations.md").contains(REFUSAL));
    let locked = shop.run().unwrap_err().to_string();
    let plain = shop.database.connect().run_pending_migrations(source(&shop.folder)).unwrap_err().to_string();
    assert!(locked.contains(REFUSAL) && plain.contains(REFUSAL), "{locked}\n{plain}");
    assert_eq!(shop.price(), 500);
}

#[test]
fn three_processes_change_the_data_once_and_a_complete_undo_allows_another_run() {
    for in_transaction in [true, false] {
        let shop = marked_shop(&[TO_CENTS, ADD_KEY]);
        shop.write("metadata.toml", &format!("run_in_transaction = {in_transaction}"));
        shop.fail_in_three_processes();
        shop.execute(&[REMOVE_DUPLICATE]);
        assert_repeat_is_refused(&shop);
        shop.execute(&[FROM_CENTS, &delete_marker()]);
        shop.assert_next_start_is_correct();
    }
}

#[test]
fn the_migration_of_a_killed_process_is_not_repeated_and_its_repair_keeps_the_marker() {
    let gate = unique_name("gate");
    let gate_holder = hold_elsewhere(&gate);
    let shop = marked_shop(&[TO_CENTS, REMOVE_DUPLICATE, ADD_KEY, &format!("DO GET_LOCK('{gate}', 60)")]);
    let mut process = Process::start(&shop.database, &shop.folder);
    process.proceed();
    wait_until("the migration to commit", || shop.price() == 500);
    wait_until_waiting(process.connection_id);
    process.kill();
    drop(gate_holder);
    assert_repeat_is_refused(&shop);
    let error = shop.run().unwrap_err();
    assert!(!error.to_string().contains("remove the cause"), "{error}");
    assert_guide_says(&error, &["never the first failure", "an earlier attempt began, or even finished"]);
    assert_guide_says(&"docs/migrations.md#finishing-a-run-by-hand", &["keep the marker", "Record the migration"]);
    shop.execute(&[&guides_sql("INSERT INTO __diesel_schema_migrations")]);
    shop.assert_next_start_is_correct();
}

#[test]
fn a_migration_whose_connection_broke_is_not_repeated() {
    let shop = marked_shop(&["DROP TABLE IF EXISTS other", TO_CENTS]);
    shop.break_connection_during("UPDATE", "products", || ());
    assert_repeat_is_refused(&shop);
}

/// A rollback would remove the marker, but keep the changes to a MyISAM table.
#[test]
fn without_a_transaction_the_marker_protects_a_myisam_table() {
    let shop = marked_shop(&[TO_CENTS, "INSERT INTO products VALUES (2, 8, 900)"]);
    shop.execute(&["ALTER TABLE products ENGINE = MyISAM"]);
    shop.write("metadata.toml", "run_in_transaction = false");
    shop.run().unwrap_err();
    assert_repeat_is_refused(&shop);
}

#[test]
fn a_failed_migration_without_ddl_needs_no_repair() {
    let shop = marked_shop(&[TO_CENTS, "INSERT INTO products VALUES (2, 8, 900)"]);
    shop.run().unwrap_err();
    shop.execute(&[REMOVE_DUPLICATE]);
    shop.assert_next_start_is_correct();
}

#[test]
fn a_migration_that_was_finished_by_hand_can_be_redone_and_reverted() {
    let shop = marked_shop(&[TO_CENTS, ADD_KEY]);
    shop.run().unwrap_err();
    shop.execute(&[REMOVE_DUPLICATE, ADD_KEY, &guides_sql("INSERT INTO __diesel_schema_migrations")]);
    shop.redo().unwrap();
    assert_eq!(shop.price(), 500);
    shop.revert().unwrap();
    shop.assert_reverted();
    shop.assert_next_start_is_correct();
}

#[test]
fn a_first_alter_that_fails_commits_only_the_marker_which_the_repair_deletes() {
    let shop = marked_shop(&[ADD_KEY, TO_CENTS]);
    shop.run().unwrap_err();
    shop.execute(&[REMOVE_DUPLICATE]);
    let error = shop.run().unwrap_err();
    assert!(error.to_string().contains(REFUSAL), "{error}");
    assert_eq!(shop.price(), 5);
    assert_guide_says(&"docs/migrations.md#undoing-a-run", &["once nothing else of `up.sql` is in effect, delete"]);
    shop.execute(&[&delete_marker()]);
    shop.assert_next_start_is_correct();
}

/// Returns a shop whose marked migration is applied. Its `down.sql` changes the prices, and then fails until the table
/// `old_prices` exists.
fn shop_that_fails_to_revert() -> Shop {
    let shop = marked_shop(&[TO_CENTS]);
    shop.write("down.sql", &[FROM_CENTS, DROP_OLD_PRICES, &delete_marker()].join(";"));
    shop.assert_next_start_is_correct();
    shop
}

#[test]
fn a_revert_or_redo_is_called_again_after_its_revert_is_undone() {
    for (call, price) in [Shop::revert, Shop::redo].into_iter().zip([5, 500]) {
        let shop = shop_that_fails_to_revert();
        call(&shop).unwrap_err();
        shop.execute(&[CREATE_OLD_PRICES, TO_CENTS]);
        call(&shop).unwrap();
        assert_eq!(shop.price(), price);
        shop.assert_next_start_is_correct();
    }
}

#[test]
fn a_revert_that_is_finished_by_hand_allows_another_run_only_if_it_deletes_the_marker() {
    let shop = shop_that_fails_to_revert();
    shop.revert().unwrap_err();
    shop.execute(&[CREATE_OLD_PRICES, DROP_OLD_PRICES, &guides_sql("DELETE FROM __diesel_schema_migrations")]);
    assert!(shop.run().unwrap_err().to_string().contains(REFUSAL));
    assert_guide_says(&"docs/migrations.md#finishing-a-revert-by-hand", &["deletes the marker"]);
    shop.execute(&[&delete_marker()]);
    shop.assert_reverted();
    shop.assert_next_start_is_correct();
}

#[test]
fn the_recipes_migrations_run_again_after_all_were_reverted() {
    let [create, drop, insert] =
        ["CREATE TABLE", "DROP TABLE", "INSERT INTO"].map(|verb| guides_sql(&format!("{verb} __started_migrations")));
    let folder = migrations(&[("1_markers", &create, &drop), ("2_marked", &insert, &delete_marker())]);
    let database = database();
    let mut conn = database.connect();
    conn.run_pending_migrations_locked(source(&folder), AMPLE_TIME).unwrap();
    conn.revert_all_migrations_locked(source(&folder), AMPLE_TIME).unwrap();
    assert_eq!(version_strings(conn.run_pending_migrations_locked(source(&folder), AMPLE_TIME).unwrap()), ["1", "2"]);
}
