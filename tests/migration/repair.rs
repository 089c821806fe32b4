//! Follows "Repairing a failed migration" in docs/migrations.md, which `MigrationError::Failed` names, and checks the
//! data afterwards.

use std::fs;

use diesel_named_lock::migration::{MIGRATIONS, MigrationError, MigrationExt};
use testkit::{common::*, manual::*};

use crate::{fixture::*, prices::*};

const TYPO: &str = "ALTER TABLE products DROP KEY misspelt";
/// DDL that is safe to repeat. It ends Diesel's transaction, so each later statement commits by itself.
const DDL: &str = "CREATE TABLE IF NOT EXISTS other (id INT)";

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
fn the_message_is_short_and_gives_the_cause_the_risk_and_the_guides_section() {
    for failed in [Shop::new(&[TYPO], &[]).run(), migrated_shop(&[TYPO]).revert()] {
        let Err(error @ MigrationError::Failed { source, .. }) = &failed else { panic!("{failed:?}") };
        let (message, cause) = (error.to_string(), source.to_string());
        let (event, advice) = message.split_once(&cause).expect(&message);
        assert!(cause.contains("misspelt") && advice.contains("a retry can damage data"), "{message}");
        assert_short(&format!("{event}{advice}"));
        assert_guide_says(&advice, &["Don't retry"]);
    }
}

#[test]
fn a_run_that_changed_only_data_is_undone_and_runs_again() {
    let shop = Shop::new(&[TO_CENTS, ADD_KEY], &[]);
    assert_guide_says(&shop.run().unwrap_err(), &["the schema **and the data**", "undo the run"]);
    shop.execute(&[FROM_CENTS, REMOVE_DUPLICATE]);
    shop.assert_next_start_is_correct();
}

#[test]
fn a_run_that_is_finished_by_hand_after_its_cause_is_removed_does_not_run_again() {
    let shop = Shop::new(&[TO_CENTS, ADD_KEY], &[]);
    assert_guide_says(&shop.run().unwrap_err(), &["Remove the cause", "finish the run by hand"]);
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
    assert_guide_says(
        &error,
        &["Stop all migrating processes", "undo the extra executions", "The migration is complete"],
    );
    shop.execute(&[FROM_CENTS]);
    shop.assert_next_start_is_correct();
}

#[test]
fn what_a_later_migration_copied_from_a_repeat_is_corrected() {
    let shop = Shop::new(&[DDL, TO_CENTS], &[]);
    let later = shop.folder.path().join("3_offers");
    fs::create_dir(&later).unwrap();
    fs::write(later.join("up.sql"), "CREATE TABLE offers AS SELECT id, price FROM products").unwrap();
    let offer = || number(&mut shop.database.connect(), "SELECT MAX(price) AS number FROM offers").unwrap();
    let error = shop.break_connection_during("UPDATE", "products", || ());
    shop.run().unwrap();
    assert_guide_says(&error, &["undo the extra executions", "correct what later migrations derived"]);
    shop.execute(&[FROM_CENTS]);
    assert_eq!(offer(), 50_000);
    shop.execute(&["UPDATE offers JOIN products USING (id) SET offers.price = products.price"]);
    shop.run().unwrap();
    assert_eq!((shop.price(), offer()), (500, 500));
}

#[test]
fn the_rest_of_a_file_is_applied_with_the_files_session_state() {
    let (set, multiply) = ("SET @factor = 100", "UPDATE products SET price = price * @factor");
    let shop = Shop::new(&[set, ADD_KEY, multiply], &[]);
    assert_guide_says(&shop.run().unwrap_err(), &["Remove the cause", "finish the run by hand"]);
    assert_guide_says(&"docs/migrations.md#finishing-a-run-by-hand", &["Prepare your session", "Apply the rest"]);
    shop.execute(&[REMOVE_DUPLICATE, set, ADD_KEY, multiply, &insert_version()]);
    shop.assert_next_start_is_correct();
}

#[test]
fn the_guides_statements_insert_and_delete_the_version_without_autocommit() {
    let shop = Shop::new(&[TO_CENTS, ADD_KEY], &[FROM_CENTS, TYPO]);
    shop.run().unwrap_err();
    shop.execute(&["SET autocommit = 0", REMOVE_DUPLICATE, ADD_KEY, &insert_version()]);
    shop.assert_next_start_is_correct();
    shop.revert().unwrap_err();
    shop.execute(&["SET autocommit = 0", DROP_KEY, &guides_sql("DELETE FROM __diesel_schema_migrations")]);
    shop.assert_reverted();
}

