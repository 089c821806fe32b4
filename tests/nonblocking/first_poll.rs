//! Tests that a timeout starts when its future is first polled, not when the future is created.

use std::time::{Duration, Instant};

use diesel_named_lock::{
    NamedLockError,
    nonblocking::{NamedLock, pool::NamedLockPool},
};
use testkit::{
    common::{hold_elsewhere, unique_name},
    nonblocking::{bb8_of, connect, until},
};

const TIMEOUT: Duration = Duration::from_millis(300);

async fn assert_waits_full_timeout<T, E>(section: impl Future<Output = Result<T, E>>) {
    let created = Instant::now();
    until("the timeout to pass", || created.elapsed() > TIMEOUT).await;
    let polled = Instant::now();
    assert!(section.await.is_err());
    assert!(polled.elapsed() >= TIMEOUT, "{:?}", polled.elapsed());
}

#[tokio::test]
async fn a_future_that_is_awaited_late_has_its_whole_timeout() {
    let (name, locks, mut conn) = (unique_name("b"), NamedLockPool::new(bb8_of(10).await), connect().await);
    let (_elsewhere, done) = (hold_elsewhere(&name), || Ok::<_, NamedLockError>(()));
    let lock = NamedLock::all_of([&unique_name("a"), &name]).unwrap().timeout(TIMEOUT);
    assert_waits_full_timeout(locks.with_named_lock(&name, TIMEOUT, async |_| done())).await;
    assert_waits_full_timeout(locks.run_transaction(&lock, async |_| done())).await;
    assert_waits_full_timeout(lock.run(&mut conn, async |_| done())).await;
    assert_waits_full_timeout(lock.acquire(conn)).await;
}
