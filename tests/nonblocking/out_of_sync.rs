//! Tests closures that leave their connection out of sync, with a response that is unread or that will take a long time
//! to arrive.

use std::{assert_matches, sync::Arc, time::Duration};

use diesel::{
    QueryResult,
    connection::CacheSize,
    result::Error,
    sql_query,
    sql_types::{BigInt, Text},
};
use diesel_async::{AsyncConnection, RunQueryDsl, SimpleAsyncConnection};
use diesel_named_lock::{
    NamedLockError,
    nonblocking::{
        NamedLockConnection, NamedLockExt,
        pool::{ConnectionPool, NamedLockPool},
    },
};
use testkit::{
    backend::Db,
    common::{
        self, AMPLE_TIME, NEVER, PATIENCE, assert_free_soon, hold_elsewhere, is_alive, process_list, server,
        unique_name, wait_until,
    },
    interrupting::{ATTEMPTS, InterruptingProxy, KILL_BY_ROLLBACK},
    nonblocking::{
        Number, bb8_of, connect, deadpool_of, drop_when, id, number,
        polling::{connect_for_polling, connect_to, poll_at_most},
        table, until,
    },
    proxy::Proxy,
};
use tokio::{sync::Notify, time::timeout};

/// A query that returns more rows than a client can read within the time limit of a release.
const MANY_ROWS: &str =
    "SELECT REPEAT('x', 1000000) AS number FROM information_schema.COLUMNS a, information_schema.COLUMNS b";

async fn leave_rows_unread(conn: &mut impl NamedLockConnection<Db>, name: &str) {
    let section = conn.with_named_lock(name, AMPLE_TIME, async |conn| {
        drop(sql_query(MANY_ROWS).load_stream::<Number>(conn).await?);
        Ok::<_, NamedLockError>(())
    });
    let outcome = section.await;
    assert_matches!(outcome, Err(NamedLockError::Lost { .. }));
}

/// The unread rows keep the section from sending even the statement that kills its session, so the section has to close
/// the connection.
#[tokio::test]
async fn a_section_whose_closure_leaves_rows_unread_is_lost_and_frees_its_lock() {
    let (name, mut plain, pool) = (unique_name("unread"), connect().await, deadpool_of(1));
    leave_rows_unread(&mut plain, &name).await;
    assert_free_soon(&name);
    let mut pooled = pool.get().await.unwrap();
    leave_rows_unread(&mut pooled, &name).await;
    drop(pooled);
    assert_free_soon(&name);
}

