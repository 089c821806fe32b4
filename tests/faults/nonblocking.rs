//! Scenarios for async sections. They cover the faults that the async driver handles differently from the blocking one.

use std::{
    thread,
    time::{Duration, Instant},
};

use diesel::sql_query;
use diesel_async::RunQueryDsl;
use diesel_named_lock::nonblocking::NamedLock;
use testkit::{
    clusters::{resume, stop},
    interrupting::InterruptingProxy,
    proxy::Proxy,
};

use crate::{
    async_fixture::{AsyncFixture, Conn},
    fixture::{Fixture, WorkResult, joined},
    scenario::{AMPLE_TIME, Outcome::*, PoolConnection::*, Scenario, ServerImpact, scenario},
    server, servers,
};

const STOP_DURATION: Duration = Duration::from_secs(1);

/// The duration of a statement that must still be running when the test finds it in the process list.
const STATEMENT_DURATION: Duration = Duration::from_secs(20);

pub fn scenarios() -> Vec<Scenario> {
    vec![
        scenario("async_server_killed_in_the_closure", server_killed, &[Lost])
            .since("the restart")
            .pool(&[Replaced])
            .server(ServerImpact::Killed),
        scenario("async_server_stopped_in_the_closure", server_stopped, &[Ok])
            .pool(&[Kept])
            .server(ServerImpact::Stopped),
        scenario("async_connection_killed_while_waiting", connection_killed_while_waiting, &[Broken])
            .free_within(AMPLE_TIME)
            .since("the holder's release")
            .pool(&[Replaced]),
        scenario("async_connection_killed_in_the_closure", connection_killed, &[Lost])
            .free_within(AMPLE_TIME)
            .since("the kill")
            .pool(&[Replaced]),
        scenario("async_connection_killed_during_a_statement", connection_killed_during_a_statement, &[WorkFailed])
            .free_within(AMPLE_TIME)
            .pool(&[Replaced]),
        scenario("async_query_killed_while_waiting", query_killed_while_waiting, &[Interrupted])
            .since("the holder's release")
            .pool(&[Kept]),
        scenario("async_query_killed_during_a_statement", query_killed_during_a_statement, &[WorkFailed]).pool(&[Kept]),
        scenario("async_release_killed_several_times", release_killed_several_times, &[Ok]).pool(&[Kept]),
        scenario("async_release_killed_beyond_the_bound", release_killed_beyond_the_bound, &[Lost])
            .free_within(AMPLE_TIME)
            .pool(&[Replaced]),
        scenario("async_network_partition_at_the_release_then_resumed", network_partition_then_resumed, &[Ok])
            .pool(&[Kept]),
        // The section waits at most 10 s for the response to its release, and then at most 1 s for its session to be
        // killed.
        scenario("async_network_partition_at_the_release_for_ever", network_partition_for_ever, &[Lost])
            .free_within(AMPLE_TIME)
            .since("the close")
            .pool(&[Replaced]),
        scenario("async_network_reset_in_the_closure", network_reset, &[Lost])
            .free_within(AMPLE_TIME)
            .since("the reset")
            .pool(&[Replaced]),
        // The request to kill the session reaches the server as soon as the partition ends.
        scenario("async_network_partition_and_dropped_in_the_closure", network_partition_and_dropped, &[Dropped])
            .free_within(AMPLE_TIME)
            .since("the end of the silence")
            .pool(&[Replaced]),
        scenario("async_dropped_while_waiting", dropped_while_waiting, &[Dropped])
            .free_within(AMPLE_TIME)
            .since("the holder's release")
            .pool(&[Replaced]),
        scenario("async_dropped_in_the_closure", dropped_in_the_closure, &[Dropped])
            .free_within(AMPLE_TIME)
            .since("the drop")
            .pool(&[Replaced]),
        scenario("async_dropped_during_a_statement", dropped_during_a_statement, &[Dropped])
            .free_within(AMPLE_TIME.saturating_add(STATEMENT_DURATION))
            .since("the drop (a statement of 20 s)")
            .pool(&[Replaced]),
        // The `NamedLockPool` uses a second connection to kill the running statement, so the lock is free long before
        // that statement would end.
        scenario("async_dropped_in_turn_during_a_statement", dropped_in_turn_during_a_statement, &[Dropped])
            .free_within(AMPLE_TIME)
            .since("the drop (a statement of 600 s)")
            .pool(&[Replaced]),
    ]
}

