//! Tests `keep_alive_while`, which pings a connection during a long-running closure that doesn't use the connection.

use std::{
    assert_matches,
    panic::{AssertUnwindSafe, catch_unwind},
    thread,
    time::{Duration, Instant},
};

use diesel::{
    connection::{Instrumentation, InstrumentationEvent, SimpleConnection},
    prelude::*,
    sql_query,
};
use diesel_named_lock::{NamedLock, NamedLockError, NamedLockExt, Section, Watch};
use scopeguard::guard;
use test_server::Server;

use testkit::{backend::DbConnection, common::*, interrupting::InterruptingProxy};

use testkit::proxy::Proxy;

use testkit::round_trips::{round_trips_of, statement_counter};

type Outcome<T> = Result<T, NamedLockError>;

const SHORT_INTERVAL: Duration = Duration::from_millis(10);
/// A ping interval that is longer than any wait in these tests, so only the first ping is sent. If a bug makes code
/// wait for the whole interval, the wait is still too short to hang the suite.
const LONG_INTERVAL: Duration = PATIENCE.saturating_add(AMPLE_TIME);

#[track_caller]
fn assert_lost<T>(section: Outcome<Section<T>>) -> T {
    let section = section.expect("the work has run");
    assert_matches!(section.error, Some(NamedLockError::Lost { .. }));
    section.value
}

/// Opens a connection that the server closes after six idle seconds. Six seconds leave room for a late ping on a busy
/// machine.
fn connect_with_short_wait_timeout() -> DbConnection {
    let mut conn = connect();
    sql_query("SET SESSION wait_timeout = 6").execute(&mut conn).unwrap();
    conn
}

#[test]
fn a_session_that_is_kept_alive_outlives_its_wait_timeout() {
    let (mut conn, name) = (connect_with_short_wait_timeout(), unique_name("kept_alive"));
    let own_id = id(&mut conn);
    let outcome: Outcome<_> = conn.with_named_lock(&name, AMPLE_TIME, |conn| {
        let held = conn.keep_alive_while(Duration::from_millis(300), |watch| {
            thread::sleep(Duration::from_secs(7));
            (holder(&name), watch.is_lost())
        });
        assert_eq!(id(conn), own_id, "the work has its connection back");
        Ok(held)
    });
    assert_eq!(outcome.unwrap(), (Some(own_id), false));
    assert_free(&name);
}

#[test]
fn an_interval_that_is_longer_than_the_wait_timeout_is_shortened() {
    let outcome: Outcome<_> =
        connect_with_short_wait_timeout().with_named_lock(unique_name("rare"), AMPLE_TIME, |conn| {
            Ok(conn.keep_alive_while(NEVER, |watch| {
                thread::sleep(Duration::from_secs(7));
                watch.is_lost()
            }))
        });
    assert!(!outcome.unwrap());
}

/// This control test shows that the server really ends the session if nothing pings it.
#[test]
fn a_session_that_is_not_kept_alive_loses_its_lock_at_its_wait_timeout() {
    let (mut conn, name) = (connect_with_short_wait_timeout(), unique_name("not_kept_alive"));
    assert_lost(NamedLock::new(&*name).unwrap().section(&mut conn, |_| {
        wait_until("the server to end the idle session", || holder(&name).is_none());
    }));
}

#[test]
fn a_pooled_connection_is_kept_alive_also_in_a_transaction() {
    let (pool, name) = (pool_of_one(), unique_name("kept_alive_tx"));
    let outcome: Outcome<_> = pool.get().unwrap().with_named_lock_transaction(&name, AMPLE_TIME, |conn| {
        Ok(conn.keep_alive_while(SHORT_INTERVAL, |watch| {
            thread::sleep(10 * SHORT_INTERVAL);
            watch.is_lost()
        }))
    });
    assert!(!outcome.unwrap());
    assert_healthy(&pool, &name);
}

fn wait_for_pings(session: u64, count: usize) {
    for _ in 0..count {
        let before = statement_counter(session);
        wait_until("a ping", || statement_counter(session) > before);
    }
}

