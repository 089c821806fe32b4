//! Tests locks and server reports behind MySQL Router.

use std::{
    assert_matches,
    collections::HashSet,
    sync::atomic::{AtomicU32, Ordering},
    thread,
    time::{Duration, Instant},
};

use diesel::connection::SimpleConnection;
use diesel_named_lock::{
    NamedLockError, NamedLockExt,
    operator::{Severity, Topic, server_report},
};

use testkit::{common::*, real_proxy::RealProxy};

use crate::report::assert_finding;

#[test]
fn mysql_router_is_recognized_by_its_connection_attributes() {
    if !is_mysql() {
        return skip("MySQL");
    }
    let Some(router) = RealProxy::router(server(), "", "") else { return skip_without("MySQL Router") };
    let report = server_report(&mut router.connect()).unwrap();
    assert_finding(&report, Topic::Proxy, Severity::Warning, "MySQL Router");
}

/// Router closes the connection if a statement fails after the server has sent its column definitions. That is what
/// happens when a fractional timeout expires.
#[test]
fn behind_mysql_router_an_expired_fractional_timeout_returns_broken_and_whole_seconds_return_timeout() {
    if !is_mysql() {
        return skip("MySQL");
    }
    let Some(router) = RealProxy::router(server(), "", "") else { return skip_without("MySQL Router") };
    let name = unique_name("fraction");
    let _elsewhere = hold_elsewhere(&name);
    let wait = |timeout| router.connect().with_named_lock(&name, timeout, |_| Ok::<_, NamedLockError>(()));
    // The crate first tries to acquire without waiting. If the timeout expired during that attempt, no statement would
    // fail, so the timeout must be long.
    let outcome = wait(Duration::from_millis(10_300));
    assert_matches!(outcome, Err(NamedLockError::Broken { .. }));
    let outcome = wait(Duration::from_secs(1));
    assert_matches!(outcome, Err(NamedLockError::Timeout { .. }));
}

/// Router pins a session to a client as soon as the client prepares a statement.
#[test]
fn behind_mysql_router_with_connection_sharing_each_client_keeps_its_own_session() {
    if !is_mysql() {
        return skip("MySQL");
    }
    let pool = "[connection_pool]\nmax_idle_server_connections=8\n";
    let Some(router) = RealProxy::router(server(), "connection_sharing=1\nconnection_sharing_delay=0", pool) else {
        return skip_without("MySQL Router");
    };
    let name = unique_name("shared");
    let inside = AtomicU32::new(0);
    let sections = || {
        let mut conn = router.connect();
        for _ in 0..20 {
            let outcome = conn.with_named_lock(&name, AMPLE_TIME, |conn| {
                assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0, "alone");
                conn.batch_execute("DO 1").expect("a statement that may be shared");
                assert_eq!(holder(&name), Some(id(conn)));
                inside.fetch_sub(1, Ordering::SeqCst);
                Ok::<_, NamedLockError>(())
            });
            outcome.expect("the lock");
        }
        let own = id(&mut conn);
        (conn, own)
    };
    let served: Vec<_> = thread::scope(|scope| {
        let threads: Vec<_> = (0..4).map(|_| scope.spawn(sections)).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    let sessions: HashSet<_> = served.iter().map(|(_, own)| *own).collect();
    assert!(
        sessions.len() == 4 && sessions.iter().all(|own| is_alive(*own)),
        "each client has a session: {sessions:?}"
    );
}

/// `docs/deployments.md` warns that a lock stays held while Router keeps its session for reuse. Sections are not
/// affected, because they release their lock before the connection is closed.
#[test]
fn the_pool_of_mysql_router_keeps_the_lock_of_a_client_that_closes_while_it_holds_one() {
    if !is_mysql() {
        return skip("MySQL");
    }
    const IDLE: Duration = Duration::from_secs(2);
    let pool = format!("[connection_pool]\nmax_idle_server_connections=8\nidle_timeout={}\n", IDLE.as_secs());
    let Some(router) = RealProxy::router(server(), "", &pool) else { return skip_without("MySQL Router") };
    let name = unique_name("pooled");
    let mut conn = router.connect();
    assert_eq!(get_lock(&mut conn, &name, 0), Some(1));
    let closed = Instant::now();
    drop(conn);
    wait_until("the pool to close the session", || holder(&name).is_none());
    assert!(closed.elapsed() > IDLE / 2, "free after {:?}", closed.elapsed());
}
