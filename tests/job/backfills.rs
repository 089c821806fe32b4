//! Keys and periods under one name. `tests/install` has the same beside real processes of 54a3d8e.

use std::time::Duration;

use diesel::connection::SimpleConnection;
use diesel_named_lock::job::{JobOutcome, JobState, SingletonJob, read_ledger};
use testkit::{backend::DbConnection, formats::*};

use crate::{cost::counted, database::*};

/// Returns a job without options, the same as a daily job, and one of its keys.
fn jobs() -> [SingletonJob; 3] {
    let job = job("report");
    [job.clone(), job.clone().once_per(DAY), job.once_for("last-friday")]
}

/// Writes a run as 54a3d8e records it: to the job's row, and to that of its key if that is not empty.
fn old_run(job: &SingletonJob, conn: &mut DbConnection, at: Duration, key: &str, succeeds: bool) {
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
fn a_key_neither_cancels_nor_repeats_the_period_in_the_table_of_any_release() {
    for database in ALL_RELEASES.map(database_of) {
        let mut conn = database.connect();
        conn.batch_execute(UPGRADE).unwrap();
        for lock in [|job| job, SingletonJob::lock_per_key] {
            let [job, daily, _] = jobs();
            for day in 0..3 {
                set_clock(&mut conn, day * DAY);
                ran(&lock(job.clone().once_for(day)), &mut conn);
                assert_eq!(ran(&daily, &mut conn).attempt, 1);
                fail(&lock(job.clone().once_for("fails")), &mut conn);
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
    ran(&job.clone().once_for("first"), &mut conn);
    assert_eq!(daily.status(&mut conn).unwrap(), None);
    fail(&daily, &mut conn);
    fail(&key, &mut conn);
    fail(&daily, &mut conn);
    assert_eq!(ran(&key, &mut conn).attempt, 2);
    assert_eq!([&job, &daily, &key].map(|job| database.health(job)), [(None, 2), (None, 2), (Some(now), 0)]);
    assert_eq!(ran(&daily, &mut conn).attempt, 3);
}

#[test]
fn a_running_backfill_is_running_and_busy_while_the_period_stays_done() {
    let (database, [job, _, key]) = (database_with_ledger(), jobs());
    let (mut conn, periodic) = (database.connect(), job.once_per(SingletonJob::MAX_INTERVAL));
    ran(&periodic, &mut conn);
    during(&key, &database, || {
        let states = Vec::from_iter(read_ledger(&mut conn).unwrap().into_iter().map(|entry| entry.status.state));
        assert!(matches!(states[..], [JobState::Succeeded { .. }, JobState::Running]), "{states:?}");
        assert!(matches!(run(&key.clone().wait_for_lock(Duration::ZERO), &mut conn), Ok(JobOutcome::Busy(_))));
        assert!(matches!(run(&periodic, &mut conn), Ok(JobOutcome::NotDue { .. })));
    });
}

#[test]
fn maintenance_of_keys_leaves_the_period_alone() {
    let (database, [job, daily, key]) = (database_with_ledger(), jobs());
    let mut conn = database.connect();
    set_clock(&mut conn, HOUR);
    ran(&daily, &mut conn);
    fail(&key, &mut conn);
    key.make_due(&mut conn).unwrap();
    set_clock(&mut conn, 2 * HOUR);
    assert_eq!(job.remove_keys_older_than(&mut conn, Duration::ZERO).unwrap(), 1);
    assert_eq!(run(&daily, &mut conn).unwrap(), not_before(time(DAY)));
}

#[test]
fn a_key_of_an_old_release_neither_cancels_nor_repeats_the_period() {
    let (database, [job, daily, _]) = (database_with_ledger(), jobs());
    let mut conn = database.connect();
    for day in 0..3 {
        old_run(&job, &mut conn, day * DAY, &day.to_string(), true);
        let success = set_clock(&mut conn, day * DAY + HOUR);
        assert_eq!(ran(&daily, &mut conn).attempt, 1);
        old_run(&job, &mut conn, day * DAY + 2 * HOUR, "fails", false);
        let done = not_before(time(DAY + day * DAY));
        assert_eq!(counted(&mut conn, |conn| assert_eq!(run(&daily, conn).unwrap(), done)), 3);
        assert_eq!(database.health(&job), (Some(success), 0));
        assert_eq!(read_ledger(&mut conn).unwrap()[0].status, database.status(&daily));
    }
    job.make_due(&mut conn).unwrap();
    ran(&daily, &mut conn);
}

#[test]
fn a_period_of_an_old_release_stays_done_after_keys() {
    let (database, [job, daily, key]) = (database_with_ledger(), jobs());
    let mut conn = database.connect();
    for today in [Duration::ZERO, 2 * DAY] {
        old_run(&job, &mut conn, today, "", true);
        set_clock(&mut conn, today + HOUR);
        fail(&key, &mut conn);
        assert_eq!(run(&daily, &mut conn).unwrap(), not_before(time(today + DAY)));
        old_run(&job, &mut conn, today + 2 * HOUR, &format!("{today:?}"), true);
        assert_eq!(run(&daily, &mut conn).unwrap(), not_before(time(today + DAY)));
        set_clock(&mut conn, today + DAY);
        ran(&daily, &mut conn);
    }
}

#[test]
fn a_job_with_only_keys_continues_the_status_of_an_old_release() {
    let (database, [job, _, key]) = (database_with_ledger(), jobs());
    let mut conn = database.connect();
    old_run(&job, &mut conn, HOUR, "old", true);
    fail(&key, &mut conn);
    assert_eq!(database.health(&job), (Some(time(HOUR)), 1));

    old_run(&job, &mut conn, DAY, "removed", true);
    let now = set_clock(&mut conn, 40 * DAY);
    job.remove_keys_older_than(&mut conn, DAY).unwrap();
    ran(&key, &mut conn);
    assert_eq!(database.health(&job), (Some(now), 0));
}
