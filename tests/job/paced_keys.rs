//! Tests repairs and runs on the fixture `tests/formats/written/0.7.0-paced-keys.sql`. Its keys have run with
//! `at_most_every`, and have overwritten the job row of jobs with periods. No run can write that state today.

use std::assert_matches;

use diesel::connection::SimpleConnection;
use diesel_named_lock::job::{JobError, SingletonJob};
use testkit::backend::DbConnection;

use crate::database::*;

/// The jobs whose current period has succeeded before a key has run.
const FINISHED: [&str; 3] = ["period-key-succeeded", "period-key-failed", "period-key-abandoned"];

/// Loads the fixture. The connection's clock is in the period of the fixture's last runs.
fn load() -> (Database, DbConnection) {
    let database = database_with_ledger();
    let mut conn = database.connect();
    let (_, rows) = include_str!("../formats/written/0.7.0-paced-keys.sql").split_once(");\n").unwrap();
    conn.batch_execute(rows).unwrap();
    set_clock(&mut conn, 32 * HOUR);
    (database, conn)
}

/// Returns the job without options, and with its periods. Other tests may use the same names at the same time, so the
/// locks belong to the database.
fn jobs(name: &str) -> [SingletonJob; 2] {
    let job = SingletonJob::new(name).unwrap().per_database();
    [job.clone(), job.once_per(DAY).offset(2 * HOUR)]
}

#[track_caller]
fn assert_period_is_done(daily: &SingletonJob, conn: &mut DbConnection) {
    assert_eq!(run(daily, conn).unwrap(), not_before(time(50 * HOUR)), "{daily:?}");
}

#[test]
fn no_repair_of_the_keys_interval_repeats_a_finished_period() {
    let (_database, mut conn) = load();
    for [job, daily] in FINISHED.map(jobs) {
        let hourly = job.clone().at_most_every(HOUR);
        assert_matches!(hourly.allow_repeat(&mut conn), Err(JobError::NoKey { .. }));
        assert_matches!(hourly.make_due(&mut conn), Err(JobError::NoKey { .. }));
        assert_matches!(job.make_due(&mut conn), Err(JobError::AlreadySucceeded { period: Some(_), .. }));
        assert_period_is_done(&daily, &mut conn);
    }
}

#[test]
fn repeating_or_settling_the_key_leaves_the_period_done() {
    let (_database, mut conn) = load();
    for [job, daily] in FINISHED.map(jobs) {
        let key = job.once_for("backfill");
        key.mark_done(&mut conn).unwrap();
        assert_period_is_done(&daily, &mut conn);
        key.allow_repeat(&mut conn).unwrap();
        assert_runs(&key, &mut conn);
        assert_period_is_done(&daily, &mut conn);
    }
}

#[test]
fn repeating_the_period_runs_it_once_more_and_leaves_the_key_done() {
    let ((_database, mut conn), [job, daily]) = (load(), jobs("period-key-succeeded"));
    job.allow_repeat(&mut conn).unwrap();
    assert_runs(&daily, &mut conn);
    assert_period_is_done(&daily, &mut conn);
    assert_eq!(run(&job.once_for("backfill"), &mut conn).unwrap(), NEVER_AGAIN);
}

#[test]
fn making_a_failed_period_due_does_not_turn_the_keys_success_into_its_status() {
    let ((database, mut conn), [job, daily]) = (load(), jobs("period-failed"));
    assert!(job.make_due(&mut conn).unwrap().changed);
    assert_eq!(database.health(&job), (None, 1));
    assert_eq!(assert_runs(&daily.max_attempts(1), &mut conn).attempt, 1);
}

#[test]
fn marking_a_failed_period_as_done_settles_that_period() {
    let ((_database, mut conn), [job, daily]) = (load(), jobs("period-failed"));
    assert_eq!(job.mark_done(&mut conn).unwrap().period, Some(time(26 * HOUR)..time(50 * HOUR)));
    assert_period_is_done(&daily, &mut conn);
}
