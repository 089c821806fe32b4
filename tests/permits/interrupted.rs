//! Tests sections with permits whose statements are interrupted by `KILL QUERY`. Nothing may stay held, and the session
//! must survive unless the retries run out.

use std::assert_matches;

use diesel::prelude::*;
use diesel_named_lock::{NamedLock, NamedLockError, permits::SharedLock};

use testkit::{
    backend::DbConnection,
    common::*,
    interrupting::{ATTEMPTS, InterruptingProxy},
};

use crate::fixture::*;

#[test]
fn kill_query_during_a_wait_returns_interrupted_and_keeps_the_session() {
    let name = unique_name("kill_query");
    let holding = hold(permits(&name, 1).permit());
    let head = start_as_head(permits(&name, 1).permit().timeout(LONG), &turnstile(&name));
    let behind = start(permits(&name, 1).permit().timeout(LONG));
    wait_until_waiting(behind.id);
    for waiting in [behind, head] {
        // `KILL QUERY` has no effect if it arrives between two statements, so repeat it until the wait ends.
        wait_until("the wait to be interrupted", || {
            kill_query(waiting.id);
            waiting.is_finished()
        });
        let own = waiting.id;
        let (outcome, mut conn) = waiting.outcome();
        assert_matches!(outcome, Err(NamedLockError::Interrupted { .. }));
        assert_eq!(id(&mut conn), own);
        assert_ne!(holder(&turnstile(&name)), Some(own));
    }
    holding.end().unwrap();
    assert_all_free(&name, 1);
}

/// Runs sections of `lock` while interrupting each of `statements` in turn. Asserts that every result satisfies
/// `is_expected` and that the session survives.
fn interrupt_each(lock: &NamedLock, statements: &[&str], is_expected: impl Fn(&Outcome<()>) -> bool) {
    let proxy = InterruptingProxy::to(server().tcp_url());
    let mut conn = DbConnection::establish(proxy.url()).expect("a connection through the proxy");
    let own = id(&mut conn);
    for sql in statements {
        for times in [1, 2, 5, 9] {
            proxy.interrupt(times, sql);
            let outcome = lock.run(&mut conn, |_| Outcome::Ok(()));
            assert!(proxy.interrupted() > 0, "{sql} was never sent");
            proxy.interrupt(0, "");
            assert!(is_expected(&outcome), "{times} times {sql}: {outcome:?}");
            assert_eq!(id(&mut conn), own, "{times} times {sql}");
            lock.run(&mut conn, |_| Outcome::Ok(())).unwrap();
        }
    }
}

#[test]
fn an_interrupted_acquire_fails_and_an_interrupted_release_succeeds_and_both_keep_the_session() {
    let name = unique_name("interrupted");
    let is_interrupted = |outcome: &Outcome<()>| matches!(outcome, Err(NamedLockError::Interrupted { .. }));
    let lock = SharedLock::new(&*name).unwrap();
    for lock in [permits(&name, 2).permit(), permits(&name, 2).permits(2).unwrap(), lock.shared()] {
        interrupt_each(&lock, &["FIELD(CONNECTION_ID()"], is_interrupted);
        interrupt_each(&lock, &["RELEASE_LOCK(UNHEX(CONVERT(? USING ascii))), "], Outcome::is_ok);
    }
    interrupt_each(&permits(&name, 2).permits(2).unwrap(), &["SLEEP("], is_interrupted);
    interrupt_each(&lock.exclusive(), &["GET_LOCK("], is_interrupted);
    interrupt_each(&lock.exclusive(), &["RELEASE_LOCK("], Outcome::is_ok);
    assert_all_free(&name, 2);
}

#[test]
fn a_session_is_killed_if_the_query_for_its_slots_keeps_failing() {
    let name = unique_name("unasked");
    let lock = SharedLock::new(&*name).unwrap();
    // A re-entrant reader queries which slot the outer reader holds. A writer queries whether its session already holds
    // a slot. Interrupt each of these queries.
    for (inner, sql) in [(lock.shared().reentrant(), "FIELD(?"), (lock.exclusive(), "<=> CONNECTION_ID())")] {
        let proxy = InterruptingProxy::to(server().tcp_url());
        let mut outer = lock.shared().acquire(DbConnection::establish(proxy.url()).unwrap()).unwrap();
        proxy.interrupt(ATTEMPTS, sql);
        let refused = inner.run(&mut *outer, |_| Outcome::Ok(()));
        assert_matches!(refused, Err(NamedLockError::Broken { .. }), "{sql}");
        wait_until("the session to be gone", || !is_alive(outer.connection_id().get()));
    }
}
