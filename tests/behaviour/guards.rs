//! Tests `NamedLockGuard`, which holds a lock until it is released or dropped.

use std::{
    assert_matches, mem,
    panic::{AssertUnwindSafe, catch_unwind},
    thread,
    time::Duration,
};

use diesel::{
    connection::{AnsiTransactionManager, Instrumentation, InstrumentationEvent, SimpleConnection, TransactionManager},
    prelude::*,
    r2d2::{Pool, PooledConnection},
    result::Error,
    sql_query,
};
use diesel_named_lock::{
    ConnectionId, LockName, NamedLock, NamedLockError, NamedLockExt, NamedLockGuard, pool::NamedLockPool,
};
use log::Level;

use testkit::{backend::Db, backend::DbConnection, common::*, logged::logged, unfinished::Unfinished};

use testkit::round_trips::{statement_counts, warm_up};

fn lock(name: &str) -> NamedLock {
    NamedLock::new(name).unwrap().timeout(AMPLE_TIME)
}

fn own_id(guard: &NamedLockGuard<impl diesel_named_lock::NamedLockConnection<Db>>) -> u64 {
    guard.connection_id().get()
}

#[test]
fn a_guard_holds_its_lock_until_it_is_released_and_gives_the_connection_back() {
    let (mut conn, name) = (connect(), unique_name("guard"));
    let own_id = id(&mut conn);
    let mut guard = lock(&name).acquire(conn).unwrap();
    assert_eq!(holder(&name), Some(own_id));
    assert_eq!(guard.connection_id(), ConnectionId::from(own_id));
    assert_eq!(guard.names(), [LockName::new(&*name).unwrap()]);
    assert_eq!(id(&mut *guard), own_id, "all of Diesel can be used on it");
    assert!(guard.still_holds().unwrap());
    let mut conn = guard.release().unwrap();
    assert_free(&name);
    assert_eq!(id(&mut conn), own_id);
}

#[test]
fn a_guard_takes_two_round_trips_on_a_warm_connection() {
    let name = unique_name("guard_cost");
    let cycle = |conn: DbConnection| lock(&name).acquire(conn).unwrap().release().unwrap();
    let mut conn = connect();
    warm_up(|| lock(&name).section(&mut conn, |_| ()).unwrap());
    let baseline = [statement_counts(&mut conn), statement_counts(&mut conn)];
    let mut conn = cycle(conn);
    let after = statement_counts(&mut conn);
    let overhead = baseline[1].0 - baseline[0].0;
    assert_eq!((after.0 - baseline[1].0 - overhead, after.1 - baseline[1].1), (2, baseline[1].1 - baseline[0].1));
}

#[test]
fn a_lock_is_free_and_the_connection_healthy_after_its_guard_was_dropped() {
    let (pool, name) = (pool_of_one(), unique_name("guard_drop"));
    let guard = lock(&name).acquire(pool.get().unwrap()).unwrap();
    assert_eq!(holder(&name), Some(own_id(&guard)));
    drop(guard);
    assert_free(&name);
    assert_healthy(&pool, &name);
}

#[test]
fn a_lock_is_free_after_a_panic_that_drops_its_guard() {
    let (pool, name) = (pool_of_one(), unique_name("guard_panic"));
    let unwound = catch_unwind(AssertUnwindSafe(|| {
        let mut guard = lock(&name).acquire(pool.get().unwrap()).unwrap();
        begin(&mut *guard).unwrap();
        panic_on_purpose();
    }));
    assert_eq!(unwound.unwrap_err().downcast_ref(), Some(&"on purpose"), "the panic is resumed unchanged");
    assert_free(&name);
    assert_healthy(&pool, &name);
}

