//! Scenarios with a panic in the closure, or in an instrumentation hook. Diesel calls such a hook around every
//! statement, including this crate's statements.

use std::{
    panic::panic_any,
    sync::{
        Arc,
        atomic::{AtomicI32, Ordering},
    },
};

use diesel::{
    connection::{Instrumentation, InstrumentationEvent},
    prelude::*,
    sql_query,
};

use crate::{
    fixture::{Fixture, WorkResult},
    runner::ON_PURPOSE,
    scenario::{AMPLE_TIME, Outcome::*, PoolConnection::*, Scenario, scenario},
    sql::number,
};

pub fn scenarios() -> Vec<Scenario> {
    vec![
        scenario("panic_in_the_work", panic_in_the_work, &[Panicked]).pool(&[Kept]),
        scenario("panic_in_a_nested_section", panic_in_a_nested_section, &[Panicked]).pool(&[Kept]),
        scenario("panic_in_a_transaction_of_the_work", panic_in_a_transaction, &[Panicked]).pool(&[Kept]),
        // A panic in a hook leaves Diesel in the middle of a statement, so the connection may or may not be reusable.
        scenario("panic_in_a_hook_at_the_acquire", hook_panics_at_the_acquire, &[Panicked])
            .free_within(AMPLE_TIME)
            .pool(&[Kept, Replaced]),
        scenario("panic_in_a_hook_at_the_release", hook_panics_at_the_release, &[Panicked])
            .free_within(AMPLE_TIME)
            .pool(&[Kept, Replaced]),
        scenario("panic_in_a_hook_at_every_statement", hook_panics_at_every_statement, &[Panicked])
            .free_within(AMPLE_TIME)
            .pool(&[Replaced]),
        scenario("panic_in_a_hook_from_the_release_on", hook_panics_from_the_release_on, &[Panicked])
            .free_within(AMPLE_TIME)
            .pool(&[Replaced]),
    ]
}

fn panic_in_the_work(fixture: &Fixture) {
    let pool = fixture.pool();
    let (mut conn, _) = fixture.checkout(&pool);
    fixture.section(&fixture.lock(), &mut conn, |_| panic_any(ON_PURPOSE));
    fixture.check_lock_and_pool(conn, &pool);
}

fn panic_in_a_nested_section(fixture: &Fixture) {
    let pool = fixture.pool();
    let (mut conn, _) = fixture.checkout(&pool);
    let inner = diesel_named_lock::NamedLock::new(format!("{}_inner", fixture.name)).expect("a valid name");
    let again = fixture.lock().reentrant();
    fixture.section(&fixture.lock(), &mut conn, |conn| {
        again.run(conn, |conn| inner.run(conn, |_| -> WorkResult { panic_any(ON_PURPOSE) }))
    });
    let query = format!("SELECT IS_FREE_LOCK('{}') AS number", inner.names()[0]);
    fixture.check(number(&mut *fixture.control(), &query) == Some(1), "the inner lock is held");
    fixture.check_lock_and_pool(conn, &pool);
}

fn panic_in_a_transaction(fixture: &Fixture) {
    let pool = fixture.pool();
    let (mut conn, _) = fixture.checkout(&pool);
    let table = fixture.table();
    fixture.section(&fixture.lock(), &mut conn, |conn| {
        conn.transaction(|conn| {
            sql_query(format!("UPDATE {table} SET a = 7")).execute(conn)?;
            panic_any(ON_PURPOSE)
        })
    });
    fixture.check(fixture.value_in(&table) == Some(0), "what the transaction wrote was not rolled back");
    fixture.check_lock_and_pool(conn, &pool);
}

/// Whether a hook is called before or after a statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Point {
    Start,
    Finish,
}

/// A hook that panics at statement number `countdown`. If `persistent` is set, it also panics at every later statement.
struct PanickingHook {
    point: Point,
    countdown: Arc<AtomicI32>,
    persistent: bool,
}

impl Instrumentation for PanickingHook {
    fn on_connection_event(&mut self, event: InstrumentationEvent<'_>) {
        let point = match event {
            InstrumentationEvent::StartQuery { .. } => Point::Start,
            InstrumentationEvent::FinishQuery { .. } => Point::Finish,
            _ => return,
        };
        if point != self.point {
            return;
        }
        let left = self.countdown.fetch_sub(1, Ordering::Relaxed) - 1;
        if left == 0 || self.persistent && left < 0 {
            panic_any(ON_PURPOSE);
        }
    }
}

fn with_panicking_hook(fixture: &Fixture, countdown: i32, persistent: bool) {
    for point in [Point::Start, Point::Finish] {
        let pool = fixture.pool();
        let (mut conn, _) = fixture.checkout(&pool);
        conn.set_instrumentation(PanickingHook { point, countdown: Arc::new(countdown.into()), persistent });
        fixture.section(&fixture.lock(), &mut conn, |_| Result::Ok(()));
        fixture.check_lock_and_pool(conn, &pool);
    }
}

fn hook_panics_at_the_acquire(fixture: &Fixture) {
    with_panicking_hook(fixture, 1, false);
}

fn hook_panics_at_the_release(fixture: &Fixture) {
    with_panicking_hook(fixture, 2, false);
}

fn hook_panics_at_every_statement(fixture: &Fixture) {
    with_panicking_hook(fixture, 1, true);
}

fn hook_panics_from_the_release_on(fixture: &Fixture) {
    with_panicking_hook(fixture, 2, true);
}
