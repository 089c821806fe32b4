//! Drops a section of a `NamedLockPool` at each of its awaits, including the checkout. The pool has one connection, so
//! the next checkout sees any state that the dropped section left behind.

use std::{future::poll_fn, pin::pin, task::Poll};

use diesel_named_lock::{
    NamedLockError,
    nonblocking::{
        NamedLock, NamedLockConnection,
        pool::{ConnectionPool, NamedLockPool},
    },
};
use testkit::{
    backend::Db,
    common::{AMPLE_TIME, get_lock, release_lock, unique_name},
    nonblocking::{begin, number},
};

/// Lets `future` suspend `wait` times, and drops it if it suspends once more. Returns `None` if the future was dropped.
async fn drop_at<T>(wait: u32, future: impl Future<Output = T>) -> Option<T> {
    let (mut future, mut waits) = (pin!(future), 0);
    poll_fn(|cx| match future.as_mut().poll(cx) {
        Poll::Ready(value) => Poll::Ready(Some(value)),
        Poll::Pending if waits == wait => Poll::Ready(None),
        Poll::Pending => {
            waits += 1;
            Poll::Pending
        }
    })
    .await
}

type Outcome = Result<(), NamedLockError>;

async fn work<C: NamedLockConnection<Db>>(conn: &mut C) -> Outcome {
    number(conn, "SELECT 1 AS number").await;
    // Leave a transaction open, so that the end of the section also awaits a rollback.
    Ok(begin(conn).await?)
}

/// Drops a section at each of its awaits in turn, and checks that the lock is freed and the pool still works.
/// `section(wait)` must run one section through `drop_at(wait, ..)`.
async fn drop_at_each<P: ConnectionPool<Db>>(pool: &P, name: &str, section: impl AsyncFn(u32) -> Option<Outcome>) {
    const AWAITS: u32 = 12;
    /// A future doesn't suspend if its response has already arrived, which is common on a busy machine. After the same
    /// number of suspensions, a section can thus be at different awaits, so try each number several times.
    const MIN_ROUNDS: u32 = 4;
    /// Every round drops at least one section, so this many rounds are sure to drop more than `AWAITS` sections.
    const MAX_ROUNDS: u32 = 2 * AWAITS;

    let (mut dropped, mut other) = (0, testkit::common::connect());
    for count in 0..AWAITS * MAX_ROUNDS {
        if count >= AWAITS * MIN_ROUNDS && dropped > AWAITS {
            break;
        }
        let wait = count % AWAITS;
        // Check that the previous drop has not left the connection out of sync. The two queries select different
        // numbers, so the check fails if the second query executes the statement that the first one prepared.
        for response in 0..2 {
            let mut conn = pool.get().await.unwrap();
            assert_eq!(number(&mut conn, &format!("SELECT {response} AS number")).await, response, "dropped at {wait}");
        }
        dropped += u32::from(section(wait).await.is_none());
        // The pool may finish a dropped task's acquire in the background, so the lock may be held again briefly. Wait
        // for the lock instead of asserting that it is free.
        assert_eq!(
            (get_lock(&mut other, name, 20), release_lock(&mut other, name)),
            (Some(1), Some(1)),
            "dropped at {wait}"
        );
    }
    assert!(dropped > AWAITS, "dropped {dropped} times");
}

async fn drop_pool_sections<P: ConnectionPool<Db>>(pool: P) {
    let (name, locks) = (unique_name("each_in_turn"), NamedLockPool::new(pool));
    let section =
        async |wait| drop_at(wait, locks.with_named_lock(&*name, AMPLE_TIME, async |conn| work(conn).await)).await;
    drop_at_each(locks.pool(), &name, section).await;
}

async fn drop_pool_guards<P: ConnectionPool<Db>>(pool: P) {
    let (name, locks) = (unique_name("each_guard_in_turn"), NamedLockPool::new(pool));
    let lock = NamedLock::new(&*name).unwrap().timeout(AMPLE_TIME);
    let section = async |wait| {
        let section = async {
            let mut guard = locks.acquire(&lock).await?;
            work(&mut *guard).await?;
            guard.release().await
        };
        drop_at(wait, section).await
    };
    drop_at_each(locks.pool(), &name, section).await;
}

testkit::nonblocking::on_either_pool! {
    dropping_a_section_at_any_await_frees_the_lock_and_leaves_the_pool_usable => drop_pool_sections(1);
    dropping_a_guard_at_any_await_frees_the_lock_and_leaves_the_pool_usable => drop_pool_guards(1);
}
