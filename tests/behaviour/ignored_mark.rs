//! Tests that a connection that is marked as broken is removed from its pool, even if the pool's manager always returns
//! `false` from `has_broken`.

use std::{
    assert_matches, mem,
    panic::{AssertUnwindSafe, catch_unwind},
};

use diesel::prelude::*;
use diesel_named_lock::{NamedLock, NamedLockError, NamedLockExt, pool::NamedLockPool};
use testkit::{
    common::*,
    ignoring::*,
    interrupting::{ATTEMPTS, InterruptingProxy},
};

#[test]
fn the_pool_stays_usable_after_an_idle_limit_could_not_be_set() {
    let proxy = InterruptingProxy::to(server().tcp_url());
    let pool = ignoring_pool(proxy.url());
    proxy.interrupt(ATTEMPTS, "SET SESSION wait_timeout");
    let limited = NamedLock::new(unique_name("limit")).unwrap().idle_limit(AMPLE_TIME);
    let outer = pool
        .get()
        .unwrap()
        .with_named_lock(unique_name("outer"), AMPLE_TIME, |conn| QueryResult::Ok(limited.section(conn, |_| ())));
    assert_matches!(outer, Ok(Err(NamedLockError::Interrupted { .. })));
    assert_usable(&pool);
}

#[test]
fn the_pool_stays_usable_after_a_swapped_out_holder_could_not_be_killed() {
    let proxy = InterruptingProxy::to(server().tcp_url());
    let pool = ignoring_pool(proxy.url());
    let (mut conn, mut other) = (ignoring_pool(server().url()).get().unwrap(), pool.get().unwrap());
    let outcome = conn.with_named_lock(unique_name("swap"), AMPLE_TIME, |conn| {
        proxy.interrupt(u32::MAX, &format!("KILL {}", id(conn)));
        mem::swap(conn, &mut other);
        Ok(())
    });
    assert_matches!(outcome, Err(NamedLockError::ConnectionSwapped { source: Some(_), .. }));
    drop(conn);
    assert_usable(&pool);
}

#[test]
fn the_pool_stays_usable_after_a_panic_in_a_lock_pools_section() {
    let locks = NamedLockPool::new(ignoring_pool(server().url()));
    let section =
        || locks.with_named_lock(unique_name("panic"), AMPLE_TIME, |_| -> QueryResult<()> { panic_on_purpose() });
    catch_unwind(AssertUnwindSafe(section)).unwrap_err();
    assert_usable(locks.pool());
}