/// Runs a section that drops an `UPDATE` while that statement waits for a row lock. Asserts that the section is lost,
/// and that the next section runs although the row is still locked.
async fn assert_next_task_runs_after_a_dropped_statement<P: ConnectionPool<Db>>(pool: P) {
    let (name, locks, mut other) = (unique_name("stuck"), NamedLockPool::new(pool), connect().await);
    let table = table(&mut other).await;
    other.batch_execute(&format!("INSERT INTO {table} VALUES (1)")).await.unwrap();
    let (locked, done) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
    let holds_row = tokio::spawn({
        let (table, locked, done) = (table.clone(), locked.clone(), done.clone());
        async move {
            let update = format!("UPDATE {table} SET n = 2");
            let transaction: QueryResult<()> = other
                .transaction(async |conn| {
                    sql_query(&update).execute(conn).await?;
                    locked.notify_one();
                    done.notified().await;
                    Ok(())
                })
                .await;
            transaction.unwrap();
        }
    });
    timeout(PATIENCE, locked.notified()).await.expect("the other session locks the row");
    let update = format!("UPDATE {table} SET n = 3");
    let section = locks.with_named_lock(&*name, AMPLE_TIME, async |conn| {
        let late = timeout(Duration::from_millis(100), sql_query(&update).execute(conn)).await;
        assert!(late.is_err());
        Ok::<_, NamedLockError>(())
    });
    let outcome = section.await;
    assert_matches!(outcome, Err(NamedLockError::Lost { .. }));
    locks.with_named_lock(&*name, AMPLE_TIME, async |_| Ok::<_, NamedLockError>(())).await.unwrap();
    done.notify_one();
    holds_row.await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_task_does_not_wait_for_a_dropped_statement_on_bb8() {
    assert_next_task_runs_after_a_dropped_statement(bb8_of(2).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_task_does_not_wait_for_a_dropped_statement_on_deadpool() {
    assert_next_task_runs_after_a_dropped_statement(deadpool_of(2)).await;
}

/// After a cancelled prepare, the driver mistakes the cancelled statement for the next one that it prepares. The driver
/// would execute the wrong statement if both statements had the same number of parameters.
#[tokio::test]
async fn a_statement_cancelled_during_its_prepare_is_not_executed_in_place_of_the_release() {
    let (name, mut conn, mut other) =
        (unique_name("prepared"), connect_for_polling(server().tcp_url()).await, connect().await);
    let table = unique_name("four_columns");
    let create = format!("CREATE TABLE {table} (a BIGINT, b BIGINT, c VARCHAR(64), d VARCHAR(64))");
    other.batch_execute(&create).await.unwrap();
    let outcome: Result<(), NamedLockError> = conn
        .with_named_lock(&*name, AMPLE_TIME, async |conn| {
            let insert = sql_query(format!("INSERT INTO {table} VALUES (?, ?, ?, ?)"));
            let insert = insert.bind::<BigInt, _>(1).bind::<BigInt, _>(2).bind::<Text, _>("c").bind::<Text, _>("d");
            assert!(poll_at_most(1, insert.execute(conn)).await.is_none(), "it waits for its statement");
            Ok(())
        })
        .await;
    assert_matches!(outcome, Err(NamedLockError::Lost { .. }));
    assert_free_soon(&name);
    assert_eq!(number(&mut other, &format!("SELECT COUNT(*) AS number FROM {table}")).await, 0);
}

/// After a dropped `SAVEPOINT`, a debug build of diesel-async would panic at the next statement that begins or ends a
/// transaction.
#[tokio::test]
async fn dropping_a_savepoint_statement_fails_the_transaction_without_a_panic() {
    let (name, mut conn) = (unique_name("savepoint"), connect_for_polling(server().tcp_url()).await);
    let outcome: QueryResult<()> = conn
        .with_named_lock_transaction(&*name, AMPLE_TIME, async |conn| {
            let nested = conn.transaction::<(), Error, _>(async |_| Ok(()));
            assert!(poll_at_most(1, nested).await.is_none(), "it waits for its SAVEPOINT");
            Ok(())
        })
        .await;
    assert_matches!(outcome, Err(Error::BrokenTransactionManager));
    assert_free_soon(&name);
}

/// The crate waits for only a second for the response to its kill, and rolling back a large transaction takes longer.
/// The closure's next statement must not take the late response for its own success.
#[tokio::test]
async fn a_commit_fails_after_a_kill_whose_response_was_late() {
    let delaying = Proxy::to(server());
    delaying.partition_at(KILL_BY_ROLLBACK, 0);
    let interrupting = InterruptingProxy::to(delaying.url());
    let mut conn = connect_to(interrupting.url()).await;
    let (table, session) = (table(&mut conn).await, id(&mut conn).await);
    conn.batch_execute(&format!("BEGIN; INSERT INTO {table} VALUES (1)")).await.unwrap();
    interrupting.interrupt(ATTEMPTS, "nonce");
    conn.keep_alive_while(NEVER, async |watch| until("the loss", || watch.is_lost()).await).await;
    delaying.resume();
    wait_until("the session to be gone", || !is_alive(session));
    conn.batch_execute("COMMIT").await.expect_err("the transaction was rolled back");
}

/// Checks a limit that `docs/async.md` states.
#[tokio::test]
async fn without_a_statement_cache_a_write_after_a_cancellation_can_take_an_unread_response_for_its_own_success() {
    let (name, mut conn) = (unique_name("unread"), connect_to(server().tcp_url()).await);
    conn.set_prepared_statement_cache_size(CacheSize::Disabled);
    let (table, session, busy) = (table(&mut conn).await, id(&mut conn).await, unique_name("busy"));
    let (elsewhere, wait) = (hold_elsewhere(&busy), format!("DO GET_LOCK('{busy}', {})", NEVER.as_secs()));
    let section = conn.with_named_lock(&*name, AMPLE_TIME, async |conn| conn.batch_execute(&wait).await);
    let waits = format!("SELECT COUNT(*) AS number FROM {} WHERE INFO LIKE 'DO GET_LOCK(_{busy}%'", process_list());
    drop_when(section, "the statement runs", || common::number(&mut common::connect(), &waits) == Some(1)).await;
    drop(elsewhere);
    wait_until("the session to be gone", || !is_alive(session));
    assert_eq!(conn.batch_execute(&format!("INSERT INTO {table} VALUES (1)")).await, Ok(()));
    assert_eq!(number(&mut connect().await, &format!("SELECT COUNT(*) AS number FROM {table}")).await, 0);
}

/// The test waits for the time limit of a statement, so CI skips this module (see `release_tests` in
/// `tests/suites.sh`).
mod special_servers {
    use super::*;

    /// If the server refuses the kill as text, the crate prepares it. MariaDB responds to the prepared kill with OK.
    #[tokio::test]
    async fn a_write_fails_after_a_prepared_kill_whose_response_was_late() {
        let delaying = InterruptingProxy::to(server().tcp_url());
        let refusing_text = InterruptingProxy::to(delaying.url());
        let failing_pings = InterruptingProxy::to(refusing_text.url());
        let mut conn = connect_to(failing_pings.url()).await;
        let (table, session) = (table(&mut conn).await, id(&mut conn).await);
        conn.still_holds("earlier").await.unwrap();
        delaying.withhold_next(KILL_BY_ROLLBACK);
        refusing_text.interrupt(1, KILL_BY_ROLLBACK);
        failing_pings.interrupt(ATTEMPTS, "nonce");
        conn.keep_alive_while(NEVER, async |watch| until("the loss", || watch.is_lost()).await).await;
        delaying.resume();
        wait_until("the session to be gone", || !is_alive(session));
        conn.batch_execute(&format!("INSERT INTO {table} VALUES (1)")).await.expect_err("the session has ended");
        assert_eq!(number(&mut connect().await, &format!("SELECT COUNT(*) AS number FROM {table}")).await, 0);
    }
}
