//! Tests `once_per`, which allows one successful run in each fixed period.

use std::{
    assert_matches, thread,
    time::{Duration, UNIX_EPOCH},
};

use diesel::connection::SimpleConnection;
use diesel_named_lock::job::{JobError, JobOutcome, SingletonJob, server_time};
use testkit::common::*;

use crate::{cost::count_round_trips, database::*};

fn nightly() -> SingletonJob {
    job("nightly").once_per(DAY).offset(2 * HOUR)
}

#[test]
fn a_late_retry_does_not_delay_the_next_period() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), nightly());
    let night = set_clock(&mut conn, 2 * HOUR);
    run_and_fail(&job, &mut conn);
    set_clock(&mut conn, 9 * HOUR);
    let retry = assert_runs(&job, &mut conn);
    assert_eq!((retry.period, retry.key, retry.attempt), (Some(night..night + DAY), None, 2));
    assert_eq!(run(&job, &mut conn).unwrap(), not_before(night + DAY));
    set_clock(&mut conn, DAY + 2 * HOUR);
    assert_eq!(assert_runs(&job, &mut conn).attempt, 1);
}

#[test]
fn a_daily_job_called_hourly_for_thirty_days_runs_thirty_times_and_keeps_two_rows() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), nightly());
    for hour in 2..30 * 24 + 2 {
        set_clock(&mut conn, hour * HOUR);
        assert_eq!(run(&job, &mut conn).unwrap() == RAN, hour % 24 == 2, "hour {hour}");
    }
    assert_eq!(number(&mut conn, "SELECT COUNT(*) AS number FROM named_lock_ledger"), Some(2));
}

#[test]
fn a_timer_at_uneven_times_runs_at_each_tick_only_if_each_has_its_own_period() {
    let database = database_with_ledger();
    let mut conn = database.connect();
    for (period, runs) in [(12 * HOUR, 10), (8 * HOUR, 20)] {
        let job = job("uneven").once_per(period);
        let ticks = (0..10).flat_map(|day| [14, 22].map(|hour| day * DAY + hour * HOUR));
        let ran = ticks.filter(|&tick| {
            set_clock(&mut conn, tick);
            run(&job, &mut conn).unwrap() == RAN
        });
        assert_eq!(ran.count(), runs, "{period:?}");
    }
}

/// A session's clock can't be set during its wait, so the waiters' clocks already show the end of a one-hour wait.
#[test]
fn a_waiting_host_repeats_the_job_if_its_wait_ends_in_the_next_period() {
    let database = database_with_ledger();
    let mut conn = database.connect();
    for (period, repeats) in [(HOUR, 1), (8 * HOUR, 0)] {
        let job = job("waiting").once_per(period).wait_for_lock(HOUR).idle_limit(NEVER);
        for tick in [14 * HOUR, 22 * HOUR] {
            let start_waiter = |()| {
                let (mut conn, job) = (database.connect(), job.clone());
                set_clock(&mut conn, tick + HOUR);
                let session = id(&mut conn);
                let waiter = thread::spawn(move || run(&job, &mut conn).unwrap());
                wait_until_waiting(session);
                waiter
            };
            set_clock(&mut conn, tick);
            let outcome = job.run(&mut conn, |_| Ok::<_, JobError>([(); 2].map(start_waiter)));
            let Ok(JobOutcome::Ran(waiters)) = outcome else { panic!("{outcome:?}") };
            let outcomes = waiters.map(|waiter| waiter.join().unwrap());
            assert_eq!(outcomes.iter().filter(|&outcome| *outcome == RAN).count(), repeats, "{period:?}");
        }
    }
}

/// A session's clock can't be set during its wait, so the waiter's clock already shows the end of the wait.
#[test]
fn a_wait_that_ends_just_before_the_next_period_uses_up_that_periods_run() {
    let (database, job) = (database_with_ledger(), job("late").once_per(HOUR).wait_for_lock(HOUR).idle_limit(NEVER));
    let (mut conn, mut waiting, same_job) = (database.connect(), database.connect(), job.clone());
    set_clock(&mut conn, HOUR);
    set_clock(&mut waiting, 2 * HOUR - SECOND / 100);
    let outcome = job.run(&mut conn, |_| {
        let session = id(&mut waiting);
        let waiter = thread::spawn(move || assert_runs(&same_job, &mut waiting));
        wait_until_waiting(session);
        Ok::<_, JobError>(waiter)
    });
    let Ok(JobOutcome::Ran(waiter)) = outcome else { panic!("{outcome:?}") };
    assert_eq!(waiter.join().unwrap().period.unwrap().start, time(2 * HOUR));
    set_clock(&mut conn, 2 * HOUR + MINUTE);
    assert_eq!(run(&job, &mut conn).unwrap(), not_before(time(3 * HOUR)));
}

