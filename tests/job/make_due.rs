//! Tests that `make_due` retries unfinished work, and that only `allow_repeat` leads to a second success.

use std::{
    assert_matches,
    sync::{Barrier, mpsc},
    thread,
    time::Duration,
};

use diesel::{Connection, connection::SimpleConnection, result::Error::NotFound};
use diesel_named_lock::job::{JobError, JobOutcome, NotDueReason, SingletonJob, read_ledger};
use testkit::{backend::DbConnection, common::*, hooks::before_statement, manual::assert_short};

use crate::database::*;

const ERA: Duration = SingletonJob::MAX_INTERVAL;
const WRITE: &str = "UPDATE named_lock_ledger";

/// Returns a job of each kind that allows one attempt, together with the job as an operator names it.
fn jobs() -> [(SingletonJob, SingletonJob); 4] {
    let of_kind = |key: Option<u32>, options: fn(SingletonJob) -> SingletonJob| {
        let named = key.into_iter().fold(job("repair"), SingletonJob::once_for);
        (options(named.clone()).max_attempts(1), named)
    };
    [
        of_kind(None, |job| job.once_per(ERA)),
        of_kind(None, |job| job.at_most_every(ERA)),
        of_kind(Some(7), |job| job),
        of_kind(Some(7), |job| job.lock_per_key().per_database()),
    ]
}

#[track_caller]
fn assert_is_done(job: &SingletonJob, conn: &mut DbConnection) {
    assert_matches!(run(job, conn), Ok(JobOutcome::NotDue { reason: NotDueReason::Succeeded, .. }), "{job:?}");
}

#[test]
fn a_second_repair_is_refused_once_the_work_has_succeeded_or_is_marked_as_done() {
    let database = database_with_ledger();
    let conn = &mut database.connect();
    for is_marked in [false, true] {
        for (job, named) in jobs() {
            run_and_fail(&job, conn);
            assert!(named.make_due(conn).unwrap().changed);
            match is_marked {
                true => _ = named.mark_done(conn).unwrap(),
                false => _ = assert_runs(&job, conn),
            }
            for caller in [&job, &named] {
                let error = caller.make_due(conn).unwrap_err();
                assert_matches!(error, JobError::AlreadySucceeded { repeat_pending: false, .. });
                assert!(!error.is_transient() && !error.work_ran());
                let message = error.to_string();
                assert!(message.contains("has already succeeded") && message.contains("`allow_repeat`"), "{message}");
                assert_short(&message);
            }
            assert_is_done(&job, conn);
        }
    }
}

#[test]
fn a_repeat_shows_as_pending_until_it_starts_and_can_be_retried_if_it_fails() {
    let database = database_with_ledger();
    let conn = &mut database.connect();
    let is_listed = |conn: &mut _| read_ledger(conn).unwrap().iter().any(|entry| entry.status.repeat_pending);
    for (job, named) in jobs() {
        assert_runs(&job, conn);
        named.allow_repeat(conn).unwrap();
        assert!(database.status(&named).repeat_pending && is_listed(conn));
        assert_matches!(named.make_due(conn), Err(JobError::AlreadySucceeded { repeat_pending: true, .. }));

        run_and_fail(&job, conn);
        assert!(database.status(&named).given_up && !is_listed(conn));
        assert!(named.make_due(conn).unwrap().changed && !is_listed(conn));
        assert_runs(&job, conn);
        assert_is_done(&job, conn);
    }
}

#[test]
fn the_advice_for_a_pending_repeat_cancels_it() {
    let database = database_with_ledger();
    let conn = &mut database.connect();
    for (job, named) in jobs() {
        assert_runs(&job, conn);
        named.allow_repeat(conn).unwrap();
        let message = named.make_due(conn).unwrap_err().to_string();
        assert!(message.contains("to cancel the repeat, call `mark_done`"), "{message}");
        named.mark_done(conn).unwrap();
        assert!(!database.status(&named).repeat_pending);
        assert_is_done(&job, conn);
    }
}

#[test]
fn after_its_period_a_success_is_still_reported_and_its_repeat_is_no_longer_pending() {
    let (database, named) = (database_with_ledger(), job("late"));
    let conn = &mut database.connect();
    let first = set_clock(conn, Duration::ZERO);
    assert_runs(&named.clone().once_per(DAY), conn);
    named.allow_repeat(conn).unwrap();
    set_clock(conn, DAY);
    assert!(!named.status(conn).unwrap().unwrap().repeat_pending);
    assert!(!named.make_due(conn).unwrap().changed);
    // `PeriodOver` would suggest a backfill, which would do the work again.
    assert_matches!(named.for_period(first).make_due(conn), Err(JobError::AlreadySucceeded { .. }));
}

