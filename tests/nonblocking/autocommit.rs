//! Tests that an async closure which switches autocommit off and then fails does not leave it off for the next user.

use diesel::{QueryResult, result::Error};
use diesel_async::{AsyncConnection, SimpleAsyncConnection};
use diesel_named_lock::nonblocking::{NamedLock, job::SingletonJob, pool::NamedLockPool};
use testkit::{
    backend::AsyncDbConnection,
    common::{panic_on_purpose, unique_name},
    hooks::before_each_statement,
    nonblocking::{bb8_of, connect, number, panics},
};

async fn fail(conn: &mut AsyncDbConnection) -> QueryResult<()> {
    conn.batch_execute("SET autocommit = 0; COMMIT").await.and(Err(Error::NotFound))
}

async fn panic(conn: &mut AsyncDbConnection) -> QueryResult<()> {
    fail(conn).await.unwrap_err();
    panic_on_purpose()
}

#[tokio::test]
async fn autocommit_is_on_again_after_an_error_or_a_panic() {
    let lock = NamedLock::new(unique_name("autocommit")).unwrap();
    let job = SingletonJob::new(unique_name("autocommit")).unwrap();
    for has_own_hook in [false, true] {
        let pool = bb8_of(1).await;
        let (locks, get) = (NamedLockPool::new(pool.clone()), async || pool.get_owned().await.unwrap());
        if has_own_hook {
            get().await.set_instrumentation(before_each_statement(|_| {}));
        }
        let assert_is_on = async |case: &str| {
            let autocommit = number(&mut get().await, "SELECT @@autocommit + 0 AS number").await;
            assert_eq!(autocommit, 1, "{case}, own hook: {has_own_hook}");
        };
        lock.run(&mut *get().await, fail).await.unwrap_err();
        assert_is_on("run").await;
        assert!(panics(lock.run(&mut *get().await, panic)).await);
        assert_is_on("panic").await;
        lock.run_transaction(&mut *get().await, fail).await.unwrap_err();
        assert_is_on("run_transaction").await;
        job.run(&mut *get().await, fail).await.unwrap_err();
        assert_is_on("job").await;
        assert!(panics(job.run(&mut *get().await, panic)).await);
        assert_is_on("job's panic").await;
        locks.run(&lock, async |conn| fail(conn).await).await.unwrap_err();
        assert_is_on("pool").await;
        locks.run_transaction(&lock, async |conn| fail(conn).await).await.unwrap_err();
        assert_is_on("pool's transaction").await;
        let mut guard = lock.acquire(get().await).await.unwrap();
        guard.transaction(async |conn| fail(conn).await).await.unwrap_err();
        drop(guard.release().await.unwrap());
        assert_is_on("guard").await;
    }
}

/// `section` can't tell whether its closure's value is an error.
#[tokio::test]
async fn autocommit_is_on_again_after_section_whatever_its_closure_returns() {
    let (lock, mut conn) = (NamedLock::new(unique_name("autocommit")).unwrap(), connect().await);
    for succeeds in [false, true] {
        let section = lock.section(&mut conn, async |conn| fail(conn).await.or_else(|error| succeeds.ok_or(error)));
        assert_eq!(section.await.unwrap().into_result(), succeeds.ok_or(Error::NotFound));
        assert_eq!(number(&mut conn, "SELECT @@autocommit + 0 AS number").await, 1, "{succeeds}");
    }
}
