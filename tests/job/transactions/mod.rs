//! Tests `run_transaction`, which commits a job's work together with the record of its success.

mod clusters;
mod early_commits;
mod host;
#[cfg(feature = "async")]
mod nonblocking;
mod other_engines;
mod others;
mod reset_counters;

use std::{
    assert_matches,
    panic::{AssertUnwindSafe, catch_unwind},
    time::Duration,
};

use diesel::{connection::SimpleConnection, prelude::*, result::Error, sql_query};
use diesel_named_lock::{
    NamedLockError, NamedLockExt,
    job::{JobError, JobOutcome, JobState, SingletonJob},
};
use testkit::{
    backend::DbConnection,
    common::*,
    conflicts::{self, Conflict},
    deadlock::Deadlock,
    hooks::before_statement,
    interrupting::InterruptingProxy,
    round_trips::warm_up,
    statement_failures::statement_failures,
};

use crate::{cost::count_round_trips, cutting::CuttingProxy, database::*};

fn database_with_invoices() -> Database {
    let database = database_with_ledger();
    database.connect().batch_execute("CREATE TABLE invoices (job VARCHAR(64)) ENGINE = InnoDB").unwrap();
    database
}

fn insert(job: &SingletonJob) -> String {
    format!("INSERT INTO invoices (job) VALUES ('{}')", job.name())
}

fn write_invoice(job: &SingletonJob, conn: &mut DbConnection) -> Result<(), JobError> {
    Ok(sql_query(insert(job)).execute(conn).map(drop)?)
}

fn write_two_invoices(job: &SingletonJob, conn: &mut DbConnection) -> Result<JobOutcome<()>, JobError> {
    job.run_transaction(conn, |conn| write_invoice(job, conn).and_then(|()| write_invoice(job, conn)))
}

fn invoices(job: &SingletonJob, conn: &mut DbConnection) -> i64 {
    number(conn, &format!("SELECT COUNT(*) AS number FROM invoices WHERE job = '{}'", job.name())).unwrap()
}

/// Asserts that the job has stored either both invoices and its success, or nothing, and that it has stored both after
/// another call. Returns whether the job had succeeded before that call.
#[track_caller]
fn assert_retry_is_safe(job: &SingletonJob, observer: &mut DbConnection) -> bool {
    let state = job.status(observer).unwrap().map(|status| status.state);
    let has_succeeded = matches!(state, Some(JobState::Succeeded { .. }));
    assert_eq!(invoices(job, observer), if has_succeeded { 2 } else { 0 }, "{state:?}");
    assert_eq!(write_two_invoices(job, observer).unwrap() == RAN, !has_succeeded);
    assert_eq!(invoices(job, observer), 2);
    has_succeeded
}

fn wait_until_gone(session: u64, observer: &mut DbConnection) {
    let query = format!("SELECT COUNT(*) AS number FROM {} WHERE ID = {session}", process_list());
    wait_until("the session to be gone", || number(observer, &query) == Some(0));
}

fn autocommit(conn: &mut DbConnection) -> i64 {
    number(conn, "SELECT @@autocommit + 0 AS number").unwrap()
}

#[test]
fn the_work_is_stored_once_wherever_the_connection_is_cut() {
    let database = database_with_invoices();
    let mut observer = database.connect();
    let mut unconfirmed_commits = [0, 0];
    for packets in 0.. {
        let (job, proxy) = (job("cut").once_per(SingletonJob::MAX_INTERVAL), CuttingProxy::to(&database.tcp_url()));
        let mut conn = DbConnection::establish(&proxy.url).unwrap();
        let session = id(&mut conn);
        proxy.cut_after(packets);
        let result = write_two_invoices(&job, &mut conn);
        let has_cut = proxy.has_cut();
        drop(conn);
        wait_until_gone(session, &mut observer);
        let is_stored = assert_retry_is_safe(&job, &mut observer);
        assert!(is_stored || result.is_err(), "after {packets} packets: {result:?}");
        unconfirmed_commits[usize::from(is_stored)] += u32::from(matches!(result, Err(JobError::CommitFailed { .. })));
        if !has_cut {
            break;
        }
    }
    assert!(!unconfirmed_commits.contains(&0), "a lost request, and a lost response: {unconfirmed_commits:?}");
}

