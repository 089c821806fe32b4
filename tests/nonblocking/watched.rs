//! Tests `keep_alive`, which pings a guard's session in the background and detects the loss of its lock.

use std::{
    assert_matches,
    future::pending,
    pin::pin,
    time::{Duration, Instant},
};

use diesel_async::{AsyncConnection, SimpleAsyncConnection};
use diesel_named_lock::{
    KeepAliveError, NamedLockError,
    nonblocking::{NamedLock, NamedLockExt, NamedLockGuard, pool::NamedLockPool},
};
use testkit::{
    backend::AsyncDbConnection,
    common::{AMPLE_TIME, NEVER, assert_free, assert_free_soon, holder, kill, server, unique_name, wait_until},
    hooks::SlowPings,
    nonblocking::{LONG, bb8_of, connect, id, until},
    proxy::Proxy,
};
use tokio::{runtime, time::timeout};

const PING_INTERVAL: Duration = Duration::from_millis(50);

async fn acquire(name: &str, idle_limit: Duration) -> NamedLockGuard<AsyncDbConnection> {
    NamedLock::new(name).unwrap().idle_limit(idle_limit).acquire(connect().await).await.unwrap()
}

#[tokio::test]
async fn a_watched_guard_keeps_its_lock_beyond_its_idle_limit() {
    // The idle limit is long because pings may be seconds late on a busy machine.
    let (name, limit) = (unique_name("kept"), Duration::from_secs(6));
    let watched = acquire(&name, limit).await.keep_alive(Duration::from_millis(300)).await.unwrap();
    assert!(timeout(limit + limit / 3, watched.lost()).await.is_err(), "it is not lost");
    assert!(!watched.is_lost() && watched.lost_for().is_none());
    assert_eq!(holder(&name), Some(watched.connection_id().get()));
    watched.into_guard().await.release().await.unwrap();
    assert_free(&name);
}

#[tokio::test]
async fn a_slow_ping_does_not_postpone_the_next_ping_of_a_watched_guard() {
    let (mut guard, pings) = (acquire(&unique_name("slow_ping"), NEVER).await, SlowPings::default());
    guard.set_instrumentation(pings.hook());
    let watched = guard.keep_alive(SlowPings::INTERVAL).await.unwrap();
    until("a ping right after a slow ping", || pings.has_skipped_pause()).await;
    watched.into_guard().await.release().await.unwrap();
}

#[tokio::test]
async fn a_slow_ping_does_not_postpone_the_next_ping_of_keep_alive_while() {
    let (mut conn, pings) = (connect().await, SlowPings::default());
    conn.set_instrumentation(pings.hook());
    conn.keep_alive_while(SlowPings::INTERVAL, async |watch| {
        until("a ping right after a slow ping", || pings.has_skipped_pause()).await;
        assert!(!watch.is_lost());
    })
    .await;
}

#[tokio::test]
async fn a_watched_guard_detects_a_killed_session_and_its_release_returns_lost() {
    let name = unique_name("killed");
    let watched = acquire(&name, LONG).await.keep_alive(PING_INTERVAL).await.unwrap();
    kill(watched.connection_id().get());
    timeout(AMPLE_TIME, watched.lost()).await.expect("the loss is noticed");
    assert!(watched.is_lost() && watched.lost_for().is_some());
    let error = watched.into_guard().await.release().await.map(drop).unwrap_err().error;
    assert_matches!(error, NamedLockError::Lost { .. });
}

#[tokio::test]
async fn a_network_partition_counts_as_a_loss_once_the_idle_limit_may_have_expired() {
    let (name, proxy) = (unique_name("silent"), Proxy::to(server()));
    // Without `prefer_socket=false`, the driver would switch to the server's Unix socket and bypass the proxy.
    let url = format!("{}?prefer_socket=false", proxy.url());
    let conn = AsyncDbConnection::establish(&url).await.unwrap();
    let lock = NamedLock::new(&*name).unwrap().idle_limit(Duration::from_secs(5));
    let watched = lock.acquire(conn).await.unwrap().keep_alive(PING_INTERVAL).await.unwrap();
    proxy.partition();
    // `timeout` polls `lost()` before it checks the deadline, so it still sees the loss if this thread wakes up late.
    let noticed = timeout(Duration::from_secs(9), watched.lost()).await;
    noticed.expect("the silence is noticed, and not only by the time limit of a response");
    drop(watched);
    wait_until("the server to give the session up", || holder(&name).is_none());
}

#[tokio::test]
async fn a_guard_whose_runtime_was_blocked_for_the_idle_limit_is_lost() {
    let (name, limit) = (unique_name("blocked"), Duration::from_secs(5));
    let (watched, start) = (acquire(&name, limit).await.keep_alive(limit / 2).await.unwrap(), Instant::now());
    until("the response to the first ping", || start.elapsed() > watched.silent_for() || watched.is_lost()).await;
    wait_until("the silence to count as a loss", || watched.is_lost());
    let error = watched.into_guard().await.release().await.map(drop).unwrap_err().error;
    assert_matches!(error, NamedLockError::Lost { .. });
}

