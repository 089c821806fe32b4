//! Sections on async connections, in the faults that their driver meets in its own way.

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
    async_room::{Conn, Room},
    fixture::{Fixture, Work, joined},
    scenario::{Fate, Outcome::*, SOON, Scenario, Served::*, scenario},
    server, servers,
};

/// For so long a server is stopped.
const A_SECOND: Duration = Duration::from_secs(1);

/// For so long a statement runs that is to be seen.
const STATEMENT: Duration = Duration::from_secs(20);

pub fn scenarios() -> Vec<Scenario> {
    vec![
        scenario("async_server_killed_in_the_closure", server_killed, &[Lost])
            .since("the restart")
            .pool(&[Replaced])
            .server(Fate::Killed),
        scenario("async_server_stopped_in_the_closure", server_stopped, &[Ok]).pool(&[Kept]).server(Fate::Stopped),
        scenario("async_connection_killed_while_waiting", connection_killed_while_waiting, &[Broken])
            .free_within(SOON)
            .since("the holder's release")
            .pool(&[Replaced]),
        scenario("async_connection_killed_in_the_closure", connection_killed, &[Lost])
            .free_within(SOON)
            .since("the kill")
            .pool(&[Replaced]),
        scenario("async_connection_killed_during_a_statement", connection_killed_during_a_statement, &[WorkFailed])
            .free_within(SOON)
            .pool(&[Replaced]),
        scenario("async_query_killed_while_waiting", query_killed_while_waiting, &[Interrupted])
            .since("the holder's release")
            .pool(&[Kept]),
        scenario("async_query_killed_during_a_statement", query_killed_during_a_statement, &[WorkFailed]).pool(&[Kept]),
        scenario("async_release_killed_several_times", release_killed_several_times, &[Ok]).pool(&[Kept]),
        scenario("async_release_killed_beyond_the_bound", release_killed_beyond_the_bound, &[Lost])
            .free_within(SOON)
            .pool(&[Replaced]),
        scenario("async_network_partition_at_the_release_then_resumed", network_partition_then_resumed, &[Ok])
            .pool(&[Kept]),
        // Nobody waits longer than 10 s for a response, and then 1 s for the session to be killed.
        scenario("async_network_partition_at_the_release_for_ever", network_partition_for_ever, &[Lost])
            .free_within(SOON)
            .since("the close")
            .pool(&[Replaced]),
        scenario("async_network_reset_in_the_closure", network_reset, &[Lost])
            .free_within(SOON)
            .since("the reset")
            .pool(&[Replaced]),
        // The server hears that it is to kill the session as soon as it hears anything.
        scenario("async_network_partition_and_dropped_in_the_closure", network_partition_and_dropped, &[Dropped])
            .free_within(SOON)
            .since("the end of the silence")
            .pool(&[Replaced]),
        scenario("async_dropped_while_waiting", dropped_while_waiting, &[Dropped])
            .free_within(SOON)
            .since("the holder's release")
            .pool(&[Replaced]),
        scenario("async_dropped_in_the_closure", dropped_in_the_closure, &[Dropped])
            .free_within(SOON)
            .since("the drop")
            .pool(&[Replaced]),
        scenario("async_dropped_during_a_statement", dropped_during_a_statement, &[Dropped])
            .free_within(SOON.saturating_add(STATEMENT))
            .since("the drop (a statement of 20 s)")
            .pool(&[Replaced]),
        // A second connection of the pool kills the statement.
        scenario("async_dropped_in_turn_during_a_statement", dropped_in_turn_during_a_statement, &[Dropped])
            .free_within(SOON)
            .since("the drop (a statement of 600 s)")
            .pool(&[Replaced]),
    ]
}

fn server_killed(fixture: &Fixture) {
    let next = servers::spare();
    let network = Proxy::to(&fixture.server);
    let room = Room::at(fixture, network.url());
    let (mut conn, _) = room.checkout();
    room.section(&mut conn, || {
        network.lead_to(&next);
        server::kill(&fixture.server);
    });
    fixture.move_to(&next);
    room.free_and_serves(conn);
    drop(room);
    servers::give_back(next);
}

fn server_stopped(fixture: &Fixture) {
    let room = Room::on(fixture);
    let (mut conn, _) = room.checkout();
    let start = Instant::now();
    thread::scope(|scope| {
        room.section(&mut conn, || {
            stop(&fixture.server);
            scope.spawn(|| {
                thread::sleep(A_SECOND);
                resume(&fixture.server);
            });
        });
        fixture.check(start.elapsed() >= A_SECOND, "the section ended while the server was stopped");
    });
    room.free_and_serves(conn);
}

/// A section in line for the lock, until `meanwhile` has done something to it.
fn while_waiting(fixture: &Fixture, meanwhile: impl FnOnce(u64)) {
    let (room, rival) = (Room::on(fixture), fixture.rival());
    let (mut conn, own) = room.checkout();
    thread::scope(|scope| {
        let section = scope.spawn(|| room.section(&mut conn, || panic!("the lock was not to be had")));
        fixture.until_waiting(own);
        meanwhile(own);
        joined(section);
    });
    fixture.free_after(rival);
    room.serves_after(conn);
}

fn connection_killed_while_waiting(fixture: &Fixture) {
    while_waiting(fixture, |own| fixture.kill(own));
}

fn query_killed_while_waiting(fixture: &Fixture) {
    while_waiting(fixture, |own| fixture.kill_query(own));
}

pub fn connection_killed(fixture: &Fixture) {
    let room = Room::on(fixture);
    let (mut conn, own) = room.checkout();
    room.section(&mut conn, || {
        let killed = Instant::now();
        fixture.kill(own);
        fixture.free_since(killed);
    });
    room.free_and_serves(conn);
}