#[test]
fn it_is_refused_during_a_run_and_after_that_run_has_succeeded() {
    let database = database_with_ledger();
    let conn = &mut database.connect();
    for (job, named) in jobs() {
        during_run(&job, &database, || assert_matches!(named.make_due(conn), Err(JobError::RunInProgress { .. })));
        assert_matches!(named.make_due(conn), Err(JobError::AlreadySucceeded { .. }));
        assert_is_done(&job, conn);
    }
}

/// A run on another thread, which has started and waits for the order to succeed.
struct PausedRun(mpsc::Sender<()>, thread::JoinHandle<()>);

impl PausedRun {
    fn start(job: SingletonJob, mut conn: DbConnection) -> Self {
        let ((started, has_started), (order, ordered)) = (mpsc::channel(), mpsc::channel());
        let thread = thread::spawn(move || {
            let work = |_: &mut _| started.send(()).ok().and_then(|()| ordered.recv().ok()).ok_or(NotFound);
            assert_eq!(job.run(&mut conn, work), Ok(RAN));
        });
        has_started.recv().unwrap();
        Self(order, thread)
    }

    fn succeed(self) {
        self.0.send(()).unwrap();
        self.1.join().unwrap();
    }
}

#[test]
fn a_run_that_starts_just_before_the_write_is_not_repeated() {
    let database = database_with_ledger();
    let conn = &mut database.connect();
    for (has_failed, has_ended) in [(false, false), (false, true), (true, false), (true, true)] {
        for (job, named) in jobs() {
            let job = job.max_attempts(2);
            if has_failed {
                run_and_fail(&job, conn);
            }
            let (mut operator, host, (running, paused)) = (database.connect(), database.connect(), mpsc::channel());
            let retry = job.clone();
            operator.set_instrumentation(before_statement(1, WRITE, move || match PausedRun::start(retry, host) {
                run if has_ended => run.succeed(),
                run => running.send(run).unwrap(),
            }));
            let made_due = named.make_due(&mut operator);
            paused.try_iter().for_each(PausedRun::succeed);
            assert_is_done(&job, conn);
            match (has_failed, has_ended) {
                (false, _) => assert!(!made_due.unwrap().changed),
                (true, false) => assert_matches!(made_due, Err(JobError::RunInProgress { .. })),
                (true, true) => assert_matches!(made_due, Err(JobError::AlreadySucceeded { .. })),
            }
        }
    }
}

#[test]
fn a_run_that_ends_between_the_read_and_the_lookup_of_its_lock_is_not_repeated() {
    let database = database_with_ledger();
    for (job, named) in jobs() {
        let (mut operator, run) = (database.connect(), PausedRun::start(job.clone(), database.connect()));
        operator.set_instrumentation(before_statement(1, "IS_USED_LOCK", || run.succeed()));
        assert_matches!(named.make_due(&mut operator), Err(JobError::AlreadySucceeded { .. }));
        assert_is_done(&job, &mut operator);
    }
}

/// `run_transaction` commits a period's success with the work, and copies it to the job's row afterwards.
#[test]
fn a_period_whose_session_dies_just_after_its_commit_is_not_repeated() {
    let (database, job) = (database_with_ledger(), job("dies").once_per(ERA));
    let (mut operator, mut host) = (database.connect(), database.connect());
    let run = PausedRun::start(job.clone(), database.connect());
    operator.set_instrumentation(before_statement(1, "IS_USED_LOCK", move || {
        run.succeed();
        host.batch_execute("UPDATE named_lock_ledger SET ended_at = NULL WHERE job_key = ''").unwrap();
    }));
    assert_matches!(job.make_due(&mut operator), Err(JobError::AlreadySucceeded { .. }));
    assert_is_done(&job, &mut operator);
}

fn database_with_credits() -> Database {
    let database = database_with_ledger();
    database.connect().batch_execute("CREATE TABLE credits (id SERIAL, work VARCHAR(99)) ENGINE = InnoDB").unwrap();
    database
}

