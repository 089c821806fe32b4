//! Tests sessions with unusual variables, which are set either before the section or by its closure.

use std::{
    assert_matches,
    sync::{Barrier, mpsc},
    thread,
    time::{Duration, Instant},
};

use diesel::{connection::SimpleConnection, prelude::*};
use diesel_named_lock::{NamedLock, NamedLockError, NamedLockExt};

use testkit::{backend::DbConnection, common::*, interrupting::InterruptingProxy};

type Outcome<T> = Result<T, NamedLockError>;

const SHORT_TIMEOUT: Duration = Duration::from_millis(100);

fn set(conn: &mut DbConnection, variable: &str) {
    conn.batch_execute(&format!("SET SESSION {variable}")).unwrap_or_else(|error| panic!("{variable}: {error}"));
}

/// Runs `section` on a new session with `variable` set, and asserts that the session still works afterwards.
fn with_variable(variable: &str, section: impl FnOnce(&mut DbConnection)) {
    let mut conn = connect();
    let own_id = id(&mut conn);
    set(&mut conn, variable);
    section(&mut conn);
    assert!(is_alive(own_id), "{variable}");
    conn.batch_execute("DO 0").unwrap_or_else(|error| panic!("{variable}: {error}"));
}

#[test]
fn sections_work_with_sql_select_limit_zero() {
    let (name, other) = (unique_name("no_rows"), unique_name("no_rows_too"));
    with_variable("sql_select_limit = 0", |conn| {
        let lock = NamedLock::new(&*name).unwrap().timeout(AMPLE_TIME);
        let both = NamedLock::all_of([&*name, &*other]).unwrap().timeout(SHORT_TIMEOUT);
        for lock in [lock.clone(), lock.clone().timeout(SHORT_TIMEOUT), lock.idle_limit(AMPLE_TIME).reentrant(), both] {
            let outcome: Outcome<_> = lock.run(conn, |conn| conn.still_holds(&*name));
            assert_matches!(outcome, Ok(true), "{lock:?}");
        }
        let elsewhere = hold_elsewhere(&name);
        match conn.with_named_lock(&*name, SHORT_TIMEOUT, |_| Outcome::Ok(())) {
            Err(NamedLockError::Timeout { holder: Some(holder), .. }) => assert_eq!(holder.connection_id, elsewhere.id),
            other => panic!("{other:?}"),
        }
    });
}

#[test]
fn a_section_succeeds_if_the_closure_sets_sql_select_limit_to_zero() {
    let name = unique_name("no_rows_set");
    let mut conn = connect();
    let outcome: Outcome<_> = conn.with_named_lock(&*name, AMPLE_TIME, |conn| {
        set(conn, "sql_select_limit = 0");
        Ok(())
    });
    outcome.unwrap();
    assert_free(&name);
}

/// This setting makes `CONNECTION_ID()` return a number that is not the session's real id.
const PSEUDO_ID: &str = "pseudo_thread_id = 4000000000";

#[test]
fn a_session_with_a_pseudo_thread_id_is_refused_and_nothing_is_held() {
    let name = unique_name("pseudo");
    let mut conn = connect();
    let own_id = id(&mut conn);
    set(&mut conn, PSEUDO_ID);
    let lock = NamedLock::new(&*name).unwrap().timeout(AMPLE_TIME);
    for lock in [
        lock.clone(),
        lock.clone().timeout(SHORT_TIMEOUT),
        lock.clone().reentrant(),
        lock.clone().idle_limit(AMPLE_TIME),
    ] {
        match lock.run(&mut conn, |_| -> Outcome<()> { unreachable!("refused") }) {
            Err(NamedLockError::PseudoThreadId { connection_id, pseudo_thread_id, .. }) => {
                assert_eq!((connection_id.get(), pseudo_thread_id.get()), (own_id, 4_000_000_000), "{lock:?}");
            }
            other => panic!("{lock:?}: {other:?}"),
        }
        assert_free(&name);
    }
    conn.batch_execute(&format!("SET SESSION pseudo_thread_id = {own_id}")).unwrap();
    lock.run(&mut conn, |_| Outcome::Ok(())).unwrap();
}

#[test]
fn a_section_that_is_refused_for_its_pseudo_thread_id_leaves_the_outer_lock_alone() {
    let name = unique_name("pseudo_outer");
    let mut conn = connect();
    let own_id = id(&mut conn);
    let outer: Outcome<_> = conn.with_named_lock(&*name, AMPLE_TIME, |conn| {
        set(conn, PSEUDO_ID);
        for lock in [NamedLock::new(&*name)?, NamedLock::new(&*name)?.reentrant()] {
            let inner = lock.run(conn, |_| -> Outcome<()> { unreachable!("refused") });
            assert_matches!(inner, Err(NamedLockError::PseudoThreadId { .. }), "{lock:?}");
            assert_eq!(holder(&name), Some(own_id), "{lock:?}");
        }
        assert!(conn.still_holds(&*name)?);
        Ok(())
    });
    outer.unwrap();
    assert!(is_alive(own_id));
    assert_free(&name);
}

