//! Tests async sections with transactions that Diesel does not know about. `behaviour` has the other ways to begin one.

use std::assert_matches;

use diesel::QueryResult;
use diesel_async::{AsyncConnection, SimpleAsyncConnection};
use diesel_named_lock::{
    NamedLockError,
    nonblocking::{NamedLock, NamedLockExt, pool::NamedLockPool},
};
use testkit::{
    backend::AsyncDbConnection,
    common::{AMPLE_TIME, NEVER, assert_free, server, unique_name},
    hooks::before_each_statement,
    interrupting::InterruptingProxy,
    nonblocking::{bb8_of, connect, number, polling, table, until},
};

type Outcome<T = ()> = Result<T, NamedLockError>;

#[tokio::test]
async fn a_raw_transaction_is_refused_at_the_start_and_rolled_back_at_the_end() {
    for (begin, has_own_hook) in [("BEGIN", false), ("SET autocommit = 0", false), ("BEGIN", true)] {
        let (name, mut conn) = (unique_name("raw"), connect().await);
        if has_own_hook {
            conn.set_instrumentation(before_each_statement(|_| {}));
        }
        let table = table(&mut conn).await;
        let write = format!("{begin}; INSERT INTO {table} VALUES (1)");
        let ran =
            conn.with_named_lock(&name, AMPLE_TIME, async |conn| Outcome::Ok(conn.batch_execute(&write).await?)).await;
        assert_matches!(ran, Err(NamedLockError::TransactionLeftOpen { depth: Some(0), .. }));
        assert_eq!(number(&mut conn, &format!("SELECT COUNT(*) AS number FROM {table}")).await, 0);

        conn.batch_execute(&write).await.unwrap();
        let ran = conn.with_named_lock(&name, AMPLE_TIME, async |_| Outcome::Ok(())).await;
        assert_matches!(ran, Err(NamedLockError::OpenTransaction { depth: 0, .. }));
        assert_free(&name);
    }
}

#[tokio::test]
async fn a_reentrant_transaction_is_refused_because_its_begin_would_commit_the_raw_one() {
    let (lock, mut conn) = (NamedLock::new(unique_name("raw")).unwrap().reentrant(), connect().await);
    let inner = lock.clone();
    let ran = lock.run(&mut conn, async move |conn| {
        conn.batch_execute("BEGIN").await?;
        let refused = inner.run_transaction(conn, async |_| Outcome::Ok(())).await;
        assert_matches!(refused, Err(NamedLockError::OpenTransaction { depth: 0, .. }));
        Outcome::Ok(conn.batch_execute("ROLLBACK").await?)
    });
    ran.await.unwrap();
}

#[tokio::test]
async fn a_pool_passes_no_raw_transaction_to_its_next_section() {
    let name = unique_name("raw");
    let locks = NamedLockPool::builder(bb8_of(1).await).max_hand_off_time(NEVER).build();
    let table = table(&mut connect().await).await;
    let write = format!("BEGIN; INSERT INTO {table} VALUES (1)");
    let count = format!("SELECT COUNT(*) AS number FROM {table}");
    locks.pool().get().await.unwrap().batch_execute(&write).await.unwrap();
    let (has_begun, next_may_start) = tokio::sync::oneshot::channel();
    let first = locks.with_named_lock(&name, AMPLE_TIME, async |conn| {
        has_begun.send(number(conn, &count).await).unwrap();
        until("the next task", || locks.total_waiting() == 1).await;
        Outcome::Ok(conn.batch_execute(&write).await?)
    });
    let next = async {
        assert_eq!(next_may_start.await, Ok(0));
        locks.with_named_lock(&name, AMPLE_TIME, async |conn| Outcome::Ok(number(conn, &count).await)).await
    };
    let (first, next) = tokio::join!(first, next);
    assert_matches!(first, Err(NamedLockError::TransactionLeftOpen { .. }));
    assert_eq!(next.unwrap(), 0);
}

/// diesel-async considers the transaction ended after a failed `COMMIT`, although it is still open on the server.
#[tokio::test]
async fn a_transaction_whose_commit_was_refused_inside_a_section_is_rolled_back() {
    let proxy = InterruptingProxy::to(server().tcp_url());
    let mut conn = polling::connect_to(proxy.url()).await;
    let (table, lock) = (table(&mut conn).await, NamedLock::new(unique_name("refused")).unwrap());
    let insert = format!("INSERT INTO {table} VALUES (1)");
    proxy.interrupt(1, "COMMIT");
    let work =
        async |conn: &mut AsyncDbConnection| conn.transaction(async |conn| conn.batch_execute(&insert).await).await;
    lock.run(&mut conn, work).await.unwrap_err();
    conn.transaction(async |_| QueryResult::Ok(())).await.unwrap();
    assert_eq!(number(&mut conn, &format!("SELECT COUNT(*) AS number FROM {table}")).await, 0);
}
