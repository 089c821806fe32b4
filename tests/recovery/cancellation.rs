//! Requests that give up while they wait for a lock don't fill the server with sessions.

use std::time::Duration;

use diesel_async::SimpleAsyncConnection;
use diesel_named_lock::nonblocking::{
    NamedLock,
    permits::{Permits, SharedLock},
    pool::{ConnectionPool, NamedLockPool},
};
use testkit::{
    database::{Database, database},
    world::*,
};
use tokio::{
    task::JoinSet,
    time::{interval, timeout},
};

use crate::fixture::*;

const WAITING: &str = "STATE IN ('User lock', 'User sleep')";

/// With TLS, if the server has certificates of its own.
fn encrypted_url(database: &Database) -> String {
    format!("{}?require_ssl={}&verify_ca=false&verify_identity=false", database.tcp_url(), has_tls())
}

/// Returns each kind of lock, after a lock that blocks it.
fn kinds() -> [(NamedLock, NamedLock); 5] {
    let [one, first, second] = ["one", "a", "b"].map(fresh);
    let (permits, shared) = (Permits::new(fresh("p"), 1).unwrap(), || SharedLock::new(fresh("s")).unwrap());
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
async fn a_cancelled_waiter_on_a_borrowed_connection_leaves_the_server_whatever_its_timeout() {
    let (database, mut observer) = (database(), connect());
    let mut cases = vec![(3600 * SECOND, "DO 0"), (Duration::from_millis(3_600_500), "DO 0"), (Duration::MAX, "DO 0")];
    cases.extend(is_mysql().then_some((3600 * SECOND, "SET max_execution_time = 500")));
    let (mut sections, mut holders) = (JoinSet::new(), Vec::new());
    let (cancel, cancelled) = tokio::sync::watch::channel(());
    for (wait, setting) in cases {
        let urls = [database.tcp_url(), encrypted_url(&database)];
        for (url, (blocker, lock)) in urls.iter().flat_map(|url| kinds().map(|kind| (url, kind))) {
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
    // A waiter for a permit polls, so its statements are all short.
    let (long_waits, waiting) = (holders.len() as i64 * 4 / 5, format!("{WAITING} AND TIME >= 2"));
    until(PATIENCE, "all to wait", || sessions(&mut observer, &database, &waiting) >= long_waits).await;
    cancel.send(()).unwrap();
    let _kept = sections.join_all().await;
    until(stated(1), "the sessions to end", || sessions(&mut observer, &database, "TRUE") == 0).await;
}

const POOL_SIZE: u32 = 10;

/// Sends 100 requests a second for each kind of lock, which give up after 100 ms.
async fn flood<P: ConnectionPool>(pool: P, database: &Database) {
    let (locks, kinds, mut observer) = (NamedLockPool::new(pool), kinds(), connect());
    let mut holders = Vec::new();
    for (blocker, _) in &kinds {
        holders.push(blocker.acquire(establish(server().tcp_url()).await.unwrap()).await.unwrap());
    }
    let (mut requests, mut ticks) = (JoinSet::new(), interval(SECOND / 100));
    for _ in 0..400 {
        ticks.tick().await;
        for (_, lock) in &kinds {
            let (locks, lock) = (locks.clone(), lock.clone().timeout(PATIENCE));
            requests.spawn(async move { timeout(SECOND / 10, locks.run(&lock, async |_| Outcome::Ok(()))).await });
        }
        let waiting = sessions(&mut observer, database, WAITING);
        assert!(waiting <= i64::from(POOL_SIZE) + 2, "{waiting} sessions wait");
    }
    assert!(requests.join_all().await.iter().all(Result::is_err));
    until(stated(2), "the waits to end", || sessions(&mut observer, database, WAITING) == 0).await;
    until(stated(2), "the sessions to fit the pool", || sessions(&mut observer, database, "TRUE") <= POOL_SIZE.into())
        .await;
    drop(holders);
    for (_, lock) in kinds {
        locks.run(&lock.timeout(stated(2)), async |_| Outcome::Ok(())).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flood_of_cancelled_requests_stays_within_the_size_of_the_pool() {
    let (one, other) = (database(), database());
    flood(bb8_of(&encrypted_url(&one), POOL_SIZE), &one).await;
    flood(deadpool_of(&other.tcp_url(), POOL_SIZE as usize), &other).await;
}

#[tokio::test]
async fn the_next_task_inherits_the_wait_of_a_cancelled_one() {
    let (database, name, mut observer) = (database(), fresh("inherited"), connect());
    let (locks, elsewhere) = (NamedLockPool::new(bb8_of(&database.tcp_url(), 2)), hold_elsewhere(&name));
    let request = || {
        let (locks, lock) = (locks.clone(), NamedLock::new(&name).unwrap().timeout(PATIENCE));
        tokio::spawn(async move { locks.acquire(&lock).await.unwrap().connection_id() })
    };
    let first = request();
    until(PATIENCE, "the first to wait", || sessions(&mut observer, &database, WAITING) == 1).await;
    let query = format!("SELECT ID AS number FROM {} WHERE DB = '{}' AND {WAITING}", process_list(), database.name);
    let (waiting, second) = (number(&mut observer, &query), request());
    until(PATIENCE, "the second to queue", || locks.total_waiting() == 1).await;
    first.abort();
    first.await.unwrap_err();
    drop(elsewhere);
    assert_eq!(Some(second.await.unwrap().get() as i64), waiting);
}