#[test]
fn the_result_matches_the_tables_whichever_statement_fails() {
    let database = database_with_invoices();
    let mut observer = database.connect();
    for failure in statement_failures(&database.tcp_url()) {
        let (job, mut conn) = (job("each").once_for("key"), failure.connect());
        let result = write_two_invoices(&job, &mut conn);
        failure.finish(&mut conn);
        assert_free_soon(job.name().as_str());
        // Commit, as the connection's next user would, to reveal any writes that the job left uncommitted.
        let _ = conn.batch_execute("COMMIT");
        assert_eq!(assert_retry_is_safe(&job, &mut observer), result.is_ok(), "{result:?}");
    }
}

#[test]
fn a_commit_that_took_effect_despite_its_error_is_a_success() {
    let (database, job) = (database_with_invoices(), job("commit").once_for(1));
    let proxy = InterruptingProxy::to(&database.tcp_url());
    let outcome = job.run_transaction(&mut DbConnection::establish(proxy.url()).unwrap(), |conn| {
        proxy.interrupt_after("COMMIT");
        write_invoice(&job, conn).and_then(|()| write_invoice(&job, conn))
    });
    assert_eq!((outcome.unwrap(), proxy.interrupted()), (RAN, 1));
    assert!(assert_retry_is_safe(&job, &mut database.connect()));
}

#[test]
fn an_error_or_panic_is_rolled_back_and_recorded_and_autocommit_is_as_before() {
    let database = database_with_invoices();
    let mut observer = database.connect();
    for (setting, panics) in [(1, false), (1, true), (0, false), (0, true)] {
        let (job, mut conn) = (job("fails").once_for(1), database.connect());
        conn.batch_execute(&format!("SET autocommit = {setting}")).unwrap();
        let ended = catch_unwind(AssertUnwindSafe(|| {
            job.run_transaction(&mut conn, |conn| {
                write_invoice(&job, conn)?;
                if panics { panic_on_purpose() } else { Err::<(), _>(JobError::from(Error::NotFound)) }
            })
        }));
        assert_eq!(ended.map(|result| result.is_err()).ok(), (!panics).then_some(true));
        assert_matches!(database.status(&job).state, JobState::Failed { .. });
        assert_eq!((autocommit(&mut conn), invoices(&job, &mut conn)), (setting, 0));
        assert_eq!(write_two_invoices(&job, &mut conn).unwrap(), RAN);
        assert_eq!((autocommit(&mut conn), invoices(&job, &mut observer)), (setting, 2));
    }
}

#[test]
fn a_nested_transaction_commits_only_with_the_job_whether_or_not_that_has_a_ledger() {
    let database = database_with_invoices();
    let (mut conn, mut observer) = (database.connect(), database.connect());
    for job in [job("nested").once_for(1), job("plain")] {
        for succeeds in [false, true] {
            let result = job.run_transaction_with(&mut conn, |conn, run| {
                assert_eq!(run.key.is_some(), job.name().as_str().contains("nested"));
                conn.transaction(|conn| write_invoice(&job, conn))?;
                let fail = |conn: &mut _| write_invoice(&job, conn).and(Err::<(), _>(Error::NotFound.into()));
                conn.transaction(fail).unwrap_err();
                assert_eq!(invoices(&job, &mut observer), 0);
                if succeeds { Ok(()) } else { fail(conn) }
            });
            assert_eq!((result.is_ok(), invoices(&job, &mut observer)), (succeeds, succeeds.into()));
        }
    }
}

