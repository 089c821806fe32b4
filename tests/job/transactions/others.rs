//! Tests that nobody waits for a long run of `run_transaction`, and that others can't make that run fail.

use std::assert_matches;

use diesel::connection::SimpleConnection;
use diesel_named_lock::job::{JobError, JobOutcome, JobState, SingletonJob, read_ledger};
use testkit::{backend::DbConnection, conflicts, logged::logged};

use super::{database_with_invoices, invoices, write_invoice, write_two_invoices};
use crate::database::*;

/// Returns a connection on which a wait for a row fails after a second at most.
fn impatient(database: &Database) -> DbConnection {
    let mut conn = database.connect();
    conn.batch_execute(conflicts::SHORTEST_LOCK_WAIT).unwrap();
    conn
}

fn job_of_each_kind() -> [SingletonJob; 4] {
    [
        job("period").once_per(SingletonJob::MAX_INTERVAL),
        job("interval").at_most_every(DAY),
        job("key").once_for(5),
        job("own_lock").once_for(5).lock_per_key(),
    ]
}

#[test]
fn another_host_the_status_the_monitor_and_other_jobs_do_not_wait() {
    let database = database_with_invoices();
    for running in job_of_each_kind() {
        let outcome = running.run_transaction(&mut database.connect(), |_| {
            let other = &mut impatient(&database);
            assert_matches!(write_two_invoices(&running, other)?, JobOutcome::Busy(_));
            assert_eq!(running.status(other)?.unwrap().state, JobState::Running);
            running.alarms(other, DAY)?;
            read_ledger(other).unwrap();
            assert_eq!(running.remove_keys_older_than(other, DAY)?, 0);
            assert_eq!(write_two_invoices(&job("other").once_for(5), other)?, RAN);
            Ok::<_, JobError>(())
        });
        assert_eq!(outcome.unwrap(), RAN);
    }
}

#[test]
fn the_keys_on_both_sides_of_a_running_key_do_not_wait() {
    let (database, job) = (database_with_invoices(), job("keys").lock_per_key());
    let entries = logged(|| {
        let outcome = job.clone().once_for(5).run_transaction(&mut database.connect(), |_| {
            [4, 6]
                .map(|key| write_two_invoices(&job.clone().once_for(key), &mut impatient(&database)))
                .into_iter()
                .collect()
        });
        assert_eq!(outcome.map_err(|error: JobError| error.to_string()), Ok(JobOutcome::Ran(vec![RAN, RAN])));
    });
    assert!(entries.iter().all(|entry| entry.level > log::Level::Warn), "{entries:?}");
}

#[test]
fn a_backfill_that_ends_during_a_run_neither_waits_nor_makes_the_run_fail() {
    let (database, has_snapshot_isolation) = (database_with_invoices(), conflicts::has_snapshot_isolation());
    for running in job_of_each_kind() {
        let backfill = SingletonJob::new(running.name()).unwrap().once_for("backfill").lock_per_key();
        let (mut conn, mut other) = (database.connect(), impatient(&database));
        if has_snapshot_isolation {
            conn.batch_execute(conflicts::SNAPSHOT_ISOLATION).unwrap();
        }
        let [(started, has_started), (may_end, until_it_may_end)] = [(); 2].map(|()| std::sync::mpsc::channel());
        let backfill = std::thread::spawn(move || {
            let work = |_: &mut _| {
                started.send(()).unwrap();
                until_it_may_end.recv().unwrap();
                Ok::<_, JobError>(())
            };
            let entries = logged(|| assert_eq!(backfill.run(&mut other, work).unwrap(), RAN));
            assert!(entries.iter().all(|entry| entry.level > log::Level::Warn), "{entries:?}");
        });
        has_started.recv().unwrap();
        let outcome = running.run_transaction(&mut conn, |conn| {
            assert_eq!(invoices(&running, conn), 0, "this read takes the transaction's snapshot");
            may_end.send(()).unwrap();
            backfill.join().unwrap();
            write_invoice(&running, conn)
        });
        assert_eq!(outcome.unwrap(), RAN, "{running:?}");
        assert_matches!(database.status(&running).state, JobState::Succeeded { .. });
    }
}

#[test]
fn repairs_do_not_wait_and_are_refused_apart_from_the_repeat_of_a_period() {
    let (database, has_snapshot_isolation) = (database_with_invoices(), conflicts::has_snapshot_isolation());
    for (index, running) in job_of_each_kind().into_iter().enumerate() {
        let (mut conn, is_for_period) = (database.connect(), index == 0);
        if has_snapshot_isolation {
            conn.batch_execute(conflicts::SNAPSHOT_ISOLATION).unwrap();
        }
        let outcome = running.run_transaction(&mut conn, |conn| {
            assert_eq!(invoices(&running, conn), 0, "this read takes the transaction's snapshot");
            assert_matches!(running.make_due(&mut impatient(&database)), Err(JobError::RunInProgress { .. }));
            let made_due = running.allow_repeat(&mut impatient(&database)).map(drop);
            if is_for_period {
                return made_due;
            }
            assert_matches!(made_due, Err(error @ JobError::RunInProgress { .. }) if error.is_transient());
            Ok(())
        });
        assert_eq!(outcome.unwrap(), RAN);
        assert_eq!(run(&running, &mut conn).unwrap() == RAN, is_for_period, "{running:?}");
    }
}
