//! Tests jobs that run many keys on several machines, with and without `lock_per_key`.

use std::{
    assert_matches,
    sync::{Mutex, mpsc},
    thread,
    time::Duration,
};

use diesel::{Connection, connection::SimpleConnection};
use diesel_named_lock::job::{JobError, JobOutcome, JobState, SingletonJob, read_ledger};
use testkit::{common::*, hooks::*};

use crate::database::*;

/// Starts a thread for each of `machines`. Each thread tries to run the job for every key in `0..keys`. Asserts that
/// each key ran exactly once.
fn assert_each_key_runs_once(machines: [&SingletonJob; 3], keys: u64) {
    let (database, done) = (database_with_ledger(), Mutex::new(Vec::new()));
    let run_all_keys = |job: &SingletonJob| {
        let mut conn = database.connect();
        for key in 0..keys {
            let outcome = job.clone().once_for(key).run_with(&mut conn, |_, run| {
                thread::sleep(Duration::from_millis(5));
                done.lock().unwrap().push(run.key.unwrap().parse::<u64>().unwrap());
                Ok::<_, JobError>(())
            });
            assert!(outcome.is_ok(), "{outcome:?}");
        }
    };
    thread::scope(|scope| drop(machines.map(|job| scope.spawn(move || run_all_keys(job)))));
    let mut done = done.into_inner().unwrap();
    done.sort_unstable();
    assert_eq!(done, Vec::from_iter(0..keys));
    let status = database.status(machines[0]);
    assert_matches!(status.state, JobState::Succeeded { .. }, "{status:?}");
    assert_eq!((status.runs, status.failures), (keys, 0));
}

#[test]
fn with_a_lock_per_key_three_machines_run_each_of_200_keys_once() {
    assert_each_key_runs_once([&job("each").lock_per_key(); 3], 200);
}

#[test]
fn machines_that_wait_for_the_job_lock_run_each_key_once_even_if_another_uses_key_locks() {
    let shared = job("waiting").wait_for_lock(Duration::MAX);
    assert_each_key_runs_once([&shared; 3], 50);
    assert_each_key_runs_once([&shared, &shared, &shared.clone().lock_per_key()], 50);
}

#[test]
fn keys_with_their_own_locks_run_concurrently_and_all_update_the_jobs_status() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("backfill").lock_per_key());
    during_run(&job.clone().once_for("last year"), &database, || {
        during_run(&job.clone().once_for("today"), &database, || {
            let states = read_ledger(&mut conn).unwrap().into_iter().map(|entry| entry.status.state);
            assert_eq!(Vec::from_iter(states), vec![JobState::Running; 3]);
        });
        run_and_fail(&job.clone().once_for("tomorrow"), &mut conn);
        assert_matches!(database.health(&job), (Some(_), 1));
    });
    let (success, failures) = database.health(&job);
    assert!(failures == 0 && success >= database.health(&job.once_for("last year")).0);
}

#[test]
fn a_running_key_is_busy_whichever_lock_each_machine_uses() {
    let database = database_with_ledger();
    for (first, second) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
        let shared = job("mixed").once_for(1);
        let jobs = [shared.clone(), shared.lock_per_key()];
        during_run(&jobs[first], &database, || {
            let outcome = run(&jobs[second], &mut database.connect());
            let Ok(JobOutcome::Busy(Some(holder))) = outcome else { panic!("{first}, {second}: {outcome:?}") };
            let status = database.status(&jobs[second]);
            assert_eq!((status.state, status.connection_id), (JobState::Running, holder.connection_id));
        });
        assert_eq!(run(&jobs[second], &mut database.connect()).unwrap(), NEVER_AGAIN);
    }
}

/// A caller with `lock_per_key` must notice the key's run before it requests the job's lock. Otherwise the caller would
/// wait ten seconds for that lock.
#[test]
fn a_key_that_runs_under_the_job_lock_is_reported_as_busy_without_waiting() {
    let (database, shared) = (database_with_ledger(), job("no_wait").once_for(1));
    during_run(&shared, &database, || {
        let mut conn = database.connect();
        conn.set_instrumentation(before_each_statement(|sql| assert!(!sql.contains("GET_LOCK("), "{sql}")));
        assert_matches!(run(&shared.clone().lock_per_key(), &mut conn), Ok(JobOutcome::Busy(_)));
    });
}

