//! Tests two schedules under one name, and a change of the schedule.

use std::assert_matches;

use diesel_named_lock::job::{JobError, JobOutcome, SingletonJob};

use crate::database::*;

#[test]
fn the_longer_of_two_schedules_fails_instead_of_starving() {
    let database = database_with_ledger();
    let mut conn = database.connect();
    for longer in [SingletonJob::once_per, SingletonJob::at_most_every] {
        let job = job("backup");
        let (hourly, daily) = (job.clone().once_per(HOUR), longer(job, DAY));
        for hour in 0..3 {
            set_clock(&mut conn, hour * HOUR);
            assert_runs(&hourly, &mut conn);
            let error = run(&daily, &mut conn).unwrap_err();
            assert!(error.to_string().contains("its own name") && !error.work_ran(), "{error}");
            assert!(error.to_string().contains("periods of 1h "), "{error}");
        }
    }
}

#[test]
fn after_a_change_to_a_longer_period_the_errors_end_within_two_old_periods() {
    let (database, job) = (database_with_ledger(), job("changed"));
    let (mut conn, daily) = (database.connect(), job.clone().once_per(DAY));
    set_clock(&mut conn, HOUR);
    assert_runs(&job.once_per(HOUR), &mut conn);
    set_clock(&mut conn, 3 * HOUR - SECOND);
    run(&daily, &mut conn).unwrap_err();
    set_clock(&mut conn, 3 * HOUR);
    assert_eq!(run(&daily, &mut conn).unwrap(), not_before(time(DAY)));
    set_clock(&mut conn, DAY);
    assert_runs(&daily, &mut conn);
}

#[test]
fn a_shorter_period_a_new_offset_and_a_backfill_are_not_errors() {
    let (database, job) = (database_with_ledger(), job("harmless"));
    let mut conn = database.connect();
    set_clock(&mut conn, 3 * HOUR);
    assert_runs(&job.clone().once_per(DAY), &mut conn);
    let job = || job.clone();
    for changed in [job().once_per(HOUR), job().once_per(DAY).offset(HOUR)] {
        assert_matches!(run(&changed, &mut conn), Ok(JobOutcome::NotDue { .. }), "{changed:?}");
    }
    assert_runs(&job().once_for(1), &mut conn);
    assert_eq!(run(&job().once_for(1), &mut conn).unwrap(), NEVER_AGAIN);
}

#[test]
fn calls_during_an_overrun_fail_with_periods_and_are_busy_with_an_interval() {
    let database = database_with_ledger();
    let [mut running, mut later] = [(); 2].map(|()| database.connect());
    set_clock(&mut running, HOUR);
    set_clock(&mut later, HOUR + 3 * MINUTE);
    let mut call_during_run = |job: SingletonJob| job.run(&mut running, |_| run(&job, &mut later));
    assert_matches!(call_during_run(job("period").once_per(MINUTE)), Err(JobError::OtherWorkRunning { .. }));
    assert_matches!(call_during_run(job("interval").at_most_every(MINUTE)), Ok(JobOutcome::Ran(JobOutcome::Busy(_))));
}

#[test]
fn an_interval_that_is_shorter_than_the_timers_misses_no_tick_despite_jitter() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("jitter").at_most_every(50 * SECOND));
    for tick in 0..6 {
        set_clock(&mut conn, tick * MINUTE + tick % 2 * SECOND);
        assert_runs(&job, &mut conn);
    }
}