#[test]
fn after_a_redo_fails_in_up_sql_running_the_pending_migrations_keeps_the_previous_one() {
    let shop = migrated_shop(&[DROP_KEY, FROM_CENTS]);
    shop.execute(&["INSERT INTO products VALUES (3, 8, 900)"]);
    shop.write("up.sql", &[TO_CENTS, TYPO].join(";"));
    let error = shop.redo().unwrap_err();
    assert!(error.to_string().contains("reverted before it: 2"), "{error}");
    assert_guide_says(&error, &["Remove the cause", "undo the run"]);
    assert_guide_says(&AFTER_THE_REPAIR, &["Never revert or redo", "run the pending migrations instead"]);
    shop.execute(&[FROM_CENTS]);
    shop.write("up.sql", &[TO_CENTS, ADD_KEY].join(";"));
    shop.assert_next_start_is_correct();
    assert_eq!(number(&mut shop.database.connect(), "SELECT MAX(price) AS number FROM products"), Some(900));
}

#[test]
fn a_failed_revert_is_undone_and_retried() {
    let shop = migrated_shop(&[FROM_CENTS, TYPO]);
    assert_guide_says(&shop.revert().unwrap_err(), &["down.sql", "Remove the cause", "undo the revert"]);
    shop.execute(&[TO_CENTS]);
    shop.write("down.sql", &[FROM_CENTS, DROP_KEY].join(";"));
    shop.revert().unwrap();
    shop.assert_reverted();
}

#[test]
fn a_revert_that_is_finished_by_hand_is_not_retried() {
    for step in [Shop::revert, Shop::redo] {
        let shop = migrated_shop(&[FROM_CENTS, TYPO]);
        assert_guide_says(&step(&shop).unwrap_err(), &["finish the revert by hand"]);
        assert_guide_says(&AFTER_THE_REPAIR, &["Never revert or redo", "call nothing", "run the pending migrations"]);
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
    assert_guide_says(&error, &["no longer lists their sessions", "Compare"]);
    assert_eq!(shop.price(), 500);
    shop.execute(&[&insert_version()]);
    shop.assert_next_start_is_correct();
}

#[test]
fn a_run_that_was_recorded_before_its_session_died_is_left_alone() {
    let shop = Shop::new(&[DDL, TO_CENTS], &[]);
    let error = shop.break_connection_during("INSERT", "__diesel_schema_migrations", || ());
    assert_guide_says(&error, &["List the recorded versions", "The migration is complete"]);
    assert_eq!(applied(&shop.database), ["2", "1"]);
    shop.assert_next_start_is_correct();
}

#[test]
fn an_applications_migration_that_mentions_the_ledger_is_not_called_safe_to_repeat() {
    let shop = Shop::new(&[TO_CENTS, "ALTER TABLE named_lock_ledger ADD note INT"], &[]);
    let error = shop.run().unwrap_err();
    assert!(!error.to_string().contains("safe to repeat"), "{error}");
    assert_guide_says(&error, &["Don't retry", "keep this crate's tables", "undo the run"]);
    shop.execute(&[FROM_CENTS]);
    shop.database.connect().run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
    shop.run().unwrap();
    assert_eq!(shop.price(), 500);
}

/// A second revert or redo could reach one of the migrations whose `down.sql` drops a table.
#[test]
fn the_advice_for_the_crates_own_migrations_also_rules_out_a_second_revert() {
    let [failed_run, failed_revert] = [(TYPO, "DO 0"), ("DO 0", TYPO)].map(|(up, down)| {
        let (database, name) = (database(), "00000000000003-namedlock_upgrade");
        let (working, failing) = (migrations(&[(name, "DO 0", "")]), migrations(&[(name, up, down)]));
        let mut conn = database.connect();
        conn.run_pending_migrations_locked(source(&working), AMPLE_TIME).unwrap();
        conn.redo_last_migration_locked(source(&failing), AMPLE_TIME).unwrap_err().to_string()
    });
    assert!(failed_run.contains("keep the tables") && failed_run.contains("never a redo"), "{failed_run}");
    assert_guide_says(&failed_revert, &["keep this crate's tables", "#after-the-repair"]);
    assert_guide_says(&AFTER_THE_REPAIR, &["Never revert or redo"]);
}
