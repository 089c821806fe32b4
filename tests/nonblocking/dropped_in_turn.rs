//! A section of a `NamedLockPool` that is dropped at each of its awaits, its check-out among them: on a pool of one,
//! the next checkout meets what is left.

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
    nonblocking::{begin, number},
    world::{SOON, fresh, get_lock, release_lock},
};

/// Polls a future, and drops it as it waits for the so-manieth time, from 0. `None` if it was dropped.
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
    // To be rolled back.
    Ok(begin(conn).await?)
}

/// Lets `section` be dropped at one await after the other.
async fn drop_at_each<P: ConnectionPool<Db>>(pool: &P, name: &str, section: impl AsyncFn(u32) -> Option<Outcome>) {
    const AWAITS: u32 = 12;
    /// A response that is there already is not waited for, so that an await is not always the same one. On a busy
    /// machine, that is most of them.
    const MIN_ROUNDS: u32 = 4;
    /// Each drops one section at least.
    const MAX_ROUNDS: u32 = 2 * AWAITS;

    let (mut dropped, mut other) = (0, testkit::world::connect());
    for count in 0..AWAITS * MAX_ROUNDS {
        if count >= AWAITS * MIN_ROUNDS && dropped > AWAITS {
            break;
        }
        let wait = count % AWAITS;
        // The second one asks what the first has prepared.
        for response in 0..2 {
            let mut conn = pool.get().await.unwrap();
            assert_eq!(number(&mut conn, &format!("SELECT {response} AS number")).await, response, "dropped at {wait}");
        }
        dropped += u32::from(section(wait).await.is_none());
        // A pool finishes the acquire of a dropped task, so a lock that was free may be held once more, for a moment.
        assert_eq!(
            (get_lock(&mut other, name, 20), release_lock(&mut other, name)),
            (Some(1), Some(1)),
            "dropped at {wait}"
        );
    }
    assert!(dropped > AWAITS, "dropped {dropped} times");
}

/// The check-out is part of the section.
async fn drop_pool_sections<P: ConnectionPool<Db>>(pool: P) {
    let (name, locks) = (fresh("each_in_turn"), NamedLockPool::new(pool));
    let section = async |wait| drop_at(wait, locks.with_named_lock(&*name, SOON, async |conn| work(conn).await)).await;
    drop_at_each(locks.pool(), &name, section).await;
}

async fn drop_pool_guards<P: ConnectionPool<Db>>(pool: P) {
    let (name, locks) = (fresh("each_guard_in_turn"), NamedLockPool::new(pool));
    let lock = NamedLock::new(&*name).unwrap().timeout(SOON);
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
