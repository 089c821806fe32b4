//! Tests `SingletonJob::alarms`, and how much of a large ledger the functions for monitoring read.

use std::time::Duration;

use diesel::{connection::SimpleConnection, prelude::*, sql_query, sql_types::Text};
use diesel_named_lock::job::{Alarm, JobState, LedgerCursor, LedgerEntry, SingletonJob, read_ledger, read_ledger_page};
use testkit::{backend::DbConnection as MysqlConnection, hooks::before_statement};

use crate::{cost::count_round_trips, database::*};

pub fn alarms(conn: &mut MysqlConnection, job: &SingletonJob, limit: Duration) -> Vec<String> {
    job.alarms(conn, limit).unwrap().iter().map(Alarm::to_string).collect()
}

/// Returns the keys that raise an alarm at the time `at`, with a limit of one day.
fn failing_keys(conn: &mut MysqlConnection, job: &SingletonJob, at: Duration) -> Vec<String> {
    set_clock(conn, at);
    let key = |alarm| if let Alarm::KeyFailing { key, .. } = alarm { Some(key) } else { None };
    job.alarms(conn, DAY).unwrap().into_iter().filter_map(key).collect()
}

#[test]
fn a_key_raises_an_alarm_at_its_second_failure_or_when_its_first_is_older_than_the_limit() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("tenants"));
    let key = |key| job.clone().once_for(key);
    set_clock(&mut conn, HOUR);
    for failing in ["once", "twice", "twice", "recovered", "recovered"] {
        run_and_fail(&key(failing), &mut conn);
    }
    assert_runs(&key("recovered"), &mut conn);
    assert_eq!(failing_keys(&mut conn, &job, HOUR + DAY), ["twice"]);
    assert_eq!(failing_keys(&mut conn, &job, HOUR + DAY + SECOND), ["once", "twice"]);
}

#[test]
fn a_key_whose_runs_are_killed_raises_an_alarm_also_during_a_retry() {
    for has_key_lock in [false, true] {
        let database = database_with_ledger();
        let (mut conn, job) = (database.connect(), job("killed"));
        let key = if has_key_lock { job.clone().once_for("a").lock_per_key() } else { job.clone().once_for("a") };
        assert_runs(&job.clone().once_for("b"), &mut conn);
        abandon(&key, &database);
        assert_eq!(job.alarms(&mut conn, DAY).unwrap(), []);
        abandon(&key, &database);
        let mut assert_alarm = || {
            assert_eq!(alarms(&mut conn, &job, DAY), ["key \"a\" has no recent success (failed or abandoned runs: 2)"]);
        };
        assert_alarm();
        during_run(&key, &database, assert_alarm);
        assert_eq!(job.alarms(&mut conn, DAY).unwrap(), []);
    }
}

#[test]
fn a_key_in_its_first_attempt_raises_no_alarm_however_long_it_takes() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("slow"));
    during_run(&job.clone().once_for("a"), &database, || assert!(failing_keys(&mut conn, &job, DAY).is_empty()));
}

#[test]
fn a_key_that_fails_in_a_repeat_raises_an_alarm_once_its_success_is_older_than_the_limit() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("redo").once_for("a"));
    set_clock(&mut conn, HOUR);
    assert_runs(&job, &mut conn);
    job.allow_repeat(&mut conn).unwrap();
    run_and_fail(&job, &mut conn);
    run_and_fail(&job, &mut conn);
    assert!(failing_keys(&mut conn, &job, DAY).is_empty());
    assert_eq!(failing_keys(&mut conn, &job, 2 * DAY), ["a"]);
}

#[test]
fn the_alarm_of_a_given_up_key_outlasts_make_due_and_ends_with_a_success() {
    let database = database_with_ledger();
    let mut conn = database.connect();
    for has_succeeded_before in [false, true] {
        let job = job("given_up").once_for("a");
        set_clock(&mut conn, HOUR);
        if has_succeeded_before {
            assert_runs(&job, &mut conn);
            job.allow_repeat(&mut conn).unwrap();
        }
        run_and_fail(&job.clone().max_attempts(1), &mut conn);
        job.make_due(&mut conn).unwrap();
        assert_eq!(failing_keys(&mut conn, &job, HOUR), ["a"]);
        run_and_fail(&job, &mut conn);
        assert_eq!(failing_keys(&mut conn, &job, HOUR), ["a"]);
        during_run(&job, &database, || assert_eq!(failing_keys(&mut conn, &job, HOUR), ["a"]));
        assert!(failing_keys(&mut conn, &job, HOUR).is_empty());
    }
}

#[test]
fn a_ledger_without_the_index_gives_the_same_alarms_and_the_guide_adds_it() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("no index"));
    conn.batch_execute("ALTER TABLE named_lock_ledger DROP INDEX unsuccessful_runs").unwrap();
    run_and_fail(&job.clone().once_for("a"), &mut conn);
    assert_eq!(failing_keys(&mut conn, &job, DAY), ["a"]);
    let add_index = include_str!("../../docs/jobs.md").split('`').find(|code| code.contains("ADD INDEX")).unwrap();
    conn.batch_execute(add_index).unwrap();
    assert!(UP.contains(add_index.split_once(" ADD ").unwrap().1));
}

/// Returns how many rows and index entries the session has read so far.
fn rows_read(conn: &mut MysqlConnection) -> u64 {
    #[derive(QueryableByName)]
    struct Counter {
        #[diesel(sql_type = Text, column_name = Value)]
        value: String,
    }
    let counters = sql_query("SHOW SESSION STATUS LIKE 'Handler_read%'").load::<Counter>(conn).unwrap();
    counters.iter().map(|counter| counter.value.parse::<u64>().unwrap()).sum()
}

