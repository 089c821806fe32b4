//! Tests a job that runs both for keys and for periods under one name.

use std::{assert_matches, time::Duration};

use diesel::connection::SimpleConnection;
use diesel_named_lock::job::{JobError, JobOutcome, JobState, SingletonJob, read_ledger};
use testkit::{backend::DbConnection, formats::*};

use crate::{cost::count_round_trips, database::*};

/// Returns three variants of one job: without options, with a daily period, and for one key.
fn jobs() -> [SingletonJob; 3] {
    let job = job("report");
    [job.clone(), job.clone().once_per(DAY), job.once_for("last-friday")]
}

/// Records a run without flags, as in `tests/formats/written/54a3d8e.sql`. The run is written to the job's row, and
/// also to the key's row unless `key` is empty.
fn record_unflagged_run(job: &SingletonJob, conn: &mut DbConnection, at: Duration, key: &str, succeeds: bool) {
    set_clock(conn, at);
    let (job, now) = (job.name(), "UTC_TIMESTAMP(6)");
    let end = match succeeds {
        true => format!("error = NULL, failures = 0, succeeded_at = {now}"),
        false => "error = 'failed', failures = failures + 1".to_owned(),
    };
    conn.batch_execute(&format!(
        "INSERT IGNORE INTO named_lock_ledger (job, job_key, runs, started_at, counts_from, host, process_id, connection_id)
         VALUES ('{job}', '', 0, {now}, {now}, '', 1, 1), ('{job}', '{key}', 0, {now}, {now}, '', 1, 1);
         UPDATE named_lock_ledger SET runs = runs + 1, tracked_run = runs, attempt = 1, connection_id = 1,
             started_at = {now}, counts_from = {now}, ended_at = {now}, {end}
         WHERE job = '{job}' AND job_key IN ('', '{key}')"
    ))
    .unwrap();
}

#[test]
fn a_run_for_a_key_does_not_change_when_the_period_is_due_in_any_upgraded_ledger() {
    for database in ALL_RELEASES.map(database_of) {
        let mut conn = database.connect();
        conn.batch_execute(UPGRADE).unwrap();
        for lock in [|job| job, SingletonJob::lock_per_key] {
            let [job, daily, _] = jobs();
            for day in 0..3 {
                set_clock(&mut conn, day * DAY);
                assert_runs(&lock(job.clone().once_for(day)), &mut conn);
                assert_eq!(assert_runs(&daily, &mut conn).attempt, 1);
                run_and_fail(&lock(job.clone().once_for("fails")), &mut conn);
                assert_eq!(run(&daily, &mut conn).unwrap(), not_before(time(DAY + day * DAY)));
            }
        }
    }
}

#[test]
fn keys_and_periods_have_their_own_attempts_and_their_own_status() {
    let (database, [job, daily, key]) = (database_with_ledger(), jobs());
    let mut conn = database.connect();
    let now = set_clock(&mut conn, HOUR);
    assert_runs(&job.clone().once_for("first"), &mut conn);
    assert_eq!(daily.status(&mut conn).unwrap(), None);
    run_and_fail(&daily, &mut conn);
    run_and_fail(&key, &mut conn);
    run_and_fail(&daily, &mut conn);
    assert_eq!(assert_runs(&key, &mut conn).attempt, 2);
    assert_eq!([&job, &daily, &key].map(|job| database.health(job)), [(None, 2), (None, 2), (Some(now), 0)]);
    assert_eq!(assert_runs(&daily, &mut conn).attempt, 3);
}

#[test]
fn a_running_key_is_busy_while_the_finished_period_stays_not_due() {
    let (database, [job, _, key]) = (database_with_ledger(), jobs());
    let (mut conn, periodic) = (database.connect(), job.once_per(SingletonJob::MAX_INTERVAL));
    assert_runs(&periodic, &mut conn);
    during_run(&key, &database, || {
        let states = Vec::from_iter(read_ledger(&mut conn).unwrap().into_iter().map(|entry| entry.status.state));
        assert_matches!(states[..], [JobState::Succeeded { .. }, JobState::Running]);
        assert_matches!(run(&key.clone().wait_for_lock(Duration::ZERO), &mut conn), Ok(JobOutcome::Busy(_)));
        assert_matches!(run(&periodic, &mut conn), Ok(JobOutcome::NotDue { .. }));
    });
}