#[tokio::test]
async fn a_zero_or_too_long_interval_is_refused_and_the_guard_is_returned() {
    let name = unique_name("interval");
    let guard = acquire(&name, LONG).await;
    let guard = match guard.keep_alive(Duration::ZERO).await {
        Err(error @ KeepAliveError::InvalidInterval { longest: None, .. }) => error.into_guard(),
        other => panic!("{other:?}"),
    };
    let guard = match guard.keep_alive(LONG).await {
        Err(error @ KeepAliveError::InvalidInterval { longest: Some(_), .. }) => error.into_guard(),
        other => panic!("{other:?}"),
    };
    guard.release().await.unwrap();
}

#[tokio::test]
async fn a_watched_guard_that_is_dropped_frees_its_lock() {
    let name = unique_name("dropped");
    let watched = acquire(&name, LONG).await.keep_alive(PING_INTERVAL).await.unwrap();
    drop(watched);
    tokio::task::spawn_blocking(move || assert_free_soon(&name)).await.unwrap();
}

#[tokio::test]
async fn a_pooled_guard_can_be_kept_alive() {
    let (name, locks) = (unique_name("pooled"), NamedLockPool::new(bb8_of(1).await));
    let guard = locks.acquire(&NamedLock::new(&*name).unwrap()).await.unwrap();
    let watched = guard.keep_alive(PING_INTERVAL).await.unwrap();
    assert!(timeout(4 * PING_INTERVAL, watched.lost()).await.is_err());
    watched.into_guard().await.release().await.unwrap();
    assert_free(&name);
}

/// The limit is set with raw SQL, and expires before the time limit of a ping.
#[tokio::test]
async fn keep_alive_while_reports_a_partition_once_the_server_may_have_ended_the_session() {
    let (network, name) = (Proxy::to(server()), unique_name("partitioned"));
    let mut conn = testkit::nonblocking::polling::connect_to(network.url()).await;
    conn.batch_execute(&format!("DO GET_LOCK('{name}', 0); SET SESSION wait_timeout = 3")).await.unwrap();
    let start = Instant::now();
    conn.keep_alive_while(PING_INTERVAL, async |watch| {
        // Begin to wait before the first ping has told the watch the session's limit.
        let mut lost = pin!(watch.lost());
        assert!(timeout(Duration::ZERO, &mut lost).await.is_err());
        until("a response", || watch.silent_for() + 2 * PING_INTERVAL < start.elapsed() || watch.is_lost()).await;
        network.partition();
        until("the lock to be free", || holder(&name).is_none()).await;
        assert!(watch.is_lost());
        timeout(Duration::from_secs(1), lost).await.expect("`lost` completes before the ping fails");
        network.close();
    })
    .await;
}

/// The runtime has one thread, so a `lost` that blocked would also stop the pings that notice the loss.
#[tokio::test]
async fn the_pings_continue_while_a_closure_awaits_the_loss_and_the_loss_ends_its_work() {
    let (lock, mut conn) = (NamedLock::new(unique_name("select")).unwrap(), connect().await);
    let session = id(&mut conn).await;
    let section = lock.section(&mut conn, async |conn| {
        conn.keep_alive_while(PING_INTERVAL, async |watch| {
            let (start, mut was_killed) = (Instant::now(), false);
            let work = async {
                until("a later ping", || watch.silent_for() + 2 * PING_INTERVAL < start.elapsed()).await;
                kill(session);
                was_killed = true;
                pending::<!>().await
            };
            tokio::select! {
                _ = work => {}
                () = watch.lost() => {}
            }
            // A loss that has already happened is reported too.
            watch.lost().await;
            was_killed
        })
        .await
    });
    let section = timeout(AMPLE_TIME, section).await.expect("the loss ends the work").unwrap();
    assert!(section.value);
    assert_matches!(section.error, Some(NamedLockError::Lost { .. }));
}

/// `docs/async.md` advises moving the guard into the closure of `spawn_blocking`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_guard_inside_spawn_blocking_keeps_its_lock_after_the_caller_is_cancelled() {
    let name = unique_name("blocking_work");
    let watched = acquire(&name, LONG).await.keep_alive(PING_INTERVAL).await.unwrap();
    let session = watched.connection_id().get();
    let (finish, finished) = std::sync::mpsc::channel();
    let work = tokio::task::spawn_blocking(move || (finished.recv(), watched));
    assert!(timeout(4 * PING_INTERVAL, work).await.is_err());
    assert_eq!(holder(&name), Some(session));
    finish.send(()).unwrap();
    until("the lock to be free", || holder(&name).is_none()).await;
}

#[test]
fn a_watched_guard_is_lost_if_its_runtime_is_dropped_before_the_first_ping() {
    let (name, runtime) =
        (unique_name("no_ping"), runtime::Builder::new_current_thread().enable_all().build().unwrap());
    // This runtime polls no other task once the future of `block_on` is ready.
    let watched = runtime.block_on(async { acquire(&name, NEVER).await.keep_alive(PING_INTERVAL).await.unwrap() });
    drop(runtime);
    assert_free_soon(&name);
    assert!(watched.is_lost());
}