#[test]
fn every_tick_of_a_timer_on_the_boundary_runs_whether_it_is_early_or_late() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("timer").once_per(MINUTE));
    for tick in 1..=40 {
        set_clock(&mut conn, tick * MINUTE - SECOND / 100 + tick % 2 * 2 * SECOND);
        assert_eq!(assert_runs(&job, &mut conn).period.unwrap().start, time(tick * MINUTE));
        assert_eq!(run(&job, &mut conn).unwrap(), not_before(time(MINUTE + tick * MINUTE)));
    }
}

/// This test uses the real clock. It calls the job nine to ten seconds before the period starts, so that the job waits
/// for longer than its idle limit of eight seconds. A call can be at most ten seconds early, and a much shorter
/// idle limit could expire on a busy machine.
#[test]
fn an_early_call_waits_for_the_boundary() {
    let database = database_with_ledger();
    let mut conn = database.connect();
    let boundary = server_time(&mut conn).unwrap().duration_since(UNIX_EPOCH).unwrap().as_secs() + 10;
    let job = job("early").once_per(DAY).offset(Duration::from_secs(boundary % DAY.as_secs())).idle_limit(8 * SECOND);
    let outcome = job.run_with(&mut conn, |conn, run| server_time(conn).map(|now| (now, run.period.unwrap())));
    let Ok(JobOutcome::Ran((started, period))) = outcome else { panic!("{outcome:?}") };
    assert_eq!(period.start, UNIX_EPOCH + Duration::from_secs(boundary));
    assert!(period.contains(&started), "{started:?} is not in {period:?}");
}

#[test]
fn after_a_change_of_the_offset_the_next_run_is_in_the_next_night() {
    let database = database_with_ledger();
    let mut conn = database.connect();
    // Each case lists the old offset, the last run, the new offset and the next run, all in hours.
    for hours in
        [[2, 2, 3, 27], [3, 3, 2, 26], [2, 13, 5, 29], [23, 23, 1, 49], [1, 1, 23, 23], [2, 2, 14, 38], [14, 14, 2, 26]]
    {
        let [old, last, new, next] = hours.map(|hours| hours * HOUR);
        let job = nightly().offset(old);
        set_clock(&mut conn, last);
        assert_runs(&job, &mut conn);
        let job = job.offset(new);
        for now in [last + MINUTE, next - MINUTE] {
            set_clock(&mut conn, now);
            assert_eq!(run(&job, &mut conn).unwrap(), not_before(time(next)), "{hours:?}");
        }
        let next = set_clock(&mut conn, next);
        assert_eq!(assert_runs(&job, &mut conn).period, Some(next..next + DAY));
    }
}

#[test]
fn an_earlier_offset_skips_no_day_after_a_late_run() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), nightly());
    set_clock(&mut conn, DAY + 150 * MINUTE);
    assert_eq!(assert_runs(&job.clone().offset(3 * HOUR), &mut conn).period.unwrap().start, time(3 * HOUR));
    assert_eq!(assert_runs(&job, &mut conn).period.unwrap().start, time(DAY + 2 * HOUR));
}

#[test]
fn a_retry_after_the_offset_is_increased_belongs_to_the_same_day() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), nightly());
    set_clock(&mut conn, 2 * HOUR);
    run_and_fail(&job, &mut conn);
    let job = job.offset(3 * HOUR);
    assert_eq!(run(&job, &mut conn).unwrap(), not_before(time(3 * HOUR)));
    let start = set_clock(&mut conn, 3 * HOUR);
    let retry = assert_runs(&job, &mut conn);
    assert_eq!((retry.period, retry.attempt), (Some(start..start + DAY), 2));
}

#[test]
fn after_a_change_of_the_period_length_a_run_counts_for_the_period_in_which_it_started() {
    let database = database_with_ledger();
    let mut conn = database.connect();
    for (old, new, now, next) in [(HOUR, DAY, 22 * HOUR, DAY), (DAY, HOUR, 20 * HOUR, 21 * HOUR)] {
        let job = job("length").once_per(old);
        set_clock(&mut conn, 20 * HOUR);
        assert_runs(&job, &mut conn);
        set_clock(&mut conn, now);
        assert_eq!(run(&job.once_per(new), &mut conn).unwrap(), not_before(time(next)));
    }
}

#[test]
fn the_guides_recipe_delays_a_new_job_until_its_next_period() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), nightly());
    for (hour, outcome) in [(14, not_before(time(26 * HOUR))), (26, Expected::Ran)] {
        set_clock(&mut conn, hour * HOUR);
        if job.status(&mut conn).unwrap().is_none() {
            assert_runs(&job, &mut conn);
        }
        assert_eq!(run(&job, &mut conn).unwrap(), outcome);
    }
}

