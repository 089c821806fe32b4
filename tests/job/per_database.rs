//! Tests `per_database`, with which the same job runs independently in several databases of one server.

use std::assert_matches;

use diesel::connection::SimpleConnection;
use diesel_named_lock::{
    LockName, NamedLockExt,
    job::{JobError, JobOutcome, JobState, SingletonJob, read_ledger},
};
use testkit::common::*;

use crate::{cost::count_round_trips, database::*};

fn jobs() -> [SingletonJob; 3] {
    let job = || job("tenant");
    [job().once_per(SingletonJob::MAX_INTERVAL), job().once_for(1), job().once_for(1).lock_per_key()]
}

#[test]
fn a_running_job_is_busy_only_in_its_own_database() {
    for job in jobs().into_iter().chain([job("plain"), job("interval").at_most_every(DAY)]) {
        let (production, staging, job) = (database_with_ledger(), database_with_ledger(), job.per_database());
        let mut conn = production.connect();
        during_run(&job, &production, || {
            assert_matches!(run(&job, &mut conn), Ok(JobOutcome::Busy(Some(_))), "{job:?}");
            assert!(holder(job.lock_name_on(&mut conn).unwrap().as_str()).is_some());
            assert!(read_ledger(&mut conn).unwrap().iter().all(|entry| entry.status.state == JobState::Running));
            conn.batch_execute(&format!("USE {}", staging.name)).unwrap();
            assert_runs(&job, &mut conn);
        });
    }
}

#[test]
fn a_lock_per_database_is_advised_only_if_the_holder_may_be_in_another_database() {
    let (production, staging) = (database_with_ledger(), database_with_ledger());
    let advises_it = |job: &SingletonJob, database: &Database| {
        let error = run(job, &mut database.connect()).unwrap_err();
        assert_matches!(error, JobError::OtherWorkRunning { .. } | JobError::OtherKeyRunning { .. });
        error.to_string().contains("per database")
    };
    let (shared, separate) = (job("advice"), job("advice").per_database());
    for (job, other_database) in [(shared, Some(&staging)), (separate, None)] {
        let calls = [job.clone().once_per(SingletonJob::MAX_INTERVAL), job.clone().once_for("other")];
        during_run(&job.once_for("backfill"), &production, || {
            assert!(!calls.iter().any(|call| advises_it(call, &production)));
            assert!(other_database.is_none_or(|other| calls.iter().all(|call| advises_it(call, other))));
        });
    }
}

#[test]
fn still_holds_accepts_the_name_of_the_job_and_the_name_of_its_lock() {
    let database = database_with_ledger();
    for job in jobs().map(SingletonJob::per_database) {
        let outcome = job.run(&mut database.connect(), |conn| {
            let name = job.lock_name_on(conn)?;
            Ok::<_, JobError>([conn.still_holds(name)?, conn.still_holds(job.name())?])
        });
        assert_eq!(outcome.unwrap(), JobOutcome::Ran([true, true]));
    }
}

/// Processes of different releases exclude each other only if they use the same lock names, so these names must never
/// change.
#[test]
fn the_names_of_the_locks_are_fixed() {
    let (database, job) = (database(), SingletonJob::new("report").unwrap());
    let name = |job: &SingletonJob| job.lock_name_on(&mut database.connect()).unwrap();
    assert_eq!(name(&job), "report");
    let (job, shared) = (job.per_database(), LockName::hashed(&format!("report\0\0{}", database.name)));
    assert_eq!(name(&job), shared);
    assert_eq!(name(&job.once_for(7).lock_per_key()), LockName::hashed(&format!("{shared}\0{}", 7)));
}

#[test]
fn each_killed_run_counts_once_and_a_call_that_is_not_due_takes_three_round_trips() {
    let database = database_with_ledger();
    let mut conn = database.connect();
    for job in jobs().map(SingletonJob::per_database) {
        for failures in 1..=2 {
            abandon(&job, &database);
            let whole = SingletonJob::new(job.name()).unwrap();
            assert_eq!([&job, &whole].map(|job| database.status(job).failures), [failures; 2]);
        }
        assert_runs(&job, &mut conn);
        // The connection's first section has cleared the statement cache.
        let _ = run(&job, &mut conn).unwrap();
        assert_eq!(
            count_round_trips(&mut conn, |conn| assert_matches!(run(&job, conn), Ok(JobOutcome::NotDue { .. }))),
            3
        );
    }
}

#[test]
fn callers_with_and_without_per_database_see_each_others_running_jobs_as_busy() {
    let database = database_with_ledger();
    for first in [0, 1] {
        for both in jobs().map(|job| [job.clone(), job.per_database()]) {
            let other = || run(&both[1 - first], &mut database.connect());
            during_run(&both[first], &database, || assert_matches!(other(), Ok(JobOutcome::Busy(_)), "{both:?}"));
            assert_matches!(other(), Ok(JobOutcome::NotDue { .. }));
        }
    }
}

fn old_lock_and_switched_job(job: SingletonJob) -> (LockName, SingletonJob) {
    (job.lock_name_on(&mut connect()).unwrap(), job.per_database())
}

#[test]
fn the_guides_recipe_for_switching_to_per_database_holds_both_locks() {
    let database = database_with_ledger();
    for (old, job) in jobs().map(old_lock_and_switched_job) {
        let outcome = database.connect().try_with_named_lock(old.clone(), |conn| {
            job.run(conn, |conn| {
                assert_eq!([old, job.lock_name_on(conn)?].map(|lock| holder(lock.as_str())), [Some(id(conn)); 2]);
                Ok::<_, JobError>(())
            })
        });
        assert_eq!(outcome.unwrap(), Some(RAN));
    }
}

#[test]
fn the_guides_steps_continue_the_fencing_tokens_after_a_switch_to_per_database() {
    use diesel_named_lock::fence::next_token;
    use testkit::manual::guides_code;

    let database = database_with_ledger();
    let mut conn = database.connect();
    conn.batch_execute(include_str!("../../migrations/00000000000001-namedlock_create_named_lock_fences/up.sql"))
        .unwrap();
    let token = |name: &LockName| {
        database.connect().with_named_lock(name, AMPLE_TIME, |conn| next_token(conn, name)).unwrap().get()
    };
    for (old, job) in jobs().map(old_lock_and_switched_job) {
        let new = job.lock_name_on(&mut conn).unwrap();
        assert_eq!([token(&old), token(&old), token(&new)], [1, 2, 1]);
        let raise = guides_code("docs/fencing.md#when-a-lock-gets-a-new-name", "UPDATE");
        conn.batch_execute(&raise.replace("OLD_TOKEN", "2").replace("NEW_ROW", new.as_str())).unwrap();
        let outcome = job.run(&mut conn, |conn| Ok::<_, JobError>(next_token(conn, &new).unwrap().get()));
        assert_eq!(outcome.unwrap(), JobOutcome::Ran(4));
    }
}