/// Starts the backfill `key` during a run of `periodic`, and then follows the advice of its error.
fn assert_backfill_waits_for_the_period(periodic: &SingletonJob, key: &SingletonJob) {
    let database = database_with_ledger();
    let mut conn = database.connect();
    during_run(periodic, &database, || {
        let error = run(key, &mut conn).unwrap_err();
        assert_matches!(error, JobError::OtherKeyRunning { .. });
        let message = error.to_string();
        assert!(message.contains("again when that run has ended") && !message.contains("lock per key"), "{message}");
    });
    assert_runs(key, &mut conn);
}

#[test]
fn a_backfill_during_the_run_of_a_period_is_advised_to_wait_for_that_run() {
    let [_, daily, key] = jobs();
    assert_backfill_waits_for_the_period(&daily, &key);
}

mod slow {
    #[test]
    fn a_backfill_with_its_own_lock_is_also_advised_to_wait_for_the_run_of_a_period() {
        let [_, daily, key] = super::jobs();
        super::assert_backfill_waits_for_the_period(&daily, &key.lock_per_key());
    }
}

#[test]
fn making_a_period_due_does_not_turn_the_run_of_a_key_into_its_status() {
    let (database, [job, daily, key]) = (database_with_ledger(), jobs());
    let mut conn = database.connect();
    set_clock(&mut conn, HOUR);
    assert_runs(&key, &mut conn);
    daily.make_due(&mut conn).unwrap();
    assert_eq!(daily.status(&mut conn).unwrap(), None);

    set_clock(&mut conn, 2 * HOUR);
    run_and_fail(&daily, &mut conn);
    set_clock(&mut conn, 3 * HOUR);
    assert_runs(&job.clone().once_for("other"), &mut conn);
    job.make_due(&mut conn).unwrap();
    assert_eq!(database.health(&job), (None, 1));
    assert_eq!(assert_runs(&daily, &mut conn).attempt, 1);
}

#[test]
fn making_a_key_due_or_removing_it_does_not_affect_the_period() {
    let (database, [job, daily, key]) = (database_with_ledger(), jobs());
    let mut conn = database.connect();
    set_clock(&mut conn, HOUR);
    assert_runs(&daily, &mut conn);
    run_and_fail(&key, &mut conn);
    key.make_due(&mut conn).unwrap();
    set_clock(&mut conn, 2 * HOUR);
    assert_eq!(job.remove_keys_older_than(&mut conn, Duration::ZERO).unwrap(), 1);
    assert_eq!(run(&daily, &mut conn).unwrap(), not_before(time(DAY)));
}

#[test]
fn a_key_recorded_without_flags_does_not_change_when_the_period_is_due() {
    let (database, [job, daily, _]) = (database_with_ledger(), jobs());
    let mut conn = database.connect();
    for day in 0..3 {
        record_unflagged_run(&job, &mut conn, day * DAY, &day.to_string(), true);
        let success = set_clock(&mut conn, day * DAY + HOUR);
        assert_eq!(assert_runs(&daily, &mut conn).attempt, 1);
        record_unflagged_run(&job, &mut conn, day * DAY + 2 * HOUR, "fails", false);
        let done = not_before(time(DAY + day * DAY));
        // The first call after setting the clock may test for a raw transaction.
        assert_eq!(run(&daily, &mut conn).unwrap(), done);
        assert_eq!(count_round_trips(&mut conn, |conn| assert_eq!(run(&daily, conn).unwrap(), done)), 3);
        assert_eq!(database.health(&job), (Some(success), 0));
        assert_eq!(read_ledger(&mut conn).unwrap()[0].status, database.status(&daily));
    }
    assert_matches!(job.make_due(&mut conn), Err(JobError::AlreadySucceeded { .. }));
    job.allow_repeat(&mut conn).unwrap();
    assert_runs(&daily, &mut conn);
}