fn credit(conn: &mut DbConnection, work: impl std::fmt::Display) -> Result<(), JobError> {
    Ok(conn.batch_execute(&format!("INSERT INTO credits (work) VALUES ('{work}')"))?)
}

#[track_caller]
fn assert_each_is_credited_once(conn: &mut DbConnection, expected: i64) {
    let counts =
        ["*", "DISTINCT work"].map(|what| number(conn, &format!("SELECT COUNT({what}) AS number FROM credits")));
    assert_eq!(counts, [Some(expected); 2]);
}

#[test]
fn a_consumer_that_redrives_each_dead_letter_twice_credits_each_key_once() {
    let (database, consumer) = (database_with_credits(), job("consumer").lock_per_key().max_attempts(1));
    for key in 0..6 {
        let (job, mut conn) = (consumer.clone().once_for(key), database.connect());
        let session = id(&mut conn);
        let failed = job.run_transaction(&mut conn, |conn| {
            credit(conn, key)?;
            if key % 2 == 0 {
                kill(session);
            }
            Err::<(), _>(JobError::from(NotFound))
        });
        assert!(failed.is_err());
        assert_free_soon(job.lock_name_on(&mut conn).unwrap().as_str());
    }
    let conn = &mut database.connect();
    let dead_letters = consumer.given_up_keys(conn).unwrap();
    for key in dead_letters.iter().chain(&dead_letters) {
        let job = consumer.clone().once_for(key);
        assert_matches!(job.make_due(conn), Ok(_) | Err(JobError::AlreadySucceeded { .. }));
        let _ = job.run_transaction(conn, |conn| credit(conn, key)).unwrap();
    }
    assert_each_is_credited_once(conn, 6);
}

#[test]
fn hosts_that_all_repair_and_run_the_same_work_store_it_once() {
    const HOSTS: usize = 3;
    let (database, all_ready) = (database_with_credits(), Barrier::new(HOSTS));
    let jobs = Vec::from_iter((0..2).flat_map(|_| jobs()));
    // A host collects its errors, because a panic would leave the others waiting at the barrier.
    let host = |mut conn: DbConnection| {
        let mut errors = Vec::new();
        for (job, named) in &jobs {
            all_ready.wait();
            for _ in 0..4 {
                errors.extend(named.make_due(&mut conn).err());
                let work = |conn: &mut _| {
                    credit(conn, job.name())?;
                    fastrand::bool().ok_or(JobError::from(NotFound))
                };
                let _ = job.run_transaction(&mut conn, work);
            }
        }
        errors
    };
    thread::scope(|scope| {
        let hosts = [(); HOSTS].map(|()| database.connect()).map(|conn| scope.spawn(|| host(conn)));
        for error in hosts.into_iter().flat_map(|host| host.join().unwrap()) {
            assert!(error.is_transient() || matches!(error, JobError::AlreadySucceeded { .. }), "{error}");
        }
    });
    let conn = &mut database.connect();
    for (job, named) in &jobs {
        assert_matches!(named.make_due(conn), Ok(_) | Err(JobError::AlreadySucceeded { .. }));
        let _ = job.run_transaction(conn, |conn| credit(conn, job.name())).unwrap();
    }
    assert_each_is_credited_once(conn, jobs.len() as i64);
}

#[test]
fn a_job_with_only_keys_is_refused_without_a_key() {
    let (database, job) = (database_with_ledger(), job("keys"));
    let conn = &mut database.connect();
    run_and_fail(&job.clone().once_for(7).max_attempts(1), conn);
    // Without its flags, the job's row is as a waiver leaves it, or as an early release wrote it.
    for sql in ["DO 0", "UPDATE named_lock_ledger SET waived_run = NULL WHERE job_key = ''"] {
        conn.batch_execute(sql).unwrap();
        assert_matches!(job.make_due(conn), Err(JobError::NoKey { .. }));
        assert_matches!(job.allow_repeat(conn), Err(JobError::NoKey { .. }));
    }
    assert_eq!(job.given_up_keys(conn).unwrap(), ["7"]);
}

#[test]
fn a_job_with_only_keys_has_no_period_that_a_repair_could_name() {
    let (database, job) = (database_with_ledger(), job("keys"));
    let conn = &mut database.connect();
    let today = set_clock(conn, Duration::ZERO);
    run_and_fail(&job.clone().once_for(7), conn);
    assert_matches!(job.for_period(today).make_due(conn), Err(JobError::NoSchedule { .. }));
}

