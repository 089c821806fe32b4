//! Follows the advice of `MigrationError::Failed` and of "Repairing a failed migration" in docs/migrations.md, and
//! checks the data afterwards.

use diesel_named_lock::migration::{MIGRATIONS, MigrationError, MigrationExt};
use testkit::common::*;

use crate::{fixture::*, prices::*};

const TYPO: &str = "ALTER TABLE products DROP KEY misspelt";
/// DDL that is safe to repeat. It ends Diesel's transaction, so each later statement commits by itself.
const DDL: &str = "CREATE TABLE IF NOT EXISTS other (id INT)";

/// Asserts that the message contains the `parts` in this order.
#[track_caller]
fn assert_says(error: &MigrationError, parts: &[&str]) {
    let message = error.to_string();
    let mut rest = message.as_str();
    for part in parts {
        rest = rest.split_once(part).unwrap_or_else(|| panic!("no {part:?} in its place: {message}")).1;
    }
}

fn insert_version() -> String {
    guides_sql("INSERT INTO __diesel_schema_migrations")
}

/// Returns a shop whose migration 2 has succeeded.
fn migrated_shop(down: &[&str]) -> Shop {
    let shop = Shop::new(&[TO_CENTS, ADD_KEY], down);
    shop.execute(&[REMOVE_DUPLICATE]);
    shop.assert_next_start_is_correct();
    shop
}

#[test]
fn the_message_gives_the_cause_before_the_advice_and_names_the_guides_section() {
    assert!(include_str!("../../docs/migrations.md").contains("\n## Repairing a failed migration\n"));
    for failed in [Shop::new(&[TYPO], &[]).run(), migrated_shop(&[TYPO]).revert()] {
        assert_says(&failed.unwrap_err(), &["misspelt", "don't retry", "migrations.md#repairing-a-failed-migration"]);
    }
}

#[test]
fn a_run_that_changed_only_data_is_undone_and_runs_again() {
    let shop = Shop::new(&[TO_CENTS, ADD_KEY], &[]);
    assert_says(&shop.run().unwrap_err(), &["the schema and the data with its up.sql", "undo what took effect"]);
    shop.execute(&[FROM_CENTS, REMOVE_DUPLICATE]);
    shop.assert_next_start_is_correct();
}

#[test]
fn a_run_that_is_finished_by_hand_is_recorded_and_does_not_run_again() {
    let shop = Shop::new(&[TO_CENTS, ADD_KEY], &[]);
    assert_says(&shop.run().unwrap_err(), &["apply the rest and insert that version"]);
    shop.execute(&[REMOVE_DUPLICATE, ADD_KEY, &insert_version()]);
    shop.assert_next_start_is_correct();
}

#[test]
fn the_repeats_of_three_processes_are_undone() {
    let shop = Shop::new(&[TO_CENTS, ADD_KEY], &[]);
    shop.fail_in_three_processes();
    assert_eq!(shop.price(), 5_000_000);
    shop.execute(&[FROM_CENTS, FROM_CENTS]);
    shop.execute(&[REMOVE_DUPLICATE, ADD_KEY, &insert_version()]);
    shop.assert_next_start_is_correct();
}

#[test]
fn a_repeat_is_undone_even_if_it_has_recorded_the_version() {
    let shop = Shop::new(&[DDL, TO_CENTS], &[]);
    let error = shop.break_connection_during("UPDATE", "products", || ());
    shop.run().unwrap();
    assert_eq!(shop.price(), 50_000);
    assert_says(&error, &["stop all migrating processes", "undo any repeats", "unless `__diesel_schema_migrations`"]);
    shop.execute(&[FROM_CENTS]);
    shop.assert_next_start_is_correct();
}

#[test]
fn after_a_redo_fails_in_up_sql_running_the_pending_migrations_keeps_the_previous_one() {
    let shop = migrated_shop(&[DROP_KEY, FROM_CENTS]);
    shop.execute(&["INSERT INTO products VALUES (3, 8, 900)"]);
    shop.write("up.sql", &[TO_CENTS, TYPO].join(";"));
    assert_says(
        &shop.redo().unwrap_err(),
        &["reverted before it: 2", "remove the cause and run the pending", "never a redo"],
    );
    shop.execute(&[FROM_CENTS]);
    shop.write("up.sql", &[TO_CENTS, ADD_KEY].join(";"));
    shop.assert_next_start_is_correct();
    assert_eq!(number(&mut shop.database.connect(), "SELECT MAX(price) AS number FROM products"), Some(900));
}

