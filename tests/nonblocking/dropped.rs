//! Tests what happens when the future of a section is dropped while it waits, runs its closure or releases its lock.

use std::{assert_matches, cell::RefCell, sync::OnceLock, time::Instant};

use diesel::{
    QueryResult,
    connection::{CacheSize, SimpleConnection},
    sql_query,
};
use diesel_async::{AsyncConnection, RunQueryDsl, SimpleAsyncConnection};
use diesel_named_lock::{
    NamedLockError,
    nonblocking::{NamedLock, NamedLockConnection, NamedLockExt, permits::Permits},
};
use testkit::{
    backend::Db,
    common::{
        self, AMPLE_TIME, assert_free, assert_free_soon, hold_elsewhere, holder, is_alive, panic_on_purpose, server,
        unique_name, wait_until,
    },
    hooks::before_each_statement,
    nonblocking::{
        LONG, Number, bb8_of, begin, connect, deadpool_of, drop_when, id, number,
        polling::{assert_kill_was_refused, connect_for_polling, connect_to, is_marked_broken, poll_at_most},
        table, until,
    },
};
use tokio::runtime::Runtime;

/// Asserts that a new section on `conn` fails with `Broken`.
async fn assert_broken<C: NamedLockConnection<Db>>(conn: &mut C, name: &str) {
    let refused = conn.with_named_lock(name, AMPLE_TIME, async |_| Ok::<_, NamedLockError>(())).await;
    assert_matches!(refused, Err(NamedLockError::Broken { .. }));
}

async fn drop_in_the_closure<C: NamedLockConnection<Db>>(conn: &mut C, name: &str) {
    let has_begun = OnceLock::new();
    let section = conn.with_named_lock(name, AMPLE_TIME, async |_| {
        has_begun.set(()).unwrap();
        tokio::time::sleep(LONG).await;
        Ok::<_, NamedLockError>(())
    });
    // The server shows the lock as held even before the section has read the response to its acquire.
    drop_when(section, "the closure has begun", || has_begun.get().is_some() && holder(name).is_some()).await;
}

async fn drop_while_waiting<C: NamedLockConnection<Db>>(conn: &mut C, name: &str) {
    let id = id(conn).await;
    let section = conn.with_named_lock(name, LONG, async |_| Ok::<_, NamedLockError>(()));
    drop_when(section, "it is in line", || common::is_in_state(id, "User lock")).await;
}

#[tokio::test]
async fn dropping_a_section_in_its_closure_frees_the_lock_and_breaks_the_connection() {
    let (name, mut conn) = (unique_name("closure"), connect().await);
    drop_in_the_closure(&mut conn, &name).await;
    assert!(is_marked_broken(&mut conn));
    assert_free_soon(&name);
    assert_broken(&mut conn, &name).await;
}

#[tokio::test]
async fn a_hook_that_panics_at_every_statement_does_not_keep_the_lock_held() {
    let (name, mut conn, is_hooked) = (unique_name("hook"), connect().await, OnceLock::new());
    let section = conn.with_named_lock(&*name, AMPLE_TIME, async |conn| -> QueryResult<()> {
        conn.set_instrumentation(before_each_statement(|_| panic_on_purpose()));
        is_hooked.set(()).unwrap();
        std::future::pending().await
    });
    drop_when(section, "the hook is set", || is_hooked.get().is_some()).await;
    assert_free_soon(&name);
}

#[tokio::test]
async fn dropping_a_section_frees_the_lock_even_with_the_statement_cache_disabled() {
    let (name, mut conn) = (unique_name("uncached"), connect().await);
    conn.set_prepared_statement_cache_size(CacheSize::Disabled);
    drop_in_the_closure(&mut conn, &name).await;
    assert_free_soon(&name);
    assert_broken(&mut conn, &name).await;
}

/// The response to the crate's last statement stays unread. The next statement must not take it for its own success.
async fn assert_writes_fail_after_a_dropped_section(url: &str) {
    let (name, mut conn) = (unique_name("uncached"), connect_to(url).await);
    conn.set_prepared_statement_cache_size(CacheSize::Disabled);
    let (table, session) = (table(&mut conn).await, id(&mut conn).await);
    drop_in_the_closure(&mut conn, &name).await;
    wait_until("the session to be gone", || !is_alive(session));
    for _ in 0..2 {
        conn.batch_execute(&format!("INSERT INTO {table} VALUES (1)")).await.expect_err("the session has ended");
    }
}

