//! Tests recovery from a failover after which existing connections get no responses, while new connections work.

use std::{
    assert_matches,
    sync::{Arc, Mutex},
    thread,
    time::{Duration, Instant},
};

use diesel::Connection;
use diesel_async::pooled_connection::{AsyncDieselConnectionManager, ManagerConfig, deadpool};
use diesel_named_lock::{
    NamedLockError,
    job::JobError,
    leadership::LeaderElection,
    nonblocking::{self, NamedLock, job::SingletonJob, pool::ConnectionPool},
    pool::NamedLockPool,
};
use testkit::{common::*, proxy::Proxy};
use tokio::time::{self, timeout};

use crate::fixture::*;

/// Asserts that `call` returns `Broken` within `seconds` on a connection that has stopped responding. Tokio's clock is
/// paused, so the time is exact on any machine.
async fn assert_broken_within(seconds: u32, call: impl AsyncFn(&mut AsyncDbConnection) -> Outcome) {
    for is_warm in [false, true] {
        let proxy = Proxy::to(server());
        let mut conn = establish(proxy.url()).await.unwrap();
        if is_warm {
            call(&mut conn).await.unwrap();
        }
        proxy.partition();
        time::pause();
        let outcome = timeout(seconds * SECOND + SECOND / 2, call(&mut conn)).await;
        time::resume();
        assert_matches!(outcome, Ok(Err(NamedLockError::Broken { .. })), "warm: {is_warm}");
    }
}

#[tokio::test]
async fn an_async_call_without_a_response_returns_broken_within_its_timeout_plus_eleven_seconds() {
    let lock = NamedLock::new(unique_name("unanswered")).unwrap().timeout(2 * SECOND);
    let permit = nonblocking::permits::Permits::new(unique_name("unanswered"), 2).unwrap().permit();
    let several = NamedLock::all_of([unique_name("a"), unique_name("b")]).unwrap();
    for (lock, wait) in [
        (lock.clone(), 2),
        (lock.clone().timeout(Duration::from_millis(1500)), 2),
        (lock.clone().no_wait(), 0),
        (lock.clone().reentrant(), 2),
        (lock.clone().idle_limit(60 * SECOND), 2),
        (lock.wait_forever(), 30),
        (permit.timeout(2 * SECOND), 2),
        (several.timeout(2 * SECOND), 2),
    ] {
        assert_broken_within(wait + 11, async |conn| lock.run(conn, async |_| Ok(())).await).await;
    }
}

#[tokio::test]
async fn an_async_job_without_a_response_returns_broken_within_eleven_seconds() {
    let job = SingletonJob::new(unique_name("unanswered")).unwrap().at_most_every(SECOND);
    assert_broken_within(11, async |conn| match job.run(conn, async |_| Ok(())).await {
        Err(JobError::Lock(error)) => Err(error),
        _ => Ok(()),
    })
    .await;
}

/// On a dead connection, `wait_forever` returns `Broken` within 41 seconds. That limit must not end a healthy wait.
#[tokio::test]
async fn async_wait_forever_keeps_waiting_beyond_41_seconds_on_a_healthy_connection() {
    let name = unique_name("endless");
    let (elsewhere, mut conn) = (hold_elsewhere(&name), establish(server().tcp_url()).await.unwrap());
    let lock = NamedLock::new(&name).unwrap().wait_forever();
    let mut section = std::pin::pin!(lock.run(&mut conn, async |_| Outcome::Ok(())));
    timeout(42 * SECOND, &mut section).await.expect_err("the lock is held elsewhere");
    drop(elsewhere);
    timeout(AMPLE_TIME, section).await.expect("the lock is free").unwrap();
}

/// Asserts that a second task gets the lock although the first task hangs. If `hangs_in_checkout` is set, the first
/// task hangs in the pool's checkout test. Otherwise, it hangs while waiting for the lock.
async fn assert_next_task_is_served<P: ConnectionPool<Db>>(pool_of: impl Fn(&str) -> P, hangs_in_checkout: bool) {
    let (proxy, name, database) = (Proxy::to(server()), unique_name("hung"), testkit::database::database());
    let locks = nonblocking::pool::NamedLockPool::new(pool_of(&url_through(&proxy, &database)));
    let (lock, mut observer) = (NamedLock::new(&name).unwrap(), connect());
    let request = |wait| {
        let (locks, lock) = (locks.clone(), lock.clone().timeout(wait));
        tokio::spawn(async move { locks.run(&lock, async |_| Outcome::Ok(())).await })
    };
    request(AMPLE_TIME).await.unwrap().unwrap();
    let elsewhere = hold_elsewhere(&name);
    let first = request(if hangs_in_checkout { Duration::ZERO } else { 10 * SECOND });
    if !hangs_in_checkout {
        until(PATIENCE, "the first to wait", || sessions(&mut observer, &database, "STATE = 'User lock'") == 1).await;
    }
    proxy.partition();
    // Free the lock, because after a real failover the new server would not have the old server's locks.
    kill(session_id(&mut observer, &database, "TRUE"));
    drop(elsewhere);
    request(with_margin(31)).await.unwrap().unwrap();
    let _ = timeout(AMPLE_TIME, first).await.expect("the first has ended");
}

