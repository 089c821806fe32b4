//! Tests jobs on async connections.
//!
//! All tests use a multi-threaded runtime. With a single thread, a dropped connection would still be open at the end of
//! the test, and `DROP DATABASE` would wait for its transaction.

use std::{
    assert_matches, fmt,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use diesel::{connection::SimpleConnection as _, result::Error, sql_query, sql_types::Text};
use diesel_async::{RunQueryDsl, SimpleAsyncConnection};
use diesel_named_lock::{
    NamedLockError, job,
    nonblocking::{
        NamedLockConnection,
        job::{JobError, JobOutcome, JobState, JobStatus, LedgerError, SingletonJob, read_ledger, server_time},
    },
};
use testkit::{
    backend::{AsyncDbConnection, Db},
    common::{
        AMPLE_TIME, NEVER, assert_free, assert_free_soon, hold_elsewhere, is_alive, kill, unique_name, wait_until,
    },
    interrupting::InterruptingProxy,
    nonblocking::{
        begin, drop_when, id, number,
        polling::{connect_for_polling, connect_to, is_marked_broken, poll_at_most},
    },
};

use crate::database::{
    DAY, Database, Expected, HOUR, MINUTE, NEVER_AGAIN, RAN, SHORT_WAIT_TIMEOUT, clock_at, database,
    database_with_ledger, not_before, outlast_wait_timeout, time,
};

fn hourly(what: &str) -> SingletonJob {
    SingletonJob::new(unique_name(what)).expect("a valid name").at_most_every(HOUR)
}

async fn run<C: NamedLockConnection<Db>>(job: &SingletonJob, conn: &mut C) -> Result<JobOutcome<()>, JobError> {
    job.run(conn, async |_| Ok(())).await
}

/// Reads the job's status on a new blocking connection.
fn last_run(database: &Database, job: &SingletonJob) -> JobStatus {
    job::SingletonJob::from(job.clone()).status(&mut database.connect()).expect("the ledger").expect("a run")
}

fn recorded_error(database: &Database, job: &SingletonJob) -> String {
    match last_run(database, job).state {
        JobState::Failed { error, .. } => error,
        state => panic!("{state:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_a_task_has_run_is_not_due_for_blocking_or_async_callers() {
    let (database, job) = (database_with_ledger(), hourly("once"));
    let mut conn = connect_to(&database.tcp_url()).await;
    assert_eq!(job.status(&mut conn).await.unwrap(), None);
    let own = id(&mut conn).await;
    let spawned = tokio::spawn({
        let job = job.clone();
        async move {
            let inside = job.run(&mut conn, async |conn| job.status(conn).await).await.unwrap();
            (inside, conn)
        }
    });
    let (inside, mut conn) = spawned.await.unwrap();
    let JobOutcome::Ran(Some(inside)) = inside else { panic!("{inside:?}") };
    assert_eq!((inside.state, inside.runs, inside.connection_id.get()), (JobState::Running, 1, own));
    let blocking = job::SingletonJob::from(job.clone()).run(&mut database.connect(), |_| Ok::<_, JobError>(()));
    let blocking = blocking.unwrap();
    let JobOutcome::NotDue { next: Some(next), .. } = blocking else { panic!("{blocking:?}") };
    assert_eq!(run(&job, &mut conn).await.unwrap(), blocking);
    assert_matches!(last_run(&database, &job).state, JobState::Succeeded { .. });
    assert_eq!(next, last_run(&database, &job).started + HOUR);
    assert_free(job.name().as_str());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_fails_while_another_session_holds_its_lock_for_other_work() {
    let (database, job) = (database_with_ledger(), hourly("busy"));
    let elsewhere = hold_elsewhere(job.name().as_str());
    match run(&job, &mut connect_to(&database.tcp_url()).await).await.unwrap_err() {
        JobError::OtherWorkRunning { holder: Some(holder), .. } => assert_eq!(holder.connection_id.get(), elsewhere.id),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_is_retried_after_a_failure_but_not_after_a_success() {
    let (database, job) = (database_with_ledger(), SingletonJob::new(unique_name("key")).unwrap().once_for(7));
    let mut conn = connect_to(&database.tcp_url()).await;
    let failed = job.run(&mut conn, async |_| Err::<(), _>(Error::NotFound)).await;
    assert_eq!(failed, Err(Error::NotFound));
    assert_eq!(recorded_error(&database, &job), Error::NotFound.to_string());
    assert_eq!(run(&job, &mut conn).await.unwrap(), RAN);
    assert_eq!(run(&job, &mut conn).await.unwrap(), NEVER_AGAIN);
}

#[derive(Debug, PartialEq)]
struct NoPaper;

impl fmt::Display for NoPaper {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("no paper")
    }
}

impl From<JobError> for NoPaper {
    fn from(error: JobError) -> Self {
        panic!("{error}")
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_closures_error_is_returned_unchanged_and_its_uncommitted_writes_are_rolled_back() {
    let (database, job) = (database_with_ledger(), hourly("error"));
    let mut conn = connect_to(&database.tcp_url()).await;
    conn.batch_execute("CREATE TABLE written (id INT)").await.unwrap();
    conn.batch_execute("SET autocommit = 0").await.unwrap();
    let work = async |conn: &mut AsyncDbConnection, outcome| {
        for statement in ["BEGIN", "INSERT INTO written VALUES (1)"] {
            conn.batch_execute(statement).await.unwrap();
        }
        outcome
    };
    let failed = job.run(&mut conn, async |conn| work(conn, Err::<(), _>(NoPaper)).await).await;
    assert_eq!((failed, recorded_error(&database, &job).as_str()), (Err(NoPaper), "no paper"));
    let mut other = connect_to(&database.tcp_url()).await;
    assert_eq!(number(&mut other, "SELECT COUNT(*) AS number FROM written").await, 0);
    let ran = job.run(&mut conn, async |conn| work(conn, Ok::<_, NoPaper>(())).await).await;
    assert_eq!(ran, Ok(RAN));
    assert_eq!(number(&mut other, "SELECT COUNT(*) AS number FROM written").await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_panic_is_recorded_as_a_failure_and_propagates() {
    let (database, job) = (database_with_ledger(), hourly("panic"));
    let task = tokio::spawn({
        let (url, job) = (database.tcp_url(), job.clone());
        async move {
            let mut conn = connect_to(&url).await;
            let run = job.run(&mut conn, async |conn| -> Result<(), JobError> {
                begin(conn).await?;
                std::panic::resume_unwind(Box::new(String::from("out of paper")))
            });
            run.await
        }
    });
    let panic = task.await.unwrap_err().into_panic();
    assert_eq!(panic.downcast_ref::<String>().map(String::as_str), Some("out of paper"));
    assert_eq!(recorded_error(&database, &job), "panicked: out of paper");
    assert_free(job.name().as_str());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_left_open_is_rolled_back_and_recorded() {
    let (database, job) = (database_with_ledger(), hourly("open"));
    let mut conn = connect_to(&database.tcp_url()).await;
    let outcome = job.run(&mut conn, async |conn| Ok::<_, JobError>(begin(conn).await?)).await;
    assert_matches!(outcome, Err(JobError::Lock(NamedLockError::TransactionLeftOpen { .. })));
    assert!(recorded_error(&database, &job).contains("left a transaction open"));
    assert_matches!(run(&job, &mut conn).await, Err(JobError::GivenUp { committed_early: true, .. }));
    job.make_due(&mut conn).await.unwrap();
    assert_eq!(run(&job, &mut conn).await.unwrap(), RAN);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_whose_session_is_killed_is_lost_and_shows_as_abandoned() {
    let (database, job) = (database_with_ledger(), hourly("killed"));
    let mut conn = connect_to(&database.tcp_url()).await;
    let outcome = job.run(&mut conn, async |conn| {
        let own = id(conn).await;
        kill(own);
        wait_until("the killed session to be gone", || !is_alive(own));
        Ok::<_, JobError>(())
    });
    let outcome = outcome.await;
    assert_matches!(outcome, Err(JobError::Lock(NamedLockError::Lost { .. })));
    assert_eq!(last_run(&database, &job).state, JobState::Abandoned);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_the_ledger_only_a_job_that_needs_no_ledger_runs() {
    let (database, job) = (database(), hourly("no_ledger"));
    let mut conn = connect_to(&database.tcp_url()).await;
    let refused = run(&job, &mut conn).await;
    assert_matches!(refused, Err(JobError::NoLedger { .. }));
    let too_long = run(&job.clone().at_most_every(Duration::MAX), &mut conn).await;
    assert_matches!(too_long, Err(JobError::InvalidInterval { .. }));
    let plain = SingletonJob::new(job.name()).unwrap();
    assert_eq!(run(&plain, &mut conn).await.unwrap(), RAN);
    let lost = plain.run(&mut conn, async |conn| {
        kill(id(conn).await);
        Ok::<_, JobError>(())
    });
    let lost = lost.await;
    assert_matches!(lost, Err(JobError::Lock(NamedLockError::Lost { .. })));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_is_recorded_although_ledger_statements_are_interrupted_repeatedly() {
    let database = database_with_ledger();
    let proxy = InterruptingProxy::to(&database.tcp_url());
    let mut conn = connect_to(proxy.url()).await;
    for (statement, times) in
        ["FROM named_lock_ledger", "INSERT INTO named_lock_ledger", "UPDATE named_lock_ledger", "COMMIT"]
            .into_iter()
            .flat_map(|statement| [1, 9].map(|times| (statement, times)))
    {
        let job = hourly("interrupted");
        proxy.interrupt(times, statement);
        assert_eq!(run(&job, &mut conn).await.unwrap(), RAN, "{statement} interrupted {times} times");
        assert_eq!(proxy.interrupted(), times, "{statement}");
        let last = last_run(&database, &job);
        assert_matches!(last.state, JobState::Succeeded { .. }, "{statement} interrupted {times} times: {last:?}");
        assert_eq!(
            (last.runs, last.connection_id.get()),
            (1, id(&mut conn).await),
            "{statement} interrupted {times} times"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_for_a_key_runs_once_in_sessions_without_autocommit() {
    let (database, job) = (database_with_ledger(), SingletonJob::new(unique_name("uncommitted")).unwrap().once_for(7));
    for expected in [Expected::Ran, NEVER_AGAIN, NEVER_AGAIN] {
        let mut conn = connect_to(&database.tcp_url()).await;
        conn.batch_execute("SET autocommit = 0").await.unwrap();
        assert_eq!(run(&job, &mut conn).await.unwrap(), expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn uncommitted_writes_are_committed_if_the_closure_succeeds_and_rolled_back_if_it_fails() {
    let database = database_with_ledger();
    database.connect().batch_execute("CREATE TABLE written (id INT)").unwrap();
    for (fails, before, rows) in
        [(false, "BEGIN", 1), (false, "SET autocommit = 0", 2), (true, "BEGIN", 2), (true, "SET autocommit = 0", 2)]
    {
        let (mut conn, job) = (connect_to(&database.tcp_url()).await, hourly("left"));
        conn.batch_execute("SET autocommit = 0").await.unwrap();
        let outcome = job.run(&mut conn, async |conn| {
            conn.batch_execute(before).await?;
            conn.batch_execute("INSERT INTO written VALUES (1)").await?;
            if fails { Err(JobError::from(diesel::result::Error::NotFound)) } else { Ok(()) }
        });
        assert_eq!(outcome.await.is_err(), fails, "{before}");
        let state = last_run(&database, &job).state;
        assert_eq!(matches!(state, JobState::Succeeded { .. }), !fails, "{before}: {state:?}");
        assert_eq!(matches!(state, JobState::Failed { .. }), fails, "{before}: {state:?}");
        let mut observer = connect_to(&database.tcp_url()).await;
        assert_eq!(number(&mut observer, "SELECT COUNT(*) AS number FROM written").await, rows, "{before}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_that_is_dropped_during_its_closure_is_abandoned_and_frees_its_lock() {
    let (database, job) = (database_with_ledger(), hourly("dropped"));
    let mut conn = connect_to(&database.tcp_url()).await;
    let has_started = AtomicBool::new(false);
    let begun = || has_started.load(Ordering::Relaxed) && job_state(&database, &job) == Some(JobState::Running);
    let work = async |_: &mut AsyncDbConnection| {
        has_started.store(true, Ordering::Relaxed);
        tokio::time::sleep(NEVER).await;
        Ok::<_, JobError>(())
    };
    drop_when(job.run(&mut conn, work), "the work to begin", begun).await;
    assert_free_soon(job.name().as_str());
    assert_eq!(last_run(&database, &job).state, JobState::Abandoned);
    let refused = run(&job, &mut conn).await;
    assert_matches!(refused, Err(JobError::Lock(NamedLockError::Broken { .. })));
    let mut other = connect_to(&database.tcp_url()).await;
    let later = run(&job.clone().retry_abandoned_after(HOUR), &mut other).await.unwrap();
    assert_matches!(later, JobOutcome::NotDue { next: Some(_), .. });
    assert_eq!(run(&job, &mut other).await.unwrap(), RAN);
}

fn job_state(database: &Database, job: &SingletonJob) -> Option<JobState> {
    let last = job::SingletonJob::from(job.clone()).status(&mut database.connect()).expect("the ledger");
    last.map(|last| last.state)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_that_is_dropped_at_any_await_is_unrecorded_abandoned_or_successful() {
    let (database, mut seen) = (database_with_ledger(), [0; 3]);
    for polls in 1.. {
        let (job, mut conn) = (hourly("at_any"), connect_for_polling(&database.tcp_url()).await);
        let (own, mut has_worked) = (id(&mut conn).await, false);
        let outcome = poll_at_most(polls, {
            let has_worked = &mut has_worked;
            job.run(&mut conn, async move |_| {
                *has_worked = true;
                Ok::<_, JobError>(())
            })
        });
        if let Some(outcome) = outcome.await {
            assert_eq!(outcome.unwrap(), RAN);
            break;
        }
        let refused = run(&job, &mut conn).await;
        assert_matches!(refused, Err(JobError::Lock(NamedLockError::Broken { .. })));
        drop(conn);
        // The server may still execute a statement that was already sent, so wait until the session has ended.
        wait_until("the session to be gone", || !is_alive(own));
        let state = job_state(&database, &job);
        match &state {
            None => assert!(!has_worked, "after {polls} polls"),
            Some(JobState::Abandoned) => {}
            Some(JobState::Succeeded { .. }) => assert!(has_worked, "after {polls} polls"),
            Some(other) => panic!("after {polls} polls: {other:?}"),
        }
        let again = run(&job, &mut connect_to(&database.tcp_url()).await).await.unwrap();
        assert_eq!(again == RAN, !matches!(state, Some(JobState::Succeeded { .. })), "after {polls} polls: {again:?}");
        seen[state.map_or(0, |state| if state == JobState::Abandoned { 1 } else { 2 })] += 1;
    }
    assert!(seen.iter().all(|times| *times > 0), "no run, abandoned, succeeded: {seen:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_whose_closure_cancels_a_query_is_lost_and_shows_as_abandoned() {
    let (database, job) = (database_with_ledger(), hourly("out_of_step"));
    let mut conn = connect_for_polling(&database.tcp_url()).await;
    let outcome = job.run(&mut conn, async |conn| {
        assert_eq!(poll_at_most(1, number(conn, "SELECT 7 AS number")).await, None);
        Ok::<_, JobError>(())
    });
    let outcome = outcome.await;
    assert_matches!(outcome, Err(JobError::Lock(NamedLockError::Lost { .. })));
    assert_free_soon(job.name().as_str());
    assert_eq!(last_run(&database, &job).state, JobState::Abandoned);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropping_a_status_query_marks_the_connection_as_broken() {
    let (database, job) = (database_with_ledger(), hourly("asked"));
    let mut conn = connect_for_polling(&database.tcp_url()).await;
    assert!(poll_at_most(1, job.status(&mut conn)).await.is_none());
    assert!(is_marked_broken(&mut conn));
}

#[derive(diesel::QueryableByName)]
struct Counter {
    #[diesel(sql_type = Text, column_name = Value)]
    value: String,
}

/// Returns how many statements this session has executed or prepared, according to the server's counters.
pub async fn round_trips(conn: &mut AsyncDbConnection) -> u64 {
    let query = sql_query("SHOW SESSION STATUS WHERE Variable_name IN ('Questions', 'Com_stmt_prepare')");
    let rows: Vec<Counter> = query.load(conn).await.unwrap();
    rows.iter().map(|row| row.value.parse::<u64>().unwrap()).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_takes_fifteen_round_trips_and_one_that_is_not_due_four() {
    let database = database_with_ledger();
    let mut conn = connect_to(&database.tcp_url()).await;
    let job = SingletonJob::new(unique_name("cost")).expect("a valid name");
    for (key, outcome, round_trips_of_run) in
        [(1, Expected::Ran, None), (2, Expected::Ran, Some(15)), (2, NEVER_AGAIN, Some(4))]
    {
        let (first, second) = (round_trips(&mut conn).await, round_trips(&mut conn).await);
        assert_eq!(run(&job.clone().once_for(key), &mut conn).await.unwrap(), outcome);
        let measured = round_trips(&mut conn).await - second - (second - first);
        assert_eq!(measured, round_trips_of_run.unwrap_or(measured), "{outcome:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn async_read_ledger_returns_the_same_as_the_blocking_one() {
    let (database, job) = (database_with_ledger(), SingletonJob::new(unique_name("whole")).unwrap().once_for("today"));
    let mut conn = connect_to(&database.tcp_url()).await;
    assert_eq!(run(&job, &mut conn).await.unwrap(), RAN);
    let entries = read_ledger(&mut conn).await.unwrap();
    assert_eq!(entries.len(), 2);
    assert_eq!(entries, job::read_ledger(&mut database.connect()).unwrap());

    let without = self::database();
    let error = read_ledger(&mut connect_to(&without.tcp_url()).await).await.unwrap_err();
    assert_matches!(error, LedgerError::NoTable { .. });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_period_is_retried_with_backoff_and_can_be_made_due() {
    let database = database_with_ledger();
    let mut conn = connect_to(&database.tcp_url()).await;
    let job = SingletonJob::new(unique_name("daily")).unwrap().once_per(DAY).offset(HOUR);
    let job = job.retry_backoff(MINUTE, HOUR).max_attempts(2);
    for (attempt, now, next) in [(1, HOUR, HOUR + MINUTE), (2, HOUR + MINUTE, HOUR + DAY)] {
        conn.batch_execute(&clock_at(now)).await.unwrap();
        assert_eq!(server_time(&mut conn).await, Ok(time(now)));
        let failed = job.run_with(&mut conn, async |_, run| {
            assert_eq!((run.period, run.attempt), (Some(time(HOUR)..time(HOUR + DAY)), attempt));
            Err::<(), _>(Error::NotFound)
        });
        assert_eq!(failed.await, Err(Error::NotFound));
        assert_eq!(run(&job, &mut conn).await.unwrap(), not_before(time(next)));
        assert_eq!(job.status(&mut conn).await.unwrap().unwrap().failures, attempt);
    }
    job.make_due(&mut conn).await.unwrap();
    assert_eq!(run(&job, &mut conn).await.unwrap(), RAN);
    assert_eq!(job.status(&mut conn).await.unwrap().unwrap().last_success, Some(time(HOUR + MINUTE)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_run_in_parallel_only_with_key_locks_and_can_be_removed() {
    let (database, job) = (database_with_ledger(), SingletonJob::new(unique_name("keys")).unwrap());
    let (mut conn, mut other) = (connect_to(&database.tcp_url()).await, connect_to(&database.tcp_url()).await);
    let key = |key: u32| job.clone().once_for(key);
    let first = key(1).lock_per_key().run(&mut conn, async |_| {
        assert_matches!(run(&key(1), &mut other).await, Ok(JobOutcome::Busy(Some(_))));
        run(&key(2).lock_per_key(), &mut other).await
    });
    assert_eq!(first.await.unwrap(), JobOutcome::Ran(RAN));
    let blocked = key(3).run(&mut conn, async |_| run(&key(4).wait_for_lock(Duration::ZERO), &mut other).await).await;
    assert_matches!(blocked, Err(JobError::OtherKeyRunning { .. }));
    assert_eq!(job.remove_keys_older_than(&mut conn, Duration::ZERO).await.unwrap(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_fails_on_an_outdated_ledger_and_runs_after_the_upgrade() {
    let (database, job) = (testkit::formats::database_of("915f84b"), hourly("outdated"));
    let mut conn = connect_to(&database.tcp_url()).await;
    assert_matches!(run(&job, &mut conn).await, Err(JobError::OutdatedLedger { .. }));
    conn.batch_execute(crate::database::UPGRADE).await.unwrap();
    let timeout =
        async |conn: &mut _| Ok::<_, Error>(number(conn, "SELECT CAST(@@wait_timeout AS SIGNED) AS number").await);
    assert_eq!(job.clone().idle_limit(HOUR).run(&mut conn, timeout).await, Ok(JobOutcome::Ran(3600)));
    assert_matches!(run(&job, &mut conn).await, Ok(JobOutcome::NotDue { .. }));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_that_is_kept_alive_outlasts_wait_timeout_and_detects_a_killed_session() {
    let (database, job) = (database_with_ledger(), hourly("alive"));
    let mut conn = connect_to(&database.tcp_url()).await;
    let session = id(&mut conn).await;
    conn.batch_execute(SHORT_WAIT_TIMEOUT).await.unwrap();
    let task = tokio::spawn(async move {
        job.run_kept_alive(&mut conn, async |watch, _| {
            tokio::task::spawn_blocking(outlast_wait_timeout).await.unwrap();
            assert!(is_alive(session) && !watch.is_lost());
            kill(session);
            tokio::time::timeout(AMPLE_TIME, watch.lost()).await.expect("the loss is noticed");
            Ok(())
        })
        .await
    });
    let outcome = task.await.unwrap();
    assert_matches!(outcome, Err(JobError::Lock(NamedLockError::Lost { .. })));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn run_within_can_be_spawned_and_frees_its_lock_if_it_is_dropped() {
    struct Shop(AsyncDbConnection);

    async fn session(shop: &mut Shop) -> Result<u64, Error> {
        Ok(id(&mut shop.0).await)
    }

    let (database, job) = (database_with_ledger(), hourly("within"));
    let mut shop = Shop(connect_to(&database.tcp_url()).await);
    let open = job.run_within(&mut shop, |shop| &mut shop.0, async |shop| Ok(begin(&mut shop.0).await?)).await;
    assert_matches!(open, Err(JobError::Lock(NamedLockError::TransactionLeftOpen { .. })));
    job.make_due(&mut shop.0).await.unwrap();
    let has_started = AtomicBool::new(false);
    let work = async |_: &mut Shop| {
        has_started.store(true, Ordering::Relaxed);
        std::future::pending::<Result<(), Error>>().await
    };
    let begun = || has_started.load(Ordering::Relaxed) && last_run(&database, &job).state == JobState::Running;
    drop_when(job.run_within(&mut shop, |shop| &mut shop.0, work), "the work to begin", begun).await;
    assert_free_soon(job.name().as_str());

    let (mut shop, spawned) = (Shop(connect_to(&database.tcp_url()).await), job.clone());
    let outcome = tokio::spawn(async move { spawned.run_within(&mut shop, |shop| &mut shop.0, session).await }).await;
    assert_eq!(outcome.unwrap(), Ok(JobOutcome::Ran(last_run(&database, &job).connection_id.get())));
}

/// `docs/jobs.md` recommends this combination of `spawn_blocking` and `block_on`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_async_function_runs_as_a_job_on_a_blocking_connection() {
    let (database, job) = (database_with_ledger(), job::SingletonJob::from(hourly("bridged")));
    let work = async { Ok::<_, Error>(number(&mut testkit::nonblocking::connect().await, "SELECT 7 AS number").await) };
    let outcome = tokio::task::spawn_blocking(move || {
        job.run_kept_alive(&mut database.connect(), |_, _| tokio::runtime::Handle::current().block_on(work))
    });
    assert_eq!(outcome.await.unwrap(), Ok(JobOutcome::Ran(7)));
}

/// Some pools ignore that a connection is marked as broken. Such a pool can only detect the problem with its ping at
/// checkout.
#[cfg(feature = "bb8")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropping_a_run_before_it_acquires_the_lock_makes_the_pools_ping_fail() {
    use diesel_async::pooled_connection::{PoolableConnection, RecyclingMethod::Verified};

    let (database, job) = (database_with_ledger(), hourly("ignored"));
    crate::database::assert_runs(&job.clone().into(), &mut database.connect());
    for polls in 1.. {
        let mut conn = connect_for_polling(&database.tcp_url()).await;
        conn.ping(&Verified).await.unwrap();
        if poll_at_most(polls, run(&job, &mut conn)).await.is_some() {
            break;
        }
        assert!(conn.ping(&Verified).await.is_err(), "after {polls} polls");
    }
}

#[test]
fn the_limits_are_those_of_the_blocking_job() {
    assert_eq!(SingletonJob::MAX_KEY_BYTES, job::SingletonJob::MAX_KEY_BYTES);
    assert_eq!(SingletonJob::MAX_INTERVAL, job::SingletonJob::MAX_INTERVAL);
}