#[tokio::test]
async fn without_a_statement_cache_a_write_after_a_dropped_section_fails() {
    assert_writes_fail_after_a_dropped_section(server().tcp_url()).await;
}

mod router {
    use testkit::real_proxy::RealProxy;

    use super::*;

    /// Connection sharing forbids requests with several statements.
    #[tokio::test]
    async fn with_connection_sharing_and_without_a_statement_cache_a_dropped_section_ends_its_session() {
        if !common::is_mysql() {
            return common::skip("MySQL");
        }
        let pool = "[connection_pool]\nmax_idle_server_connections=8\n";
        let Some(router) = RealProxy::router(server(), "connection_sharing=1\nconnection_sharing_delay=0", pool) else {
            return common::skip_without("MySQL Router");
        };
        assert_writes_fail_after_a_dropped_section(&router.url()).await;
    }
}

/// On MariaDB, this checks a limit that `docs/async.md` states. XA refuses the rollback with which the crate ends the
/// session there, so the lock stays held until the connection is dropped.
#[tokio::test]
async fn without_a_statement_cache_a_section_dropped_inside_xa_frees_its_lock_on_mysql_but_not_on_mariadb() {
    let (name, mut conn, is_inside) = (unique_name("xa"), connect().await, OnceLock::new());
    conn.set_prepared_statement_cache_size(CacheSize::Disabled);
    let session = id(&mut conn).await;
    let section = conn.with_named_lock(&*name, AMPLE_TIME, async |conn| -> QueryResult<()> {
        conn.batch_execute(&format!("XA START '{name}'")).await?;
        is_inside.set(()).unwrap();
        std::future::pending().await
    });
    drop_when(section, "the transaction has begun", || is_inside.get().is_some()).await;
    if !common::is_mysql() {
        assert_kill_was_refused(&mut conn).await;
        assert_eq!(holder(&name), Some(session));
        drop(conn);
    }
    until("the lock to be free", || holder(&name).is_none()).await;
}

