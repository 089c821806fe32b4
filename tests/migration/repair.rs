//! Follows "Repairing a failed migration" in docs/migrations.md, which the errors name, and checks the data afterwards.

use std::time::{Duration, SystemTime};

use diesel::{connection::SimpleConnection, prelude::*};
use diesel_named_lock::migration::{Aftermath, MigrationError, MigrationExt};
use testkit::{backend::DbConnection, common::*, interrupting::InterruptingProxy, manual::*};

use crate::{fixture::*, prices::*};

fn insert_version() -> String {
    guides_sql("INSERT INTO __diesel_schema_migrations")
}

fn delete_version() -> String {
    guides_sql("DELETE FROM __diesel_schema_migrations WHERE version = '")
}

#[test]
fn the_first_error_is_short_and_gives_the_cause_the_risk_and_the_guides_section() {
    for failed in [Shop::new(&[TO_CENTS, TYPO], &[]).run(), Shop::migrated(&[FROM_CENTS, TYPO]).revert()] {
        let Err(error @ MigrationError::Failed { source, .. }) = &failed else { panic!("{failed:?}") };
        let (message, cause) = (error.to_string(), source.to_string());
        let (event, advice) = message.split_once(&cause).expect(&message);
        assert!(cause.contains("misspelt") && advice.contains("may have partly taken effect"), "{message}");
        assert_short(&format!("{event}{advice}"));
        assert_guide_says(&advice, &[]);
    }
}

#[test]
fn the_refusal_names_the_migration_the_direction_and_the_time_also_in_its_debug_output() {
    let before = SystemTime::now() - Duration::from_secs(1);
    let (run, reverted) = (Shop::new(&[TO_CENTS, TYPO], &[]), Shop::migrated(&[FROM_CENTS, TYPO]));
    run.run().unwrap_err();
    reverted.revert().unwrap_err();
    for (shop, direction) in [(run, "run"), (reverted, "revert")] {
        let error = shop.run().unwrap_err();
        let MigrationError::Unfinished { began, .. } = error else { panic!("{error:?}") };
        assert!((before..SystemTime::now()).contains(&began) && !error.is_transient(), "{error}");
        let time = humantime::format_rfc3339_seconds(began);
        let event = format!("attempt to {direction} migration 2_cents (version 2) that began at {time}");
        assert!(error.to_string().contains(&event) && format!("{error:?}").contains(&error.to_string()), "{error:?}");
        assert_guide_says(&error, &[]);
    }
}

#[test]
fn the_guides_query_for_the_version_of_the_schema_skips_a_mark_and_its_witness() {
    let shop = Shop::new(&[], &[]);
    shop.kill_after(&[TO_CENTS]);
    let query = format!("SELECT CAST(({}) AS SIGNED) AS number", guides_sql("SELECT MAX(version)"));
    assert_eq!((applied(&shop.database).len(), number(&mut shop.database.connect(), &query)), (3, Some(1)));
}

#[test]
fn a_run_that_is_undone_runs_again() {
    let shop = Shop::new(&[TO_CENTS, ADD_KEY], &[]);
    shop.run().unwrap_err();
    shop.execute(&["SET autocommit = 0", REMOVE_DUPLICATE, FROM_CENTS, &refusal(shop.run()), "COMMIT"]);
    shop.assert_next_start_is_correct();
}

#[test]
fn a_run_that_is_finished_by_hand_does_not_run_again() {
    let shop = Shop::new(&[TO_CENTS, ADD_KEY], &[]);
    shop.run().unwrap_err();
    shop.execute(&[REMOVE_DUPLICATE, ADD_KEY, &insert_version(), &refusal(shop.run())]);
    shop.assert_next_start_is_correct();
}

#[test]
fn a_revert_or_redo_that_is_undone_can_be_repeated() {
    for (call, price) in [Shop::revert, Shop::redo].into_iter().zip([5, 500]) {
        let shop = Shop::migrated(&[FROM_CENTS, TYPO]);
        call(&shop).unwrap_err();
        shop.write("down.sql", &[FROM_CENTS, DROP_KEY].join(";"));
        shop.execute(&[TO_CENTS, &refusal(shop.run())]);
        shop.assert_next_start_is_correct();
        call(&shop).unwrap();
        assert_eq!(shop.price(), price);
    }
}

#[test]
fn a_revert_that_is_finished_by_hand_leaves_the_migration_pending() {
    let shop = Shop::migrated(&[FROM_CENTS, TYPO]);
    shop.revert().unwrap_err();
    shop.execute(&[DROP_KEY, &delete_version(), &refusal(shop.run())]);
    shop.assert_reverted();
    shop.assert_next_start_is_correct();
}

#[test]
fn a_redo_that_fails_in_up_sql_is_repaired_like_a_run() {
    let shop = Shop::migrated(&[DROP_KEY, FROM_CENTS]);
    shop.write("up.sql", &[TO_CENTS, TYPO].join(";"));
    let error = shop.redo().unwrap_err();
    assert!(error.to_string().contains("reverted before it: 2"), "{error}");
    shop.write("up.sql", &[TO_CENTS, ADD_KEY].join(";"));
    shop.execute(&[FROM_CENTS, &refusal(shop.run())]);
    shop.assert_next_start_is_correct();
}