#[test]
fn the_session_is_pinged_immediately_and_then_periodically() {
    let mut conn = connect();
    let own_id = id(&mut conn);
    let before = statement_counter(own_id);
    conn.keep_alive_while(LONG_INTERVAL, |_| wait_until("the first ping", || statement_counter(own_id) > before));
    conn.keep_alive_while(SHORT_INTERVAL, |_| wait_for_pings(own_id, 5));
}

#[test]
fn a_ping_takes_one_round_trip_on_a_warm_connection() {
    let mut conn = connect();
    let ping = |conn: &mut DbConnection| conn.keep_alive_while(LONG_INTERVAL, |_| ());
    ping(&mut conn);
    assert_eq!(round_trips_of(&mut conn, ping), (1, 0));
}

#[test]
fn keep_alive_while_returns_without_waiting_for_the_interval() {
    let mut conn = connect();
    let start = Instant::now();
    assert_eq!(conn.keep_alive_while(LONG_INTERVAL, |_| "value"), "value");
    assert!(start.elapsed() < AMPLE_TIME, "{:?}", start.elapsed());
}

#[test]
fn an_interval_of_zero_counts_as_a_millisecond() {
    let mut conn = connect();
    let own_id = id(&mut conn);
    let start = Instant::now();
    let (pings, _) =
        round_trips_of(&mut conn, |conn| conn.keep_alive_while(Duration::ZERO, |_| wait_for_pings(own_id, 5)));
    assert!(5 <= pings && pings <= 1 + start.elapsed().as_millis() as i64, "{pings} pings in {:?}", start.elapsed());
}

#[test]
fn a_killed_session_is_reported_by_the_watch_and_by_the_section() {
    let (pool, name) = (pool_of_one(), unique_name("killed_meanwhile"));
    let mut conn = pool.get().unwrap();
    let own_id = id(&mut conn);
    let value = assert_lost(NamedLock::new(&*name).unwrap().section(&mut conn, |conn| {
        conn.keep_alive_while(SHORT_INTERVAL, |watch| {
            assert!(!watch.is_lost());
            kill(own_id);
            wait_until("the loss to be seen", || watch.is_lost());
            "precious"
        })
    }));
    assert_eq!(value, "precious");
    drop(conn);
    assert_healthy(&pool, &name);
}

#[test]
fn interrupted_pings_do_not_count_as_a_lost_lock() {
    let (proxy, name) = (InterruptingProxy::to(server().tcp_url()), unique_name("interrupted"));
    let mut conn = DbConnection::establish(proxy.url()).unwrap();
    let own_id = id(&mut conn);
    let outcome: Outcome<_> = conn.with_named_lock(&name, AMPLE_TIME, |conn| {
        conn.keep_alive_while(Duration::from_millis(1), |watch| {
            // A real `KILL QUERY` may miss every ping, so first let the proxy interrupt one ping for certain.
            proxy.interrupt(1, "");
            wait_until("an interrupted ping", || proxy.interrupted() == 1);
            let mut killer = connect();
            for _ in 0..300 {
                killer.batch_execute(&format!("KILL QUERY {own_id}")).expect("KILL QUERY");
                // Wait for a successful ping, so that no single ping is interrupted twice.
                let interrupted = Instant::now();
                wait_until("a ping after it", || watch.silent_for() < interrupted.elapsed() || watch.is_lost());
            }
            Ok(watch.is_lost())
        })
    });
    assert!(!outcome.unwrap());
    assert_free(&name);
}

/// Once `is_lost` has returned `true`, the section must end as `Lost`, even though the session is usable again by then.
#[test]
fn a_session_that_did_not_respond_to_pings_stays_lost_after_it_recovers() {
    let private = Server::start(server().product()).expect("a server of its own");
    let connect = || DbConnection::establish(private.url()).unwrap();
    let (mut conn, mut admin, name) = (connect(), connect(), unique_name("refused"));
    // Setting the limit to zero makes every ping fail, because the ping can't be prepared.
    let mut set_statement_limit = |statements: u32| {
        admin.batch_execute(&format!("SET GLOBAL max_prepared_stmt_count = {statements}")).unwrap();
    };
    let value = assert_lost(NamedLock::new(&*name).unwrap().section(&mut conn, |conn| {
        set_statement_limit(0);
        conn.keep_alive_while(SHORT_INTERVAL, |watch| {
            wait_until("the loss to be seen", || watch.is_lost());
            set_statement_limit(10_000);
            "precious"
        })
    }));
    assert_eq!(value, "precious");
}

