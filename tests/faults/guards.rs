//! Scenarios for guards with a keep-alive, which must report the loss of the lock before the guard is released.

use std::{
    io::Read,
    time::{Duration, Instant},
};

use diesel_named_lock::{GuardError, NamedLock, NamedLockGuard, WatchedGuard};
use rustix::process::{Pid, Signal, kill_process};
use testkit::{
    child::{self, Child},
    clusters::{resume, stop},
    proxy::Proxy,
};

use crate::{
    fixture::{Checkout, Connections, Fixture, catch},
    scenario::{AMPLE_TIME, Outcome, Outcome::*, PoolConnection::*, Scenario, ServerImpact, scenario},
    server,
    sql::{PATIENCE, connect},
};

pub const PING_INTERVAL: Duration = Duration::from_millis(20);

/// The idle limit in the scenarios that let the server end a silent session. The limit is generous because a busy
/// machine can delay the pings by seconds.
pub const IDLE_LIMIT: Duration = Duration::from_secs(10);
pub const FREE_WHEN_IDLE: Duration = IDLE_LIMIT.saturating_add(AMPLE_TIME);

/// The argument that makes a child process run this module's `main`.
pub const CHILD: &str = "guard";

pub fn scenarios() -> Vec<Scenario> {
    vec![
        scenario("guard_kept_alive_for_a_minute", kept_alive_for_a_minute, &[Ok]).pool(&[Kept]),
        scenario("guard_connection_killed", connection_killed, &[Lost])
            .free_within(AMPLE_TIME)
            .since("the kill")
            .pool(&[Replaced]),
        scenario("guard_server_killed", server_killed, &[Lost])
            .since("the restart")
            .pool(&[Replaced])
            .server(ServerImpact::Killed),
        scenario("guard_server_stopped", server_stopped, &[Ok]).pool(&[Kept]).server(ServerImpact::Stopped),
        scenario("guard_network_reset", network_reset, &[Lost])
            .free_within(AMPLE_TIME)
            .since("the reset")
            .pool(&[Replaced]),
        scenario("guard_network_partition_then_resumed", network_partition, &[Lost])
            .free_within(FREE_WHEN_IDLE)
            .since("the silence (idle limit 10 s)")
            .pool(&[Replaced]),
        scenario("guard_dropped_by_a_panic", dropped_by_a_panic, &[Panicked]).pool(&[Replaced]),
        scenario("guard_client_stopped_for_too_long", client_stopped, &[Lost])
            .free_within(FREE_WHEN_IDLE)
            .since("the stop (idle limit 10 s)"),
    ]
}

type Watched = WatchedGuard<NamedLockGuard<Checkout>>;

/// Acquires a guard with a keep-alive, calls `meanwhile`, releases the guard, and records the outcome.
fn guarded(fixture: &Fixture, lock: &NamedLock, conn: Checkout, meanwhile: impl FnOnce(&Watched)) -> Checkout {
    let guard = lock.acquire(conn).unwrap_or_else(|failed| panic!("{failed}"));
    let watched = guard.keep_alive(PING_INTERVAL).unwrap_or_else(|failed| panic!("{failed}"));
    meanwhile(&watched);
    let (outcome, conn) = match watched.into_guard().release().map_err(GuardError::into_parts) {
        Result::Ok(conn) => (Ok, conn),
        Err((conn, error)) => (Outcome::of(&error), conn),
    };
    fixture.record_outcome(outcome);
    conn
}

fn until_lost(fixture: &Fixture, watched: &Watched) {
    fixture.check(watched.lost(PATIENCE), "the loss was not told");
}

fn connection_killed(fixture: &Fixture) {
    let pool = fixture.pool();
    let (conn, session_id) = fixture.checkout(&pool);
    let conn = guarded(fixture, &fixture.lock(), conn, |watched| {
        let killed = Instant::now();
        fixture.kill(session_id);
        fixture.measure_free_since(killed);
        until_lost(fixture, watched);
    });
    fixture.check_lock_and_pool(conn, &pool);
}

/// Holds a guard for twice its idle limit. The lock counts as lost if the machine ever stalls for two thirds of the
/// limit, so the test uses a generous limit of 30 seconds.
fn kept_alive_for_a_minute(fixture: &Fixture) {
    let pool = fixture.pool();
    let (conn, session_id) = fixture.checkout(&pool);
    let conn = guarded(fixture, &fixture.lock().idle_limit(Duration::from_secs(30)), conn, |watched| {
        fixture.check(!watched.lost(Duration::from_mins(1)), "it was lost");
        fixture.check(fixture.holder() == Some(session_id), "it is not held");
    });
    fixture.check_lock_and_pool(conn, &pool);
}

