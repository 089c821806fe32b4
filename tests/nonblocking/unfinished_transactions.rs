//! Tests that an open transaction stores nothing when the crate ends its own async session. The tests run on Galera,
//! which commits a session's transaction before it executes that session's `KILL`.

use std::{future::pending, sync::OnceLock};

use diesel::{QueryResult, connection::CacheSize};
use diesel_async::{AsyncConnection, SimpleAsyncConnection, pooled_connection::bb8};
use diesel_named_lock::{
    job::JobError,
    nonblocking::{NamedLock, NamedLockExt, job::SingletonJob},
};
use testkit::{
    aborts::{Aborter, has_galera},
    backend::AsyncDbConnection,
    clusters::galera::shared_node,
    common::{AMPLE_TIME, PATIENCE, get_lock, panic_on_purpose, unique_name},
    nonblocking::{
        Manager, begin, drop_when,
        polling::{assert_kill_was_refused, connect_for_polling, connect_to, poll_at_most},
    },
    unfinished::{RAW_BEGINS, Unfinished},
};

#[cfg(feature = "bb8")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_panic_in_a_lock_pools_section_stores_nothing() {
    use diesel_named_lock::nonblocking::pool::NamedLockPool;

    async fn write_and_panic(conn: &mut AsyncDbConnection, sql: String) -> QueryResult<()> {
        conn.batch_execute(&sql).await?;
        panic_on_purpose()
    }

    if !has_galera() {
        return;
    }
    for begin in RAW_BEGINS {
        let (table, name) = (Unfinished::on(shared_node()), unique_name("panic"));
        let sql = format!("{begin}; {}", table.insert());
        let (mut conn, alone) = (connect_to(&table.url).await, sql.clone());
        assert!(tokio::spawn(async move { write_and_panic(&mut conn, alone).await }).await.unwrap_err().is_panic());
        assert_eq!(table.stored(), 0, "diesel-async alone, after {begin}");

        let locks = NamedLockPool::new(
            bb8::Pool::builder()
                .build(Manager::new(testkit::nonblocking::polling::async_driver_url(&table.url)))
                .await
                .unwrap(),
        );
        let section = tokio::spawn({
            let (locks, name) = (locks.clone(), name.clone());
            async move {
                let section = locks.with_named_lock(&*name, AMPLE_TIME, async |conn| write_and_panic(conn, sql).await);
                section.await
            }
        });
        assert!(section.await.unwrap_err().is_panic());
        table.assert_rolled_back_and_free(&name);
    }
}

/// The work of a future that is cancelled in an open transaction.
struct Work {
    table: Unfinished,
    /// The statement that begins the transaction, or `None` for a transaction of Diesel.
    begin: Option<&'static str>,
    has_written: OnceLock<()>,
}

impl Work {
    async fn write_and_wait(&self, conn: &mut AsyncDbConnection) -> QueryResult<()> {
        match self.begin {
            Some(sql) => conn.batch_execute(sql).await?,
            None => begin(conn).await?,
        }
        conn.batch_execute(&self.table.insert()).await?;
        self.has_written.set(()).unwrap();
        pending().await
    }
}

/// Calls `run` with a new connection and a lock name, and cancels it once it has written. Does so for each kind of
/// transaction, with and without a statement cache, and asserts that nothing is stored.
async fn assert_cancelling_stores_nothing(run: impl AsyncFn(AsyncDbConnection, &str, &Work)) {
    if !has_galera() {
        return;
    }
    for cache in [CacheSize::Unbounded, CacheSize::Disabled] {
        for begin in RAW_BEGINS.map(Some).into_iter().chain([None]) {
            println!("cache: {cache:?}, begin: {begin:?}");
            let work = Work { table: Unfinished::on(shared_node()), begin, has_written: OnceLock::new() };
            let (name, mut conn) = (unique_name("cancelled"), connect_to(&work.table.url).await);
            conn.set_prepared_statement_cache_size(cache);
            drop_when(run(conn, &name, &work), "it has written", || work.has_written.get().is_some()).await;
            work.table.assert_rolled_back_and_free(&name);
        }
    }
}