#[tokio::test]
async fn dropping_a_waiting_section_ends_the_session_although_the_caller_keeps_the_connection() {
    let (name, mut conn) = (unique_name("in_line"), connect().await);
    let (id, elsewhere) = (id(&mut conn).await, hold_elsewhere(&name));
    drop_while_waiting(&mut conn, &name).await;
    wait_until("the session to be gone", || !is_alive(id));
    assert_eq!(holder(&name), Some(elsewhere.id));
    assert_broken(&mut conn, &name).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bb8_replaces_the_connection_of_a_dropped_section() {
    let (name, pool) = (unique_name("bb8"), bb8_of(1).await);
    let mut conn = pool.get().await.unwrap();
    let first = id(&mut conn).await;
    drop_in_the_closure(&mut conn, &name).await;
    drop(conn);
    assert_free_soon(&name);
    let mut conn = pool.get().await.unwrap();
    let second = id(&mut conn).await;
    assert_ne!(second, first);

    let elsewhere = hold_elsewhere(&name);
    drop_while_waiting(&mut conn, &name).await;
    drop(conn);
    assert_ne!(id(&mut pool.get().await.unwrap()).await, second);
    drop(elsewhere);
    wait_until("the session to be gone", || !is_alive(second));
    assert_free_soon(&name);
}

#[tokio::test]
async fn deadpool_replaces_the_connection_of_a_dropped_section_and_the_lock_is_free_before_the_next_checkout() {
    let (name, pool) = (unique_name("deadpool"), deadpool_of(1));
    let mut conn = pool.get().await.unwrap();
    let first = id(&mut conn).await;
    drop_in_the_closure(&mut conn, &name).await;
    drop(conn);
    assert_free_soon(&name);
    assert_ne!(id(&mut pool.get().await.unwrap()).await, first);
}

#[tokio::test]
async fn a_dropped_section_keeps_its_lock_until_its_running_statement_ends() {
    let (name, table, mut conn) = (unique_name("statement"), unique_name("statement"), connect().await);
    let (id, other) = (id(&mut conn).await, RefCell::new(common::connect()));
    let hold_the_second_row = format!(
        "CREATE TABLE {table} (id INT PRIMARY KEY, n INT) ENGINE=InnoDB; INSERT INTO {table} VALUES (1, 0), (2, 0);
         SET SESSION TRANSACTION ISOLATION LEVEL READ UNCOMMITTED;
         BEGIN; UPDATE {table} SET n = 2 WHERE id = 2"
    );
    other.borrow_mut().batch_execute(&hold_the_second_row).unwrap();
    let update = format!("UPDATE {table} SET n = 1");
    let section = conn.with_named_lock(&*name, AMPLE_TIME, async |conn| {
        sql_query(&update).execute(conn).await?;
        Ok::<_, NamedLockError>(())
    });
    let count = format!("SELECT COUNT(*) AS number FROM {table} WHERE n = 1");
    drop_when(section, "the first row is changed", || common::number(&mut *other.borrow_mut(), &count) == Some(1))
        .await;
    assert_eq!(holder(&name), Some(id), "it waits for the second one");
    other.borrow_mut().batch_execute("COMMIT").unwrap();
    assert_free_soon(&name);
}

#[tokio::test]
async fn dropping_a_section_rolls_back_its_transaction() {
    let (name, mut conn) = (unique_name("transaction"), connect().await);
    let table = table(&mut conn).await;
    let insert = format!("INSERT INTO {table} VALUES (1)");
    let section = conn.with_named_lock_transaction(&*name, AMPLE_TIME, async |conn| -> QueryResult<()> {
        sql_query(&insert).execute(conn).await?;
        std::future::pending().await
    });
    let observer = RefCell::new(common::connect());
    observer.borrow_mut().batch_execute("SET SESSION TRANSACTION ISOLATION LEVEL READ UNCOMMITTED").unwrap();
    let count = format!("SELECT COUNT(*) AS number FROM {table}");
    drop_when(section, "the row is there", || common::number(&mut *observer.borrow_mut(), &count) == Some(1)).await;
    assert_free_soon(&name);
    assert_eq!(number(&mut connect().await, &count).await, 0);
}

/// A query whose rows take more than a minute to read.
const MANY_ROWS: &str =
    "SELECT REPEAT('x', 1000000) AS number FROM information_schema.COLUMNS a, information_schema.COLUMNS b";

async fn drop_while_rows_arrive<C: NamedLockConnection<Db>>(conn: &mut C, lock: &NamedLock) {
    let rows_started = OnceLock::new();
    let section = lock.run(conn, async |conn: &mut C| {
        let rows = sql_query(MANY_ROWS).load_stream::<Number>(conn).await?;
        rows_started.set(()).unwrap();
        std::future::pending::<()>().await;
        drop(rows);
        Ok::<_, NamedLockError>(())
    });
    drop_when(section, "rows arrive", || rows_started.get().is_some()).await;
}

#[tokio::test]
async fn dropping_a_section_while_rows_arrive_frees_the_lock_although_the_connection_is_kept() {
    let (name, other, pool) = (unique_name("rows"), unique_name("rows_too"), deadpool_of(1));
    // Test several kinds of lock, because each kind is acquired by a different statement.
    let permits = [4, 16, 64].map(|count| Permits::new(&*name, count).unwrap());
    let permits = permits.iter().flat_map(|permits| [permits.permit(), permits.permits(2).unwrap()]);
    let permits = permits.map(|lock| (lock, format!("{name}:permit#1")));
    let locks = [NamedLock::new(&*name).unwrap(), NamedLock::all_of([&*name, &*other]).unwrap()];
    for (lock, name) in locks.map(|lock| (lock, name.clone())).into_iter().chain(permits) {
        let mut plain = connect().await;
        drop_while_rows_arrive(&mut plain, &lock).await;
        assert_free_soon_async(name.clone()).await;
        assert_broken(&mut plain, &name).await;

        let mut pooled = pool.get().await.unwrap();
        drop_while_rows_arrive(&mut pooled, &lock).await;
        drop(pooled);
        assert_free_soon_async(name.clone()).await;
        assert_eq!(number(&mut pool.get().await.unwrap(), "SELECT 9 AS number").await, 9);
    }
}

#[tokio::test]
async fn dropping_a_section_over_many_locks_at_any_await_frees_all_of_them() {
    let names: Vec<_> = (0..12).map(|_| unique_name("many")).collect();
    let lock = NamedLock::all_of(&names).unwrap().timeout(AMPLE_TIME);
    for times in 1.. {
        let mut conn = connect_for_polling(common::server().tcp_url()).await;
        let id = id(&mut conn).await;
        let outcome = poll_at_most(times, lock.run(&mut conn, async |_| Ok::<_, NamedLockError>(()))).await;
        if outcome.is_none() {
            // Until the session has ended, it may still execute a statement that was sent before the drop.
            tokio::task::spawn_blocking(move || wait_until("the session to be gone", || !is_alive(id))).await.unwrap();
        }
        names.iter().for_each(|name| assert_free(name));
        if let Some(outcome) = outcome {
            // The section sends four statements and prepares each of them first, which takes at least eight polls.
            assert!(outcome.is_ok() && times >= 8, "{outcome:?} after {times}");
            break;
        }
    }
}

#[tokio::test]
async fn dropping_a_guard_while_rows_arrive_frees_its_lock() {
    let name = unique_name("rows");
    let mut guard = NamedLock::new(&*name).unwrap().acquire(deadpool_of(1).get().await.unwrap()).await.unwrap();
    let rows = sql_query(MANY_ROWS).load_stream::<Number>(&mut *guard).await.unwrap();
    assert!(holder(&name).is_some());
    drop(rows);
    drop(guard);
    assert_free_soon_async(name).await;
}

async fn assert_free_soon_async(name: String) {
    tokio::task::spawn_blocking(move || assert_free_soon(&name)).await.unwrap();
}

#[test]
fn shutting_down_the_runtime_frees_the_lock() {
    // Start the server now, so that its startup doesn't count against the time limit of `wait_until`.
    common::server();
    let name = unique_name("runtime");
    let runtime = Runtime::new().unwrap();
    runtime.spawn({
        let name = name.clone();
        async move { hold_for_long(connect().await, name).await }
    });
    wait_until("the lock to be held", || holder(&name).is_some());
    runtime.shutdown_background();
    assert_free_soon(&name);
}

async fn hold_for_long(mut conn: impl NamedLockConnection<Db>, name: String) {
    let section = conn.with_named_lock(&*name, AMPLE_TIME, async |_| {
        tokio::time::sleep(LONG).await;
        Ok::<_, NamedLockError>(())
    });
    section.await.unwrap();
}

#[test]
fn dropping_a_section_outside_a_runtime_frees_the_lock() {
    let (name, runtime) = (unique_name("no_runtime"), Runtime::new().unwrap());
    let mut conn = runtime.block_on(connect());
    let mut section =
        Box::pin(conn.with_named_lock(&*name, AMPLE_TIME, async |_| -> Result<(), NamedLockError> {
            std::future::pending().await
        }));
    runtime.block_on(drop_when(&mut section, "the lock is held", || holder(&name).is_some()));
    drop(section);
    assert_free_soon(&name);
}

/// Starts `statement` and drops its future, as `tokio::time::timeout` would. The next query on `conn` would then read
/// the dropped statement's response.
///
/// `statement` must wait for a lock called `gate`. Another session holds that lock until the future is dropped.
async fn drop_a_statement(conn: &mut impl NamedLockConnection<Db>, statement: &str) {
    let (gate, id) = (unique_name("gate"), id(conn).await);
    let elsewhere = hold_elsewhere(&gate);
    let statement = sql_query(statement.replace("gate", &gate));
    drop_when(statement.execute(conn), "it runs", || common::is_in_state(id, "User lock")).await;
    drop(elsewhere);
}

#[tokio::test]
async fn a_section_whose_closure_drops_a_statement_is_lost_and_its_connection_is_broken() {
    let mut conn = connect().await;
    let table = table(&mut conn).await;
    conn.batch_execute(&format!("INSERT INTO {table} VALUES (1), (2)")).await.unwrap();
    let update = format!("UPDATE {table} SET n = n + GET_LOCK('gate', 60)");
    for statement in ["SELECT GET_LOCK('gate', 60)", "DO GET_LOCK('gate', 60)", &update] {
        for is_warm in [false, true] {
            let (name, mut conn) = (unique_name("out_of_step"), connect().await);
            let lock = NamedLock::new(&*name).unwrap();
            if is_warm {
                lock.run(&mut conn, async |_| Ok::<_, NamedLockError>(())).await.unwrap();
            }
            let start = Instant::now();
            let outcome = lock.run(&mut conn, async |conn| {
                drop_a_statement(conn, statement).await;
                Ok::<_, NamedLockError>(())
            });
            let outcome = outcome.await;
            let took = start.elapsed();
            println!("{statement}, warm {is_warm}: {took:?}");
            assert_matches!(outcome, Err(NamedLockError::Lost { .. }), "{statement}, warm {is_warm}");
            assert_free_soon(&name);
            assert_broken(&mut conn, &name).await;
        }
    }
}

#[tokio::test]
async fn still_holds_fails_after_the_closure_has_dropped_a_statement() {
    let (name, mut conn) = (unique_name("stale"), connect().await);
    let outcome = conn.with_named_lock(&*name, AMPLE_TIME, async |conn| {
        drop_a_statement(conn, "SELECT GET_LOCK('gate', 60)").await;
        let response = conn.still_holds(&*name).await;
        assert_matches!(response, Err(NamedLockError::Database(_)));
        Ok::<_, NamedLockError>(())
    });
    assert_matches!(outcome.await, Err(NamedLockError::Lost { .. }));
    assert_free_soon(&name);
}

/// A dropped `still_holds` leaves its response unread. A transaction would mistake that response for the response to
/// its own first statement.
#[tokio::test]
async fn a_guard_refuses_a_transaction_after_still_holds_was_dropped() {
    let (lock, mut was_dropped) = (NamedLock::new(unique_name("asked")).unwrap(), false);
    while !was_dropped {
        let mut guard = lock.acquire(connect().await).await.unwrap();
        assert!(guard.still_holds().await.unwrap(), "and is prepared now");
        was_dropped = poll_at_most(1, guard.still_holds()).await.is_none();
        let done: QueryResult<()> = guard.transaction(async |_| Ok(())).await;
        assert_eq!(done.is_err(), was_dropped, "{done:?}");
    }
}

/// A transaction stays open if its future is dropped. A second transaction would become a savepoint inside it, and
/// would be rolled back when the guard ends.
#[tokio::test]
async fn a_guard_whose_transaction_was_dropped_refuses_another_one() {
    let mut guard = NamedLock::new(unique_name("dropped")).unwrap().acquire(connect().await).await.unwrap();
    let begun = OnceLock::new();
    let first = guard.transaction(async |_| -> QueryResult<()> {
        begun.set(()).unwrap();
        std::future::pending().await
    });
    drop_when(first, "its closure runs", || begun.get().is_some()).await;
    let second: QueryResult<()> = guard.transaction(async |_| Ok(())).await;
    assert!(second.is_err());
}

/// After a dropped `BEGIN`, Diesel would panic at the next `BEGIN` in a debug build.
#[tokio::test]
async fn a_guard_on_which_a_begin_was_dropped_refuses_a_transaction() {
    let conn = connect_for_polling(common::server().tcp_url()).await;
    let mut guard = NamedLock::new(unique_name("begin")).unwrap().acquire(conn).await.unwrap();
    assert!(poll_at_most(1, begin(&mut *guard)).await.is_none());
    let refused: QueryResult<()> = guard.transaction(async |_| Ok(())).await;
    assert!(refused.is_err());
}

#[tokio::test]
async fn dropping_an_inner_section_on_the_same_connection_makes_the_outer_section_lost() {
    let (outer, inner, mut conn) = (unique_name("outer"), unique_name("inner"), connect().await);
    let section = conn.with_named_lock(&*outer, AMPLE_TIME, async |conn| {
        drop_in_the_closure(conn, &inner).await;
        Ok::<_, NamedLockError>(())
    });
    let outcome = section.await;
    assert_matches!(outcome, Err(NamedLockError::Lost { .. }));
    assert_free_soon(&outer);
    assert_free_soon(&inner);
}
