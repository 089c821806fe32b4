//! Tests that a build mends a failed migration if its version of the marked file declares that it is safe to repeat.

use std::assert_matches;

use diesel_named_lock::migration::{self, Aftermath, MigrationError, MigrationExt, Step};
use testkit::{common::*, statement_failures::statement_failures};

use crate::{fixture::*, prices::*, process::Process};

/// Unlike [`TO_CENTS`], this statement is safe to repeat.
const TO_CENTS_ONCE: &str = "UPDATE products SET price = price * 100 WHERE price < 100";
const FROM_CENTS_ONCE: &str = "UPDATE products SET price = price / 100 WHERE price >= 100";
const OLD_UP: [&str; 2] = [TO_CENTS, TYPO];

/// Returns a file that begins with the guide's lines.
fn declared(statements: &[&str]) -> String {
    format!("{};\n{}", declaration_of_safety(), statements.join(";"))
}

/// Returns a shop whose migration 2 has converted the price and then failed.
fn failed_run() -> Shop {
    let shop = Shop::new(&OLD_UP, &[]);
    assert_eq!(aftermath(shop.run()), Aftermath::Marked);
    shop
}

/// Returns a shop whose migration 2 has converted the price back and then failed to revert.
fn failed_revert() -> Shop {
    let shop = Shop::migrated(&[FROM_CENTS, TYPO]);
    assert_eq!(aftermath(shop.revert()), Aftermath::Marked);
    shop
}

#[track_caller]
fn assert_old_file_is_refused(shop: &Shop) {
    shop.write("up.sql", &OLD_UP.join(";"));
    shop.assert_repeat_is_refused();
}

#[test]
fn a_corrected_file_runs_and_so_do_the_migrations_around_it() {
    let database = database();
    let run = |all: &[_]| database.connect().run_pending_migrations_locked(source(&migrations(all)), AMPLE_TIME);
    run(&[("2_a", "CREATE TABLE a (i INT); ALTER TABLE nope ADD j INT;", "")]).unwrap_err();
    let corrected = format!("-- Corrected.\r\n{}", declared(&["CREATE TABLE IF NOT EXISTS a (i INT)"]));
    let ran = run(&[("1_before", DDL, ""), ("2_a", &corrected, ""), ("3_after", "INSERT INTO a VALUES (1)", "")]);
    assert_eq!(version_strings(ran.unwrap()), ["1", "2", "3"]);
    assert_eq!(applied(&database), ["3", "2", "1"]);
}

#[test]
fn a_corrected_file_runs_after_a_kill_and_leaves_neither_mark_nor_witness() {
    let alter = "ALTER TABLE products MODIFY sku BIGINT";
    for (set_up, up, rows) in [(DDL, &[TO_CENTS, alter][..], 2), (TO_MYISAM, &[TO_CENTS], 3)] {
        let shop = Shop::new(&[], &[]);
        shop.execute(&[set_up]);
        shop.kill_after(up);
        shop.assert_repeat_is_refused();
        assert_eq!(applied(&shop.database).len(), rows);
        shop.write("up.sql", &declared(&[TO_CENTS_ONCE, alter]));
        shop.assert_next_start_is_correct();
    }
}

#[test]
fn a_corrected_file_runs_without_a_transaction_and_through_the_free_function() {
    let shop = failed_run().without_transaction();
    shop.write("up.sql", &declared(&[TO_CENTS_ONCE]));
    migration::run_pending(&mut shop.database.connect(), source(&shop.folder)).unwrap();
    assert_eq!((applied(&shop.database), shop.price()), (version_strings(["2", "1"]), 500));
}

#[cfg(feature = "async")]
#[test]
fn a_corrected_file_runs_through_the_async_wrapper() {
    let shop = failed_run();
    shop.write("up.sql", &declared(&[TO_CENTS_ONCE]));
    let mut conn = crate::nonblocking::wrapper(&shop.database.tcp_url());
    conn.run_pending_migrations_locked(source(&shop.folder), AMPLE_TIME).unwrap();
    assert_eq!((applied(&shop.database), shop.price()), (version_strings(["2", "1"]), 500));
}

#[test]
fn of_four_processes_that_start_together_one_runs_the_corrected_file() {
    let shop = failed_run();
    shop.write("up.sql", &declared(&[TO_CENTS_ONCE]));
    let mut processes = [(); 4].map(|()| Process::start(&shop.database, &shop.folder));
    processes.iter_mut().for_each(Process::proceed);
    let mut outcomes = processes.map(Process::outcome);
    outcomes.sort();
    assert_eq!(outcomes, ["ran", "ran", "ran", "ran 2"]);
    shop.assert_next_start_is_correct();
}

#[test]
fn the_old_file_is_not_repeated_after_the_corrected_file_has_failed_or_was_killed() {
    let shop = failed_run();
    let corrected = declared(&[TO_CENTS_ONCE, ADD_KEY]);
    shop.write("up.sql", &corrected);
    assert_eq!(aftermath(shop.run()), Aftermath::Repeatable);
    assert_old_file_is_refused(&shop);
    shop.kill_after(&[&declared(&[TO_CENTS_ONCE])]);
    assert_old_file_is_refused(&shop);

    shop.write("up.sql", &corrected);
    shop.execute(&[REMOVE_DUPLICATE]);
    shop.assert_next_start_is_correct();
    shop.write("up.sql", &OLD_UP.join(";"));
    shop.assert_next_start_is_correct();
}