#[test]
fn a_closure_that_sets_a_pseudo_thread_id_succeeds_even_if_it_acquires_the_lock_again() {
    for takes_again in [false, true] {
        let name = unique_name("pseudo_set");
        let mut conn = connect();
        let own_id = id(&mut conn);
        let outcome: Outcome<_> = conn.with_named_lock(&*name, AMPLE_TIME, |conn| {
            set(conn, PSEUDO_ID);
            if takes_again {
                assert_eq!(get_lock(conn, &name, 0), Some(1));
            }
            assert!(conn.still_holds(&*name)?);
            assert!(!conn.still_holds(unique_name("pseudo_free"))?);
            Ok(())
        });
        assert!(outcome.is_ok(), "taken again: {takes_again}: {outcome:?}");
        assert_free(&name);
        assert!(is_alive(own_id), "taken again: {takes_again}");
    }
}

#[test]
fn a_pseudo_thread_id_equal_to_another_sessions_id_kills_neither_session() {
    let name = unique_name("pseudo_other");
    let (mut conn, mut other) = (connect(), connect());
    let (own_id, other_id) = (id(&mut conn), id(&mut other));
    let outcome: Outcome<_> = conn.with_named_lock(&*name, AMPLE_TIME, |conn| {
        set(conn, &format!("pseudo_thread_id = {other_id}"));
        begin(conn)?;
        Ok(())
    });
    assert_matches!(outcome, Err(NamedLockError::TransactionLeftOpen { .. }));
    assert_free(&name);
    assert!(is_alive(own_id) && is_alive(other_id));
}

/// `CONNECTION_ID()` returns the `pseudo_thread_id`, so `KILL CONNECTION_ID()` would kill the wrong session here. The
/// proxy interrupts every rollback, so the crate falls back to `KILL`.
#[test]
fn a_session_with_a_pseudo_thread_id_kills_itself_and_not_the_session_with_that_id() {
    let name = unique_name("pseudo_killed");
    let proxy = InterruptingProxy::to(server().tcp_url());
    let (mut conn, mut other) = (DbConnection::establish(proxy.url()).unwrap(), connect());
    let (own_id, other_id) = (id(&mut conn), id(&mut other));
    let outcome: Outcome<_> = conn.with_named_lock(&*name, AMPLE_TIME, |conn| {
        begin(conn)?;
        set(conn, &format!("pseudo_thread_id = {other_id}"));
        proxy.interrupt(u32::MAX, "ROLLBACK");
        Ok(())
    });
    assert_matches!(outcome, Err(NamedLockError::Lost { source: Some(_), .. }));
    assert_free_soon(&name);
    wait_until("the session to be gone", || !is_alive(own_id));
    assert!(is_alive(other_id));
    let text = conn.batch_execute("DO 0").unwrap_err().to_string();
    assert!(text.contains("gone away") || text.contains("ost connection"), "{text}");
}

#[test]
fn an_idle_limit_ends_with_its_section_whatever_the_pseudo_thread_id() {
    let name = unique_name("pseudo_limited");
    let (mut conn, mut other) = (connect(), connect());
    let (own_id, other_id) = (id(&mut conn), id(&mut other));
    let limited = NamedLock::new(&*name).unwrap().timeout(AMPLE_TIME).reentrant().idle_limit(AMPLE_TIME);
    let timeout = "SELECT CAST(@@wait_timeout AS SIGNED) AS number";
    let before = number(&mut conn, timeout);
    let outcome: Outcome<_> = limited.run(&mut conn, |conn| {
        set(conn, "wait_timeout = 77");
        limited.run(conn, |conn| {
            set(conn, &format!("pseudo_thread_id = {other_id}"));
            Outcome::Ok(())
        })?;
        assert_eq!(number(conn, timeout), Some(77), "of the inner section");
        Ok(())
    });
    outcome.unwrap();
    assert_eq!(number(&mut conn, timeout), before);
    assert_free(&name);
    assert!(is_alive(own_id) && is_alive(other_id));
}

#[test]
fn a_timeout_is_reported_with_max_error_count_zero() {
    let name = unique_name("no_errors");
    let _elsewhere = hold_elsewhere(&name);
    with_variable("max_error_count = 0", |conn| {
        for timeout in [Duration::from_millis(300), Duration::from_secs(1)] {
            let outcome: Outcome<()> = conn.with_named_lock(&*name, timeout, |_| unreachable!("it is held elsewhere"));
            assert_matches!(&outcome, Err(NamedLockError::Timeout { waited, .. }) if *waited >= timeout, "{timeout:?}");
        }
    });
}

