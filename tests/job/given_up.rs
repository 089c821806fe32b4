//! Tests how a job reports that it is given up, which means that it has used all of its attempts.

use std::assert_matches;

use diesel::connection::SimpleConnection;
use diesel_named_lock::job::{JobError, JobOutcome, NotDueReason, SingletonJob, read_ledger};
use log::Level;
use testkit::{formats::*, logged::logged};

use crate::{cost::count_round_trips, database::*, monitor::alarms};

fn logs_given_up(work: impl FnOnce()) -> bool {
    logged(work).iter().any(|entry| entry.level == Level::Warn && entry.text.contains("given up after attempt 2"))
}

#[test]
fn not_due_says_whether_the_work_has_succeeded_awaits_a_retry_or_is_given_up() {
    let database = database_with_ledger();
    let mut conn = database.connect();
    set_clock(&mut conn, HOUR);
    let reason = |job: &SingletonJob, conn: &mut _| match run(job, conn) {
        Ok(JobOutcome::NotDue { reason, .. }) => reason,
        outcome => panic!("{outcome:?}"),
    };
    for job in [job("why").once_per(DAY), job("why").at_most_every(DAY), job("why").once_for(1)] {
        run_and_fail(&job, &mut conn);
        assert_eq!(reason(&job.clone().retry_backoff(HOUR, HOUR), &mut conn), NotDueReason::AwaitingRetry);
        assert_eq!(reason(&job.clone().max_attempts(1), &mut conn), NotDueReason::GivenUp);
        assert_runs(&job, &mut conn);
        assert_eq!(reason(&job, &mut conn), NotDueReason::Succeeded);
    }
}

#[test]
fn after_the_last_attempt_is_killed_the_error_log_and_status_report_given_up() {
    let (job, long) = (|| job("killed").max_attempts(2), SingletonJob::MAX_INTERVAL);
    for job in [job().once_per(long), job().at_most_every(long), job().once_for(1), job().once_for(1).lock_per_key()] {
        let database = database_with_ledger();
        let mut conn = database.connect();
        let is_listed = || read_ledger(&mut database.connect()).unwrap().iter().any(|entry| entry.status.given_up);
        for is_last in [false, true] {
            assert_eq!(logs_given_up(|| abandon(&job, &database)), is_last);
            assert_eq!([database.status(&job).given_up, is_listed()], [is_last; 2]);
        }
        assert!(logs_given_up(|| assert_matches!(run(&job, &mut conn), Ok(JobOutcome::NotDue { .. }))));
        let error = run(&job.clone().fail_if_given_up(), &mut conn).unwrap_err();
        assert_matches!(error, JobError::GivenUp { attempts: 2, .. });
        assert!(error.to_string().contains("given up"), "{error}");
        assert!(!error.work_ran() && !error.is_transient());
        job.make_due(&mut conn).unwrap();
        assert!(!is_listed());
    }
}

#[test]
fn a_last_attempt_that_is_running_or_has_succeeded_is_not_given_up() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("last").once_for(1).max_attempts(1).fail_if_given_up());
    during_run(&job, &database, || {
        assert!(!database.status(&job).given_up && job.given_up_keys(&mut conn).unwrap().is_empty());
        assert_matches!(run(&job, &mut conn), Ok(JobOutcome::Busy(_)));
    });
    assert_eq!(run(&job, &mut conn).unwrap(), NEVER_AGAIN);
    assert!(!database.status(&job).given_up);
}

#[test]
fn a_given_up_period_is_reported_without_extra_round_trips_until_the_next_one_runs() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("period").once_per(DAY).max_attempts(1).fail_if_given_up());
    set_clock(&mut conn, HOUR);
    run_and_fail(&job, &mut conn);
    let is_given_up = |error| matches!(error, JobError::GivenUp { next, key: None, .. } if next == Some(time(DAY)));
    let call = |conn: &mut _| assert!(run(&job, conn).is_err_and(is_given_up));
    // The failure has cleared the statement cache, which this call fills again.
    call(&mut conn);
    assert_eq!(count_round_trips(&mut conn, call), 3);
    set_clock(&mut conn, DAY);
    assert_eq!(alarms(&mut conn, &job, DAY), ["period 2030-03-18T00:00:00Z was given up"]);
    assert_runs(&job, &mut conn);
    assert!(alarms(&mut conn, &job, DAY).is_empty());
    set_clock(&mut conn, 3 * DAY);
    assert_eq!(alarms(&mut conn, &job, DAY), ["it has no recent success"]);
}

#[test]
fn the_monitor_reports_a_job_that_never_ran_and_a_given_up_key_despite_later_successes() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("monitor"));
    assert_eq!(alarms(&mut conn, &job, DAY), ["it never ran"]);
    let key = |key| job.clone().once_for(key).no_retry_after_failure();
    run_and_fail(&key("monday"), &mut conn);
    abandon(&key("tuesday"), &database);
    assert_runs(&key("wednesday"), &mut conn);
    assert_eq!(alarms(&mut conn, &job, DAY), ["key \"monday\" was given up"]);
}

#[test]
fn whether_a_key_of_an_old_release_is_given_up_depends_on_the_readers_options() {
    for database in ALL_RELEASES.map(database_of) {
        let (mut conn, job) = (database.connect(), SingletonJob::new("invoices").unwrap());
        for change in ["DO 0", UPGRADE] {
            conn.batch_execute(change).unwrap();
            assert!(job.given_up_keys(&mut conn).unwrap().is_empty());
            assert_eq!(job.clone().max_attempts(1).given_up_keys(&mut conn).unwrap(), ["tuesday"]);
        }
    }
}
