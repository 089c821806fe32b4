//! Tests `WatchedGuard`, which pings a guard's session in the background and reports when the lock is lost.

use std::{
    assert_matches, mem,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, Mutex, mpsc},
    thread,
    time::{Duration, Instant},
};

use diesel::{
    connection::{CacheSize, Instrumentation, InstrumentationEvent, SimpleConnection},
    prelude::*,
    r2d2::PooledConnection,
    sql_query,
};
use diesel_named_lock::{KeepAliveError, NamedLock, NamedLockConnection, NamedLockError, NamedLockGuard, WatchedGuard};
use test_server::Server;

use testkit::{
    backend::{Db, DbConnection},
    common::*,
    hooks::{SlowPings, before_each_statement},
    interrupting::InterruptingProxy,
    logged::logged,
    proxy::Proxy,
};

use testkit::round_trips::statement_counter;

const SHORT_INTERVAL: Duration = Duration::from_millis(10);
/// A ping interval that is longer than any wait in these tests, so only the first ping is sent. If a bug makes code
/// wait for the whole interval, the wait is still too short to hang the suite.
const LONG_INTERVAL: Duration = PATIENCE.saturating_add(AMPLE_TIME);

fn guard_on<C: NamedLockConnection<Db>>(conn: C, name: &str) -> NamedLockGuard<C> {
    NamedLock::new(name).unwrap().timeout(AMPLE_TIME).acquire(conn).unwrap()
}

fn watched(name: &str) -> WatchedGuard<NamedLockGuard<DbConnection>> {
    guard_on(connect(), name).keep_alive(SHORT_INTERVAL).unwrap()
}

fn pooled(name: &str) -> WatchedGuard<NamedLockGuard<PooledConnection<Manager>>> {
    guard_on(pool_of_one().get().unwrap(), name).keep_alive(SHORT_INTERVAL).unwrap()
}

/// How long the server lets a session stay idle in the tests that shorten `wait_timeout`. Six seconds leave room for a
/// late ping on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(6);

fn connect_with_short_wait_timeout() -> DbConnection {
    let mut conn = connect();
    sql_query("SET SESSION wait_timeout = 6").execute(&mut conn).unwrap();
    conn
}

fn kill_and_wait(own_id: u64) {
    kill(own_id);
    wait_until("the killed session to be gone", || !is_alive(own_id));
}

#[track_caller]
fn assert_lost<C: NamedLockConnection<Db>>(guard: NamedLockGuard<C>) {
    let failed = guard.release().err().expect("the lock is lost");
    assert_matches!(failed.error, NamedLockError::Lost { .. }, "{failed:?}");
}

#[test]
fn a_watched_guard_outlives_the_wait_timeout_of_its_session() {
    let name = unique_name("watched");
    let watched = guard_on(connect_with_short_wait_timeout(), &name).keep_alive(Duration::from_millis(600)).unwrap();
    let own_id = watched.connection_id().get();
    assert!(!watched.lost(WAIT_TIMEOUT + Duration::from_secs(2)));
    assert!(watched.silent_for() < WAIT_TIMEOUT);
    assert_eq!(holder(&name), Some(own_id));
    let mut conn = watched.into_guard().release().unwrap();
    assert_free(&name);
    assert_eq!(id(&mut conn), own_id);
}

/// This control test shows that the server really ends the session if nothing pings it.
#[test]
fn an_unwatched_guard_loses_its_lock_at_the_wait_timeout_and_reports_it() {
    let name = unique_name("unwatched");
    let mut guard = guard_on(connect_with_short_wait_timeout(), &name);
    wait_until("the server to end the idle session", || holder(&name).is_none());
    assert!(guard.still_holds().is_err());
    assert_lost(guard);
}

#[test]
fn a_killed_session_counts_as_lost_wakes_waiting_threads_and_runs_the_callback() {
    let name = unique_name("watched_killed");
    let watched = watched(&name);
    let (calls, called) = mpsc::channel();
    let first = calls.clone();
    watched.on_loss(move || first.send("by the ping").unwrap());
    assert!(!watched.is_lost() && !watched.lost(5 * SHORT_INTERVAL));
    thread::scope(|scope| {
        let start = Instant::now();
        let waiting = [(); 3].map(|()| scope.spawn(|| watched.lost(PATIENCE)));
        kill(watched.connection_id().get());
        assert!(waiting.into_iter().all(|thread| thread.join().unwrap()));
        assert!(start.elapsed() < PATIENCE, "the loss wakes them, not their timeout");
    });
    assert!(watched.is_lost());
    assert_eq!(called.recv_timeout(AMPLE_TIME), Ok("by the ping"));
    watched.on_loss(move || calls.send("at once").unwrap());
    assert_eq!(called.try_recv(), Ok("at once"));
    assert_lost(watched.into_guard());
    assert_eq!(called.try_recv(), Err(mpsc::TryRecvError::Disconnected), "once each");
    assert_free_soon(&name);
}