fn server_killed(fixture: &Fixture) {
    let next = servers::spare();
    let network = Proxy::to(&fixture.server);
    let async_fixture = AsyncFixture::at(fixture, network.url());
    let (mut conn, _) = async_fixture.checkout();
    async_fixture.section(&mut conn, || {
        network.redirect_to(&next);
        server::kill(&fixture.server);
    });
    fixture.move_to(&next);
    async_fixture.check_lock_and_pool(conn);
    drop(async_fixture);
    servers::give_back(next);
}

fn server_stopped(fixture: &Fixture) {
    let async_fixture = AsyncFixture::on(fixture);
    let (mut conn, _) = async_fixture.checkout();
    let start = Instant::now();
    thread::scope(|scope| {
        async_fixture.section(&mut conn, || {
            stop(&fixture.server);
            scope.spawn(|| {
                thread::sleep(STOP_DURATION);
                resume(&fixture.server);
            });
        });
        fixture.check(start.elapsed() >= STOP_DURATION, "the section ended while the server was stopped");
    });
    async_fixture.check_lock_and_pool(conn);
}

/// Starts a section, and calls `meanwhile` with its session id once the section is waiting for the lock.
fn while_waiting(fixture: &Fixture, meanwhile: impl FnOnce(u64)) {
    let (async_fixture, rival) = (AsyncFixture::on(fixture), fixture.rival());
    let (mut conn, session_id) = async_fixture.checkout();
    thread::scope(|scope| {
        let section = scope.spawn(|| async_fixture.section(&mut conn, || panic!("the lock was not to be had")));
        fixture.until_waiting(session_id);
        meanwhile(session_id);
        joined(section);
    });
    fixture.release_and_measure(rival);
    async_fixture.return_and_check_pool(conn);
}

fn connection_killed_while_waiting(fixture: &Fixture) {
    while_waiting(fixture, |session_id| fixture.kill(session_id));
}

fn query_killed_while_waiting(fixture: &Fixture) {
    while_waiting(fixture, |session_id| fixture.kill_query(session_id));
}

pub fn connection_killed(fixture: &Fixture) {
    let async_fixture = AsyncFixture::on(fixture);
    let (mut conn, session_id) = async_fixture.checkout();
    async_fixture.section(&mut conn, || {
        let killed = Instant::now();
        fixture.kill(session_id);
        fixture.measure_free_since(killed);
    });
    async_fixture.check_lock_and_pool(conn);
}

async fn statement(conn: &mut Conn, seconds: u64) -> WorkResult {
    let query = format!("SELECT COUNT(*) FROM (SELECT 1 AS one) AS t WHERE SLEEP({seconds}) = one");
    sql_query(query).execute(conn).await?;
    Result::Ok(())
}

fn during_a_statement(fixture: &Fixture, kill: impl FnOnce(u64)) {
    let async_fixture = AsyncFixture::on(fixture);
    let (mut conn, session_id) = async_fixture.checkout();
    thread::scope(|scope| {
        let section = scope.spawn(|| {
            let lock = NamedLock::from(fixture.lock());
            let section = lock.section(&mut conn, async |conn| statement(conn, 600).await);
            async_fixture.record_outcome(async_fixture.block_on(section));
        });
        fixture.until_in_state(session_id, "User sleep");
        kill(session_id);
        joined(section);
    });
    async_fixture.check_lock_and_pool(conn);
}

fn connection_killed_during_a_statement(fixture: &Fixture) {
    during_a_statement(fixture, |session_id| fixture.kill(session_id));
}

fn query_killed_during_a_statement(fixture: &Fixture) {
    during_a_statement(fixture, |session_id| fixture.kill_query(session_id));
}

fn release_killed(fixture: &Fixture, times: u32) -> u32 {
    let interrupting = InterruptingProxy::to(fixture.server.tcp_url());
    let async_fixture = AsyncFixture::at(fixture, interrupting.url());
    let (mut conn, _) = async_fixture.checkout();
    async_fixture.section(&mut conn, || interrupting.interrupt(times, "RELEASE_LOCK("));
    let interrupted = interrupting.interrupted();
    interrupting.interrupt(0, "");
    async_fixture.check_lock_and_pool(conn);
    interrupted
}

fn release_killed_several_times(fixture: &Fixture) {
    const TIMES: u32 = 15;
    fixture.check(release_killed(fixture, TIMES) == TIMES, "fewer releases were interrupted");
}

fn release_killed_beyond_the_bound(fixture: &Fixture) {
    let interrupted = release_killed(fixture, u32::MAX);
    fixture.note(format!("{interrupted} releases were interrupted"));
}

fn connect_through_proxy(fixture: &Fixture) -> (Proxy, AsyncFixture<'_>) {
    let network = Proxy::to(&fixture.server);
    let async_fixture = AsyncFixture::at(fixture, network.url());
    (network, async_fixture)
}