#[test]
fn a_panic_in_a_guards_transaction_is_rolled_back_so_that_later_writes_are_stored() {
    let (lock, locks) = (lock(&unique_name("guard_caught")), NamedLockPool::new(pool_of_one()));
    let [half, plain, pooled] = [(); 3].map(|()| Unfinished::on(server()));
    let panics = |conn: &mut DbConnection| {
        conn.batch_execute(&half.insert())?;
        conn.transaction(|_| -> QueryResult<()> { panic_on_purpose() })
    };

    let mut guard = lock.acquire(connect()).unwrap();
    catch_unwind(AssertUnwindSafe(|| guard.transaction(panics))).unwrap_err();
    guard.batch_execute(&plain.insert()).unwrap();
    guard.release().unwrap();

    let mut guard = locks.acquire(&lock).unwrap();
    catch_unwind(AssertUnwindSafe(|| guard.transaction(|conn| panics(conn)))).unwrap_err();
    guard.transaction(|conn| conn.batch_execute(&pooled.insert())).unwrap();
    guard.release().unwrap();
    assert_eq!([half, plain, pooled].map(|table| table.stored()), [0, 1, 1]);
}

#[test]
fn a_panic_in_a_guards_nested_transaction_keeps_the_enclosing_one() {
    let [outer, inner] = [(); 2].map(|()| Unfinished::on(server()));
    let mut guard = lock(&unique_name("guard_nested")).acquire(connect()).unwrap();
    begin(&mut *guard).unwrap();
    guard.batch_execute(&outer.insert()).unwrap();
    let panics = |conn: &mut DbConnection| conn.batch_execute(&inner.insert()).map(|()| panic_on_purpose());
    catch_unwind(AssertUnwindSafe(|| guard.transaction(panics))).unwrap_err();
    <DbConnection as Connection>::TransactionManager::commit_transaction(&mut *guard).unwrap();
    guard.release().unwrap();
    assert_eq!([outer, inner].map(|table| table.stored()), [1, 0]);
}

#[test]
fn the_errors_of_a_guard_convert_to_anyhow() {
    let name = unique_name("guard_anyhow");
    let watch = |interval| anyhow::Ok(lock(&name).no_wait().acquire(connect())?.keep_alive(interval)?);
    assert!(watch(Duration::ZERO).unwrap_err().to_string().contains("invalid interval"));
    let _elsewhere = hold_elsewhere(&name);
    assert!(watch(NEVER).unwrap_err().to_string().contains("was not free"));
}

#[test]
fn a_guard_dropped_on_another_thread_releases_its_lock() {
    let (pool, name) = (pool_of_one(), unique_name("guard_thread"));
    let guard = lock(&name).acquire(pool.get().unwrap()).unwrap();
    thread::spawn(move || assert!(guard.names().len() == 1)).join().unwrap();
    assert_free(&name);
    assert_healthy(&pool, &name);
}

#[test]
fn a_forgotten_guard_keeps_its_lock_and_never_returns_its_connection_to_the_pool() {
    let pool = Pool::builder().max_size(2).min_idle(Some(0)).connection_timeout(AMPLE_TIME);
    let (pool, name) = (pool.build(Manager::new(server().url())).unwrap(), unique_name("guard_forgotten"));
    let guard = lock(&name).acquire(pool.get().unwrap()).unwrap();
    let own_id = own_id(&guard);
    mem::forget(guard);
    let mut other = pool.get().unwrap();
    assert_ne!(id(&mut other), own_id);
    assert!(pool.get_timeout(Duration::from_millis(200)).is_err(), "the connection does not come back");
    assert_eq!(holder(&name), Some(own_id));
    kill(own_id);
    assert_free_soon(&name);
}

#[test]
fn a_timeout_returns_the_connection_and_names_the_holder() {
    let (mut conn, name) = (connect(), unique_name("guard_busy"));
    let (elsewhere, own_id) = (hold_elsewhere(&name), id(&mut conn));
    let (mut conn, error) = lock(&name).no_wait().acquire(conn).unwrap_err().into_parts();
    let NamedLockError::Timeout { holder: Some(found), .. } = &error else { panic!("{error:?}") };
    assert_eq!(found.connection_id, ConnectionId::from(elsewhere.id));
    assert_eq!(id(&mut conn), own_id);
    drop(elsewhere);
    assert_free_soon(&name);
    lock(&name).acquire(conn).unwrap().release().unwrap();
}