#[tokio::test]
async fn an_async_pool_serves_the_next_task_when_the_first_hangs() {
    let (bb8, deadpool) = (|url: &str| bb8_of(url, 10), |url: &str| deadpool_of(url, 10));
    tokio::join!(
        assert_next_task_is_served(bb8, false),
        assert_next_task_is_served(bb8, true),
        assert_next_task_is_served(deadpool, false),
        assert_next_task_is_served(deadpool, true),
        assert_next_task_is_served(|url| deadpool_with_timeout(url, NEVER), true),
    );
}

/// Tokio's clock is paused in this test, so the measured times are exact on any machine.
#[tokio::test]
async fn a_deadpool_checkout_fails_after_the_pools_own_wait_timeout() {
    let pool = deadpool_with_timeout(server().tcp_url(), PATIENCE);
    let _only = pool.get().await.unwrap();
    time::pause();
    let start = time::Instant::now();
    assert!(matches!(timeout(NEVER, ConnectionPool::<Db>::get(&pool)).await, Ok(Err(_))));
    assert_eq!(start.elapsed().as_secs(), PATIENCE.as_secs());
}

#[tokio::test]
async fn a_deadpool_checkout_succeeds_when_connecting_is_slow() {
    let conn = Arc::new(Mutex::new(Some(establish(server().tcp_url()).await.unwrap())));
    let mut config = ManagerConfig::default();
    config.custom_setup = Box::new(move |_| {
        let conn = conn.clone();
        Box::pin(async move {
            time::sleep(PATIENCE).await;
            Ok(conn.lock().unwrap().take().unwrap())
        })
    });
    let pool = deadpool::Pool::builder(AsyncDieselConnectionManager::new_with_config("", config)).build().unwrap();
    time::pause();
    assert!(matches!(timeout(NEVER, ConnectionPool::<Db>::get(&pool)).await, Ok(Ok(_))));
}

#[test]
fn a_thread_whose_checkout_hangs_loses_its_turn_and_never_starts_its_closure() {
    let (proxy, name) = (Proxy::to(server()), unique_name("overdue"));
    let locks = NamedLockPool::new(r2d2_of(proxy.url(), 2));
    drop(locks.pool().get().unwrap());
    proxy.partition();
    let (hung, lock) = (locks.clone(), name.clone());
    let first = in_background(move || hung.with_named_lock(lock, 2 * SECOND, |_| Outcome::Ok(())));
    proxy.until_withheld();
    let start = Instant::now();
    locks.with_named_lock(&name, with_margin(5), |_| Outcome::Ok(())).unwrap();
    wait_until("the first to be overdue", || start.elapsed() > 4 * SECOND);
    proxy.resume();
    let first = first.recv_timeout(PATIENCE).unwrap();
    assert_matches!(first, Err(NamedLockError::NoConnection { .. }));
    locks.with_named_lock(&name, AMPLE_TIME, |_| Outcome::Ok(())).unwrap();
}

#[test]
fn a_thread_whose_release_hangs_loses_its_turn() {
    let (proxy, lock) = (Proxy::to(server()), diesel_named_lock::NamedLock::new(unique_name("release")).unwrap());
    let locks = NamedLockPool::new(r2d2_of(proxy.url(), 2));
    let guard = locks.acquire(&lock).unwrap();
    proxy.partition();
    kill(guard.connection_id().get());
    let first = in_background(move || guard.release());
    let second = locks.acquire(&lock.timeout(with_margin(11))).unwrap();
    proxy.resume();
    assert_matches!(first.recv_timeout(PATIENCE).unwrap(), Err(NamedLockError::Lost { .. }));
    second.release().unwrap();
}

#[test]
fn a_thread_whose_release_hangs_after_a_panic_loses_its_turn() {
    let (proxy, lock) = (Proxy::to(server()), diesel_named_lock::NamedLock::new(unique_name("release")).unwrap());
    let locks = NamedLockPool::new(r2d2_of(proxy.url(), 2));
    let guard = locks.acquire(&lock).unwrap();
    proxy.partition();
    kill(guard.connection_id().get());
    thread::spawn(move || {
        let _guard = guard;
        panic_on_purpose()
    });
    locks.acquire(&lock.timeout(with_margin(11))).unwrap().release().unwrap();
}

