//! Tests that a `NamedLockPool` over deadpool finishes the handshakes that its callers have begun. A server blocks a
//! host that leaves too many handshakes unfinished.

use std::{
    assert_matches,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
};

use diesel_async::pooled_connection::{AsyncDieselConnectionManager, ManagerConfig, deadpool::Pool};
use diesel_named_lock::{NamedLockError, nonblocking::pool::NamedLockPool};
use testkit::common::*;
use testkit::nonblocking::polling::async_driver_url;
use tokio::{
    runtime::Handle,
    sync::watch,
    task::{JoinSet, yield_now},
    time::{self, sleep, timeout},
};

use crate::fixture::*;

const POOL_SIZE: usize = 2;

/// A pool whose attempts to connect stall until `thaw` is called, as they do at a frozen server. Tokio's clock is
/// paused until then.
struct Frozen {
    locks: NamedLockPool<Pool<AsyncDbConnection>, Db>,
    handshakes: Arc<AtomicUsize>,
    is_thawed: watch::Sender<bool>,
}

impl Frozen {
    fn new() -> Self {
        let (handshakes, is_thawed) = (Arc::new(AtomicUsize::new(0)), watch::Sender::new(false));
        let (mut config, begun, thawed) = (ManagerConfig::default(), handshakes.clone(), is_thawed.subscribe());
        config.custom_setup = Box::new(move |url| {
            begun.fetch_add(1, SeqCst);
            let mut thawed = thawed.clone();
            Box::pin(async move {
                thawed.wait_for(|is_thawed| *is_thawed).await.unwrap();
                establish(url).await
            })
        });
        let manager = AsyncDieselConnectionManager::new_with_config(async_driver_url(server().tcp_url()), config);
        let locks = NamedLockPool::new(Pool::builder(manager).max_size(POOL_SIZE).build().unwrap());
        time::pause();
        Self { locks, handshakes, is_thawed }
    }

    fn request(&self, lock_timeout: time::Duration) -> impl Future<Output = Outcome> + use<> {
        let locks = self.locks.clone();
        async move { locks.with_named_lock(unique_name("frozen"), lock_timeout, async |_| Ok(())).await }
    }

    /// Asserts that the pool works again, and that it has begun `handshakes` handshakes in all.
    async fn thaw(self, handshakes: usize) {
        time::resume();
        self.is_thawed.send_replace(true);
        self.request(PATIENCE).await.unwrap();
        assert_eq!(self.handshakes.load(SeqCst), handshakes);
    }
}

#[tokio::test]
async fn timed_out_and_cancelled_checkouts_abandon_no_handshake_and_leave_few_tasks() {
    let frozen = Frozen::new();
    for _ in 0..20 {
        let timed_out = frozen.request(SECOND / 5).await;
        assert_matches!(timed_out, Err(NamedLockError::NoConnection { .. }));
        timeout(SECOND / 5, frozen.request(NEVER)).await.unwrap_err();
    }
    yield_now().await;
    assert!(Handle::current().metrics().num_alive_tasks() <= POOL_SIZE);
    frozen.thaw(POOL_SIZE).await;
}

/// The first callers are connecting, and wait for longer than the later callers, which are only queued in the pool.
#[tokio::test]
async fn the_handshakes_of_patient_callers_survive_the_cancellation_of_later_callers() {
    let (frozen, mut requests) = (Frozen::new(), JoinSet::new());
    for seconds in [50, 50, 1, 1, 1, 55, 55, 55] {
        requests.spawn(frozen.request(seconds * SECOND));
        sleep(SECOND / 100).await;
    }
    assert!(requests.join_all().await.iter().all(Result::is_err));
    frozen.thaw(POOL_SIZE).await;
}

/// A handshake may never end, for example because a firewall has dropped its connection.
#[tokio::test]
async fn a_handshake_without_a_caller_gives_up_its_place_in_the_pool_after_two_minutes() {
    let frozen = Frozen::new();
    for _ in 0..2 {
        for _ in 0..POOL_SIZE {
            frozen.request(SECOND).await.unwrap_err();
        }
        sleep(121 * SECOND).await;
    }
    frozen.thaw(2 * POOL_SIZE + 1).await;
}
