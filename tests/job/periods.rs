//! One successful run in each fixed period.

use std::time::Duration;

use diesel::connection::SimpleConnection;
use diesel_named_lock::job::{JobError, JobOutcome, SingletonJob};
use testkit::world::*;

use crate::{cost::counted, database::*};

fn nightly() -> SingletonJob {
    job("nightly").once_per(DAY).offset(2 * HOUR)
}

#[test]
fn a_late_retry_does_not_cost_the_next_night() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), nightly());
    let night = set_clock(&mut conn, 2 * HOUR);
    fail(&job, &mut conn);
    set_clock(&mut conn, 9 * HOUR);
    let retry = ran(&job, &mut conn);
    assert_eq!((retry.period, retry.key, retry.attempt), (Some(night..night + DAY), None, 2));
    assert_eq!(run(&job, &mut conn).unwrap(), not_before(night + DAY));
    set_clock(&mut conn, DAY + 2 * HOUR);
    assert_eq!(ran(&job, &mut conn).attempt, 1);
}

#[test]
fn asked_hourly_for_thirty_days_it_runs_thirty_times_and_keeps_one_row() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), nightly());
    for hour in 2..30 * 24 + 2 {
        set_clock(&mut conn, hour * HOUR);
        assert_eq!(run(&job, &mut conn).unwrap() == RAN, hour % 24 == 2, "hour {hour}");
    }
    assert_eq!(number(&mut conn, "SELECT COUNT(*) AS number FROM named_lock_ledger"), Some(1));
}

#[test]
fn every_tick_of_a_timer_on_the_boundary_runs_whether_it_is_early_or_late() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("timer").once_per(MINUTE));
    for tick in 1..=40 {
        set_clock(&mut conn, tick * MINUTE - 2 * SECOND + tick % 2 * 4 * SECOND);
        assert_eq!(ran(&job, &mut conn).period.unwrap().start, time(tick * MINUTE));
    }
}

#[test]
fn the_tolerance_is_a_tenth_of_the_period_and_at_most_ten_seconds() {
    let database = database_with_ledger();
    let mut conn = database.connect();
    for (period, tolerance) in [(DAY, 10 * SECOND), (MINUTE, 6 * SECOND)] {
        let job = job("tolerance").once_per(period);
        set_clock(&mut conn, Duration::ZERO);
        ran(&job, &mut conn);
        set_clock(&mut conn, period - tolerance - SECOND / 1000);
        assert_eq!(run(&job, &mut conn).unwrap(), not_before(time(period)));
        set_clock(&mut conn, period - tolerance);
        ran(&job, &mut conn);
        set_clock(&mut conn, period);
        assert_eq!(run(&job, &mut conn).unwrap(), not_before(time(2 * period)));
    }
}

/// 04:00 in Berlin is 03:00 UTC in winter and 02:00 UTC in summer.
#[test]
fn a_timer_in_local_time_runs_daily_across_summer_time_if_the_offset_is_the_earlier_time() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), nightly());
    for (day, zone) in (0..).zip([1, 1, 2, 2, 1, 1]) {
        conn.batch_execute(&format!("SET time_zone = '+0{zone}:00'")).unwrap();
        set_clock(&mut conn, day * DAY + (4 - zone) * HOUR);
        assert_eq!(ran(&job, &mut conn).period.unwrap().start, time(day * DAY + 2 * HOUR));
    }
}

#[test]
fn a_run_that_ends_in_the_next_period_does_not_count_for_it() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), nightly());
    set_clock(&mut conn, HOUR);
    let long = job.run(&mut conn, |conn| Ok::<_, JobError>(set_clock(conn, 3 * HOUR)));
    assert!(matches!(long, Ok(JobOutcome::Ran(_))));
    assert_eq!(ran(&job, &mut conn).period.unwrap().start, time(2 * HOUR));
}

/// On the real clock, such short periods often end between the decision to run and the record of the start.
#[test]
fn the_period_in_the_ledger_is_the_one_that_the_closure_was_told() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("short").once_per(SECOND / 1000));
    for _ in 0..30 {
        if let JobOutcome::Ran(period) = job.run_with(&mut conn, |_, run| Ok::<_, JobError>(run.period)).unwrap() {
            assert!(period.unwrap().contains(&(database.status(&job).started + SECOND / 10_000)));
        }
    }
}

#[test]
fn a_clock_set_back_across_a_boundary_repeats_no_period() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), nightly());
    set_clock(&mut conn, 3 * HOUR);
    ran(&job, &mut conn);
    for hour in 1..5 {
        set_clock(&mut conn, hour * HOUR);
        assert_eq!(run(&job, &mut conn).unwrap(), not_before(time(DAY + 2 * HOUR)));
    }
}

#[test]
fn after_a_clock_was_years_ahead_the_next_period_runs() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), nightly());
    set_clock(&mut conn, 1000 * DAY);
    ran(&job, &mut conn);
    set_clock(&mut conn, HOUR);
    assert_eq!(run(&job, &mut conn).unwrap(), not_before(time(2 * HOUR)));
    set_clock(&mut conn, 2 * HOUR);
    ran(&job, &mut conn);
}

#[test]
fn a_period_that_is_done_takes_no_lock() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), nightly().idle_limit(HOUR).wait_for_lock(SOON));
    set_clock(&mut conn, HOUR);
    ran(&job, &mut conn);
    let _held = hold_elsewhere(job.name().as_str());
    assert_eq!(counted(&mut conn, |conn| assert_eq!(run(&job, conn).unwrap(), not_before(time(2 * HOUR)))), 3);
}