#[test]
fn a_period_recorded_without_flags_stays_done_after_runs_for_keys() {
    let (database, [job, daily, key]) = (database_with_ledger(), jobs());
    let mut conn = database.connect();
    for today in [Duration::ZERO, 2 * DAY] {
        record_unflagged_run(&job, &mut conn, today, "", true);
        set_clock(&mut conn, today + HOUR);
        run_and_fail(&key, &mut conn);
        assert_eq!(run(&daily, &mut conn).unwrap(), not_before(time(today + DAY)));
        record_unflagged_run(&job, &mut conn, today + 2 * HOUR, &format!("{today:?}"), true);
        assert_eq!(run(&daily, &mut conn).unwrap(), not_before(time(today + DAY)));
        set_clock(&mut conn, today + DAY);
        assert_runs(&daily, &mut conn);
    }
}

#[test]
fn a_run_recorded_without_flags_is_made_due_only_if_it_has_failed() {
    let database = database_with_ledger();
    let mut conn = database.connect();
    for succeeds in [false, true] {
        let [job, daily, _] = jobs();
        record_unflagged_run(&job, &mut conn, HOUR, "", succeeds);
        let made_due = job.make_due(&mut conn).map(|made_due| made_due.changed);
        assert_matches!((succeeds, made_due), (true, Err(JobError::AlreadySucceeded { .. })) | (false, Ok(true)));
        assert_eq!(run(&daily.max_attempts(1), &mut conn).unwrap() != RAN, succeeds);
    }
}

#[test]
fn a_job_with_only_keys_updates_a_status_that_was_recorded_without_flags() {
    let (database, [job, _, key]) = (database_with_ledger(), jobs());
    let mut conn = database.connect();
    record_unflagged_run(&job, &mut conn, HOUR, "old", true);
    run_and_fail(&key, &mut conn);
    assert_eq!(database.health(&job), (Some(time(HOUR)), 1));

    record_unflagged_run(&job, &mut conn, DAY, "removed", true);
    let now = set_clock(&mut conn, 40 * DAY);
    job.remove_keys_older_than(&mut conn, DAY).unwrap();
    assert_runs(&key, &mut conn);
    assert_eq!(database.health(&job), (Some(now), 0));
}

#[test]
fn repeating_a_key_runs_that_key_at_once_and_nothing_else() {
    let database = database_with_ledger();
    let mut conn = database.connect();
    for schedule in [SingletonJob::once_per, SingletonJob::at_most_every] {
        for order in [[0, 1], [1, 0]] {
            let job = job("redo");
            let jobs = [schedule(job.clone(), DAY), job.once_for("monday")];
            for (day, index) in (0..).zip(order) {
                set_clock(&mut conn, day * DAY);
                assert_runs(&jobs[index], &mut conn);
            }
            let [nightly, key] = jobs;
            // After a backfill on the second day, that day's period has had no run yet.
            let _ = run(&nightly, &mut conn).unwrap();
            key.allow_repeat(&mut conn).unwrap();
            for _ in ["before the key's run", "after it"] {
                assert_matches!(run(&nightly, &mut conn), Ok(JobOutcome::NotDue { .. }));
                let _ = run(&key, &mut conn).unwrap();
                assert_eq!(database.status(&key).runs, 2);
            }
        }
    }
}

#[test]
fn the_retry_options_of_a_schedule_do_not_give_up_a_backfill() {
    let database = database_with_ledger();
    let mut conn = database.connect();
    for schedule in [SingletonJob::once_per, SingletonJob::at_most_every] {
        let job = job("attempts");
        run_and_fail(&job.clone().once_for("monday"), &mut conn);
        assert_eq!(schedule(job, DAY).max_attempts(1).given_up_keys(&mut conn).unwrap(), [""; 0]);
    }
}
