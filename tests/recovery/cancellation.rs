//! Tests that async requests which are cancelled while they wait for a lock don't fill the server with sessions.

use std::time::Duration;

use diesel::connection::CacheSize;
use diesel_async::{
    AsyncConnection, SimpleAsyncConnection,
    pooled_connection::{AsyncDieselConnectionManager, ManagerConfig, bb8, deadpool},
};
use diesel_named_lock::nonblocking::{
    NamedLock,
    permits::{Permits, SharedLock},
    pool::{ConnectionPool, NamedLockPool},
};
use testkit::nonblocking::polling::async_driver_url;
use testkit::{
    common::*,
    database::{Database, database},
};
use tokio::{
    task::JoinSet,
    time::{Instant, MissedTickBehavior, interval, timeout},
};

use crate::fixture::*;

const WAITING: &str = "STATE IN ('User lock', 'User sleep')";

/// Returns a URL that requires TLS if the server supports it.
fn encrypted_url(database: &Database) -> String {
    format!("{}?require_ssl={}&verify_ca=false&verify_identity=false", database.tcp_url(), has_tls())
}

/// Returns a pair of locks for each kind of lock. While a pair's first lock is held, a request for its second lock has
/// to wait.
fn blockers_and_locks() -> [(NamedLock, NamedLock); 5] {
    let [one, first, second] = ["one", "a", "b"].map(unique_name);
    let (permits, shared) = (Permits::new(unique_name("p"), 1).unwrap(), || SharedLock::new(unique_name("s")).unwrap());
    let (read, written) = (shared(), shared());
    [
        (NamedLock::new(&one).unwrap(), NamedLock::new(&one).unwrap()),
        (NamedLock::new(&second).unwrap(), NamedLock::all_of([first, second]).unwrap()),
        (permits.permit(), permits.permit()),
        (written.exclusive(), written.shared()),
        (read.shared(), read.exclusive()),
    ]
}

#[tokio::test]
async fn cancelling_a_wait_on_a_borrowed_connection_ends_its_session_for_any_timeout() {
    let (database, mut observer) = (database(), connect());
    let mut cases = vec![(3600 * SECOND, "DO 0"), (Duration::from_millis(3_600_500), "DO 0"), (Duration::MAX, "DO 0")];
    cases.extend(is_mysql().then_some((3600 * SECOND, "SET max_execution_time = 500")));
    let (mut sections, mut holders) = (JoinSet::new(), Vec::new());
    let (cancel, cancelled) = tokio::sync::watch::channel(());
    for (wait, setting) in cases {
        let urls = [database.tcp_url(), encrypted_url(&database)];
        for (url, (blocker, lock)) in urls.iter().flat_map(|url| blockers_and_locks().map(|kind| (url, kind))) {
            holders.push(blocker.acquire(establish(server().tcp_url()).await.unwrap()).await.unwrap());
            let (mut conn, mut cancelled) = (establish(url).await.unwrap(), cancelled.clone());
            conn.batch_execute(setting).await.unwrap();
            sections.spawn(async move {
                tokio::select! {
                    ended = lock.timeout(wait).run(&mut conn, async |_| Outcome::Ok(())) => panic!("{ended:?}"),
                    _ = cancelled.changed() => conn,
                }
            });
        }
    }
    // Expect long waits for only four of the five kinds of lock. The fifth kind is a permit, whose waiters poll with
    // short statements.
    let (long_waits, waiting) = (holders.len() as i64 * 4 / 5, format!("{WAITING} AND TIME >= 2"));
    until(PATIENCE, "all to wait", || sessions(&mut observer, &database, &waiting) >= long_waits).await;
    cancel.send(()).unwrap();
    let _kept = sections.join_all().await;
    until(with_margin(1), "the sessions to end", || sessions(&mut observer, &database, "TRUE") == 0).await;
}

/// The default size of a bb8 pool.
const POOL_SIZE: u32 = 10;
/// The number of sessions may exceed a pool's size by this much, because some sessions may still be closing.
const CLOSING: u32 = 16;