struct PanicsOnPing;

impl Instrumentation for PanicsOnPing {
    fn on_connection_event(&mut self, event: InstrumentationEvent<'_>) {
        let InstrumentationEvent::StartQuery { query, .. } = event else { return };
        if query.to_string().contains("@@wait_timeout") {
            panic_on_purpose();
        }
    }
}

#[test]
fn a_hook_panic_in_a_ping_counts_as_a_loss_and_is_resumed_after_the_closure() {
    let (mut conn, name) = (connect(), unique_name("hook"));
    let mut has_continued = false;
    let unwound = catch_unwind(AssertUnwindSafe(|| {
        let _: Outcome<()> = conn.with_named_lock(&name, AMPLE_TIME, |conn| {
            conn.set_instrumentation(PanicsOnPing);
            conn.keep_alive_while(SHORT_INTERVAL, |watch| wait_until("the loss to be seen", || watch.is_lost()));
            has_continued = true;
            Ok(())
        });
    }));
    assert_eq!(unwound.unwrap_err().downcast_ref(), Some(&"on purpose"));
    assert!(!has_continued, "the work does not go on");
    assert_free_soon(&name);
}

#[test]
fn a_panic_in_the_closure_stops_the_pings_and_is_resumed() {
    let (pool, name) = (pool_of_one(), unique_name("kept_alive_panic"));
    let start = Instant::now();
    let unwound = catch_unwind(AssertUnwindSafe(|| {
        let mut conn = pool.get().unwrap();
        let _: Outcome<()> = conn.with_named_lock(&name, AMPLE_TIME, |conn| {
            conn.keep_alive_while(LONG_INTERVAL, |_| -> () { panic_on_purpose() });
            Ok(())
        });
    }));
    assert_eq!(unwound.unwrap_err().downcast_ref(), Some(&"on purpose"));
    assert!(start.elapsed() < AMPLE_TIME, "{:?}", start.elapsed());
    assert_free_soon(&name);
    assert_healthy(&pool, &name);
}

/// The limit is set with raw SQL, so the watch can learn it only from the server.
#[test]
fn a_partition_counts_as_a_loss_once_the_server_may_have_ended_the_session() {
    let (network, name) = (Proxy::to(server()), unique_name("partitioned"));
    let mut conn = DbConnection::establish(network.url()).unwrap();
    assert_lost(NamedLock::new(&*name).unwrap().section(&mut conn, |conn| {
        conn.batch_execute("SET SESSION wait_timeout = 3").unwrap();
        conn.keep_alive_while(SHORT_INTERVAL, |watch| {
            network.partition();
            let _closes = guard(&network, Proxy::close);
            assert_free_soon(&name);
            assert!(watch.is_lost());
        });
    }));
}

/// During a partition, a ping hangs instead of failing, and `wait_timeout` is hours away.
#[test]
fn silent_for_grows_during_a_network_partition() {
    let (network, name) = (Proxy::to(server()), unique_name("silent"));
    let mut conn = DbConnection::establish(network.url()).unwrap();
    let bound = Duration::from_millis(300);
    assert_lost(NamedLock::new(&*name).unwrap().section(&mut conn, |conn| {
        conn.keep_alive_while(SHORT_INTERVAL, |watch| {
            let start = Instant::now();
            wait_until("responses", || start.elapsed() > 2 * bound && watch.silent_for() < bound);
            network.partition();
            // Close the proxy even if an assertion fails, because `keep_alive_while` waits for the hanging ping.
            let _closes = guard(&network, Proxy::close);
            wait_until("the silence to be seen", || watch.silent_for() > bound);
            assert!(!watch.is_lost());
        });
    }));
    assert_free_soon(&name);
}

#[test]
fn the_watch_is_send_and_sync() {
    fn assert_send_sync(_: &(impl Send + Sync + 'static)) {}
    connect().keep_alive_while(LONG_INTERVAL, |watch: &Watch| assert_send_sync(watch));
}