#[test]
fn a_guard_can_be_used_and_released_on_other_threads() {
    let (name, other_name) = (unique_name("guard_moved"), unique_name("guard_still"));
    let guard = lock(&name).acquire(connect()).unwrap();
    let session = own_id(&guard);
    let moved = thread::spawn(move || {
        let mut guard = guard;
        let held =
            guard.with_named_lock(&other_name, AMPLE_TIME, |_| Ok::<_, NamedLockError>(holder(&other_name))).unwrap();
        (guard.still_holds().unwrap(), held, guard)
    });
    let (still_holds, held, guard) = moved.join().unwrap();
    assert!(still_holds);
    assert_eq!(held, Some(session));
    thread::spawn(move || drop(guard.release().unwrap())).join().unwrap();
    assert_free(&name);
}

#[test]
fn an_open_transaction_is_rolled_back_and_reported_by_the_release() {
    let (name, table) = (unique_name("guard_open"), unique_name("guard_open"));
    connect().batch_execute(&format!("CREATE TABLE {table} (a INT) ENGINE = InnoDB")).unwrap();
    let mut guard = lock(&name).acquire(connect()).unwrap();
    begin(&mut *guard).unwrap();
    sql_query(format!("INSERT INTO {table} VALUES (1)")).execute(&mut *guard).unwrap();
    let (mut conn, error) = guard.release().err().unwrap().into_parts();
    assert_matches!(error, NamedLockError::TransactionLeftOpen { depth: Some(1), .. });
    assert_free(&name);
    assert_eq!(number(&mut conn, &format!("SELECT COUNT(*) AS number FROM {table}")), Some(0));
}

#[test]
fn the_error_of_a_dropped_guard_is_logged_at_warn() {
    let (conn, name) = (connect(), unique_name("guard_warn"));
    let mut guard = lock(&name).acquire(conn).unwrap();
    release_lock(&mut *guard, &name);
    let entries = logged(|| drop(guard));
    let [warning] = &*entries else { panic!("{entries:?}") };
    assert_eq!(warning.level, Level::Warn);
    assert!(warning.text.contains(&format!("named lock `{name}` was lost by connection")), "{warning:?}");
    assert!(warning.keys.contains(&"connection".to_owned()), "{warning:?}");
}

#[test]
fn a_guard_reports_a_killed_session_and_the_pool_replaces_the_connection() {
    let (pool, name) = (pool_of_one(), unique_name("guard_killed"));
    let mut guard = lock(&name).acquire(pool.get().unwrap()).unwrap();
    let own_id = own_id(&guard);
    kill(own_id);
    wait_until("the killed session to be gone", || !is_alive(own_id));
    assert_matches!(guard.still_holds(), Err(NamedLockError::Database(_)));
    let failed = guard.release().err().unwrap();
    assert_matches!(failed.error, NamedLockError::Lost { .. }, "{failed:?}");
    drop(failed);
    assert_free(&name);
    assert_healthy(&pool, &name);
    assert_ne!(id(&mut pool.get().unwrap()), own_id);
}

#[test]
fn a_guard_reports_a_lock_released_by_raw_sql_as_lost() {
    let name = unique_name("guard_by_hand");
    let mut guard = lock(&name).acquire(connect()).unwrap();
    release_lock(&mut *guard, &name);
    assert!(!guard.still_holds().unwrap());
    let failed = guard.release().err().unwrap();
    assert_matches!(failed.error, NamedLockError::Lost { source: None, .. }, "{failed:?}");
}

#[test]
fn a_guard_whose_connection_was_swapped_kills_the_session_that_holds_the_lock() {
    let (name, mut other) = (unique_name("guard_swapped"), connect());
    let mut guard = lock(&name).acquire(connect()).unwrap();
    mem::swap(&mut *guard, &mut other);
    assert!(!guard.still_holds().unwrap());
    let failed = guard.release().err().unwrap();
    assert_matches!(failed.error, NamedLockError::ConnectionSwapped { ended: true, .. }, "{failed:?}");
    assert_free_soon(&name);
}