#[test]
fn the_monitor_reads_no_key_that_succeeded_and_a_page_reads_only_its_own_rows() {
    let database = database_with_ledger();
    let (mut conn, large, small) = (database.connect(), job("large"), job("small"));
    assert_runs(&large.clone().once_for("first"), &mut conn);
    database.add_succeeded_keys("");
    for job in [&large, &small] {
        run_and_fail(&job.clone().once_for("failed").max_attempts(1), &mut conn);
    }
    let mut count_rows = |work: &dyn Fn(&mut MysqlConnection)| {
        let (first, second) = (rows_read(&mut conn), rows_read(&mut conn));
        work(&mut conn);
        // Reading the counters increases them too.
        (rows_read(&mut conn) - second).saturating_sub(second - first)
    };
    let by_monitor = count_rows(&|conn| assert_eq!(large.alarms(conn, DAY).unwrap().len(), 1));
    let cursor = LedgerCursor::one_job(small.name().as_str());
    let by_page = count_rows(&|conn| assert_eq!(read_ledger_page(conn, &mut cursor.clone()).unwrap().len(), 2));
    assert!(by_monitor < 100 && by_page < 100, "{by_monitor} and {by_page} rows");

    // More keys at the end of the job must not make its first page more expensive.
    let cursors = [LedgerCursor::one_job(large.name().as_str()), LedgerCursor::all_jobs()];
    let mut count_first_pages = || {
        cursors.each_ref().map(|cursor| count_rows(&|conn| drop(read_ledger_page(conn, &mut cursor.clone()).unwrap())))
    };
    database.add_succeeded_keys("x");
    let before = count_first_pages();
    database.add_succeeded_keys("y");
    let after = count_first_pages();
    assert!(after[0] < before[0] + 100 && after[1] < before[1] + 100, "{before:?} and {after:?} rows");
}

#[test]
fn the_pages_together_have_the_entries_of_the_whole_ledger() {
    let database = database_with_ledger();
    let (mut conn, jobs) = (database.connect(), [job("a"), job("b")]);
    for job in &jobs {
        assert_runs(&job.clone().once_per(DAY), &mut conn);
    }
    // These keys are sorted before the period row, which is therefore not on the page of the job row.
    database.add_succeeded_keys("!");
    // As in the fixture `0.7.0-paced-keys`, a key's failed run has overwritten the job row, so only the period row
    // shows the job's last period.
    set_clock(&mut conn, DAY);
    run_and_fail(&jobs[0].clone().once_for("key"), &mut conn);
    conn.batch_execute(
        "UPDATE named_lock_ledger AS whole JOIN named_lock_ledger AS of_key USING (job)
         SET whole.runs = 2, whole.tracked_run = 2, whole.waived_run = of_key.waived_run + 1,
             whole.started_at = of_key.started_at, whole.error = of_key.error
         WHERE whole.job_key = '' AND of_key.job_key = 'key'",
    )
    .unwrap();
    let whole = read_ledger(&mut conn).unwrap();
    assert_eq!((whole.len(), whole[0].status.runs), (5003, 1));
    let mut read_pages = |mut cursor: LedgerCursor| {
        let mut entries = Vec::new();
        while !cursor.is_finished() {
            entries.extend(read_ledger_page(&mut conn, &mut cursor).unwrap());
        }
        entries
    };
    assert!(read_pages(LedgerCursor::all_jobs()) == whole);
    assert!(read_pages(LedgerCursor::one_job(&whole[0].job)) == whole[..2502]);
}

#[test]
fn thousands_of_abandoned_keys_take_few_round_trips_and_do_not_hide_a_running_key() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("abandoned"));
    assert_runs(&job.clone().once_for("first"), &mut conn);
    database.add_succeeded_keys("");
    let abandon = "UPDATE named_lock_ledger SET ended_at = NULL, tracked_run = runs, attempt = 1, \
                   key_lock = CONCAT(job, job_key) WHERE LENGTH(job_key) = 4";
    conn.batch_execute(abandon).unwrap();
    let states = |entries: Vec<LedgerEntry>| {
        let count = |state| entries.iter().filter(|entry| entry.key.is_some() && entry.status.state == state).count();
        [JobState::Abandoned, JobState::Running].map(count)
    };
    during_run(&job.clone().once_for("running").lock_per_key(), &database, || {
        let round_trips = [
            count_round_trips(&mut conn, |conn| assert!(job.given_up_keys(conn).unwrap().is_empty())),
            count_round_trips(&mut conn, |conn| {
                assert_eq!(job.clone().max_attempts(1).given_up_keys(conn).unwrap().len(), 2500);
            }),
            count_round_trips(&mut conn, |conn| assert_eq!(job.alarms(conn, DAY).unwrap(), [])),
            count_round_trips(&mut conn, |conn| assert_eq!(states(job.unsuccessful_keys(conn).unwrap()), [2500, 1])),
            count_round_trips(&mut conn, |conn| assert_eq!(states(read_ledger(conn).unwrap()), [2500, 1])),
        ];
        assert!(round_trips[0] == 2 && round_trips.iter().all(|count| *count < 40), "{round_trips:?}");
    });
}

#[test]
fn a_key_that_ends_between_the_read_of_its_row_and_of_its_lock_is_not_abandoned() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("ends"));
    abandon(&job.clone().once_for("a").lock_per_key(), &database);
    let mut other = database.connect();
    let succeed = move || other.batch_execute("UPDATE named_lock_ledger SET ended_at = started_at").unwrap();
    conn.set_instrumentation(before_statement(1, "IS_USED_LOCK", succeed));
    assert_eq!(job.unsuccessful_keys(&mut conn).unwrap(), []);
}