/// A thread that hangs in a release or a checkout is overtaken in the queue after a time limit. Here, the first thread
/// gets its turn when `guard` is released, and then waits for lock `b` for longer than that limit.
#[test]
fn a_thread_that_uses_wait_forever_is_not_overtaken() {
    let assert_not_overtaken = |waits_on_server: bool| {
        let pool = r2d2::Pool::builder()
            .max_size(3)
            .connection_timeout(5 * SECOND)
            .build_unchecked(Manager::new(server().url()));
        let locks = NamedLockPool::builder(pool).max_hand_offs(0).build();
        let both = diesel_named_lock::NamedLock::all_of([unique_name("a"), unique_name("b")]).unwrap().wait_forever();
        let [a, b] = [0, 1].map(|index| diesel_named_lock::NamedLock::new(&both.names()[index]).unwrap());
        let guard = locks.acquire(&a).unwrap();
        thread::scope(|scope| {
            let _b = (
                waits_on_server.then(|| b.acquire(connect()).unwrap()),
                (!waits_on_server).then(|| locks.acquire(&b).unwrap()),
            );
            scope.spawn(|| locks.run(&both, |_| Outcome::Ok(())).unwrap());
            wait_until("the first to queue", || locks.total_waiting() == 1);
            drop(guard);
            let second = locks.run(&a.clone().timeout(with_margin(11)), |_| Outcome::Ok(()));
            assert_matches!(second, Err(NamedLockError::Timeout { in_checkout: Duration::ZERO, .. }));
        });
    };
    thread::scope(|scope| {
        drop([false, true].map(|waits_on_server| scope.spawn(move || assert_not_overtaken(waits_on_server))))
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn candidates_whose_connections_hang_are_elected_on_new_ones() {
    // Start the new server before the campaigns, because they limit how long they wait on one connection.
    let new = server();
    let (old, names) = (testkit::clusters::start(&[]), [unique_name("blocking"), unique_name("async")]);
    let (proxy, mut leader) = (Proxy::to(&old), testkit::clusters::connect_to(&old));
    names.iter().for_each(|name| assert_eq!(get_lock(&mut leader, name, 0), Some(1)));
    let (url, async_url) = (proxy.url().to_owned(), proxy.url().to_owned());
    let election = LeaderElection::new(&names[0], move || DbConnection::establish(&url)).unwrap();
    let blocking = in_background(move || election.campaign(Duration::MAX).map(drop));
    let election = nonblocking::leadership::LeaderElection::new(&names[1], move || establish(&async_url)).unwrap();
    let task = tokio::spawn(async move { election.campaign(Duration::MAX).await.map(drop) });
    let waiting = format!("SELECT COUNT(*) AS number FROM {} WHERE STATE = 'User lock'", process_list());
    wait_until("both to wait", || number(&mut leader, &waiting) == Some(2));
    proxy.redirect_to(new);
    proxy.partition();
    timeout(with_margin(15 + 11), task).await.expect("an async leader").unwrap().unwrap();
    blocking.recv_timeout(with_margin(0)).expect("a blocking leader").unwrap();
}

#[test]
fn a_default_r2d2_pool_with_dead_connections_hangs_until_they_are_closed() {
    let proxy = Proxy::to(server());
    let locks = NamedLockPool::new(default_r2d2(proxy.url()));
    let call = |wait| {
        let locks = locks.clone();
        in_background(move || locks.with_named_lock(unique_name("dead"), wait, |_| Outcome::Ok(())))
    };
    proxy.partition();
    let hung = [(); 10].map(|()| call(AMPLE_TIME));
    wait_until("all to be checked out", || locks.pool().state().idle_connections == 0);
    assert_matches!(call(SECOND).recv_timeout(PATIENCE).unwrap(), Err(NamedLockError::NoConnection { .. }));
    assert!(hung.iter().all(|call| call.try_recv().is_err()));
    proxy.reset();
    hung.iter().for_each(|call| call.recv_timeout(PATIENCE).unwrap().unwrap());
}

#[tokio::test]
async fn default_pools_work_at_the_next_checkout_after_their_connections_were_closed() {
    let (proxy, name) = (Proxy::to(server()), unique_name("closed"));
    let r2d2 = NamedLockPool::new(default_r2d2(proxy.url()));
    let bb8 = nonblocking::pool::NamedLockPool::new(bb8_of(proxy.url(), 10));
    let deadpool = nonblocking::pool::NamedLockPool::new(deadpool_of(proxy.url(), 10));
    for _ in 0..2 {
        r2d2.with_named_lock(&name, AMPLE_TIME, |_| Outcome::Ok(())).unwrap();
        bb8.with_named_lock(&name, AMPLE_TIME, async |_| Outcome::Ok(())).await.unwrap();
        deadpool.with_named_lock(&name, AMPLE_TIME, async |_| Outcome::Ok(())).await.unwrap();
        proxy.close();
    }
}
