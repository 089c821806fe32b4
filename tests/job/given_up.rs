//! How the owner of a job learns that it has had its last attempt.

use diesel::connection::SimpleConnection;
use diesel_named_lock::job::{JobError, JobOutcome, SingletonJob, read_ledger};
use log::Level;
use testkit::{formats::*, logged::logged};

use crate::{cost::counted, database::*, monitor::alarms};

fn warns(work: impl FnOnce()) -> bool {
    logged(work).iter().any(|entry| entry.level == Level::Warn && entry.text.contains("given up after attempt 2"))
}

#[test]
fn after_two_killed_runs_the_error_the_log_and_the_status_say_so() {
    let (job, long) = (|| job("killed").max_attempts(2), SingletonJob::MAX_INTERVAL);
    for job in [job().once_per(long), job().at_most_every(long), job().once_for(1), job().once_for(1).lock_per_key()] {
        let database = database_with_ledger();
        let mut conn = database.connect();
        let is_listed = || read_ledger(&mut database.connect()).unwrap().iter().any(|entry| entry.status.given_up);
        for is_last in [false, true] {
            assert_eq!(warns(|| abandon(&job, &database)), is_last);
            assert_eq!([database.status(&job).given_up, is_listed()], [is_last; 2]);
        }
        assert!(warns(|| assert!(matches!(run(&job, &mut conn), Ok(JobOutcome::NotDue { .. })))));
        let error = run(&job.clone().fail_if_given_up(), &mut conn).unwrap_err();
        assert!(
            matches!(error, JobError::GivenUp { attempts: 2, .. }) && error.to_string().contains("given up"),
            "{error}"
        );
        assert!(!error.work_ran() && !error.is_transient());
        job.make_due(&mut conn).unwrap();
        assert!(!is_listed());
    }
}

#[test]
fn a_last_attempt_that_is_running_or_has_succeeded_is_not_given_up() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("last").once_for(1).max_attempts(1).fail_if_given_up());
    during(&job, &database, || {
        assert!(!database.status(&job).given_up && job.given_up_keys(&mut conn).unwrap().is_empty());
        assert!(matches!(run(&job, &mut conn), Ok(JobOutcome::Busy(_))));
    });
    assert_eq!(run(&job, &mut conn).unwrap(), NEVER_AGAIN);
    assert!(!database.status(&job).given_up);
}

#[test]
fn a_period_is_given_up_at_no_extra_cost_until_the_next_one_runs() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("period").once_per(DAY).max_attempts(1).fail_if_given_up());
    set_clock(&mut conn, HOUR);
    fail(&job, &mut conn);
    let is_given_up = |error| matches!(error, JobError::GivenUp { next, key: None, .. } if next == Some(time(DAY)));
    let call = |conn: &mut _| assert!(run(&job, conn).is_err_and(is_given_up));
    // The failure has cleared the statement cache, which this call fills again.
    call(&mut conn);
    assert_eq!(counted(&mut conn, call), 3);
    set_clock(&mut conn, DAY);
    assert_eq!(alarms(&mut conn, &job, DAY).unwrap(), ["its last period was given up"]);
    ran(&job, &mut conn);
    assert!(alarms(&mut conn, &job, DAY).unwrap().is_empty());
    set_clock(&mut conn, 3 * DAY);
    assert_eq!(alarms(&mut conn, &job, DAY).unwrap(), ["it has no recent success"]);
}

#[test]
fn the_monitor_reports_a_job_that_never_ran_and_one_lost_key_among_successes() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("monitor"));
    assert_eq!(alarms(&mut conn, &job, DAY).unwrap(), ["it never ran"]);
    let key = |key| job.clone().once_for(key).no_retry_after_failure();
    fail(&key("monday"), &mut conn);
    abandon(&key("tuesday"), &database);
    ran(&key("wednesday"), &mut conn);
    assert_eq!(alarms(&mut conn, &job, DAY).unwrap(), ["key monday was given up"]);
}

#[test]
fn a_key_of_an_old_release_is_judged_by_the_options_of_the_monitor() {
    for database in ALL_RELEASES.map(database_of) {
        let (mut conn, job) = (database.connect(), SingletonJob::new("invoices").unwrap());
        for change in ["DO 0", UPGRADE] {
            conn.batch_execute(change).unwrap();
            assert!(job.given_up_keys(&mut conn).unwrap().is_empty());
            assert_eq!(job.clone().max_attempts(1).given_up_keys(&mut conn).unwrap(), ["tuesday"]);
        }
    }
}