#[test]
fn a_failed_revert_is_undone_and_retried() {
    let shop = migrated_shop(&[FROM_CENTS, TYPO]);
    assert_says(
        &shop.revert().unwrap_err(),
        &["down.sql", "still lists version 2", "undo", "remove the cause and retry"],
    );
    shop.execute(&[TO_CENTS]);
    shop.write("down.sql", &[FROM_CENTS, DROP_KEY].join(";"));
    shop.revert().unwrap();
    shop.assert_reverted();
}

#[test]
fn a_revert_that_is_finished_by_hand_is_not_retried() {
    for step in [Shop::revert, Shop::redo] {
        let shop = migrated_shop(&[FROM_CENTS, TYPO]);
        let advice = ["apply the rest and delete that version", "don't revert or redo again", "running the pending"];
        assert_says(&step(&shop).unwrap_err(), &advice);
        shop.execute(&[DROP_KEY, &guides_sql("DELETE FROM __diesel_schema_migrations")]);
        shop.assert_reverted();
        shop.assert_next_start_is_correct();
    }
}

#[test]
fn a_revert_of_all_migrations_is_repeated_after_the_repair() {
    let shop = migrated_shop(&[FROM_CENTS, TYPO]);
    let revert_all = || shop.database.connect().revert_all_migrations_locked(source(&shop.folder), AMPLE_TIME);
    revert_all().unwrap_err();
    shop.execute(&[DROP_KEY, &guides_sql("DELETE FROM __diesel_schema_migrations")]);
    assert_eq!(version_strings(revert_all().unwrap()), ["1"]);
}

#[test]
fn a_statement_that_outlives_its_connection_is_seen_once_the_session_has_ended() {
    let shop = Shop::new(&[DDL, TO_CENTS], &[]);
    let error = shop.break_connection_during("UPDATE", "products", || assert_eq!(shop.price(), 5));
    assert_says(&error, &["wait until their sessions have ended on the server", "compare"]);
    assert_eq!(shop.price(), 500);
    shop.execute(&[&insert_version()]);
    shop.assert_next_start_is_correct();
}

#[test]
fn a_run_that_was_recorded_before_its_session_died_is_left_alone() {
    let shop = Shop::new(&[DDL, TO_CENTS], &[]);
    let error = shop.break_connection_during("INSERT", "__diesel_schema_migrations", || ());
    assert_says(&error, &["unless `__diesel_schema_migrations` lists version 2", "undo what took effect"]);
    assert_eq!(applied(&shop.database), ["2", "1"]);
    shop.assert_next_start_is_correct();
}

#[test]
fn an_applications_migration_that_mentions_the_ledger_is_not_called_safe_to_repeat() {
    let shop = Shop::new(&[TO_CENTS, "ALTER TABLE named_lock_ledger ADD note INT"], &[]);
    let error = shop.run().unwrap_err();
    assert!(!error.to_string().contains("safe to repeat"), "{error}");
    assert_says(&error, &["keep the tables", "don't retry", "undo what took effect"]);
    shop.execute(&[FROM_CENTS]);
    shop.database.connect().run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
    shop.run().unwrap();
    assert_eq!(shop.price(), 500);
}

/// A second revert or redo could reach one of the migrations whose `down.sql` drops a table.
#[test]
fn the_advice_for_the_crates_own_migrations_also_rules_out_a_second_revert() {
    for (up, down, advice) in [(TYPO, "DO 0", "never a redo"), ("DO 0", TYPO, "don't revert or redo again")] {
        let (database, name) = (database(), "00000000000003-namedlock_upgrade");
        let (working, failing) = (migrations(&[(name, "DO 0", "")]), migrations(&[(name, up, down)]));
        let mut conn = database.connect();
        conn.run_pending_migrations_locked(source(&working), AMPLE_TIME).unwrap();
        let error = conn.redo_last_migration_locked(source(&failing), AMPLE_TIME).unwrap_err();
        assert_says(&error, &["keep the tables", advice]);
    }
}