#[test]
fn weeks_begin_on_thursday_or_with_four_days_of_offset_on_monday() {
    let database = database_with_ledger();
    let mut conn = database.connect();
    for (days, weekday) in [(0, 3), (4, 0)] {
        let start = assert_runs(&job("weekly").once_per(7 * DAY).offset(days * DAY), &mut conn).period.unwrap().start;
        let seconds = start.duration_since(UNIX_EPOCH).unwrap().as_secs();
        let query = format!("SELECT CAST(WEEKDAY('1970-01-01' + INTERVAL {seconds} SECOND) AS SIGNED) AS number");
        assert_eq!(number(&mut conn, &query), Some(weekday));
    }
}

#[test]
fn a_call_may_be_early_by_a_tenth_of_the_period_but_by_no_more_than_ten_seconds() {
    let database = database_with_ledger();
    let mut conn = database.connect();
    for (period, tolerance) in [(DAY, 10 * SECOND), (MINUTE, 6 * SECOND)] {
        let job = job("tolerance").once_per(period);
        set_clock(&mut conn, Duration::ZERO);
        assert_runs(&job, &mut conn);
        set_clock(&mut conn, period - tolerance - SECOND / 1000);
        assert_eq!(run(&job, &mut conn).unwrap(), not_before(time(period)));
        // A job with a period tries to acquire its lock only if it is due, so this error shows that the job is due.
        assert_eq!(get_lock(&mut conn, job.name().as_str(), 0), Some(1));
        set_clock(&mut conn, period - tolerance);
        let refused = run(&job, &mut conn);
        assert_matches!(refused, Err(JobError::Lock(diesel_named_lock::NamedLockError::AlreadyHeld { .. })));
    }
}

/// In summer, 04:00 in Berlin is 02:00 UTC, and midnight in London is 23:00 UTC.
#[test]
fn a_local_timer_runs_daily_across_dst_changes_if_the_offset_is_its_utc_time_in_summer() {
    let database = database_with_ledger();
    let mut conn = database.connect();
    for (local, winter_zone, offset) in [(4, 1, 2 * HOUR), (24, 0, 23 * HOUR)] {
        let job = nightly().offset(offset);
        for (day, zone) in (0..).zip([0, 0, 1, 1, 0, 0].map(|summer| winter_zone + summer)) {
            conn.batch_execute(&format!("SET time_zone = '+0{zone}:00'")).unwrap();
            set_clock(&mut conn, day * DAY + (local - zone) * HOUR);
            assert_eq!(assert_runs(&job, &mut conn).period.unwrap().start, time(day * DAY + offset));
        }
    }
}

#[test]
fn a_run_that_ends_in_the_next_period_does_not_count_for_it() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), nightly());
    set_clock(&mut conn, HOUR);
    let long = job.run(&mut conn, |conn| Ok::<_, JobError>(set_clock(conn, 3 * HOUR)));
    assert_matches!(long, Ok(JobOutcome::Ran(_)));
    assert_eq!(assert_runs(&job, &mut conn).period.unwrap().start, time(2 * HOUR));
}

/// This test uses the real clock, so a period of one millisecond often ends after the job has decided to run and before
/// it records the start.
#[test]
fn the_recorded_start_is_within_the_period_that_the_closure_received() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("short").once_per(SECOND / 1000));
    for _ in 0..30 {
        if let JobOutcome::Ran(period) = job.run_with(&mut conn, |_, run| Ok::<_, JobError>(run.period)).unwrap() {
            assert!(period.unwrap().contains(&database.status(&job).started));
        }
    }
}

#[test]
fn a_clock_set_back_across_a_boundary_repeats_no_period() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), nightly());
    set_clock(&mut conn, 3 * HOUR);
    assert_runs(&job, &mut conn);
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
    assert_runs(&job, &mut conn);
    set_clock(&mut conn, HOUR);
    assert_eq!(run(&job, &mut conn).unwrap(), not_before(time(2 * HOUR)));
    set_clock(&mut conn, 2 * HOUR);
    assert_runs(&job, &mut conn);
}

#[test]
fn a_period_that_is_done_takes_no_lock() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), nightly().idle_limit(HOUR).wait_for_lock(AMPLE_TIME));
    set_clock(&mut conn, HOUR);
    assert_runs(&job, &mut conn);
    let _held = hold_elsewhere(job.name().as_str());
    // The connection's first section has cleared the statement cache.
    let _ = run(&job, &mut conn).unwrap();
    assert_eq!(
        count_round_trips(&mut conn, |conn| assert_eq!(run(&job, conn).unwrap(), not_before(time(2 * HOUR)))),
        3
    );
}