/// With `max_error_count = 0`, the crate can't read error numbers. On MariaDB, it still recognises a deadlock by the
/// SQLSTATE. On MySQL, only the error number (3058) identifies a deadlock, so the crate reports `Interrupted`.
#[test]
fn a_deadlock_is_reported_as_a_transient_error_with_max_error_count_zero() {
    let assert_transient = |error: &NamedLockError| assert!(error.is_transient());
    let (a, b, both_hold) = (unique_name("no_errors_a"), unique_name("no_errors_b"), Barrier::new(2));
    let (mut one, mut other) = (connect(), connect());
    for conn in [&mut one, &mut other] {
        set(conn, "max_error_count = 0");
    }
    let id_of_one = id(&mut one);
    let outcomes = thread::scope(|scope| {
        let waits = scope.spawn(|| {
            one.with_named_lock(&*a, AMPLE_TIME, |conn| {
                both_hold.wait();
                conn.with_named_lock(&*b, AMPLE_TIME, |_| Outcome::Ok(())).inspect_err(assert_transient)
            })
        });
        let closes_the_deadlock = other.with_named_lock(&*b, AMPLE_TIME, |conn| {
            both_hold.wait();
            // Let the other session wait first. If both begin to wait at the same moment, the server may report a
            // deadlock to both.
            wait_until_waiting(id_of_one);
            conn.with_named_lock(&*a, AMPLE_TIME, |_| Outcome::Ok(())).inspect_err(assert_transient)
        });
        [waits.join().unwrap(), closes_the_deadlock]
    });
    let failed: Vec<_> = outcomes.into_iter().filter_map(Result::err).collect();
    let [error] = failed.as_slice() else { panic!("{failed:?}") };
    match error {
        NamedLockError::Deadlock { .. } => {}
        NamedLockError::Interrupted { .. } if is_mysql() => {}
        other => panic!("{other:?}"),
    }
    [a, b].iter().for_each(|name| assert_free(name));
}

/// This limit is long enough that statements which don't wait for a lock finish in time, even on a busy machine.
const STATEMENT_LIMIT: Duration = Duration::from_secs(1);
const STATEMENT_LIMIT_SETTING: &str = "max_execution_time = 1000";

/// Tests that MySQL's `max_execution_time` does not end the wait for a lock. MariaDB has `max_statement_time` instead,
/// which does end the wait (see the `interrupted` module).
#[test]
fn max_execution_time_does_not_shorten_any_wait() {
    if !is_mysql() {
        return skip("MySQL");
    }
    let lock = |what| NamedLock::new(unique_name(what)).unwrap();
    for timeout in [Duration::from_millis(2300), Duration::from_secs(2)] {
        let lock = lock("limited").timeout(timeout);
        let _elsewhere = hold_elsewhere(lock.names()[0].as_str());
        with_variable(STATEMENT_LIMIT_SETTING, |conn| {
            let outcome: Outcome<()> = lock.run(conn, |_| unreachable!("it is held elsewhere"));
            match outcome {
                Err(NamedLockError::Timeout { waited, .. }) => assert!(waited >= timeout, "{waited:?} of {timeout:?}"),
                other => panic!("{timeout:?}: {other:?}"),
            }
        });
    }
    for lock in [lock("limited_patient").timeout(AMPLE_TIME), lock("limited_forever").wait_forever()] {
        assert_granted_long_after_the_limit(&lock);
    }
}

fn assert_granted_long_after_the_limit(lock: &NamedLock) {
    let name = lock.names()[0].as_str();
    let elsewhere = hold_elsewhere(name);
    with_variable(STATEMENT_LIMIT_SETTING, |conn| {
        let own_id = id(conn);
        let (done, end) = mpsc::channel();
        thread::scope(|scope| {
            scope.spawn(|| {
                let start = Instant::now();
                let outcome: Outcome<_> = lock.run(conn, |_| Ok(start.elapsed()));
                done.send(outcome).unwrap();
            });
            wait_until_waiting(own_id);
            thread::sleep(2 * STATEMENT_LIMIT);
            assert!(end.try_recv().is_err(), "{lock:?}: the wait was cut short");
            drop(elsewhere);
            let waited = end.recv_timeout(AMPLE_TIME).expect("the lock is granted");
            assert!(waited.is_ok_and(|waited| waited >= 2 * STATEMENT_LIMIT), "{lock:?}");
        });
    });
    assert_free(name);
}
