//! Tests the async versions of the `operator` functions.

use std::assert_matches;

use diesel::sql_query;
use diesel_async::{RunQueryDsl, SimpleAsyncConnection};
use diesel_named_lock::{
    LockName, NamedLockError, SessionInfo,
    nonblocking::{
        NamedLockConnection, NamedLockExt,
        operator::{OperatorError, Product, break_lock, holder, is_free, named_locks, server_report},
    },
};
use testkit::{
    aborts::has_galera,
    backend::{AsyncDbConnection, Db},
    clusters::galera::shared_node,
    common::{self, AMPLE_TIME, assert_free_soon, hold_elsewhere, is_mysql, server, unique_name, wait_until_waiting},
    interrupting::InterruptingProxy,
    nonblocking::{
        bb8_of, connect, id, number,
        polling::{connect_for_polling, connect_to, is_marked_broken, poll_at_most},
    },
    unfinished::Unfinished,
};
use tokio::time::timeout;

/// Connects to the shared server, after making sure that it can list its locks.
async fn operator() -> AsyncDbConnection {
    crate::fixture::lacks_plugin();
    connect().await
}

fn lock_name(what: &str) -> LockName {
    LockName::new(unique_name(what)).unwrap()
}

/// This function is generic, and is called in a spawned task, to check that `is_free` and `holder` compile in such
/// code.
async fn is_free_and_holder<C: NamedLockConnection<Db>>(conn: &mut C, name: &LockName) -> (bool, Option<SessionInfo>) {
    (is_free(conn, name).await.unwrap(), holder(conn, name).await.unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_reports_whether_it_is_free_and_who_holds_it() {
    let (name, pool) = (lock_name("asked"), bb8_of(1).await);
    let ask = async || {
        let (name, pool) = (name.clone(), pool.clone());
        tokio::spawn(async move { is_free_and_holder(&mut *pool.get().await.unwrap(), &name).await }).await.unwrap()
    };
    assert_eq!(ask().await, (true, None));
    let elsewhere = hold_elsewhere(name.as_str());
    let (free, holder) = ask().await;
    assert!(!free);
    assert_eq!(holder.unwrap().connection_id.get(), elsewhere.id);
}

#[tokio::test]
async fn locks_are_listed_with_their_holders_and_waiters() {
    let (name, mut conn) = (lock_name("listed"), operator().await);
    let elsewhere = hold_elsewhere(name.as_str());
    let mut waiting = connect().await;
    let waiter = id(&mut waiting).await;
    let section = tokio::spawn({
        let name = name.clone();
        async move { waiting.with_named_lock(name, AMPLE_TIME, async |_| Ok::<_, NamedLockError>(())).await }
    });
    tokio::task::spawn_blocking(move || wait_until_waiting(waiter)).await.unwrap();
    // Poll, because the server briefly interrupts a wait once per second to check that the client is still connected.
    // During that check, the session is not listed as waiting.
    let is_listed = timeout(AMPLE_TIME, async {
        loop {
            let list = named_locks(&mut conn).await.unwrap();
            let lock = list.with_prefix(name.as_str()).next().expect("the lock");
            assert_eq!(lock.holder.as_ref().unwrap().connection_id.get(), elsewhere.id);
            if lock.waiters.iter().chain(&list.unassigned_waiters).any(|session| session.connection_id == waiter) {
                break;
            }
        }
    });
    is_listed.await.expect("the waiter in the list");
    drop(elsewhere);
    section.await.unwrap().unwrap();
}

#[tokio::test]
async fn break_lock_kills_the_holder_whose_section_is_then_lost() {
    let (name, mut conn) = (lock_name("broken"), operator().await);
    assert_eq!(break_lock(&mut conn, &name).await.unwrap(), None);
    let mut holding = connect().await;
    let held_by = id(&mut holding).await;
    let section = holding.with_named_lock(&name, AMPLE_TIME, async |holding| {
        let own = break_lock(holding, &name).await;
        assert_matches!(own, Err(OperatorError::HeldHere { .. }));
        let killed = break_lock(&mut conn, &name).await.unwrap().expect("a holder");
        assert_eq!(killed.connection_id.get(), held_by);
        Ok::<_, NamedLockError>(())
    });
    let lost = section.await;
    assert_matches!(lost, Err(NamedLockError::Lost { .. }));
    assert_free_soon(name.as_str());
}

#[tokio::test]
async fn on_galera_break_lock_is_refused_inside_a_transaction() {
    if !has_galera() {
        return;
    }
    let (name, table) = (lock_name("inside"), Unfinished::on(shared_node()));
    let mut holding = table.connect();
    assert_eq!(common::get_lock(&mut holding, name.as_str(), 0), Some(1));
    let mut conn = connect_to(shared_node().tcp_url()).await;
    conn.batch_execute(&format!("BEGIN; {}", table.insert())).await.unwrap();
    let refused = break_lock(&mut conn, &name).await;
    assert_matches!(refused, Err(OperatorError::InTransaction { .. }));
    conn.batch_execute("ROLLBACK").await.unwrap();
    assert_eq!(table.stored(), 0);
}

#[tokio::test]
async fn the_server_report_equals_that_of_a_blocking_connection() {
    let report = server_report(&mut connect().await).await.unwrap();
    assert_eq!(report.product, if is_mysql() { Product::MySql } else { Product::MariaDb });
    assert_eq!(report, diesel_named_lock::operator::server_report(&mut common::connect()).unwrap());
}

/// On async connections, Diesel gives the server's "denied" errors the kind `Unknown`, so the crate must recognize a
/// missing privilege by the server's error number.
#[tokio::test]
async fn a_missing_privilege_returns_denied_with_a_grant_statement() {
    let (name, user, mut conn) = (lock_name("denied"), unique_name("u"), operator().await);
    let elsewhere = hold_elsewhere(name.as_str());
    let create = format!("CREATE USER {user}@'%' IDENTIFIED BY 'x'");
    for statement in [create, format!("GRANT SELECT ON test.* TO {user}@'%'")] {
        sql_query(statement).execute(&mut conn).await.unwrap();
    }
    let mut denied = connect_to(&server().tcp_url().replacen("root", &format!("{user}:x"), 1)).await;
    let responses = [named_locks(&mut denied).await.err(), break_lock(&mut denied, &name).await.err()];
    sql_query(format!("DROP USER {user}@'%'")).execute(&mut conn).await.unwrap();
    for response in responses {
        assert_matches!(&response, Some(OperatorError::Denied { grant, .. }) if grant.contains(&user));
    }
    assert_eq!(holder(&mut conn, &name).await.unwrap().unwrap().connection_id.get(), elsewhere.id);
}

#[tokio::test]
async fn a_query_that_is_interrupted_is_retried() {
    let proxy = InterruptingProxy::to(server().tcp_url());
    let (mut conn, expected) = (connect_to(proxy.url()).await, server_report(&mut connect().await).await.unwrap());
    for (statement, times) in [("VERSION()", 1), ("SHOW VARIABLES", 9), ("CONNECTION_ID()", 2)] {
        proxy.interrupt(times, statement);
        assert_eq!(server_report(&mut conn).await.unwrap(), expected, "{statement}");
        assert_eq!(proxy.interrupted(), times, "{statement}");
    }
}

#[tokio::test]
async fn dropping_named_locks_at_any_await_marks_the_connection_as_broken() {
    let (name, mut dropped) = (lock_name("dropped"), 0);
    for polls in 1.. {
        drop(operator().await);
        let mut conn = connect_for_polling(server().tcp_url()).await;
        let list = poll_at_most(polls, named_locks(&mut conn)).await;
        assert_eq!(is_marked_broken(&mut conn), list.is_none());
        let section = conn.with_named_lock(&name, AMPLE_TIME, async |_| Ok::<_, NamedLockError>(())).await;
        if let Some(list) = list {
            list.unwrap();
            section.unwrap();
            break;
        }
        assert_matches!(section, Err(NamedLockError::Broken { .. }));
        dropped += 1;
    }
    assert!(dropped >= 3, "a list takes three statements at least, and was dropped {dropped} times");
}

/// The application drops one of its own queries before the response arrives. The next call must not mistake that
/// response for its own.
#[tokio::test]
async fn is_free_and_named_locks_fail_on_a_connection_with_an_unread_response() {
    let (name, mut conn) = (lock_name("out_of_step"), connect_for_polling(server().tcp_url()).await);
    assert_eq!(poll_at_most(1, number(&mut conn, "SELECT 7 AS number")).await, None);
    let (free, listed) = (is_free(&mut conn, &name).await, named_locks(&mut conn).await);
    assert!(free.is_err() && listed.is_err(), "{free:?}, {listed:?}");
}