#[test]
fn a_transaction_that_the_closure_leaves_open_fails_the_run() {
    let (database, job) = (database_with_invoices(), job("open").once_for(1));
    let mut conn = database.connect();
    let result = job.run_transaction(&mut conn, |conn| write_invoice(&job, conn).and(Ok(begin(conn)?)));
    assert_matches!(result, Err(JobError::Lock(NamedLockError::TransactionLeftOpen { .. })));
    assert!(!assert_retry_is_safe(&job, &mut conn));
}

#[test]
fn nothing_is_stored_if_the_closure_ignores_a_deadlock() {
    let database = database_with_invoices();
    let sends: [fn(&mut DbConnection, String) -> QueryResult<()>; 3] = [
        |conn, sql| sql_query(sql).execute(conn).map(drop),
        |conn, sql| conn.batch_execute(&sql),
        |conn, sql| conn.transaction(|conn| sql_query(sql).execute(conn).map(drop)),
    ];
    for send in sends {
        let (job, deadlock, mut conn) = (job("deadlock").once_for(1), Deadlock::new(), database.connect());
        let result = job.run_transaction(&mut conn, |conn| {
            conn.batch_execute(&in_shared_database(&deadlock.first_write()))?;
            deadlock.start_rival();
            send(conn, in_shared_database(&deadlock.losing_write())).unwrap_err();
            write_invoice(&job, conn)
        });
        assert_matches!(&result, Err(error @ JobError::CommitFailed { .. }) if error.work_ran());
        assert_matches!(database.status(&job).state, JobState::Failed { .. });
        assert!(!deadlock.is_first_write_stored() && !assert_retry_is_safe(&job, &mut conn));
    }
}

#[test]
fn nothing_is_stored_if_the_closure_ignores_an_outdated_snapshot() {
    if !conflicts::has_snapshot_isolation() {
        return;
    }
    let (database, job) = (database_with_invoices(), job("snapshot").once_for(1));
    let (mut conflict, mut conn) = (Conflict::on(server()), database.connect());
    conn.batch_execute(conflicts::SNAPSHOT_ISOLATION).unwrap();
    let result = job.run_transaction(&mut conn, |conn| {
        conn.batch_execute(&conflict.first_write())?;
        conflict.outdate_snapshot();
        conn.batch_execute(&conflict.losing_write()).unwrap_err();
        write_invoice(&job, conn)
    });
    assert_matches!(result, Err(JobError::CommitFailed { .. }));
    assert!(!conflict.is_first_write_stored() && !assert_retry_is_safe(&job, &mut conn));
}

#[test]
fn an_ignored_timeout_fails_the_run_only_if_it_rolls_the_transaction_back() {
    for (server, is_stored) in [(server(), true), (&conflicts::server_that_rolls_back_on_timeout(), false)] {
        let (mut conflict, mut conn) = (Conflict::on(server), testkit::clusters::connect_to(server));
        let database = unique_name("timeout");
        conn.batch_execute(&format!("CREATE DATABASE {database}; USE {database};\n{UP}{UPGRADE}")).unwrap();
        let result = job("timeout").once_for(1).run_transaction(&mut conn, |conn| {
            conn.batch_execute(&format!("{}; {}", conflicts::SHORTEST_LOCK_WAIT, conflict.first_write()))?;
            conflict.lock_second_row();
            Ok::<_, JobError>(conn.batch_execute(&conflict.losing_write()).unwrap_err())
        });
        assert_eq!((result.is_ok(), conflict.is_first_write_stored()), (is_stored, is_stored), "{result:?}");
    }
}

/// Makes an `UPDATE` of [`Deadlock`] work on a connection to another database.
fn in_shared_database(update: &str) -> String {
    let url = url::Url::parse(server().url()).unwrap();
    update.replace("UPDATE ", &format!("UPDATE {}.", &url.path()[1..]))
}