async fn statement(conn: &mut Conn, seconds: u64) -> Work {
    let query = format!("SELECT COUNT(*) FROM (SELECT 1 AS one) AS t WHERE SLEEP({seconds}) = one");
    sql_query(query).execute(conn).await?;
    Result::Ok(())
}

fn during_a_statement(fixture: &Fixture, kill: impl FnOnce(u64)) {
    let room = Room::on(fixture);
    let (mut conn, own) = room.checkout();
    thread::scope(|scope| {
        let section = scope.spawn(|| {
            let lock = NamedLock::from(fixture.lock());
            let section = lock.section(&mut conn, async |conn| statement(conn, 600).await);
            room.saw(room.block_on(section));
        });
        fixture.until_in_state(own, "User sleep");
        kill(own);
        joined(section);
    });
    room.free_and_serves(conn);
}

fn connection_killed_during_a_statement(fixture: &Fixture) {
    during_a_statement(fixture, |own| fixture.kill(own));
}

fn query_killed_during_a_statement(fixture: &Fixture) {
    during_a_statement(fixture, |own| fixture.kill_query(own));
}

fn release_killed(fixture: &Fixture, times: u32) -> u32 {
    let interrupting = InterruptingProxy::to(fixture.server.tcp_url());
    let room = Room::at(fixture, interrupting.url());
    let (mut conn, _) = room.checkout();
    room.section(&mut conn, || interrupting.interrupt(times, "RELEASE_LOCK("));
    let interrupted = interrupting.interrupted();
    interrupting.interrupt(0, "");
    room.free_and_serves(conn);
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

fn through_a_network(fixture: &Fixture) -> (Proxy, Room<'_>) {
    let network = Proxy::to(&fixture.server);
    let room = Room::at(fixture, network.url());
    (network, room)
}

fn network_partition_then_resumed(fixture: &Fixture) {
    let (network, room) = through_a_network(fixture);
    let (mut conn, own) = room.checkout();
    thread::scope(|scope| {
        let section = scope.spawn(|| room.section(&mut conn, || network.partition()));
        network.until_withheld();
        fixture.check(!section.is_finished(), "the section ended without a response from the server");
        fixture.check(fixture.holder() == Some(own), "the session holds the lock no more");
        network.resume();
        joined(section);
    });
    room.free_and_serves(conn);
}

/// With tokio's clock stopped, time jumps at once to the next moment that a task waits for.
fn network_partition_for_ever(fixture: &Fixture) {
    let network = Proxy::to(&fixture.server);
    let room = Room::with_a_clock_to_stop(fixture, network.url());
    let (mut conn, own) = room.checkout();
    let mut began = None;
    room.section(&mut conn, || {
        network.partition();
        tokio::time::pause();
        // Only now: until here, time has passed as on any clock.
        began = Some(tokio::time::Instant::now());
    });
    let took = room.block_on(async { began.expect("the closure has run").elapsed() });
    room.block_on(async { tokio::time::resume() });
    let limit = Duration::from_secs(10)..Duration::from_secs(12);
    fixture.check(limit.contains(&took), &format!("given up after {took:.1?}"));
    fixture.check(fixture.holder() == Some(own), "the session holds the lock no more");
    let closed = Instant::now();
    network.close();
    fixture.free_since(closed);
    room.serves_after(conn);
}

fn network_reset(fixture: &Fixture) {
    let (network, room) = through_a_network(fixture);
    let (mut conn, _) = room.checkout();
    room.section(&mut conn, || {
        let reset = Instant::now();
        network.reset();
        fixture.free_since(reset);
    });
    room.free_and_serves(conn);
}

fn network_partition_and_dropped(fixture: &Fixture) {
    let (network, room) = through_a_network(fixture);
    let (mut conn, own) = room.checkout();
    let silent = || {
        fixture.holder() == Some(own) && {
            network.partition();
            true
        }
    };
    room.drop_when("the silence", silent, room.pending(&mut conn));
    network.until_withheld();
    fixture.check(fixture.holder() == Some(own), "the server has heard of it");
    let resumed = Instant::now();
    network.resume();
    fixture.free_since(resumed);
    room.serves_after(conn);
}

pub fn dropped_while_waiting(fixture: &Fixture) {
    let (room, rival) = (Room::on(fixture), fixture.rival());
    let (mut conn, own) = room.checkout();
    room.drop_when("the wait", || fixture.is_waiting(own), room.pending(&mut conn));
    fixture.free_after(rival);
    room.serves_after(conn);
    fixture.until_gone(own);
}

pub fn dropped_in_the_closure(fixture: &Fixture) {
    let room = Room::on(fixture);
    let (mut conn, own) = room.checkout();
    room.drop_when("the closure", || fixture.holder() == Some(own), room.pending(&mut conn));
    fixture.free_now();
    room.serves_after(conn);
}

fn dropped_during_a_statement(fixture: &Fixture) {
    let room = Room::on(fixture);
    let (mut conn, own) = room.checkout();
    let lock = NamedLock::from(fixture.lock());
    let section = lock.section(&mut conn, async |conn| statement(conn, STATEMENT.as_secs()).await);
    room.drop_when("the statement", || fixture.is_in_state(own, "User sleep"), section);
    fixture.free_now();
    room.serves_after(conn);
}

fn dropped_in_turn_during_a_statement(fixture: &Fixture) {
    let room = Room::on(fixture);
    let (conn, own) = room.checkout();
    room.block_on(async { drop(conn) });
    let locks = room.locks();
    let lock = NamedLock::from(fixture.lock());
    let section = locks.section(&lock, async |conn| statement(conn, 600).await);
    room.drop_when("the statement", || fixture.is_in_state(own, "User sleep"), section);
    fixture.free_now();
    room.serves();
}