fn server_killed(fixture: &Fixture) {
    server::with_server_killed(fixture, |conn, kill| {
        guarded(fixture, &fixture.lock(), conn, |watched| {
            kill();
            until_lost(fixture, watched);
        })
    });
}

fn server_stopped(fixture: &Fixture) {
    let pool = fixture.pool();
    let (conn, _) = fixture.checkout(&pool);
    let conn = guarded(fixture, &fixture.lock(), conn, |watched| {
        stop(&fixture.server);
        fixture.check(!watched.lost(Duration::from_millis(500)), "a server that is silent for a while is no loss");
        resume(&fixture.server);
    });
    fixture.check_lock_and_pool(conn, &pool);
}

fn connect_through_proxy(fixture: &Fixture) -> (Proxy, Connections) {
    let network = Proxy::to(&fixture.server);
    let pool = fixture.pool_at(network.url());
    (network, pool)
}

fn network_reset(fixture: &Fixture) {
    let (network, pool) = connect_through_proxy(fixture);
    let (conn, _) = fixture.checkout(&pool);
    let conn = guarded(fixture, &fixture.lock(), conn, |watched| {
        let reset = Instant::now();
        network.reset();
        fixture.measure_free_since(reset);
        until_lost(fixture, watched);
    });
    fixture.check_lock_and_pool(conn, &pool);
}

fn network_partition(fixture: &Fixture) {
    let (network, pool) = connect_through_proxy(fixture);
    let (conn, _) = fixture.checkout(&pool);
    let conn = guarded(fixture, &fixture.lock().idle_limit(IDLE_LIMIT), conn, |watched| {
        let silent = Instant::now();
        network.partition();
        until_lost(fixture, watched);
        fixture.measure_free_since(silent);
        network.resume();
    });
    fixture.check_lock_and_pool(conn, &pool);
}

/// The connection is replaced, because Diesel's r2d2 manager treats any connection that is returned during a panic as
/// broken.
fn dropped_by_a_panic(fixture: &Fixture) {
    let pool = fixture.pool();
    let (conn, _) = fixture.checkout(&pool);
    let unwound = catch(|| {
        guarded(fixture, &fixture.lock(), conn, |_| std::panic::panic_any(crate::runner::ON_PURPOSE));
    });
    fixture.check(unwound.is_err(), "the panic is resumed");
    fixture.record_outcome(Panicked);
    fixture.measure_free_from_now();
    fixture.check_pool(&pool);
}

/// Runs in the child process. Acquires a guard, prints `holding`, and waits for input. Then prints whether the lock is
/// lost, and whether the release returns `Lost`.
pub fn main(arguments: &[String]) {
    let lock = NamedLock::new(&arguments[1]).expect("a valid name").idle_limit(IDLE_LIMIT);
    let guard = lock.acquire(connect(&arguments[0])).unwrap_or_else(|failed| panic!("{failed}"));
    let watched = guard.keep_alive(PING_INTERVAL).unwrap_or_else(|failed| panic!("{failed}"));
    child::send_to_parent("holding");
    let _ = std::io::stdin().read(&mut [0]);
    // The test has suspended this process until its idle limit expired. The guard must now infer the loss from the
    // elapsed time, without waiting for a ping.
    child::send_to_parent(watched.is_lost());
    child::send_to_parent(
        watched.into_guard().release().err().is_some_and(|failed| Outcome::of(&failed.error) == Lost),
    );
}

fn client_stopped(fixture: &Fixture) {
    let mut client = Child::start(&[fixture.server.url(), &fixture.name, CHILD], &[]);
    assert_eq!(client.receive(), "holding");
    let process = Pid::from_raw(client.id() as i32).expect("a process id");
    let stopped = Instant::now();
    kill_process(process, Signal::STOP).expect("a process that lives");
    fixture.measure_free_since(stopped);
    kill_process(process, Signal::CONT).expect("a process that lives");
    client.proceed();
    fixture.check(client.receive() == "true", "the loss was not known at once");
    fixture.check(client.receive() == "true", "the release did not say so");
    fixture.record_outcome(Lost);
}
