//! Tests `make_due`, `allow_repeat` and `remove_keys_older_than`.

use std::{assert_matches, time::Duration};

use diesel::{connection::SimpleConnection, dsl::sql, prelude::*, sql_types::Text};
use diesel_named_lock::{
    NamedLockError,
    job::{JobError, JobOutcome, SingletonJob, read_ledger},
};
use testkit::backend::DbConnection;

use crate::database::*;

#[test]
fn a_job_that_may_repeat_runs_once_more_and_keeps_its_history() {
    let database = database_with_ledger();
    let mut conn = database.connect();
    let now = set_clock(&mut conn, HOUR);
    let job = || job("due");
    for job in [job().once_per(DAY), job().at_most_every(HOUR), job().once_for(1), job().once_for(1).lock_per_key()] {
        for unknown in [job.make_due(&mut conn).unwrap(), job.allow_repeat(&mut conn).unwrap()] {
            assert!(!unknown.changed && !unknown.has_run && unknown.to_string().contains("spelling"), "{unknown:?}");
        }
        assert_runs(&job, &mut conn);
        for changes in [true, false] {
            let made_due = job.allow_repeat(&mut conn).unwrap();
            assert_eq!((made_due.changed, made_due.has_run), (changes, true));
        }
        assert_eq!(database.health(&job), (Some(now), 0));
        assert_eq!(assert_runs(&job, &mut conn).attempt, 1);
        assert_matches!(run(&job, &mut conn), Ok(JobOutcome::NotDue { .. }), "{job:?}");
    }
}

#[test]
fn a_period_that_is_made_due_runs_only_if_it_is_called_before_the_time_in_the_result() {
    let database = database_with_ledger();
    let mut conn = database.connect();
    for (early_by, runs_that_period) in [(Duration::from_secs(1), true), (Duration::from_secs(0), false)] {
        let by_name = job("deadline");
        let daily = by_name.clone().once_per(DAY).offset(2 * HOUR).max_attempts(1);
        set_clock(&mut conn, 2 * HOUR);
        run_and_fail(&daily, &mut conn);
        set_clock(&mut conn, 9 * HOUR);
        let made_due = by_name.make_due(&mut conn).unwrap();
        assert_eq!(made_due.period, Some(time(2 * HOUR)..time(26 * HOUR)));
        let deadline = made_due.call_before.unwrap().duration_since(time(Duration::ZERO)).unwrap();
        set_clock(&mut conn, deadline - early_by);
        // A run for the next period would wait until that period begins, so look only at which period is due.
        assert_eq!(by_name.make_due(&mut conn).unwrap().period == made_due.period, runs_that_period);
        if runs_that_period {
            assert_eq!(assert_runs(&daily, &mut conn).period, made_due.period);
        }
    }
}

#[test]
fn a_key_that_was_given_up_gets_all_its_attempts_again() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("given_up").once_for(1).max_attempts(2));
    let mut operator = database.connect();
    operator.batch_execute("SET autocommit = 0").unwrap();
    for _ in 0..2 {
        run_and_fail(&job, &mut conn);
        run_and_fail(&job, &mut conn);
        assert_eq!(run(&job, &mut conn).unwrap(), NEVER_AGAIN);
        job.make_due(&mut operator).unwrap();
    }
}

#[test]
fn a_job_whose_repeat_is_allowed_while_it_runs_is_due_when_it_has_ended() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("meanwhile").once_for(1));
    during_run(&job.clone().lock_per_key(), &database, || {
        job.allow_repeat(&mut conn).unwrap();
        assert!(database.status(&job).repeat_pending);
        assert_matches!(run(&job, &mut conn), Ok(JobOutcome::Busy(_)));
    });
    assert_runs(&job, &mut conn);
}

