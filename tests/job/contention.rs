//! Tests what a call returns while another session holds the job's lock.

use std::{
    assert_matches,
    sync::{Barrier, mpsc},
    thread,
    time::Duration,
};

use diesel::{Connection, connection::SimpleConnection, result::Error};
use diesel_named_lock::job::{JobError, JobOutcome, SingletonJob};
use testkit::{backend::DbConnection, common::*, hooks::before_statement, round_trips::warm_up};

use crate::{cost::count_round_trips, database::*};

const ERA: Duration = SingletonJob::MAX_INTERVAL;

/// Part of the query that reads a job's rows. A call sends it once before it requests the lock.
const READ: &str = "FROM named_lock_ledger";

fn schedules(job: &SingletonJob) -> [SingletonJob; 4] {
    let job = || job.clone();
    [job().once_per(ERA), job().at_most_every(ERA), job().once_for(1), job().once_for(1).lock_per_key()]
}

#[track_caller]
fn assert_reports_other_work(job: &SingletonJob, conn: &mut DbConnection) {
    let holder = holder(job.lock_name_on(conn).unwrap().as_str()).unwrap();
    let error = run(job, conn).expect_err("nobody is doing this work");
    let message = error.to_string();
    assert!(error.is_transient() && !error.work_ran(), "{error:?}");
    assert!(message.contains(&format!("connection {holder} ")) && message.contains("call it again"), "{message}");
}

#[test]
fn work_that_is_due_fails_while_another_database_runs_the_job() {
    thread::scope(|scope| {
        for index in 0..4 {
            scope.spawn(move || {
                let (production, staging) = (database_with_ledger(), database_with_ledger());
                let (job, mut conn) = (&schedules(&job("shared"))[index], production.connect());
                during_run(job, &staging, || assert_reports_other_work(job, &mut conn));
                assert_runs(job, &mut conn);
            });
        }
    });
}

#[test]
fn work_that_is_due_fails_while_another_key_or_schedule_is_running() {
    let (database, [period, interval, key]) = (&database_with_ledger(), [0, 1, 2]);
    thread::scope(|scope| {
        for (running, called) in [(key, period), (key, interval), (period, key), (key, key)] {
            scope.spawn(move || {
                let job = job("other");
                let called = if called == key { job.clone().once_for(2) } else { schedules(&job)[called].clone() };
                let mut conn = database.connect();
                during_run(&schedules(&job)[running], database, || assert_reports_other_work(&called, &mut conn));
            });
        }
    });
}

#[test]
fn a_period_fails_while_the_run_of_the_previous_one_continues() {
    let (database, job) = (database_with_ledger(), job("overrun").once_per(DAY));
    let (mut slow, mut conn) = (database.connect(), database.connect());
    set_clock(&mut slow, HOUR);
    let outcome = job.run(&mut slow, |_| {
        set_clock(&mut conn, 2 * HOUR);
        assert_matches!(run(&job, &mut conn), Ok(JobOutcome::Busy(Some(_))));
        set_clock(&mut conn, DAY + HOUR);
        assert_reports_other_work(&job, &mut conn);
        Ok::<_, JobError>(())
    });
    assert_eq!(outcome.unwrap(), RAN);
}

#[test]
fn work_that_waits_for_its_retry_is_not_due_whoever_holds_the_lock() {
    let (database, job) = (database_with_ledger(), job("waits").once_for(1).retry_abandoned_after(HOUR));
    abandon(&job, &database);
    let _holder = hold_elsewhere(job.name().as_str());
    assert_matches!(run(&job, &mut database.connect()), Ok(JobOutcome::NotDue { next: Some(_), .. }));
}

#[test]
fn the_work_runs_if_the_holder_releases_the_lock_in_a_moment() {
    let (database, job) = (database_with_ledger(), job("moment").once_for(1));
    let (mut holder, name, mut conn) = (hold_elsewhere(job.name().as_str()), job.name().clone(), database.connect());
    conn.set_instrumentation(before_statement(2, READ, move || {
        release_lock(&mut holder.conn, name.as_str());
    }));
    assert_runs(&job, &mut conn);
}

#[test]
fn a_host_gets_no_error_and_makes_no_attempt_if_the_winner_has_yet_to_record_its_start() {
    let database = database_with_ledger();
    for (index, succeeds) in [(0, true), (1, false), (2, false), (3, true)] {
        let job = schedules(&job("instant"))[index].clone();
        let (mut winner, mut loser) = (database.connect(), database.connect());
        let ((locked, has_locked), (resume, may_start)) = (mpsc::channel(), mpsc::channel::<()>());
        winner.set_instrumentation(before_statement(1, "INSERT INTO named_lock_ledger", move || {
            locked.send(()).unwrap();
            let _ = may_start.recv();
        }));
        let own = job.clone();
        let winner = thread::spawn(move || own.run(&mut winner, |_| succeeds.ok_or(Error::NotFound)));
        has_locked.recv().unwrap();
        loser.set_instrumentation(before_statement(3, READ, move || {
            drop(resume);
            assert_eq!(winner.join().unwrap().is_ok(), succeeds);
        }));
        let outcome = run(&job, &mut loser).unwrap();
        assert_matches!((succeeds, &outcome), (true, JobOutcome::NotDue { .. }) | (false, JobOutcome::Busy(_)));
    }
}

#[test]
fn hosts_that_call_before_the_period_begins_get_no_error() {
    let (database, job) = (database_with_ledger(), job("early").once_per(DAY));
    let barrier = Barrier::new(6);
    let call = || {
        let mut conn = database.connect();
        // The winner waits for these seconds before it records its start.
        set_clock(&mut conn, DAY - 3 * SECOND);
        barrier.wait();
        run(&job, &mut conn).unwrap()
    };
    let outcomes = thread::scope(|scope| [(); 6].map(|()| scope.spawn(call)).map(|call| call.join().unwrap()));
    assert_eq!(outcomes.iter().filter(|outcome| **outcome == RAN).count(), 1, "{outcomes:?}");
}

#[test]
fn a_host_gets_no_error_while_a_backup_keeps_the_winner_from_recording_its_start() {
    let (database, job) = (database_with_ledger(), job("backup").once_per(ERA));
    let [mut backup, mut winner, mut loser] = [(); 3].map(|()| database.connect());
    backup.batch_execute("LOCK TABLES named_lock_ledger READ").unwrap();
    let (own, session) = (job.clone(), id(&mut winner));
    let winner = thread::spawn(move || run(&own, &mut winner).unwrap());
    wait_until_running(session, "^INSERT INTO named_lock_ledger");
    // The loser asks for its own database each time that the usual time for a start has passed.
    loser.set_instrumentation(before_statement(2, "DATABASE()", move || drop(backup)));
    assert_ne!(run(&job, &mut loser).unwrap(), RAN);
    assert_eq!(winner.join().unwrap(), RAN);
}

#[test]
fn a_call_that_finds_the_same_work_running_takes_9_round_trips() {
    let database = database_with_ledger();
    let mut conn = database.connect();
    for job in &schedules(&job("busy"))[..3] {
        let assert_busy = |conn: &mut DbConnection| assert_matches!(run(job, conn), Ok(JobOutcome::Busy(Some(_))));
        during_run(job, &database, || {
            warm_up(|| assert_busy(&mut conn));
            assert_eq!(count_round_trips(&mut conn, assert_busy), 9);
        });
        conn.batch_execute("DELETE FROM named_lock_ledger").unwrap();
    }
}
