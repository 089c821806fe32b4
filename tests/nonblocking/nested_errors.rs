//! Tests which section a transient error describes if async sections are nested.

use std::time::Duration;

use diesel_named_lock::{
    NamedLockError,
    nonblocking::{NamedLock, pool::NamedLockPool},
};
use testkit::{
    backend::{AsyncDbConnection, Db},
    common::{hold_elsewhere, unique_name},
    nonblocking::*,
};
use tokio::{join, sync::Notify};

type Locks = NamedLockPool<diesel_async::pooled_connection::bb8::Pool<AsyncDbConnection>, Db>;

async fn time_out(locks: &Locks) -> Result<(), NamedLockError> {
    let name = unique_name("inner");
    let _holder = hold_elsewhere(&name);
    let error =
        locks.with_named_lock(&name, Duration::from_secs(1), async |_| Ok::<_, NamedLockError>(())).await.unwrap_err();
    assert!(error.is_transient() && !error.work_ran(), "{error}");
    Err(error)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_nested_timeout_describes_the_outer_section_once_it_has_left_the_outer_closure() {
    let (lock, locks) = (NamedLock::new(unique_name("outer")).unwrap(), NamedLockPool::new(bb8_of(2).await));
    for result in [
        lock.run(&mut connect().await, async |_| time_out(&locks).await).await,
        locks.run(&lock, async |_| time_out(&locks).await).await,
    ] {
        let error = result.unwrap_err();
        assert!(!error.is_transient() && error.work_ran(), "{error}");
    }
}

#[tokio::test]
async fn a_timeout_beside_a_running_section_of_the_same_task_stays_transient() {
    let (lock, locks) = (NamedLock::new(unique_name("beside")).unwrap(), NamedLockPool::new(bb8_of(1).await));
    let (has_begun, has_timed_out, mut conn) = (Notify::new(), Notify::new(), connect().await);
    let section = lock.run(&mut conn, async |_| {
        has_begun.notify_one();
        has_timed_out.notified().await;
        Ok::<_, NamedLockError>(())
    });
    let beside = async {
        has_begun.notified().await;
        let result = time_out(&locks).await;
        has_timed_out.notify_one();
        result
    };
    let (section, beside) = join!(section, beside);
    assert!(section.is_ok() && beside.unwrap_err().is_transient());
}
