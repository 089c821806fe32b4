//! Tests how many round trips a job takes, according to the server's status counters.

use std::{assert_matches, time::Duration};

use diesel::{prelude::*, sql_query};
use diesel_named_lock::job::{JobError, JobOutcome, JobState, SingletonJob};

use testkit::{backend::DbConnection, common::*, round_trips::warm_up};

use crate::database::*;

#[derive(QueryableByName)]
struct Counter {
    #[diesel(sql_type = diesel::sql_types::Text, column_name = Value)]
    value: String,
}

/// Returns how many statements this session has executed or prepared. Each of those takes one round trip.
fn round_trips(conn: &mut DbConnection) -> u64 {
    let query = "SHOW SESSION STATUS WHERE Variable_name IN ('Questions', 'Com_stmt_prepare')";
    let rows: Vec<Counter> = sql_query(query).load(conn).unwrap();
    assert_eq!(rows.len(), 2);
    rows.iter().map(|row| row.value.parse::<u64>().unwrap()).sum()
}

/// Returns how many round trips `work` takes, excluding the queries that read the counters.
pub fn count_round_trips(conn: &mut DbConnection, work: impl FnOnce(&mut DbConnection)) -> u64 {
    let first = round_trips(conn);
    let second = round_trips(conn);
    work(conn);
    round_trips(conn) - second - (second - first)
}

#[test]
fn a_run_takes_13_round_trips_and_a_call_that_is_not_due_3() {
    let database = database_with_ledger();
    let mut conn = database.connect();
    let often = |job: SingletonJob| job.at_most_every(Duration::from_micros(1));
    for warm in [often(job("warm")), job("warm").once_for(1)] {
        assert_eq!(run(&warm, &mut conn).unwrap(), RAN);
    }
    let mut cost_of_run =
        |job: &SingletonJob| count_round_trips(&mut conn, |conn| assert_eq!(run(job, conn).unwrap(), RAN));
    let (hourly, keyed) = (job("cost"), job("cost"));
    let first = [often(hourly.clone()), keyed.clone().once_for(1)];
    assert_eq!(first.each_ref().map(&mut cost_of_run), [13; 2]);
    let next = [often(hourly.clone()), keyed.clone().once_for(2)];
    assert_eq!(next.each_ref().map(&mut cost_of_run), [13; 2]);
    for done in [hourly.at_most_every(HOUR), keyed.once_for(1)] {
        let not_due = count_round_trips(&mut conn, |conn| {
            assert_matches!(run(&done, conn).unwrap(), JobOutcome::NotDue { .. });
        });
        let status = count_round_trips(&mut conn, |conn| drop(done.status(conn).unwrap()));
        assert_eq!((not_due, status), (3, 2), "{done:?}");
    }
}

#[test]
fn a_call_that_is_not_due_takes_3_round_trips_on_a_connection_that_never_acquires_a_lock() {
    let (database, job) = (database_with_ledger(), job("polling").once_per(SingletonJob::MAX_INTERVAL));
    assert_runs(&job, &mut database.connect());
    let poll = |conn: &mut DbConnection| assert_matches!(run(&job, conn).unwrap(), JobOutcome::NotDue { .. });
    let mut conn = database.connect();
    warm_up(|| poll(&mut conn));
    assert_eq!(count_round_trips(&mut conn, poll), 3);
}

#[test]
fn a_job_without_a_ledger_takes_two_round_trips() {
    let (mut conn, job) = (connect(), job("cost_plain"));
    warm_up(|| assert_eq!(run(&job, &mut conn).unwrap(), RAN));
    assert_eq!(count_round_trips(&mut conn, |conn| assert_eq!(run(&job, conn).unwrap(), RAN)), 2);
}

#[test]
fn a_closure_error_without_a_failed_statement_adds_no_round_trips_to_the_next_run() {
    let database = database_with_ledger();
    let mut conn = database.connect();
    for job in [job("cost_error_plain"), job("cost_error").at_most_every(Duration::from_micros(1))] {
        let succeed = |conn: &mut DbConnection| assert_eq!(run(&job, conn).unwrap(), RAN);
        warm_up(|| succeed(&mut conn));
        let before = count_round_trips(&mut conn, succeed);
        assert_eq!(job.run(&mut conn, |_| Err::<(), _>(diesel::NotFound)), Err(diesel::NotFound));
        assert_eq!(count_round_trips(&mut conn, succeed), before);
    }
}

#[test]
fn status_takes_three_round_trips_for_a_running_job_and_six_for_an_abandoned_one() {
    let (database, job) = (database_with_ledger(), job("cost_status").at_most_every(HOUR));
    let mut conn = database.connect();
    let mut status = |state| {
        let took =
            |conn: &mut _| count_round_trips(conn, |conn| assert_eq!(job.status(conn).unwrap().unwrap().state, state));
        (took(&mut conn), took(&mut conn)).1
    };
    abandon(&job, &database);
    assert_eq!(status(JobState::Abandoned), 6);
    let running = job.run(&mut database.connect(), |_| Ok::<_, JobError>(status(JobState::Running)));
    assert_eq!(running.unwrap(), JobOutcome::Ran(3));
}

#[test]
fn a_lock_per_key_adds_six_round_trips_to_a_run_and_none_if_it_is_not_due() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("cost_keys").lock_per_key());
    let costs = [0, 1, 2, 2]
        .map(|key| count_round_trips(&mut conn, |conn| drop(run(&job.clone().once_for(key), conn).unwrap())));
    assert_eq!(costs[2..], [19, 3]);
}