/// This is the control for the three tests below.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancelled_transaction_of_diesel_async_alone_stores_nothing() {
    assert_cancelling_stores_nothing(async |mut conn, _, work| work.write_and_wait(&mut conn).await.unwrap()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancelled_section_stores_nothing() {
    assert_cancelling_stores_nothing(async |mut conn, name, work| {
        conn.with_named_lock(name, AMPLE_TIME, async |conn| work.write_and_wait(conn).await).await.unwrap();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancelled_job_stores_nothing() {
    assert_cancelling_stores_nothing(async |mut conn, name, work| {
        let job = SingletonJob::new(name).unwrap();
        let _ = job.run(&mut conn, async |conn| Ok::<_, JobError>(work.write_and_wait(conn).await?)).await.unwrap();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dropped_guard_stores_nothing() {
    assert_cancelling_stores_nothing(async |conn, name, work| {
        let mut guard = NamedLock::new(name).unwrap().acquire(conn).await.unwrap();
        work.write_and_wait(&mut guard).await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn a_job_that_is_dropped_while_it_looks_up_its_database_stores_nothing() {
    if !has_galera() {
        return;
    }
    let table = Unfinished::on(shared_node());
    let mut conn = connect_for_polling(&table.url).await;
    conn.batch_execute(&format!("BEGIN; {}", table.insert())).await.unwrap();
    let job = SingletonJob::new(unique_name("first")).unwrap().per_database();
    assert!(poll_at_most(1, job.run(&mut conn, async |_| Ok::<_, JobError>(()))).await.is_none());
    assert_eq!(table.stored(), 0);
}

/// Checks a limit that `docs/async.md` states. Galera reports the abort instead of executing the statement with which
/// the crate ends the session.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_statement_cache_a_section_cancelled_after_an_abort_keeps_its_lock_until_its_connection_is_dropped() {
    if !has_galera() {
        return;
    }
    let (aborter, name) = (Aborter::with_alter(), unique_name("aborted"));
    let mut conn = connect_to(&aborter.url).await;
    conn.set_prepared_statement_cache_size(CacheSize::Disabled);
    let section = conn.with_named_lock(&*name, AMPLE_TIME, async |conn| -> QueryResult<()> {
        begin(conn).await?;
        conn.batch_execute(&aborter.last_write()).await?;
        aborter.abort();
        pending().await
    });
    drop_when(section, "the transaction is aborted", || aborter.has_aborted()).await;
    assert_kill_was_refused(&mut conn).await;
    assert_eq!(get_lock(&mut aborter.connect(), &name, 0), Some(0));
    drop(conn);
    assert_eq!(get_lock(&mut aborter.connect(), &name, PATIENCE.as_secs() as u32), Some(1));
    assert_eq!(aborter.take_stored(), 0);
}

mod special_servers {
    use std::time::Duration;

    use diesel::result::Error;
    use testkit::{nonblocking::until, proxy::Proxy};

    use super::*;

    #[tokio::test]
    async fn a_stall_that_outlasts_a_pings_time_limit_stores_nothing() {
        if !has_galera() {
            return;
        }
        let (table, name, proxy) = (Unfinished::on(shared_node()), unique_name("stall"), Proxy::to(shared_node()));
        let mut conn = connect_to(proxy.url()).await;
        let section = conn.with_named_lock_transaction(&*name, AMPLE_TIME, async |conn| -> QueryResult<()> {
            conn.batch_execute(&table.insert()).await?;
            proxy.partition();
            conn.keep_alive_while(Duration::from_millis(1), async |watch| until("the loss", || watch.is_lost()).await)
                .await;
            proxy.resume();
            Err(Error::NotFound)
        });
        section.await.unwrap_err();
        table.assert_rolled_back_and_free(&name);
    }
}