#[test]
fn only_old_keys_of_this_job_that_are_not_running_are_removed() {
    let database = database_with_ledger();
    let (mut conn, other, job) = (database.connect(), job("other").once_for("other"), job("remove").lock_per_key());
    let key = |key| job.clone().once_for(key);
    assert_runs(&other, &mut conn);
    assert_runs(&key("succeeded"), &mut conn);
    run_and_fail(&key("failed"), &mut conn);
    abandon(&key("abandoned"), &database);
    during_run(&key("running"), &database, || {
        conn.batch_execute("SET timestamp = UNIX_TIMESTAMP() + 2 * 86400").unwrap();
        assert_runs(&key("recent"), &mut conn);
        assert_eq!(job.remove_keys_older_than(&mut conn, Duration::MAX).unwrap(), 0);
        assert_eq!(job.remove_keys_older_than(&mut conn, DAY).unwrap(), 3);
    });
    let left = read_ledger(&mut conn).unwrap().into_iter().map(|entry| entry.key.unwrap_or_default());
    assert_eq!(Vec::from_iter(left), ["", "other", "", "recent", "running"]);
}

#[test]
fn make_due_and_key_removal_are_refused_inside_a_transaction() {
    let database = database_with_ledger();
    let job = job("inside").once_for(1);
    database.connect().test_transaction(|conn| {
        for refused in [job.make_due(conn).map(drop), job.remove_keys_older_than(conn, DAY).map(drop)] {
            assert_matches!(refused, Err(JobError::Lock(NamedLockError::OpenTransaction { .. })));
        }
        QueryResult::Ok(())
    });
}

/// Returns by how much `work` raises the session's counters that match `pattern`.
fn counter_increase(conn: &mut DbConnection, pattern: &str, work: impl FnOnce(&mut DbConnection)) -> u64 {
    let read = |conn: &mut DbConnection| -> u64 {
        let show = sql::<(Text, Text)>(&format!("SHOW SESSION STATUS LIKE '{pattern}'"));
        show.load::<(String, String)>(conn).unwrap().iter().map(|row| row.1.parse::<u64>().unwrap()).sum()
    };
    let (first, second) = (read(conn), read(conn));
    work(conn);
    (read(conn) - second).saturating_sub(second - first)
}

/// Adds 100,000 keys, of which 5,000 are old.
fn add_keys(job: &SingletonJob, conn: &mut DbConnection) {
    conn.batch_execute(&format!(
        "CREATE TABLE digits (n INT); INSERT INTO digits VALUES (0), (1), (2), (3), (4), (5), (6), (7), (8), (9);
         INSERT INTO named_lock_ledger (job, job_key, runs, started_at, counts_from, ended_at, host, process_id, connection_id)
         SELECT '{}', CONCAT(a.n, b.n, c.n, d.n, e.n), 1, '2020-01-01', '2020-01-01',
                IF(a.n = 0 AND b.n < 5, '2020-01-01', UTC_TIMESTAMP()), 'host', 1, 1
         FROM digits a, digits b, digits c, digits d, digits e ORDER BY 2",
        job.name()
    ))
    .unwrap();
}

#[test]
fn with_100_000_keys_a_run_reads_few_rows_and_removal_uses_batches_that_avoid_locked_rows() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("many"));
    add_keys(&job, &mut conn);
    for key in [job.clone().once_for("shared"), job.clone().once_for("own").lock_per_key()] {
        let rows = counter_increase(&mut conn, "Handler_read%", |conn| {
            run_and_fail(&key, conn);
            key.make_due(conn).unwrap();
            assert_runs(&key, conn);
            assert_eq!(run(&key, conn).unwrap(), NEVER_AGAIN);
            assert!(job.status(conn).unwrap().is_some());
        });
        assert!(rows < 1000, "{rows} rows read");
    }
    let rows = counter_increase(&mut conn, "Handler_read%", |conn| {
        let periodic = job.clone().once_per(SingletonJob::MAX_INTERVAL);
        assert_runs(&periodic, conn);
        assert_runs(&job.clone().once_for("backfill"), conn);
        assert_matches!(run(&periodic, conn), Ok(JobOutcome::NotDue { .. }));
        assert!(job.status(conn).unwrap().is_some());
    });
    assert!(rows < 1000, "{rows} rows read for periods");
    let mut other = database.connect();
    let rows = format!("job = '{}' AND job_key IN ('', '05000', 'own')", job.name());
    other.batch_execute(&format!("BEGIN; UPDATE named_lock_ledger SET process_id = 2 WHERE {rows}")).unwrap();
    let remove = |conn: &mut _| assert_eq!(job.remove_keys_older_than(conn, DAY).unwrap(), 5000);
    assert_eq!(counter_increase(&mut conn, "Com_delete%", remove), 10);
}
