//! Work that computes for long beside a connection that is kept alive.

use std::{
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

use testkit::{backend::DbConnection, interrupting::InterruptingProxy, world::*};

use testkit::proxy::Proxy;

use testkit::round_trips::{last_statement, round_trips_of};

type Outcome<T> = Result<T, NamedLockError>;

const OFTEN: Duration = Duration::from_millis(10);
/// This interval outlasts any wait of a test, yet code that wrongly waits for it does not hang the suite.
const ONCE: Duration = PATIENCE.saturating_add(SOON);

#[track_caller]
fn assert_lost<T>(section: Outcome<Section<T>>) -> T {
    let section = section.expect("the work has run");
    assert!(matches!(section.error, Some(NamedLockError::Lost { .. })), "{:?}", section.error);
    section.value
}

/// The server ends it after six seconds of idleness: enough for a ping that is late on a busy machine.
fn impatient() -> DbConnection {
    let mut conn = connect();
    sql_query("SET SESSION wait_timeout = 6").execute(&mut conn).unwrap();
    conn
}

#[test]
fn a_session_that_is_kept_alive_outlives_its_wait_timeout() {
    let (mut conn, name) = (impatient(), fresh("kept_alive"));
    let own = id(&mut conn);
    let outcome: Outcome<_> = conn.with_named_lock(&name, SOON, |conn| {
        let held = conn.keep_alive_while(Duration::from_millis(300), |watch| {
            thread::sleep(Duration::from_secs(7));
            (holder(&name), watch.is_lost())
        });
        assert_eq!(id(conn), own, "the work has its connection back");
        Ok(held)
    });
    assert_eq!(outcome.unwrap(), (Some(own), false));
    assert_free(&name);
}

/// Without this, the test above could not fail.
#[test]
fn a_session_that_is_not_kept_alive_does_not() {
    let (mut conn, name) = (impatient(), fresh("not_kept_alive"));
    assert_lost(NamedLock::new(&*name).unwrap().section(&mut conn, |_| {
        wait_until("the server to end the idle session", || holder(&name).is_none());
    }));
}

#[test]
fn a_pooled_connection_is_kept_alive_also_in_a_transaction() {
    let (pool, name) = (pool_of_one(), fresh("kept_alive_tx"));
    let outcome: Outcome<_> = pool.get().unwrap().with_named_lock_transaction(&name, SOON, |conn| {
        Ok(conn.keep_alive_while(OFTEN, |watch| {
            thread::sleep(10 * OFTEN);
            watch.is_lost()
        }))
    });
    assert!(!outcome.unwrap());
    assert_healthy(&pool, &name);
}

fn wait_for_pings(session: u64, count: usize) {
    for _ in 0..count {
        let before = last_statement(session);
        wait_until("a ping", || last_statement(session) > before);
    }
}

#[test]
fn it_is_pinged_at_once_and_then_at_every_interval() {
    let mut conn = connect();
    let own = id(&mut conn);
    let before = last_statement(own);
    conn.keep_alive_while(ONCE, |_| wait_until("the first ping", || last_statement(own) > before));
    conn.keep_alive_while(OFTEN, |_| wait_for_pings(own, 5));
}

#[test]
fn a_ping_is_one_round_trip_on_a_warm_connection() {
    let mut conn = connect();
    let ping = |conn: &mut DbConnection| conn.keep_alive_while(ONCE, |_| ());
    ping(&mut conn);
    assert_eq!(round_trips_of(&mut conn, ping), (1, 0));
}

#[test]
fn the_end_of_the_computation_does_not_wait_for_the_interval() {
    let mut conn = connect();
    let start = Instant::now();
    assert_eq!(conn.keep_alive_while(ONCE, |_| "value"), "value");
    assert!(start.elapsed() < SOON, "{:?}", start.elapsed());
}

#[test]
fn an_interval_of_zero_counts_as_a_millisecond() {
    let mut conn = connect();
    let own = id(&mut conn);
    let start = Instant::now();
    let (pings, _) =
        round_trips_of(&mut conn, |conn| conn.keep_alive_while(Duration::ZERO, |_| wait_for_pings(own, 5)));
    assert!(5 <= pings && pings <= 1 + start.elapsed().as_millis() as i64, "{pings} pings in {:?}", start.elapsed());
}

#[test]
fn a_session_killed_during_the_computation_is_noticed_by_it_and_lost() {
    let (pool, name) = (pool_of_one(), fresh("killed_meanwhile"));
    let mut conn = pool.get().unwrap();
    let own = id(&mut conn);
    let value = assert_lost(NamedLock::new(&*name).unwrap().section(&mut conn, |conn| {
        conn.keep_alive_while(OFTEN, |watch| {
            assert!(!watch.is_lost());
            kill(own);
            wait_until("the loss to be seen", || watch.is_lost());
            "precious"
        })
    }));
    assert_eq!(value, "precious");
    drop(conn);
    assert_healthy(&pool, &name);
}

#[test]
fn pings_that_kill_query_interrupts_are_no_loss() {
    let (proxy, name) = (InterruptingProxy::to(server().tcp_url()), fresh("interrupted"));
    let mut conn = DbConnection::establish(proxy.url()).unwrap();
    let own = id(&mut conn);
    let outcome: Outcome<_> = conn.with_named_lock(&name, SOON, |conn| {
        conn.keep_alive_while(Duration::from_millis(1), |watch| {
            // A real `KILL QUERY` may miss every ping, so the proxy interrupts one for certain.
            proxy.interrupt(1, "");
            wait_until("an interrupted ping", || proxy.interrupted() == 1);
            let mut killer = connect();
            for _ in 0..300 {
                killer.batch_execute(&format!("KILL QUERY {own}")).expect("KILL QUERY");
                // So that no ping meets two of them.
                let interrupted = Instant::now();
                wait_until("a ping after it", || watch.silent_for() < interrupted.elapsed() || watch.is_lost());
            }
            Ok(watch.is_lost())
        })
    });
    assert!(!outcome.unwrap());
    assert_free(&name);
}

/// What `is_lost` has said must hold at the end, although the session could continue.
#[test]
fn a_session_that_did_not_respond_is_lost_though_it_lives() {
    let private = Server::start(server().product()).expect("a server of its own");
    let connect = || DbConnection::establish(private.url()).unwrap();
    let (mut conn, mut admin, name) = (connect(), connect(), fresh("refused"));
    // With none, no ping can be prepared.
    let mut allow = |statements: u32| {
        admin.batch_execute(&format!("SET GLOBAL max_prepared_stmt_count = {statements}")).unwrap();
    };
    let value = assert_lost(NamedLock::new(&*name).unwrap().section(&mut conn, |conn| {
        allow(0);
        conn.keep_alive_while(OFTEN, |watch| {
            wait_until("the loss to be seen", || watch.is_lost());
            allow(10_000);
            "precious"
        })
    }));
    assert_eq!(value, "precious");
}

/// Interrupts every ping, as Diesel shows it to a hook.
struct PanicsOnPing;

impl Instrumentation for PanicsOnPing {
    fn on_connection_event(&mut self, event: InstrumentationEvent<'_>) {
        let InstrumentationEvent::StartQuery { query, .. } = event else { return };
        if query.to_string().starts_with("SELECT 1 LIMIT 1") {
            panic_on_purpose();
        }
    }
}

#[test]
fn a_panic_of_a_hook_in_a_ping_is_noticed_at_once_and_resumed_after_the_computation() {
    let (mut conn, name) = (connect(), fresh("hook"));
    let mut seen = false;
    let unwound = catch_unwind(AssertUnwindSafe(|| {
        let _: Outcome<()> = conn.with_named_lock(&name, SOON, |conn| {
            conn.set_instrumentation(PanicsOnPing);
            conn.keep_alive_while(OFTEN, |watch| wait_until("the loss to be seen", || watch.is_lost()));
            seen = true;
            Ok(())
        });
    }));
    assert_eq!(unwound.unwrap_err().downcast_ref(), Some(&"on purpose"));
    assert!(!seen, "the work does not go on");
    assert_free_soon(&name);
}

#[test]
fn a_panic_of_the_computation_stops_the_pings_and_is_resumed() {
    let (pool, name) = (pool_of_one(), fresh("kept_alive_panic"));
    let start = Instant::now();
    let unwound = catch_unwind(AssertUnwindSafe(|| {
        let mut conn = pool.get().unwrap();
        let _: Outcome<()> = conn.with_named_lock(&name, SOON, |conn| {
            conn.keep_alive_while(ONCE, |_| -> () { panic_on_purpose() });
            Ok(())
        });
    }));
    assert_eq!(unwound.unwrap_err().downcast_ref(), Some(&"on purpose"));
    assert!(start.elapsed() < SOON, "{:?}", start.elapsed());
    assert_free_soon(&name);
    assert_healthy(&pool, &name);
}

/// Nothing fails then, but the time since the last response grows. The pings end when the network does.
#[test]
fn in_a_network_partition_the_computation_sees_for_how_long() {
    let (network, name) = (Proxy::to(server()), fresh("silent"));
    let mut conn = DbConnection::establish(network.url()).unwrap();
    let bound = Duration::from_millis(300);
    assert_lost(NamedLock::new(&*name).unwrap().section(&mut conn, |conn| {
        conn.keep_alive_while(OFTEN, |watch| {
            let start = Instant::now();
            wait_until("responses", || start.elapsed() > 2 * bound && watch.silent_for() < bound);
            network.partition();
            // A failed assertion, too, must end the partition, because the ping in it is awaited.
            let _closes = guard(&network, Proxy::close);
            wait_until("the silence to be seen", || watch.silent_for() > bound);
            assert!(!watch.is_lost());
        });
    }));
    assert_free_soon(&name);
}

#[test]
fn the_watch_can_be_read_from_any_thread() {
    fn shared(_: &(impl Send + Sync + 'static)) {}
    connect().keep_alive_while(ONCE, |watch: &Watch| shared(watch));
}
