//! Scenarios in which the network is partitioned, or a connection is closed or reset.

use std::{
    thread,
    time::{Duration, Instant},
};

use diesel::{prelude::*, sql_query};

use testkit::proxy::Proxy;

use crate::{
    fixture::{Connections, Fixture, joined},
    scenario::{AMPLE_TIME, Outcome::*, PoolConnection::*, Scenario, scenario},
    sql::{id, release_lock, wait_until},
};

/// The `wait_timeout` of the session in `partition_to_the_server_for_ever`. The server ends the session after this much
/// idle time.
const WAIT_TIMEOUT: Duration = Duration::from_secs(1);
pub const FREE_AFTER_WAIT_TIMEOUT: Duration = WAIT_TIMEOUT.saturating_add(AMPLE_TIME);

pub fn scenarios() -> Vec<Scenario> {
    vec![
        // The section must not return during the partition, because the response to its release has not arrived.
        scenario("network_partition_while_holding_then_resumed", partition_while_holding_then_resumed, &[Ok])
            .pool(&[Kept]),
        scenario("network_partition_while_holding_then_closed", partition_while_holding_then_closed, &[Lost])
            .free_within(AMPLE_TIME)
            .since("the close")
            .pool(&[Replaced]),
        // This simulates the death of the client's host, which the server notices only through its own timeouts.
        scenario("network_partition_to_the_server_for_ever", partition_to_the_server_for_ever, &[Lost])
            .free_within(FREE_AFTER_WAIT_TIMEOUT)
            .since("the silence (wait_timeout 1 s)")
            .pool(&[Replaced]),
        scenario("network_partition_while_waiting_then_resumed", partition_while_waiting_then_resumed, &[Ok])
            .pool(&[Kept]),
        scenario("network_partition_at_the_grant_then_closed", partition_at_the_grant_then_closed, &[Broken])
            .free_within(AMPLE_TIME)
            .since("the close")
            .pool(&[Replaced]),
        scenario("network_reset_while_holding", reset_while_holding, &[Lost])
            .free_within(AMPLE_TIME)
            .since("the reset")
            .pool(&[Replaced]),
        // The server may grant the lock to the session before noticing the reset, so the lock may not be free at once.
        scenario("network_reset_while_waiting", reset_while_waiting, &[Broken])
            .free_within(AMPLE_TIME)
            .since("the holder's release")
            .pool(&[Replaced]),
    ]
}

pub fn pool_through_proxy(fixture: &Fixture) -> (Proxy, Connections) {
    let network = Proxy::to(&fixture.server);
    let pool = fixture.pool_at(network.url());
    (network, pool)
}

/// Runs a section whose release is held back by a partition. `meanwhile` must end the partition or close the
/// connection.
fn partition_while_holding(fixture: &Fixture, meanwhile: impl FnOnce(&Proxy)) {
    let (network, pool) = pool_through_proxy(fixture);
    let (mut conn, session_id) = fixture.checkout(&pool);
    thread::scope(|scope| {
        let section = scope.spawn(|| {
            fixture.section(&fixture.lock(), &mut conn, |_| {
                network.partition();
                Result::Ok(())
            })
        });
        network.until_withheld();
        fixture.check(!section.is_finished(), "the section ended without a response from the server");
        fixture.check(fixture.holder() == Some(session_id), "the session holds the lock no more");
        meanwhile(&network);
        joined(section);
    });
    fixture.check_lock_and_pool(conn, &pool);
}

pub fn partition_while_holding_then_resumed(fixture: &Fixture) {
    partition_while_holding(fixture, Proxy::resume);
}

pub fn partition_while_holding_then_closed(fixture: &Fixture) {
    partition_while_holding(fixture, |network| {
        let closed = Instant::now();
        network.close();
        fixture.measure_free_since(closed);
    });
}

pub fn partition_to_the_server_for_ever(fixture: &Fixture) {
    let (network, pool) = pool_through_proxy(fixture);
    let (mut conn, session_id) = fixture.checkout(&pool);
    let mut last_sent = Instant::now();
    fixture.section(&fixture.lock(), &mut conn, |conn| {
        // Shorten `wait_timeout` only after the acquire. On a busy machine, the session could otherwise expire before
        // it gets the lock.
        last_sent = Instant::now();
        sql_query("SET SESSION wait_timeout = 1").execute(conn)?;
        network.close_the_clients_end_only();
        Result::Ok(())
    });
    let silent = Instant::now();
    let is_held = fixture.holder() == Some(session_id);
    fixture.check(is_held || last_sent.elapsed() >= WAIT_TIMEOUT, "the server has noticed the silence too early");
    fixture.measure_free_since(silent);
    drop(conn);
    fixture.check_pool(&pool);
}

fn partition_while_waiting_then_resumed(fixture: &Fixture) {
    let (network, pool) = pool_through_proxy(fixture);
    let (mut conn, session_id) = fixture.checkout(&pool);
    let mut rival = fixture.rival();
    thread::scope(|scope| {
        let section = scope.spawn(|| fixture.section(&fixture.lock(), &mut conn, |_| Result::Ok(())));
        fixture.until_waiting(session_id);
        network.partition();
        assert!(release_lock(&mut rival.conn, &fixture.name).expect("RELEASE_LOCK"));
        wait_until("the grant", || fixture.holder() == Some(session_id));
        fixture.check(!section.is_finished(), "the section ended without a response from the server");
        network.resume();
        joined(section);
    });
    fixture.check_lock_and_pool(conn, &pool);
}

fn partition_at_the_grant_then_closed(fixture: &Fixture) {
    let (network, pool) = pool_through_proxy(fixture);
    let mut rival = fixture.rival();
    let (mut conn, _) = fixture.checkout(&pool);
    fixture.waiting_section(&mut conn, |session_id| {
        network.partition();
        assert!(release_lock(&mut rival.conn, &fixture.name).expect("RELEASE_LOCK"));
        wait_until("the grant", || fixture.holder() == Some(session_id));
        let closed = Instant::now();
        network.close();
        fixture.measure_free_since(closed);
    });
    fixture.check_lock_and_pool(conn, &pool);
}

pub fn reset_while_holding(fixture: &Fixture) {
    let (network, pool) = pool_through_proxy(fixture);
    let (mut conn, _) = fixture.checkout(&pool);
    fixture.section(&fixture.lock(), &mut conn, |conn| {
        id(conn);
        let reset = Instant::now();
        network.reset();
        fixture.measure_free_since(reset);
        Result::Ok(())
    });
    fixture.check_lock_and_pool(conn, &pool);
}

fn reset_while_waiting(fixture: &Fixture) {
    let (network, pool) = pool_through_proxy(fixture);
    let rival = fixture.rival();
    let (mut conn, _) = fixture.checkout(&pool);
    fixture.waiting_section(&mut conn, |_| network.reset());
    drop(conn);
    fixture.release_and_measure(rival);
    fixture.check_pool(&pool);
}