#[test]
fn a_panic_in_the_callback_is_caught_and_logged() {
    let name = unique_name("watched_callback");
    let watched = watched(&name);
    watched.on_loss(|| panic_on_purpose());
    kill_and_wait(watched.connection_id().get());
    assert!(watched.lost(AMPLE_TIME));
    // The lock is already lost, so `on_loss` calls each new callback immediately, on this thread.
    assert_eq!(logged(|| watched.on_loss(|| panic_on_purpose())).len(), 1);
    assert_eq!(logged(|| watched.on_loss(|| ())).len(), 0);
    assert_lost(watched.into_guard());
}

#[test]
fn the_callback_may_drop_the_guard() {
    let name = unique_name("watched_dropped");
    let (slot, (ends, ended)) = (Arc::new(Mutex::new(None)), mpsc::channel());
    let watched = watched(&name);
    let (session, dropped) = (watched.connection_id().get(), slot.clone());
    watched.on_loss(move || {
        drop::<Option<WatchedGuard<_>>>(dropped.lock().unwrap().take());
        ends.send(()).unwrap();
    });
    *slot.lock().unwrap() = Some(watched);
    kill(session);
    ended.recv_timeout(AMPLE_TIME).expect("the callback ends");
    assert_free_soon(&name);
}

#[test]
fn a_lock_released_by_raw_sql_is_reported_lost() {
    let name = unique_name("watched_by_hand");
    let mut guard = guard_on(connect(), &name);
    release_lock(&mut *guard, &name);
    let watched = guard.keep_alive(SHORT_INTERVAL).unwrap();
    assert!(watched.lost(AMPLE_TIME));
    assert_lost(watched.into_guard());
}

#[test]
fn an_invalid_interval_is_refused_and_the_guard_is_returned() {
    let name = unique_name("watched_interval");
    let refused = |guard: NamedLockGuard<DbConnection>, interval| {
        let refused = guard.keep_alive(interval).unwrap_err();
        let KeepAliveError::InvalidInterval { longest, .. } = &refused else { panic!("{refused:?}") };
        let (longest, message) = (*longest, refused.to_string());
        let mut guard = refused.into_guard();
        assert!(guard.still_holds().unwrap());
        (longest, message, guard.release().unwrap())
    };
    let mut conn = connect();
    conn.batch_execute("SET SESSION wait_timeout = 3600").unwrap();
    let (longest, message, conn) = refused(guard_on(conn, &name), Duration::ZERO);
    assert_eq!((longest, &*message), (None, "invalid interval 0ns: must be greater than zero"));
    let (longest, message, _) = refused(guard_on(conn, &name), NEVER);
    let expected =
        "invalid interval 3600s: must be greater than zero and less than 3600s, the session's `wait_timeout`";
    assert_eq!((longest, &*message), (Some(NEVER), expected));
    let limited = NamedLock::new(&*name).unwrap().idle_limit(AMPLE_TIME).acquire(connect()).unwrap();
    assert_eq!(refused(limited, LONG_INTERVAL).0, Some(AMPLE_TIME), "the idle limit is the session's `wait_timeout`");
    assert_free(&name);
}

#[test]
fn keep_alive_fails_on_a_killed_session() {
    let name = unique_name("watched_too_late");
    let guard = guard_on(connect(), &name);
    kill_and_wait(guard.connection_id().get());
    let refused = guard.keep_alive(SHORT_INTERVAL).unwrap_err();
    assert_matches!(refused, KeepAliveError::Database { .. });
    assert_lost(refused.into_guard());
}

#[test]
fn the_first_ping_is_sent_without_waiting_for_the_interval() {
    let mut guard = guard_on(connect(), &unique_name("watched_first_ping"));
    let (sender, pings) = mpsc::channel();
    // `keep_alive` also sends a query for `wait_timeout`, so recognise a ping by its SQL.
    guard.set_instrumentation(before_each_statement(move |sql| {
        if sql.contains("IS_USED_LOCK") {
            let _ = sender.send(());
        }
    }));
    let watched = guard.keep_alive(LONG_INTERVAL).unwrap();
    pings.recv_timeout(PATIENCE).expect("a ping before the interval has passed");
    watched.into_guard().release().unwrap();
}

