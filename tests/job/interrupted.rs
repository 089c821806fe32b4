//! Tests jobs whose ledger statements are interrupted by `KILL QUERY`.

use std::{
    assert_matches,
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

use diesel::{connection::SimpleConnection, prelude::*};
use diesel_named_lock::{
    NamedLockError,
    job::{JobError, JobOutcome, JobState, SingletonJob},
};
use testkit::{
    backend::DbConnection,
    common::*,
    hooks::{Interruptions, before_each_statement},
    interrupting::{ATTEMPTS, InterruptingProxy},
};

use crate::database::*;

const TIMES: [u32; 3] = [1, 2, 9];

/// Substrings of the statements that read the ledger, record a run's start, record its end, and commit.
const STATEMENTS: [&str; 4] =
    ["FROM named_lock_ledger", "INSERT INTO named_lock_ledger", "UPDATE named_lock_ledger", "COMMIT"];

fn connect_through_proxy(database: &Database) -> (InterruptingProxy, DbConnection) {
    let proxy = InterruptingProxy::to(&database.tcp_url());
    let conn = DbConnection::establish(proxy.url()).expect("a connection");
    (proxy, conn)
}

#[test]
fn a_run_is_recorded_although_ledger_statements_are_interrupted_repeatedly() {
    let database = database_with_ledger();
    let (proxy, mut conn) = connect_through_proxy(&database);
    for (statement, times) in STATEMENTS.iter().flat_map(|statement| TIMES.map(|times| (statement, times))) {
        let job = job("interrupted").once_for(1);
        proxy.interrupt(times, statement);
        assert_eq!(run(&job, &mut conn).unwrap(), RAN, "{statement} interrupted {times} times");
        assert_eq!(proxy.interrupted(), times, "{statement}");
        let last = database.status(&job);
        assert_matches!(last.state, JobState::Succeeded { .. }, "{statement} interrupted {times} times: {last:?}");
        assert_eq!((last.runs, last.connection_id.get()), (1, id(&mut conn)), "{statement} interrupted {times} times");
        proxy.interrupt(times, statement);
        assert_eq!(run(&job, &mut conn).unwrap(), NEVER_AGAIN, "{statement} interrupted {times} times");
    }
}

#[test]
fn the_end_of_a_run_is_recorded_although_its_statements_are_interrupted_repeatedly() {
    let database = database_with_ledger();
    let (proxy, mut conn) = connect_through_proxy(&database);
    // To record a failure, the job also sends a `ROLLBACK` and reads the ledger. That read checks that the ledger's row
    // belongs to the job's session.
    let failure_statements = ["UPDATE named_lock_ledger", "COMMIT", "ROLLBACK", "FROM named_lock_ledger"];
    for (succeeds, statements) in [(true, &STATEMENTS[2..]), (false, &failure_statements)] {
        for (statement, times) in statements.iter().flat_map(|statement| TIMES.map(|times| (statement, times))) {
            let job = job("interrupted_end").at_most_every(HOUR).no_retry_after_failure();
            let outcome = job.run(&mut conn, |_| {
                proxy.interrupt(times, statement);
                if succeeds { Ok(()) } else { Err(JobError::from(diesel::result::Error::NotFound)) }
            });
            assert_eq!((outcome.is_ok(), proxy.interrupted()), (succeeds, times), "{statement}: {outcome:?}");
            let state = database.status(&job).state;
            let recorded = if succeeds {
                matches!(state, JobState::Succeeded { .. })
            } else {
                matches!(state, JobState::Failed { .. })
            };
            assert!(recorded, "{statement} interrupted {times} times: {state:?}");
        }
    }
}

/// Diesel does not retry an interrupted `ROLLBACK`, so the closure's transaction stays open. Before the job records the
/// end of the run, it must roll back that transaction, including anything that the closure wrote afterwards.
#[test]
fn an_interrupted_rollback_in_the_closure_fails_the_run_and_commits_nothing() {
    let database = database_with_ledger();
    database.connect().batch_execute("CREATE TABLE written (id INT) ENGINE = InnoDB").unwrap();
    for (times, swallows) in TIMES.into_iter().flat_map(|times| [(times, false), (times, true)]) {
        let ((proxy, mut conn), job) = (connect_through_proxy(&database), job("interrupted_own").at_most_every(HOUR));
        let own = id(&mut conn);
        let outcome = job.run(&mut conn, |conn| {
            let rolled_back = conn.transaction(|conn| -> Result<(), JobError> {
                conn.batch_execute("INSERT INTO written VALUES (1)")?;
                proxy.interrupt(times, "ROLLBACK");
                Err(diesel::result::Error::NotFound.into())
            });
            if swallows { Ok(conn.batch_execute("INSERT INTO written VALUES (2)")?) } else { rolled_back }
        });
        assert_eq!(proxy.interrupted(), times);
        let is_left_open =
            matches!(outcome, Err(JobError::Lock(NamedLockError::TransactionLeftOpen { depth: None, .. })));
        assert_eq!((outcome.is_err(), is_left_open), (true, swallows), "{outcome:?}");
        let state = database.status(&job).state;
        assert_matches!(state, JobState::Failed { .. }, "interrupted {times} times");
        assert_eq!(number(&mut database.connect(), "SELECT COUNT(*) AS number FROM written"), Some(0));
        assert_eq!((id(&mut conn), holder(job.name().as_str())), (own, None));
    }
}

/// The proxy interrupts every statement that names the ledger table. If the job sent a query to check whether the table
/// exists, that query would fail too. The job must not conclude from this failure that the table is missing.
#[test]
fn a_ledger_is_not_reported_as_missing_if_every_read_is_interrupted() {
    let database = database_with_ledger();
    let (proxy, mut conn) = connect_through_proxy(&database);
    let job = job("interrupted_on").at_most_every(HOUR);
    proxy.interrupt(u32::MAX, "named_lock_ledger");
    assert_matches!(run(&job, &mut conn), Err(JobError::Ledger { .. }));
    assert_matches!(job.status(&mut conn), Err(JobError::Ledger { .. }));
    proxy.interrupt(0, "");
    assert_eq!(run(&job, &mut conn).unwrap(), RAN, "on the same connection");
}

#[test]
fn status_succeeds_although_its_queries_are_interrupted_repeatedly() {
    let database = database_with_ledger();
    let (proxy, mut conn) = connect_through_proxy(&database);
    let job = job("interrupted_status").at_most_every(HOUR);
    abandon(&job, &database);
    for (statement, times) in ["FROM named_lock_ledger", "IS_USED_LOCK"].iter().flat_map(|s| TIMES.map(|t| (s, t))) {
        proxy.interrupt(times, statement);
        assert_eq!(job.status(&mut conn).unwrap().map(|last| last.state), Some(JobState::Abandoned), "{statement}");
        assert_eq!(proxy.interrupted(), times, "{statement}");
    }
}

/// This test sends real `KILL QUERY` statements at arbitrary moments. A run may fail if a lock statement is
/// interrupted, but a run that succeeds must be recorded exactly once.
#[test]
fn under_repeated_kill_query_every_reported_run_is_in_the_ledger() {
    // The hook of `Interruptions` shows that statements are interrupted, but the crate behaves differently if the
    // application has a hook. So also test the default configuration, which has none.
    let database = database_with_ledger();
    for has_hook in [true, false] {
        run_jobs_under_kill_query(&database, has_hook);
    }
}

fn run_jobs_under_kill_query(database: &Database, has_hook: bool) {
    let mut conn = database.connect();
    let interruptions = has_hook.then(|| Interruptions::on(&mut conn));
    let own = AtomicU64::new(id(&mut conn));
    let (mut ran, mut failed) = (0, 0);
    while_queries_are_killed(&own, Duration::from_micros(300), || {
        let start = Instant::now();
        while start.elapsed() < Duration::from_secs(2)
            || (ran == 0 && start.elapsed() < PATIENCE)
            || interruptions.as_ref().is_some_and(Interruptions::should_keep_trying)
        {
            let job = job("rain").at_most_every(HOUR).no_retry_after_failure();
            match run(&job, &mut conn) {
                Ok(outcome) => {
                    assert_eq!(outcome, RAN);
                    let last = database.status(&job);
                    assert_matches!(last.state, JobState::Succeeded { .. }, "{last:?}");
                    assert_eq!(last.runs, 1, "{last:?}");
                    ran += 1;
                    // If an interrupted query returned no rows, `status` would wrongly report that the job never ran.
                    let seen = job.status(&mut conn).map(|last| last.is_some());
                    assert_matches!(seen, Ok(true) | Err(JobError::Ledger { .. }));
                    let second = run(&job, &mut conn);
                    assert!(!matches!(second, Ok(JobOutcome::Ran(()))), "{second:?}");
                }
                Err(error @ (JobError::NotRecorded { .. } | JobError::NoLedger { .. })) => panic!("{error}"),
                Err(_) => {
                    failed += 1;
                    // The session may have been killed after an interrupted attempt to acquire the lock.
                    if !is_alive(own.load(Ordering::Relaxed)) {
                        conn = database.connect();
                        if let Some(interruptions) = &interruptions {
                            interruptions.also_on(&mut conn);
                        }
                        own.store(id(&mut conn), Ordering::Relaxed);
                    }
                }
            }
        }
    });
    println!("{ran} ran, {failed} were interrupted at their lock (with a hook: {has_hook})");
    assert!(ran > 0);
    if let Some(interruptions) = interruptions {
        interruptions.skip_if_none();
    }
}

#[test]
fn a_failure_counts_once_although_its_statements_are_interrupted_after_taking_effect() {
    let database = database_with_ledger();
    let (proxy, mut conn) = connect_through_proxy(&database);
    for statement in STATEMENTS {
        for all_keys in [job("twice"), job("twice").lock_per_key()] {
            let job = all_keys.clone().once_for(1).max_attempts(3);
            for failures in 1..=2 {
                proxy.interrupt_after(statement);
                run_and_fail(&job, &mut conn);
                assert_eq!([&job, &all_keys].map(|job| database.status(job).failures), [failures; 2], "{statement}");
            }
            assert_eq!(assert_runs(&job, &mut conn).attempt, 3, "{statement}");
        }
    }
}

#[test]
fn an_update_of_the_ledger_that_is_interrupted_without_an_error_is_repeated() {
    let database = database_with_ledger();
    let ((proxy, mut conn), job) = (connect_through_proxy(&database), job("silent").once_for(1));
    proxy.interrupt_silently(2, "UPDATE named_lock_ledger");
    assert_eq!([(); 2].map(|()| run(&job, &mut conn).unwrap()), [Expected::Ran, NEVER_AGAIN]);
    proxy.interrupt_silently(2, "UPDATE named_lock_ledger");
    job.allow_repeat(&mut conn).unwrap();
    run_and_fail(&job, &mut conn);
    proxy.interrupt_silently(2, "UPDATE named_lock_ledger");
    assert!(job.make_due(&mut conn).unwrap().changed);
    assert_eq!(assert_runs(&job, &mut conn).attempt, 1);
}

#[test]
fn make_due_fails_if_every_attempt_to_write_is_interrupted_without_an_error() {
    let database = database_with_ledger();
    let (proxy, mut conn) = connect_through_proxy(&database);
    let now = set_clock(&mut conn, Duration::ZERO);
    let daily = || job("silent").once_per(DAY);
    for (job, period) in [(job("silent").once_for(1), None), (daily(), None), (daily(), Some(now))] {
        run_and_fail(&job, &mut conn);
        proxy.interrupt_silently(u32::MAX, "UPDATE named_lock_ledger");
        let error = period.into_iter().fold(job, SingletonJob::for_period).make_due(&mut conn).unwrap_err();
        assert!(error.is_transient() && error.to_string().contains("not been made due"), "{error}");
        proxy.interrupt(0, "");
    }
}

#[test]
fn a_run_returns_not_recorded_if_every_attempt_to_commit_is_interrupted() {
    let database = database_with_ledger();
    let ((proxy, mut conn), job) = (connect_through_proxy(&database), job("uncommitted").once_for(1));
    conn.batch_execute("SET autocommit = 0").unwrap();
    let outcome = job.run(&mut conn, |conn| {
        proxy.interrupt(u32::MAX, "COMMIT AND");
        Ok::<_, JobError>(conn.batch_execute("BEGIN")?)
    });
    assert_matches!(outcome, Err(JobError::NotRecorded { .. }));
}

/// If the job ignored the failed `UPDATE`, each call would restart the interval from the current time. The job would
/// then not run until the clock had caught up with the last run.
#[test]
fn failing_to_record_that_the_clock_was_set_back_is_an_error() {
    let database = database_with_ledger();
    let ((proxy, mut conn), job) = (connect_through_proxy(&database), job("set_back").at_most_every(HOUR));
    set_clock(&mut conn, DAY);
    assert_runs(&job, &mut conn);
    set_clock(&mut conn, HOUR);
    proxy.interrupt(u32::MAX, "UPDATE named_lock_ledger");
    let outcome = run(&job, &mut conn);
    assert_matches!(outcome, Err(JobError::Ledger { .. }));
}

/// The session has an open transaction that has already read the ledger. Until that transaction is committed, its
/// snapshot hides the other host's run.
#[test]
fn a_run_that_another_host_finished_just_before_the_lock_is_not_repeated_although_commits_fail() {
    let database = database_with_ledger();
    // Starting with statement number `first_to_fail`, every statement fails until the job sends `GET_LOCK`. Statement 3
    // is the commit that follows the read of the ledger. `commits_under_lock` is the number of commits that fail once
    // the lock is held.
    for (first_to_fail, commits_under_lock) in [(1, 0), (3, 0), (3, ATTEMPTS)] {
        let (job, (proxy, mut conn)) = (job("stale").once_for("key"), connect_through_proxy(&database));
        conn.batch_execute("SET autocommit = 0; SELECT * FROM named_lock_ledger").unwrap();
        let (mut other, mut sent) = (Some((job.clone(), database.connect())), 0);
        conn.set_instrumentation(before_each_statement(move |sql| {
            sent += 1;
            if sent == first_to_fail {
                proxy.interrupt(u32::MAX, "");
            } else if let Some((job, mut there)) = other.take_if(|_| sql.contains("GET_LOCK")) {
                assert_runs(&job, &mut there);
                proxy.interrupt(commits_under_lock, "COMMIT");
            }
        }));
        let outcome = job.run(&mut conn, |_| -> Result<(), JobError> { panic!("it runs twice") });
        assert_eq!(outcome.ok().map(|outcome| outcome == NEVER_AGAIN), (commits_under_lock == 0).then_some(true));
    }
}