#[test]
fn a_guards_connection_allows_sections_on_other_locks_but_not_on_the_guarded_lock() {
    let (name, other) = (unique_name("guard_outer"), unique_name("guard_inner"));
    let mut guard = lock(&name).acquire(connect()).unwrap();
    let own_id = own_id(&guard);
    let both = guard.with_named_lock(&other, AMPLE_TIME, |_| Ok::<_, NamedLockError>((holder(&name), holder(&other))));
    assert_eq!(both.unwrap(), (Some(own_id), Some(own_id)));
    assert_free(&other);
    let again = guard.with_named_lock(&name, AMPLE_TIME, |_| Ok::<_, NamedLockError>(()));
    assert_matches!(again, Err(NamedLockError::AlreadyHeld { .. }));
    guard.release().expect("the guard's lock was not touched");
    assert_free(&name);
}

#[test]
fn acquiring_an_already_held_lock_fails_unless_reentrant_and_leaves_it_held() {
    let name = unique_name("guard_already");
    let mut conn = connect();
    assert_eq!(get_lock(&mut conn, &name, 0), Some(1));
    let (mut conn, error) = lock(&name).acquire(conn).unwrap_err().into_parts();
    assert_matches!(error, NamedLockError::AlreadyHeld { .. });
    assert_eq!(holder(&name), Some(id(&mut conn)));
    let guard = lock(&name).reentrant().acquire(conn).unwrap();
    let mut conn = guard.release().unwrap();
    assert_eq!(holder(&name), Some(id(&mut conn)), "it was not the guard's to release");
}

#[test]
fn one_guard_holds_several_locks() {
    let names = [unique_name("guard_a"), unique_name("guard_b"), unique_name("guard_c")];
    let lock = NamedLock::all_of(names.iter().map(|name| &**name)).unwrap();
    let mut guard = lock.acquire(connect()).unwrap();
    let own_id = own_id(&guard);
    assert_eq!(guard.names(), lock.names());
    assert!(names.iter().all(|name| holder(name) == Some(own_id)));
    assert!(guard.still_holds().unwrap());
    release_lock(&mut *guard, &names[1]);
    assert!(!guard.still_holds().unwrap());
    let failed = guard.release().err().unwrap();
    assert_matches!(&failed.error, NamedLockError::Lost { name, .. } if name.as_str() == names[1], "{failed:?}");
    names.iter().for_each(|name| assert_free(name));
}

#[test]
fn acquire_returns_the_connection_after_an_invalid_idle_limit_an_open_transaction_or_a_kill() {
    let (mut conn, name) = (connect(), unique_name("guard_refused"));
    let own_id = id(&mut conn);

    let (mut conn, error) = lock(&name).idle_limit(Duration::ZERO).acquire(conn).unwrap_err().into_parts();
    assert_matches!(error, NamedLockError::InvalidIdleLimit(_));
    assert_eq!(id(&mut conn), own_id);

    begin(&mut conn).unwrap();
    let (mut conn, error) = lock(&name).acquire(conn).unwrap_err().into_parts();
    assert_matches!(error, NamedLockError::OpenTransaction { depth: 1, .. });
    assert_eq!(id(&mut conn), own_id);
    AnsiTransactionManager::rollback_transaction(&mut conn).expect("the transaction is still open");

    kill(own_id);
    wait_until("the killed session to be gone", || !is_alive(own_id));
    let (mut conn, error) = lock(&name).acquire(conn).unwrap_err().into_parts();
    assert_matches!(error, NamedLockError::Broken { .. });
    assert!(sql_query("DO 0").execute(&mut conn).is_err(), "the dead connection is returned");
    assert_free(&name);
}

