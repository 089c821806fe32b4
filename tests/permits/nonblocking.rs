//! Tests permits and shared locks on async connections.

use std::{
    future::pending,
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use diesel::{
    dsl::sql,
    sql_types::{BigInt, Unsigned},
};
use diesel_async::{
    AsyncConnection,
    pooled_connection::{AsyncDieselConnectionManager, bb8},
};
use diesel_named_lock::nonblocking::{
    NamedLock,
    permits::{Permits, SharedLock},
    pool::NamedLockPool,
};
use tokio::{
    runtime::{Builder, Runtime},
    task::JoinSet,
    time::sleep,
};

use testkit::nonblocking::polling::async_driver_url;
use testkit::{
    backend::AsyncDbConnection,
    common::*,
    nonblocking::{drop_when, until},
};

use crate::fixture::*;

fn runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap()
}

async fn connect() -> AsyncDbConnection {
    AsyncDbConnection::establish(&async_driver_url(server().tcp_url())).await.expect("an async connection")
}

async fn id(conn: &mut AsyncDbConnection) -> u64 {
    let id = diesel::select(sql::<Unsigned<BigInt>>("CONNECTION_ID()"));
    diesel_async::RunQueryDsl::get_result(id, conn).await.expect("a connection id")
}

fn permit(name: &str, count: u32) -> NamedLock {
    Permits::new(name, count).unwrap().permit().timeout(LONG)
}

#[test]
fn as_many_tasks_as_there_are_permits_run_at_once_and_no_more() {
    let name = unique_name("tasks");
    runtime().block_on(async {
        static RUNNING: AtomicU32 = AtomicU32::new(0);
        static MOST: AtomicU32 = AtomicU32::new(0);
        async fn work() -> Outcome<()> {
            MOST.fetch_max(RUNNING.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
            until("as many as there are permits", || MOST.load(Ordering::SeqCst) >= 3).await;
            sleep(Duration::from_millis(3)).await;
            RUNNING.fetch_sub(1, Ordering::SeqCst);
            Ok(())
        }
        let pool = bb8::Pool::<AsyncDbConnection>::builder().max_size(6).connection_timeout(AMPLE_TIME);
        let locks = NamedLockPool::new(
            pool.build(AsyncDieselConnectionManager::new(async_driver_url(server().tcp_url()))).await.unwrap(),
        );
        let mut tasks = JoinSet::new();
        for index in 0..12 {
            let (locks, permit) = (locks.clone(), permit(&name, 3));
            tasks.spawn(async move {
                for _ in 0..6 {
                    if index < 6 {
                        locks.run(&permit, async |_| work().await).await.unwrap();
                    } else {
                        let mut conn = connect().await;
                        permit.run(&mut conn, async |_| work().await).await.unwrap();
                    }
                }
            });
        }
        while let Some(task) = tasks.join_next().await {
            task.unwrap();
        }
        assert_eq!(MOST.load(Ordering::SeqCst), 3);
    });
    assert_all_free(&name, 3);
}

#[test]
fn shared_guards_coexist_and_exclude_an_exclusive_section() {
    let name = unique_name("async_shared");
    runtime().block_on(async {
        let lock = SharedLock::new(&*name).unwrap();
        let (one, two) = (lock.shared().acquire(connect().await).await, lock.shared().acquire(connect().await).await);
        let (one, two) = (one.unwrap(), two.unwrap());
        let mut conn = connect().await;
        assert_eq!(lock.exclusive().try_run(&mut conn, async |_| Outcome::Ok(())).await.unwrap(), None);
        one.release().await.unwrap();
        two.release().await.unwrap();
        assert_eq!(lock.exclusive().try_run(&mut conn, async |_| Outcome::Ok(())).await.unwrap(), Some(()));
    });
}

/// Drops three sections: one that waits for the turnstile, one that holds the turnstile, and one that holds a permit.
#[test]
fn a_dropped_section_frees_the_turnstile_and_its_permit() {
    let name = unique_name("dropped");
    let (holding, permit) = (hold(permits(&name, 1).permit()), permit(&name, 1));
    runtime().block_on(async {
        let (mut first, mut second, mut third) = (connect().await, connect().await, connect().await);
        let [first_id, second_id, third_id] = [id(&mut first).await, id(&mut second).await, id(&mut third).await];
        {
            let mut head = Box::pin(permit.run(&mut first, async |_| Outcome::Ok(())));
            drop_when(&mut head, "it is first in line", || holder(&turnstile(&name)) == Some(first_id)).await;
            let behind = permit.run(&mut second, async |_| Outcome::Ok(()));
            drop_when(behind, "it is in line", || is_in_state(second_id, "User lock")).await;
        }
        wait_until("the turnstile to be free", || holder(&turnstile(&name)).is_none());
        tokio::task::spawn_blocking(move || holding.end().unwrap()).await.unwrap();
        let section = permit.run(&mut third, async |_| {
            pending::<()>().await;
            Outcome::Ok(())
        });
        // Drop the section only once it holds the permit. If it were dropped earlier, the server could still execute
        // its acquire after the checks below.
        drop_when(section, "the permit is held", || holder(&slot(&name, 1)) == Some(third_id)).await;
    });
    assert_free_soon(&slot(&name, 1));
    assert_all_free(&name, 1);
}