#[test]
fn the_session_is_pinged_repeatedly() {
    let name = unique_name("watched_pings");
    let guard = guard_on(connect(), &name);
    let own_id = guard.connection_id().get();
    let before = statement_counter(own_id);
    let watched = guard.keep_alive(SHORT_INTERVAL).unwrap();
    let mut last = before;
    for _ in 0..5 {
        wait_until("a ping", || statement_counter(own_id) > last);
        last = statement_counter(own_id);
    }
    drop(watched);
}

#[test]
fn a_slow_ping_does_not_postpone_the_next_ping() {
    let (mut guard, pings) = (guard_on(connect(), &unique_name("slow_ping")), SlowPings::default());
    guard.set_instrumentation(pings.hook());
    let watched = guard.keep_alive(SlowPings::INTERVAL).unwrap();
    wait_until("a ping right after a slow ping", || pings.has_skipped_pause());
    watched.into_guard().release().unwrap();
}

#[test]
fn into_guard_returns_without_waiting_for_the_interval() {
    let guard = guard_on(connect(), &unique_name("watched_back"));
    let start = Instant::now();
    let watched = guard.keep_alive(LONG_INTERVAL).unwrap();
    watched.into_guard().release().unwrap();
    assert!(start.elapsed() < AMPLE_TIME, "{:?}", start.elapsed());
}

#[test]
fn dropping_a_watched_guard_releases_the_lock() {
    let (pool, name) = (pool_of_one(), unique_name("watched_drop"));
    drop(guard_on(pool.get().unwrap(), &name).keep_alive(LONG_INTERVAL).unwrap());
    assert_free(&name);
    assert_healthy(&pool, &name);
}

#[test]
fn dropping_a_watched_guard_during_a_panic_releases_the_lock() {
    let (pool, name) = (pool_of_one(), unique_name("watched_panic"));
    let unwound = catch_unwind(AssertUnwindSafe(|| {
        let _watched = guard_on(pool.get().unwrap(), &name).keep_alive(LONG_INTERVAL).unwrap();
        panic_on_purpose();
    }));
    assert_eq!(unwound.unwrap_err().downcast_ref(), Some(&"on purpose"));
    assert_free(&name);
    assert_healthy(&pool, &name);
}

#[test]
fn a_pool_replaces_the_connection_of_a_watched_guard_that_lost_its_lock() {
    let (pool, name) = (pool_of_one(), unique_name("watched_replaced"));
    let watched = guard_on(pool.get().unwrap(), &name).keep_alive(SHORT_INTERVAL).unwrap();
    let own_id = watched.connection_id().get();
    kill(own_id);
    assert!(watched.lost(AMPLE_TIME));
    drop(watched);
    assert_healthy(&pool, &name);
    assert_ne!(id(&mut pool.get().unwrap()), own_id);
}

#[test]
fn interrupted_pings_do_not_count_as_a_lost_lock() {
    let name = unique_name("watched_interrupted");
    let proxy = InterruptingProxy::to(server().tcp_url());
    let conn = DbConnection::establish(proxy.url()).unwrap();
    let watched = guard_on(conn, &name).keep_alive(Duration::from_millis(1)).unwrap();
    // A real `KILL QUERY` may miss every ping, so first let the proxy interrupt one ping for certain.
    proxy.interrupt(1, "");
    wait_until("an interrupted ping", || proxy.interrupted() == 1);
    let mut killer = connect();
    for _ in 0..100 {
        killer.batch_execute(&format!("KILL QUERY {}", watched.connection_id())).expect("KILL QUERY");
        // Wait for a successful ping, so that no single ping is interrupted twice.
        let interrupted = Instant::now();
        wait_until("a ping after it", || watched.silent_for() < interrupted.elapsed() || watched.is_lost());
    }
    assert!(!watched.is_lost());
    watched.into_guard().release().unwrap();
}

/// Once the guard has reported a loss, its release must return `Lost`, even though the session is usable again by then.
#[test]
fn a_session_that_did_not_respond_to_pings_stays_lost_after_it_recovers() {
    let private = Server::start(server().product()).expect("a server of its own");
    let connect = || DbConnection::establish(private.url()).unwrap();
    let (mut admin, name) = (connect(), unique_name("watched_refused"));
    // Setting the limit to zero makes every ping fail, because the ping can't be prepared.
    let mut set_statement_limit = |statements: u32| {
        admin.batch_execute(&format!("SET GLOBAL max_prepared_stmt_count = {statements}")).unwrap();
    };
    let mut guard = guard_on(connect(), &name);
    guard.set_prepared_statement_cache_size(CacheSize::Disabled);
    let watched = guard.keep_alive(SHORT_INTERVAL).unwrap();
    set_statement_limit(0);
    assert!(watched.lost(AMPLE_TIME));
    set_statement_limit(10_000);
    assert_lost(watched.into_guard());
}

