//! Tests errors inside an async transaction that do not show that the connection works. The error may belong to an
//! earlier statement, or be the last thing that the server sends.

use std::{
    assert_matches,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
    time::Duration,
};

use diesel::{
    QueryResult,
    connection::{InstrumentationEvent, SimpleConnection},
    prelude::ExpressionMethods,
    result::{DatabaseErrorKind::SerializationFailure, Error},
};
use diesel_async::{AnsiTransactionManager, AsyncConnection, RunQueryDsl, SimpleAsyncConnection, TransactionManager};
use diesel_named_lock::{
    LockName, NamedLockError,
    nonblocking::{
        NamedLock, NamedLockExt,
        job::SingletonJob,
        operator::{holder, is_free},
    },
};
use testkit::{
    backend::AsyncDbConnection,
    common::{self, NEVER, PATIENCE, server, unique_name, wait_until_running},
    database::database,
    interrupting::InterruptingProxy,
    nonblocking::{
        begin, drop_when, id,
        polling::{connect_for_polling, connect_to, is_marked_broken, poll_at_most},
        until,
    },
    proxy::Proxy,
};
use tokio::time::{self, timeout};

diesel::table! {
    items (id) {
        id -> Integer,
    }
}

async fn insert(conn: &mut AsyncDbConnection, id: i32) -> QueryResult<usize> {
    diesel::insert_into(items::table).values(items::id.eq(id)).execute(conn).await
}

fn is_abort<T>(result: &QueryResult<T>) -> bool {
    matches!(result, Err(Error::DatabaseError(SerializationFailure, _)))
}

/// If the crate reported the stale error as an abort, the application would retry its transaction on this connection.
/// Each response would arrive one statement late, so the retry would commit although it returns an error.
#[tokio::test]
async fn a_deadlock_of_a_cancelled_statement_is_not_reported_as_an_abort() {
    let (database, name) = (database(), unique_name("stale"));
    let mut rival = database.connect();
    rival
        .batch_execute(
            "CREATE TABLE items (id INT PRIMARY KEY);
             CREATE TABLE counters (id INT PRIMARY KEY, n INT);
             INSERT INTO counters VALUES (1, 0), (2, 0)",
        )
        .unwrap();
    let mut conn = connect_for_polling(&database.tcp_url()).await;
    let session = id(&mut conn).await;
    // Cache both statements, because preparing one would reveal the stale response.
    conn.still_holds(&*name).await.unwrap();
    insert(&mut conn, 1).await.unwrap();

    // The rival writes more rows, so that the server chooses the other transaction as the victim.
    let rivals_writes = "INSERT INTO counters VALUES (3, 0), (4, 0), (5, 0); UPDATE counters SET n = 1 WHERE id = 2";
    rival.batch_execute(&format!("BEGIN; {rivals_writes}")).unwrap();
    let first = conn.transaction(async |conn| {
        conn.batch_execute("UPDATE counters SET n = 2 WHERE id = 1").await?;
        assert!(poll_at_most(1, conn.batch_execute("UPDATE counters SET n = 2 WHERE id = 2")).await.is_none());
        wait_until_running(session, "UPDATE counters");
        rival.batch_execute("UPDATE counters SET n = 1 WHERE id = 1; ROLLBACK").unwrap();
        QueryResult::Ok(conn.still_holds(&*name).await?)
    });
    let first = first.await;
    assert!(first.is_err() && !is_abort(&first) && is_marked_broken(&mut conn), "{first:?}");

    let retry = conn.transaction(async |conn| insert(conn, 2).await.and(insert(conn, 1).await)).await;
    assert_matches!(retry, Err(Error::BrokenTransactionManager));
    assert_eq!(common::number(&mut rival, "SELECT COUNT(*) AS number FROM items FOR UPDATE"), Some(1));
}

/// A connection in a transaction. Its next statement is interrupted, and it gets no response after that.
struct SilentAfterError {
    conn: AsyncDbConnection,
    /// How many statements were sent after the error. Each of them may wait for the whole time limit.
    later_statements: Arc<AtomicU32>,
    interrupting: InterruptingProxy,
}