/// Sends 100 requests per second for each kind of busy lock, and cancels each request after 100 ms. Checks that the
/// number of waiting sessions stays bounded, and that the pool works afterwards.
async fn flood<P: ConnectionPool<Db>>(pool: P, database: &Database) {
    let (locks, blockers_and_locks, mut observer) = (NamedLockPool::new(pool), blockers_and_locks(), connect());
    let mut holders = Vec::new();
    for (blocker, _) in &blockers_and_locks {
        holders.push(blocker.acquire(establish(server().tcp_url()).await.unwrap()).await.unwrap());
    }
    let (mut requests, mut ticks) = (JoinSet::new(), interval(SECOND / 100));
    for _ in 0..400 {
        ticks.tick().await;
        for (_, lock) in &blockers_and_locks {
            let (locks, lock) = (locks.clone(), lock.clone().timeout(PATIENCE));
            requests.spawn(async move { timeout(SECOND / 10, locks.run(&lock, async |_| Outcome::Ok(()))).await });
        }
        let waiting = sessions(&mut observer, database, WAITING);
        assert!(waiting <= i64::from(POOL_SIZE + CLOSING), "{waiting} sessions wait");
    }
    assert!(requests.join_all().await.iter().all(Result::is_err));
    until(with_margin(2), "the waits to end", || sessions(&mut observer, database, WAITING) == 0).await;
    until(with_margin(2), "the sessions to fit the pool", || {
        sessions(&mut observer, database, "TRUE") <= POOL_SIZE.into()
    })
    .await;
    drop(holders);
    for (_, lock) in blockers_and_locks {
        locks.run(&lock.timeout(with_margin(2)), async |_| Outcome::Ok(())).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flood_of_cancelled_requests_for_the_same_locks_does_not_fill_the_server() {
    let (one, other) = (database(), database());
    flood(bb8_of(&encrypted_url(&one), POOL_SIZE), &one).await;
    flood(deadpool_of(&other.tcp_url(), POOL_SIZE as usize), &other).await;
}

#[tokio::test]
async fn the_next_task_inherits_the_wait_of_a_cancelled_one() {
    let (database, name, mut observer) = (database(), unique_name("inherited"), connect());
    let (locks, elsewhere) = (NamedLockPool::new(bb8_of(&database.tcp_url(), 2)), hold_elsewhere(&name));
    let request = || {
        let (locks, lock) = (locks.clone(), NamedLock::new(&name).unwrap().timeout(PATIENCE));
        tokio::spawn(async move { locks.acquire(&lock).await.unwrap().connection_id() })
    };
    let first = request();
    until(PATIENCE, "the first to wait", || sessions(&mut observer, &database, WAITING) == 1).await;
    let (waiting, second) = (session_id(&mut observer, &database, WAITING), request());
    until(PATIENCE, "the second to queue", || locks.total_waiting() == 1).await;
    first.abort();
    first.await.unwrap_err();
    drop(elsewhere);
    assert_eq!(second.await.unwrap().get(), waiting);
}

/// The cancelled task holds its first lock while it waits for the second.
#[tokio::test]
async fn a_cancelled_wait_for_two_locks_does_not_block_a_task_that_needs_only_the_first() {
    let (database, [free, busy], mut observer) = (database(), ["a", "b"].map(unique_name), connect());
    let (locks, _elsewhere) = (NamedLockPool::new(bb8_of(&database.tcp_url(), 2)), hold_elsewhere(&busy));
    let request = |lock: NamedLock| {
        let locks = locks.clone();
        tokio::spawn(async move { locks.run(&lock.timeout(PATIENCE), async |_| Outcome::Ok(())).await })
    };
    let cancelled = request(NamedLock::all_of([&free, &busy]).unwrap());
    until(PATIENCE, "the first task to wait", || sessions(&mut observer, &database, WAITING) == 1).await;
    assert!(holder(&free).is_some());
    let next = request(NamedLock::new(&free).unwrap());
    until(PATIENCE, "the next task to queue", || locks.total_waiting() == 1).await;
    cancelled.abort();
    until(with_margin(2), "the next task to finish", || next.is_finished()).await;
    next.await.unwrap().unwrap();
}

/// Sends up to `rate` requests a second for different busy locks, and cancels each after 300 ms. Also sends as many
/// requests for free locks, which must succeed.
///
/// After six seconds, returns the peak number of checked-out connections, and the peak number of waiting sessions on
/// the server. Neither number depends on the speed of the machine.
async fn mixed_traffic<P: ConnectionPool<Db>>(
    pool: P,
    in_use: impl Fn(&P) -> usize,
    database: &Database,
    rate: u32,
) -> (usize, u32) {
    let (locks, mut observer, mut max_waiting) = (NamedLockPool::new(pool), connect(), 0);
    let request = |name: String, cancel_after| {
        let locks = locks.clone();
        async move { timeout(cancel_after, locks.with_named_lock(name, PATIENCE, async |_| Outcome::Ok(()))).await }
    };
    let (mut cancelled, mut max_in_use, mut ticks) = (JoinSet::new(), 0, interval(SECOND / rate));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let start = Instant::now();
    while start.elapsed() < 6 * SECOND {
        ticks.tick().await;
        let busy = unique_name("busy");
        get_lock(&mut observer, &busy, 0);
        cancelled.spawn(request(busy, SECOND * 3 / 10));
        request(unique_name("free"), AMPLE_TIME).await.unwrap().unwrap();
        max_in_use = max_in_use.max(in_use(locks.pool()));
        max_waiting = max_waiting.max(sessions(&mut observer, database, WAITING) as u32);
    }
    assert!(cancelled.join_all().await.iter().all(Result::is_err));
    until(with_margin(2), "the waits to end", || sessions(&mut observer, database, WAITING) == 0).await;
    (max_in_use, max_waiting)
}

fn manager(database: &Database, cache: CacheSize) -> AsyncDieselConnectionManager<AsyncDbConnection> {
    let mut config = ManagerConfig::default();
    config.custom_setup = Box::new(move |url| {
        Box::pin(async move {
            let mut conn = establish(url).await?;
            conn.set_prepared_statement_cache_size(cache);
            Ok(conn)
        })
    });
    AsyncDieselConnectionManager::new_with_config(async_driver_url(&database.tcp_url()), config)
}

async fn mixed_traffic_on_both_pools(cache: CacheSize, rate: u32) -> [(usize, u32); 2] {
    let database = database();
    let bb8 = bb8::Pool::builder().build_unchecked(manager(&database, cache));
    let deadpool = deadpool::Pool::builder(manager(&database, cache)).max_size(POOL_SIZE as usize).build().unwrap();
    let of_bb8 = |state: ::bb8::State| (state.connections - state.idle_connections) as usize;
    let of_deadpool = |status: ::deadpool::Status| status.size - status.available;
    [
        mixed_traffic(bb8, |pool| of_bb8(pool.state()), &database, rate).await,
        mixed_traffic(deadpool, |pool| of_deadpool(pool.status()), &database, rate).await,
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_for_free_locks_are_served_while_waits_for_others_are_cancelled() {
    for cache in [CacheSize::Unbounded, CacheSize::Disabled] {
        for (max_in_use, max_waiting) in mixed_traffic_on_both_pools(cache, 10).await {
            // About three requests wait at a time, and a cancelled request does not keep its connection checked out.
            assert!(
                max_in_use < 8 && max_waiting <= POOL_SIZE + CLOSING,
                "{cache:?}: {max_in_use} slots, {max_waiting} sessions waited"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flood_of_cancelled_requests_for_different_locks_does_not_fill_the_server() {
    for (cache, limit) in [(CacheSize::Unbounded, POOL_SIZE + CLOSING), (CacheSize::Disabled, 2 * POOL_SIZE + CLOSING)]
    {
        for (_, max_waiting) in mixed_traffic_on_both_pools(cache, 60).await {
            assert!(max_waiting <= limit, "{cache:?}: {max_waiting} sessions waited");
        }
    }
}

/// Each request is cancelled before the next one starts, so no request can inherit the wait of an earlier one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consecutive_cancelled_requests_for_one_lock_do_not_exhaust_the_pool() {
    let (pool, busy) = (bb8_of(server().tcp_url(), POOL_SIZE), unique_name("busy"));
    let (locks, _elsewhere) = (NamedLockPool::new(pool.clone()), hold_elsewhere(&busy));
    for _ in 0..200 {
        timeout(SECOND / 100, locks.with_named_lock(&busy, PATIENCE, async |_| Outcome::Ok(()))).await.unwrap_err();
        let state = pool.state();
        assert!(state.connections - state.idle_connections < POOL_SIZE, "{state:?}");
    }
}

#[test]
fn cancelled_waiters_leave_the_lock_free_although_their_runtime_is_idle() {
    for (cache, count) in [(CacheSize::Unbounded, 1), (CacheSize::Unbounded, 3), (CacheSize::Disabled, 3)] {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let (database, name, mut observer) = (database(), unique_name("idle"), connect());
        let mut elsewhere = hold_elsewhere(&name);
        let _locks = runtime.block_on(async {
            let locks = NamedLockPool::new(bb8::Pool::builder().build_unchecked(manager(&database, cache)));
            let request = |_| Box::pin(locks.with_named_lock(&name, PATIENCE, async |_| Outcome::Ok(())));
            let mut waiters: Vec<_> = (0..count).map(request).collect();
            let wait = std::future::poll_fn(move |cx| {
                assert!(waiters.iter_mut().all(|waiter| waiter.as_mut().poll(cx).is_pending()));
                std::task::Poll::Pending
            });
            tokio::select! {
                () = wait => {}
                () = until(PATIENCE, "a wait", || sessions(&mut observer, &database, WAITING) == 1) => {}
            }
            locks
        });
        release_lock(&mut elsewhere.conn, &name);
        assert_eq!(
            get_lock(&mut observer, &name, with_margin(1).as_secs() as u32),
            Some(1),
            "{cache:?}, {count} waiters"
        );
    }
}
