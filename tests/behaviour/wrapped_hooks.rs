//! Tests `LockInstrumentation`, with which an application keeps its own hook without losing the crate's.

use std::{
    assert_matches,
    cell::Cell,
    sync::{Arc, Mutex},
};

use diesel::{
    connection::{Instrumentation, InstrumentationEvent, SimpleConnection, set_default_instrumentation},
    prelude::*,
};
use diesel_named_lock::{
    LockInstrumentation, NamedLock, NamedLockError, NamedLockExt, permits::Permits, pool::NamedLockPool,
};
use testkit::{
    backend::DbConnection,
    common::*,
    deadlock::Deadlock,
    failing::*,
    round_trips::{round_trips_of, warm_up},
};

use crate::failed_statements::lock;

fn wrapped() -> LockInstrumentation {
    LockInstrumentation::new(|_: InstrumentationEvent<'_>| {})
}

thread_local! {
    /// The default hook applies to the whole process, so it is used only on the threads that set this.
    static HAS_DEFAULT_HOOK: Cell<bool> = const { Cell::new(false) };
}

fn use_default_hook(is_used: bool) {
    set_default_instrumentation(|| HAS_DEFAULT_HOOK.get().then(|| Box::new(wrapped()) as _)).unwrap();
    HAS_DEFAULT_HOOK.set(is_used);
}

/// Returns a connection for each way to install the hook.
fn connections() -> [DbConnection; 4] {
    let mut conns = [connect(), connect(), connect(), connect()];
    conns[0].set_instrumentation(wrapped());
    conns[1].set_instrumentation(Box::new(wrapped()) as Box<dyn Instrumentation>);
    conns[2].set_instrumentation(Some(Box::new(wrapped()) as Box<dyn Instrumentation>));
    use_default_hook(true);
    conns[3] = connect();
    use_default_hook(false);
    conns
}

fn run_empty_section(lock: &NamedLock, conn: &mut DbConnection) {
    lock.run(conn, |_| Ok::<_, NamedLockError>(())).unwrap();
}

#[test]
fn the_inner_hook_receives_the_same_events_as_without_the_wrapper() {
    let [alone, inside] = [false, true].map(|is_wrapped| {
        let (mut conn, events) = (connect(), Arc::new(Mutex::new(Vec::new())));
        let recorded = events.clone();
        let hook = move |event: InstrumentationEvent<'_>| recorded.lock().unwrap().push(format!("{event:?}"));
        if is_wrapped {
            conn.set_instrumentation(LockInstrumentation::new(hook))
        } else {
            conn.set_instrumentation(hook)
        }
        conn.transaction(|conn| succeeding_query(conn).and(conn.batch_execute("DO 0"))).unwrap();
        conn.transaction(|conn| conn.batch_execute("no SQL")).unwrap_err();
        events.lock().unwrap().clone()
    });
    assert!(alone.len() > 10 && alone == inside, "{alone:#?}\n{inside:#?}");
}

#[test]
fn a_warm_section_takes_two_round_trips() {
    for (mut conn, lock) in connections().map(|conn| (conn, lock())) {
        warm_up(|| run_empty_section(&lock, &mut conn));
        assert_eq!(round_trips_of(&mut conn, |conn| run_empty_section(&lock, conn)), (2, 0));
    }
}

#[test]
fn a_warm_section_of_a_pool_takes_as_many_round_trips_as_without_a_hook() {
    let [alone, with_hook] = [false, true].map(|has_hook| {
        let (locks, lock) = (NamedLockPool::new(pool_of_one()), lock().wait_forever());
        if has_hook {
            locks.pool().get().unwrap().set_instrumentation(wrapped());
        }
        let section =
            || locks.run(&lock, |conn| Ok::<_, NamedLockError>(testkit::round_trips::statement_counts(conn))).unwrap();
        warm_up(section);
        let (first, second) = (section(), section());
        (second.0 - first.0, second.1 - first.1)
    });
    assert_eq!(with_hook, alone);
}

#[test]
fn a_section_can_execute_a_statement_that_failed_before_the_hook_was_installed_or_replaced() {
    assert_no_hang(|| {
        let mut conn = connect();
        for _ in ["installed", "replaced", "replaced again"] {
            assert!(failing_query(&mut conn).is_err());
            conn.set_instrumentation(wrapped());
            assert_eq!(lock().run(&mut conn, succeeding_query), Ok(1.0));
            run_empty_section(&lock(), &mut conn);
        }
        assert!(failing_query(&mut conn).is_err());
        assert_eq!(lock().run(&mut conn, succeeding_query), Ok(1.0));
    });
}

#[test]
fn ignored_deadlocks_aliases_and_leaked_settings_are_noticed() {
    for mut conn in connections() {
        let deadlock = Deadlock::new();
        let result = lock().run_transaction(&mut conn, |conn| {
            conn.batch_execute(&deadlock.first_write())?;
            deadlock.start_rival();
            Ok(conn.batch_execute(&deadlock.losing_write()).is_err())
        });
        assert_matches!(result, Err(NamedLockError::TransactionAborted { .. }));

        let name = unique_name("permits");
        let holds = Permits::new(&name, 2).unwrap().permit().run(&mut conn, |conn| conn.still_holds(&name));
        assert!(holds.unwrap());

        conn.batch_execute(&format!("SET autocommit = 0; {}", deadlock.first_write())).unwrap();
        assert_matches!(lock().run(&mut conn, |_| Ok(())), Err::<(), _>(NamedLockError::OpenTransaction { .. }));
    }
}

#[cfg(feature = "async")]
#[tokio::test]
async fn an_async_connection_finds_the_hook_however_it_was_installed() {
    use diesel_async::{AsyncConnection, RunQueryDsl};
    use diesel_named_lock::nonblocking;

    #[derive(QueryableByName)]
    struct AnyRow {}

    for is_default in [false, true] {
        use_default_hook(is_default);
        let mut conn = testkit::nonblocking::connect().await;
        use_default_hook(false);
        if !is_default {
            conn.set_instrumentation(wrapped());
        }
        let deadlock = Deadlock::new();
        let result = nonblocking::NamedLock::from(lock()).run_transaction(&mut conn, async |conn| {
            RunQueryDsl::execute(diesel::sql_query(deadlock.first_write()), conn).await?;
            deadlock.start_rival();
            Ok(RunQueryDsl::load::<AnyRow>(diesel::sql_query(deadlock.losing_read()), conn).await.is_err())
        });
        assert_matches!(result.await, Err(NamedLockError::TransactionAborted { .. }));
    }
}