/// During a partition, a ping hangs instead of failing. The guard must still report a loss after `wait_timeout`,
/// because the server may then have granted the lock to another session.
#[test]
fn in_a_network_partition_the_loss_is_reported_after_the_wait_timeout_and_a_drop_does_not_hang() {
    let (network, name) = (Proxy::to(server()), unique_name("watched_silent"));
    let lock = NamedLock::new(&*name).unwrap().idle_limit(WAIT_TIMEOUT);
    let watched = lock.acquire(DbConnection::establish(network.url()).unwrap()).unwrap();
    let watched = watched.keep_alive(SHORT_INTERVAL).unwrap();
    assert!(!watched.lost(WAIT_TIMEOUT + Duration::from_secs(1)), "as long as the network works");
    network.partition();
    let silent = Instant::now();
    assert!(watched.lost(AMPLE_TIME));
    assert!(watched.silent_for() >= WAIT_TIMEOUT && silent.elapsed() < AMPLE_TIME, "{watched:?}");
    assert_free_soon(&name);
    let start = Instant::now();
    drop(watched);
    assert!(start.elapsed() < AMPLE_TIME / 2, "{:?}", start.elapsed());
    network.close();
}

/// The partition begins just after a ping has returned, so the statement that hangs is the release rather than a ping.
#[test]
fn a_drop_between_two_pings_does_not_wait_for_a_network_partition() {
    let (network, name) = (Proxy::to(server()), unique_name("watched_drop_silent"));
    let lock = NamedLock::new(&*name).unwrap().idle_limit(WAIT_TIMEOUT);
    let guard = lock.acquire(DbConnection::establish(network.url()).unwrap()).unwrap();
    let own_id = guard.connection_id().get();
    let watched = guard.keep_alive(WAIT_TIMEOUT / 3).unwrap();
    let mut before = Duration::ZERO;
    wait_until("the response to a ping", || watched.silent_for() < mem::replace(&mut before, watched.silent_for()));
    network.partition();
    let (dropped, is_dropped) = mpsc::channel();
    thread::spawn(move || {
        drop(watched);
        dropped.send(()).unwrap();
    });
    is_dropped.recv_timeout(AMPLE_TIME).expect("the drop ends when the lock counts as lost");
    assert_free_soon(&name);
    network.resume();
    wait_until("the thread to drop the connection", || !is_alive(own_id));
}

#[test]
fn a_lock_reported_as_lost_stays_lost_when_the_network_recovers() {
    let (network, name) = (Proxy::to(server()), unique_name("watched_again"));
    let guard = NamedLock::new(&*name).unwrap().idle_limit(WAIT_TIMEOUT);
    let guard = guard.acquire(DbConnection::establish(network.url()).unwrap()).unwrap();
    let watched = guard.keep_alive(SHORT_INTERVAL).unwrap();
    network.partition();
    assert!(watched.lost(AMPLE_TIME));
    network.resume();
    assert!(watched.is_lost());
    assert_lost(watched.into_guard());
    assert_free_soon(&name);
}

struct PanicsOnPing;

impl Instrumentation for PanicsOnPing {
    fn on_connection_event(&mut self, event: InstrumentationEvent<'_>) {
        let InstrumentationEvent::StartQuery { query, .. } = event else { return };
        if query.to_string().contains("IS_USED_LOCK") {
            panic_on_purpose();
        }
    }
}

#[test]
fn a_hook_panic_in_a_ping_counts_as_a_loss_and_is_resumed_by_into_guard() {
    let name = unique_name("watched_hook");
    let mut guard = guard_on(connect(), &name);
    guard.set_instrumentation(PanicsOnPing);
    let watched = guard.keep_alive(SHORT_INTERVAL).unwrap();
    assert!(watched.lost(AMPLE_TIME));
    let unwound = catch_unwind(AssertUnwindSafe(|| watched.into_guard().names().len()));
    assert_eq!(unwound.unwrap_err().downcast_ref(), Some(&"on purpose"));
    assert_free_soon(&name);
}

#[test]
fn a_watched_guard_is_send_and_sync_and_its_debug_output_shows_the_name_and_state() {
    fn assert_send_sync(_: &(impl Send + Sync + 'static)) {}
    let name = unique_name("watched_shared");
    let watched = pooled(&name);
    assert_send_sync(&watched);
    let shown = format!("{watched:?}");
    assert!(shown.contains(&name) && shown.contains("is_lost: false"), "{shown}");
    assert_eq!(watched.names()[0].as_str(), name);
}
