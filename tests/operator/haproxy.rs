//! Tests sections behind HAProxy, which closes connections that are idle for longer than its timeouts. That affects
//! both sessions that hold a lock and sessions that wait for one.

use std::{assert_matches, thread, time::Duration};

use diesel_named_lock::{NamedLockError, NamedLockExt};

use testkit::{common::*, real_proxy::RealProxy};

/// HAProxy's `timeout client` and `timeout server`. The value leaves room for a ping that is late on a busy machine.
const IDLE: Duration = Duration::from_secs(6);

#[test]
fn behind_haproxy_a_section_that_is_idle_for_longer_than_its_timeout_is_lost() {
    let Some(proxy) = RealProxy::haproxy(server(), IDLE) else { return skip_without("HAProxy") };
    let name = unique_name("idle");
    let mut conn = proxy.connect();
    let own = id(&mut conn);
    let outcome = conn.with_named_lock(&name, AMPLE_TIME, |_| {
        wait_until("the session to be cut", || !is_alive(own));
        Ok::<_, NamedLockError>(())
    });
    assert_matches!(outcome, Err(NamedLockError::Lost { .. }));
    assert_free_soon(&name);
}

#[test]
fn behind_haproxy_keep_alive_while_keeps_the_lock() {
    let Some(proxy) = RealProxy::haproxy(server(), IDLE) else { return skip_without("HAProxy") };
    let name = unique_name("kept_alive");
    let outcome: Result<_, NamedLockError> = proxy.connect().with_named_lock(&name, AMPLE_TIME, |conn| {
        Ok(conn.keep_alive_while(IDLE / 12, |watch| {
            thread::sleep(IDLE * 3 / 2);
            watch.is_lost()
        }))
    });
    assert!(!outcome.unwrap());
    assert_free(&name);
}

/// `docs/deployments.md` warns that HAProxy treats a connection that waits for a lock as idle.
#[test]
fn behind_haproxy_a_wait_longer_than_its_timeout_returns_broken_and_leaves_no_waiter() {
    let Some(proxy) = RealProxy::haproxy(server(), IDLE) else { return skip_without("HAProxy") };
    let name = unique_name("waiting");
    let mut conn = proxy.connect();
    let own = id(&mut conn);
    let elsewhere = hold_elsewhere(&name);
    let outcome = conn.with_named_lock(&name, AMPLE_TIME, |_| Ok::<_, NamedLockError>(()));
    assert_matches!(outcome, Err(NamedLockError::Broken { .. }));
    // The server checks only once per second whether a waiting client is still connected.
    wait_until("the waiting session to be gone", || !is_alive(own));

    let outcome = proxy.connect().with_named_lock(&name, IDLE / 12, |_| Ok::<_, NamedLockError>(()));
    assert_matches!(outcome, Err(NamedLockError::Timeout { .. }));
    drop(elsewhere);
    assert_free_soon(&name);
}