#[test]
fn an_idle_limit_applies_only_until_the_guard_is_released() {
    let (mut conn, name) = (connect(), unique_name("guard_idle_limit"));
    let timeout = "SELECT @@wait_timeout AS number";
    let before = number(&mut conn, timeout);
    let mut guard = lock(&name).idle_limit(NEVER).acquire(conn).unwrap();
    assert_eq!(number(&mut *guard, timeout), Some(NEVER.as_secs() as i64));
    let mut conn = guard.release().unwrap();
    assert_eq!(number(&mut conn, timeout), before);
}

#[test]
fn a_guards_transaction_is_committed_or_rolled_back() {
    let (name, table) = (unique_name("guard_tx"), unique_name("guard_tx"));
    connect().batch_execute(&format!("CREATE TABLE {table} (a INT) ENGINE = InnoDB")).unwrap();
    let mut guard = lock(&name).acquire(connect()).unwrap();
    let insert = |conn: &mut DbConnection| sql_query(format!("INSERT INTO {table} VALUES (1)")).execute(conn);
    assert_eq!(guard.transaction(insert), Ok(1));
    let failed: QueryResult<()> = guard.transaction(|conn| {
        insert(conn)?;
        Err(Error::RollbackTransaction)
    });
    assert_eq!(failed, Err(Error::RollbackTransaction));
    let mut conn = guard.release().unwrap();
    assert_eq!(number(&mut conn, &format!("SELECT COUNT(*) AS number FROM {table}")), Some(1));
}

struct PanicsOnStatement;

impl Instrumentation for PanicsOnStatement {
    fn on_connection_event(&mut self, event: InstrumentationEvent<'_>) {
        assert!(!matches!(event, InstrumentationEvent::StartQuery { .. }), "the hook's own panic");
    }
}

#[test]
fn a_hook_panic_in_a_guards_drop_during_unwinding_does_not_abort() {
    let name = unique_name("guard_hook");
    let unwound = catch_unwind(AssertUnwindSafe(|| {
        let mut guard = lock(&name).acquire(connect()).unwrap();
        guard.set_instrumentation(PanicsOnStatement);
        panic!("on purpose");
    }));
    assert_eq!(unwound.unwrap_err().downcast_ref(), Some(&"on purpose"));
    assert_free_soon(&name);
}

#[test]
fn a_hook_that_panics_when_the_guard_is_dropped_leaves_no_lock() {
    let name = unique_name("guard_hook_drop");
    let mut guard = lock(&name).acquire(connect()).unwrap();
    guard.set_instrumentation(PanicsOnStatement);
    let unwound = catch_unwind(AssertUnwindSafe(|| drop(guard)));
    assert_eq!(unwound.unwrap_err().downcast_ref(), Some(&"the hook's own panic"));
    assert_free_soon(&name);
}

#[test]
fn guard_error_displays_as_and_converts_into_its_inner_error() {
    fn acquire(name: &str) -> Result<NamedLockGuard<DbConnection>, NamedLockError> {
        Ok(lock(name).no_wait().acquire(connect())?)
    }
    let name = unique_name("guard_QUESTION_MARK");
    let _elsewhere = hold_elsewhere(&name);
    assert!(acquire(&name).unwrap_err().is_timeout());
    let failed = lock(&name).no_wait().acquire(connect()).unwrap_err();
    assert!(failed.to_string().starts_with(&format!("named lock `{name}` was not free")), "{failed}");
    assert!(format!("{failed:?}").contains("Timeout"), "{failed:?}");
}

#[test]
fn a_guard_is_send_and_its_debug_output_shows_the_name_and_connection_id() {
    fn assert_send(_: &(impl Send + 'static)) {}
    let (pool, name) = (pool_of_one(), unique_name("guard_shows"));
    let guard: NamedLockGuard<PooledConnection<Manager>> = lock(&name).acquire(pool.get().unwrap()).unwrap();
    assert_send(&guard);
    let shown = format!("{guard:?}");
    assert!(shown.contains(&name) && shown.contains(&own_id(&guard).to_string()), "{shown}");
}
