//! Tests sections whose connection has a hook (`Instrumentation`) that panics. Diesel calls the application's hook
//! around every statement, including the crate's own.

use std::{
    assert_matches,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicI32, Ordering},
    },
};

use diesel::{
    Connection, RunQueryDsl,
    connection::{Instrumentation, InstrumentationEvent},
};
use diesel_named_lock::{NamedLockError, NamedLockExt};

use testkit::{backend::DbConnection, common::*};

/// A hook that panics when statement number `countdown` finishes. If `persistent` is set, it also panics after every
/// later statement.
struct PanickingHook {
    countdown: Arc<AtomicI32>,
    persistent: bool,
}

impl Instrumentation for PanickingHook {
    fn on_connection_event(&mut self, event: InstrumentationEvent<'_>) {
        if let InstrumentationEvent::FinishQuery { .. } = event {
            let left = self.countdown.fetch_sub(1, Ordering::Relaxed) - 1;
            if left == 0 || self.persistent && left < 0 {
                panic!("a hook panics on purpose");
            }
        }
    }
}

/// Runs an empty section with a [`PanickingHook`] installed, and returns whether the section panicked.
fn section_with_panicking_hook(conn: &mut DbConnection, name: &str, countdown: i32, persistent: bool) -> bool {
    let countdown = Arc::new(AtomicI32::new(countdown));
    conn.set_instrumentation(PanickingHook { countdown, persistent });
    let unwound = catch_unwind(AssertUnwindSafe(|| {
        let outcome: Result<(), NamedLockError> = conn.with_named_lock(name, AMPLE_TIME, |_| Ok(()));
        outcome
    }));
    unwound.is_err()
}

#[test]
fn the_lock_is_free_after_a_hook_panics_at_the_acquire_or_the_release() {
    for countdown in [1, 2] {
        let (pool, name) = (pool_of_one(), unique_name("hook"));
        let mut conn = pool.get().unwrap();
        assert!(section_with_panicking_hook(&mut conn, &name, countdown, false), "the panic is resumed");
        assert_free_soon(&name);
        drop(conn);
        assert_healthy(&pool, &name);
    }
}

/// After the hook's panic, the inner section must not release the lock, because the outer section holds it. The inner
/// section kills the session instead, so that the outer section can't continue without the lock.
#[test]
fn a_hook_panic_during_a_refused_re_entry_kills_the_outer_sections_session() {
    let (mut conn, name) = (connect(), unique_name("hook_outer"));
    let outcome: Result<(), NamedLockError> = conn.with_named_lock(&name, AMPLE_TIME, |conn| {
        assert!(section_with_panicking_hook(conn, &name, 1, false), "the panic is resumed");
        assert!(diesel::sql_query("DO 0").execute(conn).is_err(), "the outer section can still write");
        Ok(())
    });
    assert_matches!(outcome, Err(NamedLockError::Lost { .. }));
    assert_free_soon(&name);
}

#[test]
fn the_lock_is_free_after_a_hook_panics_at_every_statement() {
    for countdown in [1, 2] {
        let (pool, name) = (pool_of_one(), unique_name("hooks"));
        let mut conn = pool.get().unwrap();
        assert!(section_with_panicking_hook(&mut conn, &name, countdown, true), "the panic is resumed");
        assert_free_soon(&name);
        drop(conn);
        assert_healthy(&pool, &name);
    }
}
