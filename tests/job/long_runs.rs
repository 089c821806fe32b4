//! Tests runs that last longer than `wait_timeout` or the idle limit, and hosts that become unreachable during a run.

use std::{assert_matches, sync::mpsc, time::Duration};

use diesel::{connection::SimpleConnection, prelude::*};
use diesel_named_lock::{
    NamedLockError,
    job::{JobError, JobOutcome},
};
use log::Level;
use testkit::{backend::DbConnection, common::*, hooks::before_each_statement, logged::logged, proxy::Proxy};

use crate::database::*;

/// The idle limit also applies between the statements that the job sends before its closure starts. A busy machine may
/// delay those by several seconds, so the limit can't be much shorter.
const IDLE_LIMIT: Duration = Duration::from_secs(10);

#[test]
fn a_run_that_is_kept_alive_outlasts_wait_timeout() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("long").once_for(1));
    conn.batch_execute(SHORT_WAIT_TIMEOUT).unwrap();
    let outcome = job.run_kept_alive(&mut conn, |watch, _| {
        outlast_wait_timeout();
        assert!(!watch.is_lost());
        Ok::<_, JobError>(())
    });
    assert_eq!(outcome.unwrap(), RAN);
    assert_eq!(run(&job, &mut database.connect()).unwrap(), NEVER_AGAIN);
}

#[test]
fn the_watch_reports_a_killed_session_to_the_closure() {
    let database = database_with_ledger();
    let (mut conn, job) = (database.connect(), job("told").once_for(1));
    let session = id(&mut conn);
    let outcome = job.run_kept_alive(&mut conn, |watch, _| {
        kill(session);
        assert!(watch.lost(PATIENCE));
        Ok(())
    });
    assert_matches!(outcome, Err(JobError::Lock(NamedLockError::Lost { .. })));
}

#[test]
fn in_a_partition_the_watch_reports_the_loss_and_another_host_takes_over() {
    let (database, proxy) = (database_with_ledger(), Proxy::to(server()));
    let job = job("vanishes").once_for(1).lock_per_key();
    let mut conn = DbConnection::establish(proxy.url()).unwrap();
    conn.batch_execute(&format!("USE {}", database.name)).unwrap();
    let lock = job.lock_name_on(&mut conn).unwrap();
    let outcome = job.clone().idle_limit(IDLE_LIMIT).run_kept_alive(&mut conn, |watch, _| {
        let _reset = scopeguard::guard((), |()| proxy.reset());
        proxy.partition();
        assert_free_soon(lock.as_str());
        assert!(watch.is_lost());
        assert_eq!(assert_runs(&job, &mut database.connect()).attempt, 2);
        Ok(())
    });
    assert_matches!(outcome, Err(JobError::Lock(NamedLockError::Lost { idle_limit: None, .. })));
}

#[test]
fn if_the_closure_is_idle_for_too_long_the_error_names_the_limit_and_the_fix() {
    let (database, job) = (database_with_ledger(), job("idle").once_per(DAY).idle_limit(IDLE_LIMIT));
    let outcome = job.run(&mut database.connect(), |_| {
        assert_free_soon(job.name().as_str());
        QueryResult::Ok(())
    });
    let error = outcome.unwrap_err();
    assert!(["idle limit of 10s", "`run_kept_alive`"].iter().all(|part| error.to_string().contains(part)), "{error}");
    assert_matches!(error.into(), JobError::Lock(NamedLockError::Lost { .. }));
}

/// The caller gets the closure's error, which only says that the connection is gone. So the idle limit has to be named
/// in the log.
#[test]
fn the_log_names_the_idle_limit_if_the_next_statement_of_the_closure_fails() {
    let (database, job) = (database_with_ledger(), job("idle_failed").once_per(DAY).idle_limit(IDLE_LIMIT));
    let entries = logged(|| {
        let outcome = job.run(&mut database.connect(), |conn| {
            assert_free_soon(job.name().as_str());
            conn.batch_execute("DO 0")
        });
        assert!(outcome.is_err());
    });
    assert!(
        entries.iter().any(|entry| entry.level == Level::Warn && entry.text.contains("idle limit of")),
        "{entries:?}"
    );
}

#[test]
fn only_a_run_that_is_kept_alive_has_an_idle_limit_by_default_and_an_explicit_limit_wins() {
    let (mut conn, job, (sender, sent)) = (connect(), job("default_limit"), mpsc::channel());
    conn.set_instrumentation(before_each_statement(move |sql| drop(sender.send(sql.to_owned()))));
    for (job, seconds) in [(job.clone(), 60), (job.clone().idle_limit(HOUR), 3600)] {
        assert_eq!(job.run_kept_alive(&mut conn, |_, _| Ok::<_, JobError>(())).unwrap(), RAN);
        let sets = Vec::from_iter(sent.try_iter().filter(|sql| sql.starts_with("SET") && sql.contains("wait_timeout")));
        assert!(sets[0].contains(&format!("{seconds},")), "{sets:?}");
    }
    let read = |conn: &mut _| Ok::<_, JobError>(number(conn, "SELECT CAST(@@wait_timeout AS SIGNED) AS number"));
    assert_eq!(job.run(&mut conn, read).unwrap(), JobOutcome::Ran(read(&mut connect()).unwrap()));
}
