//! Tests a hook (`Instrumentation`) that panics when one of the crate's statements fails.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::mpsc,
    thread,
};

use diesel::{
    connection::{Instrumentation, InstrumentationEvent},
    prelude::*,
    sql_query,
};
use diesel_named_lock::{NamedLockError, NamedLockExt};
use testkit::common::*;

struct PanicsAtErrors;

impl Instrumentation for PanicsAtErrors {
    fn on_connection_event(&mut self, event: InstrumentationEvent<'_>) {
        if let InstrumentationEvent::FinishQuery { error: Some(_), query, .. } = event {
            assert!(!query.to_string().contains("GET_LOCK"), "the hook's own panic");
        }
    }
}

/// With libmariadb, a failed statement hangs forever if it is executed again from Diesel's cache. The hook's panic must
/// not prevent the crate from evicting that statement.
#[test]
fn a_hook_that_panics_at_a_deadlock_leaves_no_statement_that_hangs() {
    // Start the server first, so that its startup doesn't count against the time limit.
    server();
    let (first, second, third) = (unique_name("hook_first"), unique_name("hook_second"), unique_name("hook_third"));
    let (done, end) = mpsc::channel();
    thread::spawn(move || {
        let mut conn = connect();
        let outcome = conn.with_named_lock(&first, AMPLE_TIME, |conn| {
            let mut other = hold_elsewhere(&second);
            let name = first.clone();
            let other = thread::spawn(move || {
                let _ = sql_query(format!("SELECT GET_LOCK('{name}', 20)")).execute(&mut other.conn);
                other
            });
            let other_id = holder(&second).expect("the other session");
            wait_until_waiting(other_id);
            conn.set_instrumentation(PanicsAtErrors);
            let inner = || conn.with_named_lock(&second, AMPLE_TIME, |_| Ok::<_, NamedLockError>(()));
            assert!(catch_unwind(AssertUnwindSafe(inner)).is_err(), "there was no deadlock");
            conn.set_instrumentation(None::<Box<dyn Instrumentation>>);
            let again: Result<_, NamedLockError> = conn.with_named_lock(&third, AMPLE_TIME, |_| Ok(()));
            again.expect("a section on a healthy connection");
            drop(other);
            Ok::<_, NamedLockError>(())
        });
        done.send(outcome.is_ok()).expect("the test");
    });
    assert!(end.recv_timeout(3 * AMPLE_TIME).expect("no hang"));
}