impl SilentAfterError {
    async fn new() -> Self {
        let silent = Proxy::to(server());
        let interrupting = InterruptingProxy::to(silent.url());
        let (mut conn, later_statements) = (connect_to(interrupting.url()).await, Arc::<AtomicU32>::default());
        begin(&mut conn).await.unwrap();
        let (count, mut has_failed) = (later_statements.clone(), false);
        conn.set_instrumentation(move |event: InstrumentationEvent<'_>| match event {
            InstrumentationEvent::FinishQuery { error: Some(_), .. } => {
                has_failed = true;
                silent.partition();
            }
            // The crate's attempts to close the socket are never sent.
            InstrumentationEvent::StartQuery { query, .. } if query.to_string().contains(":close_connection") => {}
            InstrumentationEvent::StartQuery { .. } if has_failed => drop(count.fetch_add(1, SeqCst)),
            _ => {}
        });
        Self { conn, later_statements, interrupting }
    }

    /// Asserts that `call` fails after one time limit, if the statement that contains `sql` is interrupted.
    async fn assert_times_out(sql: &str, call: impl AsyncFnOnce(&mut AsyncDbConnection, &LockName) -> QueryResult<()>) {
        let (mut this, name) = (Self::new().await, LockName::new(unique_name("silent")).unwrap());
        this.interrupting.interrupt(1, sql);
        let error = timeout(PATIENCE, call(&mut this.conn, &name)).await.expect("the call hangs").unwrap_err();
        assert!(format!("{error:?}").contains("NoResponse { seconds: 10 }"), "{error:?}");
        assert_eq!(AtomicU32::load(&this.later_statements, SeqCst), 1);
        assert_matches!(begin(&mut this.conn).await, Err(Error::BrokenTransactionManager));
    }
}

#[tokio::test]
async fn a_query_times_out_if_the_server_is_silent_after_an_error() {
    let job = SingletonJob::new(unique_name("silent")).unwrap().per_database();
    tokio::join!(
        SilentAfterError::assert_times_out("", async |conn, name| Ok(conn.still_holds(name).await.map(drop)?)),
        SilentAfterError::assert_times_out("", async |conn, name| holder(conn, name).await.map(drop)),
        SilentAfterError::assert_times_out("", async |conn, name| is_free(conn, name).await.map(drop)),
        SilentAfterError::assert_times_out("DATABASE()", async |conn, _| Ok(job.lock_name_on(conn).await.map(drop)?)),
    );
}

#[tokio::test]
async fn a_ping_reports_the_loss_if_the_server_is_silent_after_an_error() {
    let mut silent = SilentAfterError::new().await;
    silent.interrupting.interrupt(1, "");
    let pings = silent.conn.keep_alive_while(Duration::from_millis(1), async |watch| {
        until("the loss", || watch.is_lost()).await;
    });
    timeout(PATIENCE, pings).await.expect("the ping hangs");
}

#[tokio::test]
async fn an_acquire_times_out_if_the_server_is_silent_after_an_error() {
    let mut silent = SilentAfterError::new().await;
    let lock = NamedLock::new(unique_name("silent")).unwrap();
    AnsiTransactionManager::rollback_transaction(&mut silent.conn).await.unwrap();
    silent.interrupting.interrupt(1, "GET_LOCK");
    let section = timeout(PATIENCE, lock.run(&mut silent.conn, async |_| Ok(()))).await.expect("the acquire hangs");
    assert_matches!(section, Err(NamedLockError::Broken { .. }));
}

/// A rollback is sent in the same way as the statements that read an error's number, which do have a time limit.
#[tokio::test]
async fn a_rollback_has_no_time_limit() {
    let proxy = Proxy::to(server());
    proxy.partition_at("ROLLBACK AND NO CHAIN NO RELEASE", 0);
    let (mut conn, lock) = (connect_to(proxy.url()).await, NamedLock::new(unique_name("rollback")).unwrap());
    let mut section = pin!(lock.run(&mut conn, async |conn| Ok(begin(conn).await?)));
    drop_when(&mut section, "the rollback is withheld", || proxy.has_withheld()).await;
    time::pause();
    assert!(timeout(NEVER, &mut section).await.is_err());
    time::resume();
    proxy.resume();
    let section = section.await;
    assert_matches!(section, Err(NamedLockError::TransactionLeftOpen { .. }));
}