#[test]
fn a_recorded_result_overrules_a_mark_that_was_not_cleared() {
    let shop = Shop::new(&[TO_CENTS, ADD_KEY], &[FROM_CENTS, TYPO]);
    shop.run().unwrap_err();
    shop.execute(&[REMOVE_DUPLICATE, ADD_KEY, &insert_version()]);
    let migrating = hold_elsewhere(&lock_name(&shop.database));
    shop.run().unwrap();
    drop(migrating);
    shop.assert_next_start_is_correct();

    shop.revert().unwrap_err();
    shop.execute(&[DROP_KEY, &delete_version()]);
    shop.assert_next_start_is_correct();
}

#[test]
fn the_statement_of_an_earlier_refusal_does_not_clear_a_later_mark() {
    let shop = Shop::new(&[TO_CENTS, ADD_KEY], &[]);
    shop.run().unwrap_err();
    let (earlier, refused_at) = (refusal(shop.run()), SystemTime::now());
    shop.execute(&[FROM_CENTS, &earlier]);
    wait_until("the next second", || SystemTime::now() > refused_at + Duration::from_secs(1));
    shop.run().unwrap_err();
    shop.execute(&[&earlier]);
    shop.assert_repeat_is_refused();
}

/// A repair that began by starting the build with the migration would run that migration again in both cases.
#[test]
fn the_first_step_stops_a_second_operator_after_a_release_has_cleared_the_mark_or_a_revert_was_finished() {
    let marks = format!("SELECT COUNT(*) AS number FROM ({}) AS marks", guides_sql("SELECT version FROM"));
    let (run, reverted) = (Shop::new(&[], &[]), Shop::migrated(&[FROM_CENTS, TYPO]));
    run.kill_after(&[TO_CENTS, DDL]);
    reverted.revert().unwrap_err();
    for (shop, repair) in [(run, "DO 0".into()), (reverted, delete_version())] {
        let mut conn = shop.database.connect();
        assert_eq!(number(&mut conn, &marks), Some(1));
        shop.execute(&[&repair, &refusal(shop.run())]);
        assert_eq!(number(&mut conn, &marks), Some(0));
    }
}

/// The refusal may be about a later attempt, which has changed data.
#[test]
fn a_mark_that_could_not_be_removed_leads_to_the_whole_repair_and_not_only_to_its_delete() {
    let shop = Shop::new(&[ADD_KEY, TO_CENTS], &[]);
    let proxy = InterruptingProxy::to(&shop.database.tcp_url());
    let mut conn = DbConnection::establish(proxy.url()).unwrap();
    proxy.interrupt(u32::MAX, "DELETE FROM __diesel_schema_migrations");
    let failed = conn.run_pending_migrations_locked(source(&shop.folder), AMPLE_TIME);
    let message = failed.as_ref().unwrap_err().to_string();
    assert_eq!((aftermath(failed), shop.price()), (Aftermath::UnchangedButMarked, 5));
    assert!(message.ends_with("follow the repair that the refusal names") && !message.contains("DELETE"), "{message}");
    shop.execute(&[REMOVE_DUPLICATE, &refusal(shop.run())]);
    shop.assert_next_start_is_correct();
}

/// Once the migration is reverted, the same call would revert the migration before it.
#[test]
fn a_failed_revert_is_to_be_repeated_only_while_its_migration_is_the_last_one() {
    for (first, expected) in [("DO 0".into(), Aftermath::Unchanged), (declaration_of_safety(), Aftermath::Repeatable)] {
        let shop = Shop::migrated(&[&first, "NONSENSE"]);
        let failed = shop.revert();
        let message = failed.as_ref().unwrap_err().to_string();
        assert_eq!(aftermath(failed), expected);
        assert!(message.contains("if it is still the last applied migration, repeat the call"), "{message}");
        shop.write("down.sql", FROM_CENTS);
        shop.revert().unwrap();
        shop.assert_reverted();
    }
}

#[test]
fn a_new_database_can_be_dropped_and_created_again_in_place_of_a_repair() {
    let shop = Shop::new(&[], &[]);
    shop.kill_after(&[TO_CENTS, DDL]);
    connect().batch_execute(&format!("DROP DATABASE {0}; CREATE DATABASE {0}", shop.database.name)).unwrap();
    shop.assert_next_start_is_correct();
}

#[test]
fn starting_the_build_shows_that_a_run_was_recorded_before_its_connection_broke() {
    let shop = Shop::new(&[DDL, TO_CENTS], &[]);
    shop.execute(&["CREATE TABLE gate AS SELECT 1 AS id"]);
    let wait_at_gate = "IF NEW.version = '2' THEN UPDATE gate SET id = 2; END IF";
    shop.execute(&[&format!(
        "CREATE TRIGGER wait BEFORE INSERT ON __diesel_schema_migrations FOR EACH ROW {wait_at_gate}"
    )]);
    shop.break_connection_during("UPDATE gate", "gate", || ());
    shop.assert_next_start_is_correct();
}

#[test]
fn the_advice_for_the_crates_own_migrations_is_to_keep_the_tables_and_repeat_them() {
    let (database, name) = (database(), "00000000000003-namedlock_upgrade");
    let run = |up| database.connect().run_pending_migrations_locked(source(&migrations(&[(name, up, "")])), AMPLE_TIME);
    let error = run("CREATE TABLE half (id INT); NONSENSE").unwrap_err().to_string();
    assert!(error.contains("keep the tables") && error.contains("safe to repeat"), "{error}");
    assert_eq!(run("DO 0").unwrap().len(), 1);
}
