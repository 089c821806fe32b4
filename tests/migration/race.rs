//! Tests several processes that migrate the same database at once.

use diesel::connection::SimpleConnection;
use diesel_named_lock::migration::{self, MigrationExt};

use tempfile::TempDir;

use testkit::common::{AMPLE_TIME, assert_free, hold_elsewhere, holder, is_mysql, wait_until, wait_until_waiting};

use crate::{
    fixture::*,
    prices::{declaration_of_safety, refusal},
    process::Process,
};

const PROCESSES: usize = 6;

fn start_all(database: &Database, migrations: &TempDir) -> Vec<Process> {
    let mut processes: Vec<_> = (0..PROCESSES).map(|_| Process::start(database, migrations)).collect();
    processes.iter_mut().for_each(Process::proceed);
    processes
}

/// Waits until the process that holds the migration lock blocks at the gate (see [`with_gate`]). Removes that process
/// from `processes` and returns it.
fn take_holder(processes: &mut Vec<Process>, lock_name: &str) -> Process {
    let holder = holder(lock_name).expect("a holder");
    // The table `half` can be visible before its `CREATE TABLE` has finished. Killing the process that early could stop
    // the batch before it reaches the gate.
    wait_until_waiting(holder);
    let index = processes.iter().position(|process| process.connection_id == holder).expect("one of the processes");
    processes.remove(index)
}

#[test]
fn only_one_of_six_concurrent_processes_runs_the_migrations() {
    for _ in 0..3 {
        let (database, migrations) = (database(), three_tables());
        let processes = start_all(&database, &migrations);
        let mut outcomes: Vec<_> = processes.into_iter().map(Process::outcome).collect();
        outcomes.sort();
        assert_eq!(outcomes, ["ran", "ran", "ran", "ran", "ran", "ran 1 2 3"]);
        assert_eq!(applied(&database), ["3", "2", "1"]);
        assert_free(&lock_name(&database));
    }
}

/// Returns three migrations. The second one executes `first`, waits for the named lock `gate`, and then executes
/// `last`. A test holds `gate` to pause that migration halfway.
fn with_gate(gate: &str, first: &str, last: &str) -> TempDir {
    migrations(&[
        ("1_one", "CREATE TABLE one (id INT)", ""),
        ("2_two", &format!("{first}; DO GET_LOCK('{gate}', 60); {last}"), ""),
        ("3_three", "CREATE TABLE three (id INT)", ""),
    ])
}

#[test]
fn if_a_process_is_killed_during_a_migration_the_others_are_refused() {
    let database = database();
    let gate = format!("{}_gate", database.name);
    let gate_holder = hold_elsewhere(&gate);
    let migrations = with_gate(&gate, "CREATE TABLE half (id INT)", "CREATE TABLE two (id INT)");
    let mut processes = start_all(&database, &migrations);
    wait_until("a half-done migration", || database.has_table("half"));

    take_holder(&mut processes, &lock_name(&database)).kill();
    for process in processes {
        assert_eq!(process.outcome(), "refused at 2");
    }
    assert_eq!(applied(&database)[1..], ["1"]);
    // Unlike MySQL, MariaDB executes the rest of the batch that the killed process had sent.
    assert_eq!(database.has_table("two"), !is_mysql());

    // Follow the error's advice: undo the partial migration by hand, and then try again.
    drop(gate_holder);
    let mut conn = database.connect();
    let clear = refusal(conn.run_pending_migrations_locked(source(&migrations), AMPLE_TIME));
    conn.batch_execute(&format!("DROP TABLE half; DROP TABLE IF EXISTS two; {clear}")).unwrap();
    let ran = conn.run_pending_migrations_locked(source(&migrations), AMPLE_TIME).unwrap();
    assert_eq!(version_strings(ran), ["2", "3"]);
}

#[test]
fn another_process_finishes_a_killed_migration_that_declares_itself_safe_to_repeat() {
    let database = database();
    let gate = format!("{}_gate", database.name);
    let gate_holder = hold_elsewhere(&gate);
    let declaration = declaration_of_safety();
    let first = format!("{declaration}; CREATE TABLE IF NOT EXISTS half (id INT)");
    let migrations = with_gate(&gate, &first, "CREATE TABLE IF NOT EXISTS two (id INT)");
    let mut processes = start_all(&database, &migrations);
    wait_until("a half-done migration", || database.has_table("half"));

    take_holder(&mut processes, &lock_name(&database)).kill();
    drop(gate_holder);
    let mut outcomes: Vec<_> = processes.into_iter().map(Process::outcome).collect();
    outcomes.sort();
    assert_eq!(outcomes, ["ran", "ran", "ran", "ran", "ran 2 3"]);
}

#[test]
fn processes_that_start_during_a_migration_wait_for_it_and_succeed() {
    let database = database();
    let gate = format!("{}_gate", database.name);
    let gate_holder = hold_elsewhere(&gate);
    let migrations = with_gate(&gate, "CREATE TABLE half (id INT)", "CREATE TABLE two (id INT)");
    let mut first = Process::start(&database, &migrations);
    first.proceed();
    wait_until("a half-done migration", || database.has_table("half"));
    let late = start_all(&database, &migrations);
    late.iter().for_each(|process| wait_until_waiting(process.connection_id));
    drop(gate_holder);
    assert_eq!(first.outcome(), "ran 1 2 3");
    late.into_iter().for_each(|process| assert_eq!(process.outcome(), "ran"));
}

#[test]
fn pending_migrations_are_determined_after_the_lock_is_acquired() {
    let (database, migrations) = (database(), three_tables());
    let elsewhere = hold_elsewhere(&lock_name(&database));
    let mut late = Process::start(&database, &migrations);
    late.proceed();
    wait_until_waiting(late.connection_id);
    let ran = migration::run_pending(&mut database.connect(), source(&migrations)).unwrap();
    assert_eq!(version_strings(ran), ["1", "2", "3"]);
    drop(elsewhere);
    assert_eq!(late.outcome(), "ran");
}