#[test]
fn the_old_files_witness_does_not_remove_its_mark_once_the_corrected_file_has_run() {
    let shop = Shop::new(&[], &[]);
    shop.execute(&[TO_MYISAM]);
    shop.kill_after(&[TO_CENTS]);
    shop.kill_after(&[&declared(&["ALTER TABLE products ENGINE = InnoDB"])]);
    assert_old_file_is_refused(&shop);
}

#[test]
fn whichever_statement_of_the_repair_fails_the_old_file_is_not_repeated_and_the_next_start_succeeds() {
    let shop = failed_run();
    let (mark, corrected) = (applied(&shop.database).remove(0), declared(&[TO_CENTS_ONCE]));
    let restore = format!("REPLACE INTO __diesel_schema_migrations (version) VALUES ('1'), ('{mark}')");
    for failure in statement_failures(&shop.database.tcp_url()) {
        shop.execute(&["DELETE FROM __diesel_schema_migrations", &restore]);
        shop.write("up.sql", &corrected);
        let mut conn = failure.connect();
        let result = conn.run_pending_migrations_locked(source(&shop.folder), AMPLE_TIME);
        failure.finish(&mut conn);
        drop(conn);

        shop.write("up.sql", &OLD_UP.join(";"));
        assert_matches!(shop.run(), Ok(()) | Err(MigrationError::Unfinished { .. }), "after {result:?}");
        shop.write("up.sql", &corrected);
        shop.run().unwrap();
        assert_eq!(shop.price(), 500);
    }
}

#[test]
fn a_file_that_is_safe_to_repeat_is_not_said_to_need_a_repair_if_its_session_ends() {
    let shop = Shop::new(&[&declared(&[TO_CENTS_ONCE, "KILL CONNECTION_ID()"])], &[]);
    assert_eq!(aftermath(shop.run()), Aftermath::Repeatable);
}

#[test]
fn a_file_of_plain_writes_is_rolled_back_after_a_failure_only_without_the_lines() {
    let writes = [TO_CENTS_ONCE, DUPLICATE_ROW];
    for (up, expected) in
        [(writes.join(";"), (Aftermath::Unchanged, 5)), (declared(&writes), (Aftermath::Repeatable, 500))]
    {
        let shop = Shop::new(&[&up], &[]);
        assert_eq!((aftermath(shop.run()), shop.price()), expected);
    }
}

#[test]
fn a_corrected_down_file_finishes_a_revert_or_a_redo() {
    let revert_all =
        |shop: &Shop| shop.database.connect().revert_all_migrations_locked(source(&shop.folder), AMPLE_TIME).map(drop);
    for (call, versions) in [Shop::revert, Shop::redo, revert_all].into_iter().zip([&["1"][..], &["2", "1"], &[]]) {
        let shop = failed_revert();
        shop.write("down.sql", &declared(&[FROM_CENTS_ONCE]));
        call(&shop).unwrap();
        assert_eq!(applied(&shop.database), versions);
        if !versions.is_empty() {
            shop.assert_next_start_is_correct();
        }
    }
}

#[test]
fn only_the_file_of_the_marked_step_counts_and_only_for_a_call_that_takes_this_step() {
    let (run, reverted) = (failed_run(), failed_revert());
    run.write("down.sql", &declared(&[FROM_CENTS_ONCE]));
    refusal(run.run());
    reverted.write("up.sql", &declared(&[TO_CENTS_ONCE]));
    refusal(reverted.revert());

    run.write("up.sql", &declared(&[TO_CENTS_ONCE]));
    refusal(run.revert());
    refusal(run.redo());
    refusal(run.database.connect().revert_all_migrations_locked(source(&run.folder), AMPLE_TIME));
    reverted.write("down.sql", &declared(&[FROM_CENTS_ONCE]));
    refusal(reverted.run());
    assert_eq!((run.price(), reverted.price()), (500, 5));
}

#[test]
fn the_lines_count_only_at_the_start_of_a_file_that_the_crate_can_read() {
    let (shop, lines) = (failed_run(), declaration_of_safety());
    for start in [format!("DO 0; {lines};"), format!("/* {lines}; */"), format!("{};", lines.replace("TRUE", "FALSE"))]
    {
        shop.write("up.sql", &format!("{start} {TO_CENTS}"));
        shop.assert_repeat_is_refused();
    }
    shop.write("up.sql", &declared(&[TO_CENTS_ONCE]));
    refusal(shop.run_combined());
}

#[test]
fn the_refusal_does_not_advise_the_lines() {
    let error = failed_run().run().unwrap_err().to_string();
    assert!(!error.contains("repeat") && !error.contains("@diesel_named_lock"), "{error}");
}

#[test]
fn another_mark_still_refuses_the_call_and_is_the_one_that_the_error_names() {
    let shop = failed_run();
    shop.write("up.sql", &declared(&[TO_CENTS_ONCE]));
    let insert = |row| format!("INSERT INTO __diesel_schema_migrations (version) VALUES ('zz-unfinished-up-{row}')");
    // The first is an earlier attempt of migration 2, and the second belongs to another set.
    shop.execute(&[&insert("1000000001-2"), &insert("1000000000-9")]);
    let before = applied(&shop.database);
    let Err(MigrationError::Unfinished { step: Step::Run, version, name: None, clear, .. }) = shop.run() else {
        panic!("the other set's mark was ignored")
    };
    assert_eq!((version, applied(&shop.database)), ("9".into(), before));

    let other_set = migrations(&[("3_other", &declared(&[DDL]), "")]);
    shop.execute(&[&clear]);
    refusal(shop.database.connect().run_pending_migrations_locked(source(&other_set), AMPLE_TIME));
    shop.assert_next_start_is_correct();
}
