//! Tests how many connections a `NamedLockPool` checks out for a section.

use std::{
    error::Error,
    sync::atomic::{AtomicUsize, Ordering::SeqCst},
};

use diesel_async::AsyncConnection;
use diesel_named_lock::{
    NamedLockError,
    nonblocking::{
        NamedLock,
        pool::{ConnectionPool, NamedLockPool},
    },
};
use testkit::{
    backend::{AsyncDbConnection, Db},
    common::{assert_free, is_alive, kill, server, unique_name, wait_until},
    hooks::before_statement,
    nonblocking::{LONG, connect, id, polling::poll_at_most},
};
use tokio::task::yield_now;

const SIZE: usize = 2;

/// A pool that counts its checkouts. The first `stale` checkouts return a connection whose session was killed.
struct CountingPool {
    stale: usize,
    checkouts: AtomicUsize,
}

impl ConnectionPool<Db> for CountingPool {
    type Connection = AsyncDbConnection;

    async fn get(&self) -> Result<AsyncDbConnection, Box<dyn Error + Send + Sync>> {
        let is_stale = self.checkouts.fetch_add(1, SeqCst) < self.stale;
        let mut conn = connect().await;
        if is_stale {
            let own = id(&mut conn).await;
            kill(own);
            wait_until("the killed session to be gone", || !is_alive(own));
        }
        Ok(conn)
    }

    fn size(&self) -> usize {
        SIZE
    }
}

fn locks_with_stale(stale: usize) -> NamedLockPool<CountingPool, Db> {
    // Start the server now, because the first checkout would otherwise start it within the section's timeout.
    server();
    NamedLockPool::builder(CountingPool { stale, checkouts: 0.into() }).max_hand_off_time(LONG).build()
}

/// Returns the number of checkouts so far. Yields first, so that the count includes checkouts by background tasks.
async fn checkouts(locks: &NamedLockPool<CountingPool, Db>) -> usize {
    yield_now().await;
    locks.pool().checkouts.load(SeqCst)
}

#[tokio::test]
async fn a_section_replaces_at_most_as_many_stale_connections_as_the_pool_size() {
    for stale in [0, SIZE, usize::MAX] {
        let locks = locks_with_stale(stale);
        let outcome = locks.with_named_lock(unique_name("stale"), LONG, async |_| Ok::<_, NamedLockError>(())).await;
        match outcome {
            Err(NamedLockError::Broken { .. }) if stale > SIZE => {}
            outcome => outcome.unwrap(),
        }
        assert_eq!(checkouts(&locks).await, stale.min(SIZE) + 1);
    }
}

/// If no task takes over the lock, the pool must release the lock instead of killing the session. A `KILL` needs a
/// second checkout, and could hit the next section that uses the session.
#[tokio::test]
async fn a_lock_is_released_without_a_second_checkout_if_the_next_task_is_dropped_during_the_hand_off() {
    let (name, locks) = (unique_name("unclaimed"), locks_with_stale(0));
    let lock = NamedLock::new(&*name).unwrap().timeout(LONG);
    let (mut guard, next_locks) = (locks.acquire(&lock).await.unwrap(), locks.clone());
    let mut next = Box::pin(async move { next_locks.acquire(&lock).await });
    assert!(poll_at_most(1, &mut next).await.is_none(), "it is in line");
    guard.set_instrumentation(before_statement(1, "", || drop(next)));
    guard.release().await.unwrap();
    assert_free(&name);
    assert_eq!(checkouts(&locks).await, 1);
}