#[test]
fn a_key_is_not_repeated_if_its_run_under_another_lock_ends_between_any_two_statements() {
    let database = database_with_ledger();
    for statement in 1.. {
        let (shared, mut conn) = (job("ends").once_for(1), database.connect());
        let ((started, has_started), (end, may_end)) = (mpsc::channel(), mpsc::channel::<()>());
        let (own, mut other) = (shared.clone().lock_per_key(), database.connect());
        let running = thread::spawn(move || {
            own.run(&mut other, |_| {
                started.send(()).unwrap();
                Ok::<_, JobError>(may_end.recv())
            })
        });
        has_started.recv().unwrap();
        let (ended, has_ended) = mpsc::channel();
        conn.set_instrumentation(before_statement(statement, "", move || {
            drop(end);
            ended.send(running.join().unwrap()).unwrap();
        }));
        assert_ne!(run(&shared, &mut conn).unwrap(), RAN, "the run ended before statement {statement}");
        if has_ended.try_recv().is_err() {
            break;
        }
    }
}

#[test]
fn a_key_that_was_killed_under_its_own_lock_is_retried_under_the_job_lock() {
    let (database, shared) = (database_with_ledger(), job("back").once_for(1));
    abandon(&shared.clone().lock_per_key(), &database);
    assert_eq!(assert_runs(&shared, &mut database.connect()).attempt, 2);
}

#[test]
fn a_caller_that_times_out_learns_whether_its_own_key_or_another_is_running() {
    let database = database_with_ledger();
    for timeout in [Duration::ZERO, SECOND / 100] {
        let (mut conn, job) = (database.connect(), job("other").wait_for_lock(timeout));
        let [done, running, blocked] = ["done", "running", "blocked"].map(|key| job.clone().once_for(key));
        assert_runs(&done, &mut conn);
        during_run(&running, &database, || {
            assert_eq!(run(&done, &mut conn).unwrap(), NEVER_AGAIN);
            assert_matches!(run(&running, &mut conn), Ok(JobOutcome::Busy(Some(_))));
            let error = run(&blocked, &mut conn).unwrap_err();
            assert_matches!(error, JobError::OtherKeyRunning { holder: Some(_), .. });
            assert!(error.is_transient() && !error.work_ran());
            assert!(error.to_string().contains("has not run for key \"blocked\""), "{error}");
        });
    }
}

/// With `innodb_snapshot_isolation`, a transaction is rolled back if it writes a row that has changed since its
/// snapshot.
#[test]
fn a_raw_transaction_of_one_key_commits_although_another_key_ran_meanwhile() {
    let (database, job) = (database_with_ledger(), job("raw").lock_per_key());
    let (mut conn, count) = (database.connect(), "SELECT COUNT(*) AS number FROM written");
    conn.batch_execute("CREATE TABLE written (id INT) ENGINE = InnoDB; SET autocommit = 0").unwrap();
    let outcome = job.clone().once_for(1).run(&mut conn, |conn| {
        conn.batch_execute("INSERT INTO written VALUES (1)")?;
        assert_eq!(number(conn, count), Some(1));
        run_and_fail(&job.clone().once_for(2), &mut database.connect());
        Ok::<_, JobError>(())
    });
    assert_eq!(outcome.unwrap(), RAN);
    assert_eq!((number(&mut database.connect(), count), database.health(&job).1), (Some(1), 0));
}

#[test]
fn long_keys_that_differ_only_in_the_case_of_the_last_letter_have_different_locks() {
    let (database, job) = (database_with_ledger(), job("similar").lock_per_key());
    let [lower, upper] = ["a", "A"].map(|end| job.clone().once_for("🔒".repeat(63) + end));
    during_run(&lower, &database, || assert_eq!(run(&upper, &mut database.connect()).unwrap(), RAN));
}

#[test]
fn a_keys_error_is_copied_intact_to_the_jobs_status_in_utf8mb4_and_latin1_sessions() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("text").lock_per_key());
    for charset in ["utf8mb4", "latin1"] {
        conn.batch_execute(&format!("SET NAMES {charset}")).unwrap();
        job.clone().once_for(charset).run(&mut conn, |_| Err::<(), _>(anyhow::anyhow!("größe 🔒?"))).unwrap_err();
        let state = database.status(&job).state;
        assert_matches!(&state, JobState::Failed { error, .. } if error == "größe 🔒?");
    }
}