fn network_partition_then_resumed(fixture: &Fixture) {
    let (network, async_fixture) = connect_through_proxy(fixture);
    let (mut conn, session_id) = async_fixture.checkout();
    thread::scope(|scope| {
        let section = scope.spawn(|| async_fixture.section(&mut conn, || network.partition()));
        network.until_withheld();
        fixture.check(!section.is_finished(), "the section ended without a response from the server");
        fixture.check(fixture.holder() == Some(session_id), "the session holds the lock no more");
        network.resume();
        joined(section);
    });
    async_fixture.check_lock_and_pool(conn);
}

/// Pauses tokio's clock, so that time jumps to the next timer and the test does not really wait for the time limits.
fn network_partition_for_ever(fixture: &Fixture) {
    let network = Proxy::to(&fixture.server);
    let async_fixture = AsyncFixture::with_pausable_clock(fixture, network.url());
    let (mut conn, session_id) = async_fixture.checkout();
    let mut began = None;
    async_fixture.section(&mut conn, || {
        network.partition();
        tokio::time::pause();
        // Start measuring only now, because the clock ran in real time until the pause.
        began = Some(tokio::time::Instant::now());
    });
    let took = async_fixture.block_on(async { began.expect("the closure has run").elapsed() });
    async_fixture.block_on(async { tokio::time::resume() });
    let limit = Duration::from_secs(10)..Duration::from_secs(12);
    fixture.check(limit.contains(&took), &format!("given up after {took:.1?}"));
    fixture.check(fixture.holder() == Some(session_id), "the session holds the lock no more");
    let closed = Instant::now();
    network.close();
    fixture.measure_free_since(closed);
    async_fixture.return_and_check_pool(conn);
}

fn network_reset(fixture: &Fixture) {
    let (network, async_fixture) = connect_through_proxy(fixture);
    let (mut conn, _) = async_fixture.checkout();
    async_fixture.section(&mut conn, || {
        let reset = Instant::now();
        network.reset();
        fixture.measure_free_since(reset);
    });
    async_fixture.check_lock_and_pool(conn);
}

fn network_partition_and_dropped(fixture: &Fixture) {
    let (network, async_fixture) = connect_through_proxy(fixture);
    let (mut conn, session_id) = async_fixture.checkout();
    let silent = || {
        fixture.holder() == Some(session_id) && {
            network.partition();
            true
        }
    };
    async_fixture.drop_when("the silence", silent, async_fixture.pending(&mut conn));
    network.until_withheld();
    fixture.check(fixture.holder() == Some(session_id), "the server has heard of it");
    let resumed = Instant::now();
    network.resume();
    fixture.measure_free_since(resumed);
    async_fixture.return_and_check_pool(conn);
}

pub fn dropped_while_waiting(fixture: &Fixture) {
    let (async_fixture, rival) = (AsyncFixture::on(fixture), fixture.rival());
    let (mut conn, session_id) = async_fixture.checkout();
    async_fixture.drop_when("the wait", || fixture.is_waiting(session_id), async_fixture.pending(&mut conn));
    fixture.release_and_measure(rival);
    async_fixture.return_and_check_pool(conn);
    fixture.until_gone(session_id);
}

pub fn dropped_in_the_closure(fixture: &Fixture) {
    let async_fixture = AsyncFixture::on(fixture);
    let (mut conn, session_id) = async_fixture.checkout();
    async_fixture.drop_when("the closure", || fixture.holder() == Some(session_id), async_fixture.pending(&mut conn));
    fixture.measure_free_from_now();
    async_fixture.return_and_check_pool(conn);
}

fn dropped_during_a_statement(fixture: &Fixture) {
    let async_fixture = AsyncFixture::on(fixture);
    let (mut conn, session_id) = async_fixture.checkout();
    let lock = NamedLock::from(fixture.lock());
    let section = lock.section(&mut conn, async |conn| statement(conn, STATEMENT_DURATION.as_secs()).await);
    async_fixture.drop_when("the statement", || fixture.is_in_state(session_id, "User sleep"), section);
    fixture.measure_free_from_now();
    async_fixture.return_and_check_pool(conn);
}

fn dropped_in_turn_during_a_statement(fixture: &Fixture) {
    let async_fixture = AsyncFixture::on(fixture);
    let (conn, session_id) = async_fixture.checkout();
    async_fixture.block_on(async { drop(conn) });
    let locks = async_fixture.locks();
    let lock = NamedLock::from(fixture.lock());
    let section = locks.section(&lock, async |conn| statement(conn, 600).await);
    async_fixture.drop_when("the statement", || fixture.is_in_state(session_id, "User sleep"), section);
    fixture.measure_free_from_now();
    async_fixture.check_pool();
}