#[test]
fn a_job_with_an_interval_is_refused_without_a_key_if_its_last_run_had_one() {
    let (database, named) = (database_with_ledger(), job("limited").max_attempts(1));
    let (conn, hourly) = (&mut database.connect(), named.clone().at_most_every(HOUR));
    set_clock(conn, HOUR);
    run_and_fail(&named.clone().once_for("failed"), conn);
    assert_matches!(hourly.make_due(conn), Err(JobError::NoKey { .. }));
    set_clock(conn, 2 * HOUR);
    assert_runs(&named.once_for("first"), conn);
    assert_matches!(hourly.make_due(conn), Err(JobError::NoKey { .. }));

    // `allow_repeat` still ends the interval early, which changes no key.
    hourly.allow_repeat(conn).unwrap();
    assert_runs(&hourly, conn);
    assert_eq!(hourly.given_up_keys(conn).unwrap(), ["failed"]);
}

#[test]
fn work_without_a_key_becomes_due_by_itself_after_a_keys_run_as_the_refusal_says() {
    let (database, named) = (database_with_ledger(), job("mixed").max_attempts(1));
    let (conn, hourly) = (&mut database.connect(), named.clone().at_most_every(HOUR));
    set_clock(conn, HOUR);
    run_and_fail(&hourly, conn);
    set_clock(conn, 2 * HOUR);
    run_and_fail(&named.once_for("failed"), conn);
    let message = hourly.make_due(conn).unwrap_err().to_string();
    assert!(message.contains("work without a key becomes due") && !message.contains("once_per"), "{message}");
    assert_short(&message);
    set_clock(conn, 3 * HOUR);
    assert_runs(&hourly, conn);
}

#[test]
fn a_host_with_an_interval_does_not_repeat_a_period_whose_success_is_missing_from_the_jobs_row() {
    let (database, job) = (database_with_ledger(), job("switching"));
    let (conn, daily) = (&mut database.connect(), job.clone().once_per(DAY));
    set_clock(conn, HOUR);
    assert_runs(&daily, conn);
    conn.batch_execute("UPDATE named_lock_ledger SET ended_at = NULL WHERE job_key = ''").unwrap();
    assert_matches!(job.at_most_every(DAY).make_due(conn), Err(JobError::AlreadySucceeded { period: Some(_), .. }));
    assert_is_done(&daily, conn);
}

#[test]
fn after_the_clock_was_set_back_a_later_periods_failure_does_not_make_a_finished_period_due() {
    let (database, job) = (database_with_ledger(), job("set_back").once_per(DAY));
    let conn = &mut database.connect();
    set_clock(conn, HOUR);
    assert_runs(&job, conn);
    set_clock(conn, DAY);
    run_and_fail(&job, conn);
    set_clock(conn, DAY - HOUR);
    assert_matches!(job.make_due(conn), Err(JobError::PeriodOver { .. }));
    assert_eq!(run(&job, conn).unwrap(), not_before(time(DAY)));
}

// Only the feature `cli` makes mysql_async a direct dependency.
#[cfg(feature = "cli")]
#[tokio::test]
async fn a_second_call_finds_the_work_already_due_on_a_connection_that_counts_only_changed_rows() {
    use mysql_async::{Conn, Opts, OptsBuilder};
    use testkit::{backend::AsyncDbConnection, nonblocking::polling::async_driver_url};

    let database = database_with_ledger();
    let options = Opts::from_url(&async_driver_url(&database.tcp_url()).replacen("mariadb:", "mysql:", 1)).unwrap();
    let driver = Conn::new(OptsBuilder::from_opts(options).stmt_cache_size(0).client_found_rows(false)).await.unwrap();
    let mut conn = AsyncDbConnection::try_from(driver).await.unwrap();
    for (job, named) in jobs() {
        let named = diesel_named_lock::nonblocking::job::SingletonJob::from(named);
        run_and_fail(&job, &mut database.connect());
        for changes in [true, false] {
            assert_eq!(named.make_due(&mut conn).await.unwrap().changed, changes);
        }
        assert_runs(&job, &mut database.connect());
        assert_matches!(named.make_due(&mut conn).await, Err(JobError::AlreadySucceeded { .. }));
        for changes in [true, false] {
            assert_eq!(named.allow_repeat(&mut conn).await.unwrap().changed, changes);
        }
        assert_runs(&job, &mut database.connect());
    }
}