#[test]
fn a_handled_duplicate_key_does_not_fail_the_run() {
    let (database, job) = (database_with_invoices(), job("duplicate").once_for(1));
    let mut conn = database.connect();
    conn.batch_execute("ALTER TABLE invoices ADD UNIQUE (job)").unwrap();
    let outcome = job.run_transaction(&mut conn, |conn| {
        write_invoice(&job, conn)?;
        write_invoice(&job, conn).unwrap_err();
        conn.transaction(|conn| write_invoice(&job, conn)).unwrap_err();
        Ok::<_, JobError>(())
    });
    assert_eq!((outcome.unwrap(), invoices(&job, &mut database.connect())), (RAN, 1));
}

#[test]
fn a_key_commits_although_another_key_ran_during_its_transaction() {
    let (database, job) = (database_with_invoices(), job("keys").lock_per_key());
    let outcome = job.clone().once_for(1).run_transaction(&mut database.connect(), |conn| {
        assert_eq!(invoices(&job, conn), 0);
        assert_eq!(write_two_invoices(&job.clone().once_for(2), &mut database.connect())?, RAN);
        write_invoice(&job, conn)
    });
    assert_eq!((outcome.unwrap(), invoices(&job, &mut database.connect())), (RAN, 3));
    assert_matches!(database.status(&job).state, JobState::Succeeded { .. });
}

#[test]
fn inside_a_test_transaction_nothing_is_committed() {
    let (database, job) = (database_with_invoices(), job("test").once_for(1));
    let mut conn = database.connect();
    conn.begin_test_transaction().unwrap();
    let fail = |conn: &mut _| write_invoice(&job, conn).and(Err::<(), _>(Error::NotFound.into()));
    job.run_transaction(&mut conn, fail).unwrap_err();
    assert!(!assert_retry_is_safe(&job, &mut conn));
    assert_eq!(invoices(&job, &mut database.connect()), 0);
}

#[test]
fn a_hook_that_panics_during_the_commit_does_not_leave_autocommit_off() {
    let (database, job) = (database_with_invoices(), job("hook").once_for(1));
    let mut conn = database.connect();
    conn.set_instrumentation(before_statement(1, "autocommit = 1", || panic_on_purpose()));
    catch_unwind(AssertUnwindSafe(|| write_two_invoices(&job, &mut conn))).unwrap_err();
    conn.batch_execute("DO 0").expect_err("the session was killed");
    assert_free_soon(job.name().as_str());
    assert!(assert_retry_is_safe(&job, &mut database.connect()));
}

#[test]
fn a_run_takes_25_round_trips_on_mariadb_and_29_on_mysql_and_two_more_if_the_job_row_is_updated_afterwards() {
    if server().version().starts_with("10.5.") {
        return skip("a server other than MariaDB 10.5, which can't prepare a savepoint");
    }
    let database = database_with_invoices();
    let mut conn = database.connect();
    let mut cost = |job: &SingletonJob| {
        count_round_trips(&mut conn, |conn| assert_eq!(job.run_transaction(conn, |_| QueryResult::Ok(())), Ok(RAN)))
    };
    let often = job("cost").at_most_every(Duration::from_micros(1));
    warm_up(|| cost(&often));
    let expected = if is_mysql() { 29 } else { 25 };
    assert_eq!([cost(&often), cost(&job("key").once_for(1))], [expected, expected + 2]);
}

#[test]
fn work_that_needs_another_lock_is_refused_until_that_section_surrounds_the_job() {
    let (database, job, room) = (database_with_invoices(), job("room").once_for(1), unique_name("room"));
    let mut conn = database.connect();
    let inside = job.run_transaction(&mut conn, |conn| {
        write_invoice(&job, conn)?;
        conn.with_named_lock(&room, PATIENCE, |conn| write_invoice(&job, conn))
    });
    assert!(inside.unwrap_err().to_string().contains("put the section around that call"));
    assert_eq!(conn.with_named_lock(&room, PATIENCE, |conn| write_two_invoices(&job, conn)).unwrap(), RAN);
    assert!(assert_retry_is_safe(&job, &mut database.connect()));
}
