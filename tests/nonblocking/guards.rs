//! Tests async guards, which own a connection and hold a lock until they are released or dropped.

use std::{assert_matches, mem, time::Duration};

use diesel::{QueryResult, result::Error, sql_query};
use diesel_async::{RunQueryDsl, SimpleAsyncConnection, pooled_connection::bb8::Pool};
use diesel_named_lock::{
    NamedLockError,
    nonblocking::{NamedLock, NamedLockExt, OwnedConnection, pool::NamedLockPool},
};
use testkit::nonblocking::polling::async_driver_url;
use testkit::{
    backend::{AsyncDbConnection, Db},
    common::{
        AMPLE_TIME, assert_free, assert_free_soon, hold_elsewhere, holder, is_alive, is_in_state, kill,
        panic_on_purpose, server, unique_name, wait_until,
    },
    nonblocking::{LONG, Manager, bb8_of, begin, connect, deadpool_of, drop_when, id, number, panics, table},
    unfinished::Unfinished,
};
use tokio::runtime::Runtime;

async fn assert_held_until_released<C: OwnedConnection<Db>>(mut conn: C) -> C {
    let (name, id) = (unique_name("guard"), id(&mut conn).await);
    let mut guard = NamedLock::new(&*name).unwrap().acquire(conn).await.unwrap();
    assert_eq!((guard.connection_id().get(), holder(&name)), (id, Some(id)));
    assert_eq!(guard.names().len(), 1);
    assert!(guard.still_holds().await.unwrap());
    assert_eq!(number(&mut *guard, "SELECT 5 AS number").await, 5);
    let conn = guard.release().await.unwrap();
    assert_free(&name);
    conn
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_guard_holds_its_lock_until_it_is_released_and_gives_the_connection_back() {
    drop(assert_held_until_released(connect().await).await);
    drop(assert_held_until_released(bb8_of(1).await.get_owned().await.unwrap()).await);
    let conn =
        tokio::spawn(async { assert_held_until_released(deadpool_of(1).get().await.unwrap()).await }).await.unwrap();
    drop(assert_held_until_released(conn).await);
}

async fn assert_drop_frees_the_lock(conn: impl OwnedConnection<Db>) {
    let name = unique_name("dropped");
    let guard = NamedLock::new(&*name).unwrap().acquire(conn).await.unwrap();
    assert!(holder(&name).is_some());
    drop(guard);
    assert_free_soon(&name);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_guard_that_is_dropped_frees_its_lock_and_its_place_in_the_pool() {
    let (bb8, deadpool) = (bb8_of(1).await, deadpool_of(1));
    assert_drop_frees_the_lock(connect().await).await;
    assert_drop_frees_the_lock(bb8.get_owned().await.unwrap()).await;
    assert_drop_frees_the_lock(deadpool.get().await.unwrap()).await;
    drop(assert_held_until_released(bb8.get_owned().await.unwrap()).await);
    drop(assert_held_until_released(deadpool.get().await.unwrap()).await);
}

async fn assert_dropped_acquire_ends_the_session(mut conn: impl OwnedConnection<Db>) {
    let (name, id) = (unique_name("in_line"), id(&mut conn).await);
    let elsewhere = hold_elsewhere(&name);
    let acquire = NamedLock::new(&*name).unwrap().timeout(LONG).acquire(conn);
    drop_when(acquire, "it is in line", || is_in_state(id, "User lock")).await;
    wait_until("the session to be gone", || !is_alive(id));
    assert_eq!(holder(&name), Some(elsewhere.id));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropping_a_waiting_acquire_ends_its_session() {
    assert_dropped_acquire_ends_the_session(connect().await).await;
    assert_dropped_acquire_ends_the_session(bb8_of(1).await.get_owned().await.unwrap()).await;
    assert_dropped_acquire_ends_the_session(deadpool_of(1).get().await.unwrap()).await;
}

#[tokio::test]
async fn acquiring_a_busy_lock_returns_the_connection_in_the_error() {
    let (name, mut conn) = (unique_name("busy"), connect().await);
    let (id, elsewhere) = (id(&mut conn).await, hold_elsewhere(&name));
    let (mut conn, error) = NamedLock::new(&*name).unwrap().no_wait().acquire(conn).await.unwrap_err().into_parts();
    match error {
        NamedLockError::Timeout { holder: Some(holder), .. } => assert_eq!(holder.connection_id.get(), elsewhere.id),
        other => panic!("{other:?}"),
    }
    assert_eq!(testkit::nonblocking::id(&mut conn).await, id);
}

#[tokio::test]
async fn a_guard_whose_session_is_killed_is_lost_when_it_is_released() {
    let name = unique_name("killed");
    let mut guard = NamedLock::new(&*name).unwrap().acquire(connect().await).await.unwrap();
    kill(guard.connection_id().get());
    wait_until("the session to be gone", || !is_alive(guard.connection_id().get()));
    assert!(guard.still_holds().await.is_err());
    let error = guard.release().await.map(drop).unwrap_err().error;
    assert_matches!(error, NamedLockError::Lost { .. });
}

#[tokio::test]
async fn a_transaction_left_open_is_rolled_back_and_reported_at_the_release() {
    let (name, mut conn) = (unique_name("left_open"), connect().await);
    let table = table(&mut conn).await;
    let mut guard = NamedLock::new(&*name).unwrap().acquire(conn).await.unwrap();
    begin(&mut *guard).await.unwrap();
    sql_query(format!("INSERT INTO {table} VALUES (1)")).execute(&mut *guard).await.unwrap();
    let (mut conn, error) = guard.release().await.map(drop).unwrap_err().into_parts();
    assert_matches!(error, NamedLockError::TransactionLeftOpen { depth: Some(1), .. });
    assert_free(&name);
    // Run the query in the session that inserted the row, because that session would see the row even if the
    // transaction were still open.
    assert_eq!(number(&mut conn, &format!("SELECT COUNT(*) AS number FROM {table}")).await, 0);
}

#[tokio::test]
async fn a_guard_can_run_transactions_and_sections_over_other_locks() {
    let (name, other) = (unique_name("outer"), unique_name("inner"));
    let mut guard = NamedLock::new(&*name).unwrap().acquire(connect().await).await.unwrap();
    let rolled_back: QueryResult<()> = guard.transaction(async |_| Err(Error::RollbackTransaction)).await;
    assert_eq!(rolled_back, Err(Error::RollbackTransaction));
    let committed: QueryResult<usize> = guard.transaction(async |conn| sql_query("DO 1").execute(conn).await).await;
    assert_eq!(committed, Ok(0));
    let held =
        guard.with_named_lock(&*other, AMPLE_TIME, async |_| Ok::<_, NamedLockError>(holder(&other))).await.unwrap();
    assert_eq!(held, holder(&name));
    guard.release().await.unwrap();
}

#[tokio::test]
async fn a_leaked_guard_keeps_its_lock_and_its_connection_never_returns_to_the_pool() {
    let (name, pool) = (unique_name("forgotten"), bb8_of(2).await);
    let guard = NamedLock::new(&*name).unwrap().acquire(pool.get_owned().await.unwrap()).await.unwrap();
    let id = guard.connection_id().get();
    mem::forget(guard);
    let mut conn = pool.get().await.unwrap();
    assert_ne!(testkit::nonblocking::id(&mut conn).await, id);
    let second = tokio::time::timeout(Duration::from_millis(300), pool.get()).await;
    assert!(second.is_err(), "its connection stays out");
    assert_eq!(holder(&name), Some(id));
    kill(id);
}

#[tokio::test]
async fn a_panic_in_a_guards_transaction_is_rolled_back_so_that_later_writes_are_stored() {
    let (lock, locks) = (NamedLock::new(unique_name("caught")).unwrap(), NamedLockPool::new(bb8_of(1).await));
    let [half, plain, pooled] = [(); 3].map(|()| Unfinished::on(server()));
    async fn write_and_panic(conn: &mut AsyncDbConnection, insert: String) -> QueryResult<()> {
        conn.batch_execute(&insert).await?;
        begin(conn).await?;
        panic_on_purpose()
    }

    let mut guard = lock.acquire(connect().await).await.unwrap();
    assert!(panics(guard.transaction(async |conn| write_and_panic(conn, half.insert()).await)).await);
    guard.batch_execute(&plain.insert()).await.unwrap();
    guard.release().await.unwrap();

    let mut guard = locks.acquire(&lock).await.unwrap();
    assert!(panics(guard.transaction(async |conn| write_and_panic(conn, half.insert()).await)).await);
    guard.transaction(async |conn| conn.batch_execute(&pooled.insert()).await).await.unwrap();
    guard.release().await.unwrap();
    assert_eq!([half, plain, pooled].map(|table| table.stored()), [0, 1, 1]);
}

/// bb8 spawns a task to replace a closed connection, and spawning needs a runtime.
#[test]
fn dropping_a_guard_outside_its_runtime_does_not_shrink_the_pool() {
    let runtime = Runtime::new().unwrap();
    let pool = runtime.block_on(async {
        let builder = Pool::builder().max_size(2).min_idle(1).connection_timeout(AMPLE_TIME);
        builder.build(Manager::new(async_driver_url(server().tcp_url()))).await.unwrap()
    });
    let name = unique_name("outside");
    let guard = runtime
        .block_on(async { NamedLock::new(&*name).unwrap().acquire(pool.get_owned().await.unwrap()).await.unwrap() });
    drop(guard);
    assert_free_soon(&name);
    runtime.block_on(async {
        let _both = [pool.get().await.unwrap(), pool.get().await.unwrap()];
    });
}
