//! Tests that sections can be nested deeply, and that generic code which runs sections can be spawned.

use std::time::Duration;

use diesel::QueryResult;
use diesel_async::pooled_connection::bb8::{Pool, PooledConnection};
use diesel_named_lock::nonblocking::{
    NamedLock, NamedLockConnection, NamedLockExt, job::SingletonJob, permits::Permits, pool::NamedLockPool,
};
use testkit::{
    backend::{AsyncDbConnection, Db},
    common::{AMPLE_TIME, unique_name},
    nonblocking::*,
};

fn lock() -> NamedLock {
    NamedLock::new(unique_name("nested")).unwrap()
}

/// Defines a test that nests `$section` eight levels deep. The test checks that the stack doesn't overflow, and that
/// the future of eight levels has the same size as the future of one.
macro_rules! nesting_test {
    ($test:ident, |$conn:ident, $locks:ident, $work:ident| $section:expr) => {
        #[tokio::test]
        async fn $test() {
            type Locks = NamedLockPool<Pool<AsyncDbConnection>, Db>;
            async fn level0(_: &mut AsyncDbConnection, _: &Locks) -> QueryResult<()> {
                Ok(())
            }
            macro_rules! level {
                ($outer:ident, $inner:ident) => {
                    async fn $outer($conn: &mut AsyncDbConnection, $locks: &Locks) -> QueryResult<()> {
                        let $work = async |conn: &mut AsyncDbConnection| $inner(conn, $locks).await;
                        $section.await.map(drop)
                    }
                };
            }
            level!(level1, level0);
            level!(level2, level1);
            level!(level3, level2);
            level!(level4, level3);
            level!(level5, level4);
            level!(level6, level5);
            level!(level7, level6);
            level!(level8, level7);
            let (mut conn, locks) = (connect().await, Locks::new(bb8_of(8).await));
            let size_of_one = size_of_val(&level1(&mut conn, &locks));
            assert_eq!(size_of_val(&level8(&mut conn, &locks)), size_of_one);
            tokio::spawn(async move { level8(&mut conn, &locks).await }).await.unwrap().unwrap();
        }
    };
}

nesting_test!(eight_with_named_lock_calls_can_be_nested, |conn, locks, work| conn.with_named_lock(
    unique_name("nested"),
    AMPLE_TIME,
    work
));
nesting_test!(eight_run_calls_can_be_nested, |conn, locks, work| lock().run(conn, work));
nesting_test!(eight_permit_sections_can_be_nested, |conn, locks, work| Permits::new(unique_name("nested"), 2)?
    .permit()
    .try_run(conn, work));
nesting_test!(eight_jobs_can_be_nested, |conn, locks, work| SingletonJob::new(unique_name("nested"))?.run(conn, work));
nesting_test!(eight_pool_sections_can_be_nested, |_conn, locks, work| locks
    .run(&lock(), async |conn| work(conn).await));

async fn generic<C: NamedLockConnection<Db>>(conn: &mut C) -> QueryResult<bool> {
    let name = unique_name("generic");
    conn.try_with_named_lock(&name, async |_| QueryResult::Ok(())).await?;
    conn.with_named_lock_transaction(&name, AMPLE_TIME, async |_| QueryResult::Ok(())).await?;
    conn.with_named_lock(&name, AMPLE_TIME, async |conn| {
        conn.keep_alive_while(Duration::MAX, async |_| ()).await;
        Ok(conn.still_holds(&name).await?)
    })
    .await
}

#[tokio::test]
async fn a_function_that_is_generic_over_its_connection_can_be_spawned() {
    let (mut conn, pool) = (connect().await, bb8_of(1).await);
    assert_eq!(tokio::spawn(async move { generic(&mut conn).await }).await.unwrap(), Ok(true));
    assert_eq!(tokio::spawn(async move { generic(&mut pool.get().await.unwrap()).await }).await.unwrap(), Ok(true));
}

/// A value that borrows from a pool. The lifetime parameter makes it hard for the compiler to prove that a future is
/// `Send`.
struct Request<'a> {
    conn: PooledConnection<'a, AsyncDbConnection>,
}

#[tokio::test]
async fn run_within_can_be_spawned_with_a_value_that_borrows() {
    let pool = bb8_of(1).await;
    let task = tokio::spawn(async move {
        let mut request = Request { conn: pool.get().await.unwrap() };
        lock().run_within(&mut request, |request| &mut *request.conn, async |_| QueryResult::Ok(())).await
    });
    task.await.unwrap().unwrap();
}
