//! Permits, and a lock that is held alone: what befalls any lock, and what befalls the first in line, whom others wait
//! behind.

use std::{
    thread::{self, Scope, ScopedJoinHandle},
    time::{Duration, Instant},
};

use diesel::{prelude::*, sql_query};

use crate::{
    client,
    fixture::{Checkout, Connections, Fixture, Rival, joined},
    killed,
    lock::Kind::*,
    network::{self, WAIT_TIMEOUT_OF_ONE_SECOND},
    nonblocking,
    scenario::{Fate, Outcome::*, SOON, Scenario, Served::*, scenario},
    server,
    sql::{PATIENCE, id, wait_until},
};

/// A server looks once a second whether the client of a session is still there that waits in its queue.
const A_LOOK: Duration = Duration::from_secs(1);

/// The timeout of the waiters behind a network partition, of which the server learns nothing. It must not expire
/// earlier.
const TIMEOUT: Duration = Duration::from_secs(15);

/// The `wait_timeout` of their sessions, which must not pass between two of their statements.
const WAIT_TIMEOUT: Duration = Duration::from_secs(10);

pub fn scenarios() -> Vec<Scenario> {
    vec![
        // These wait for timeouts, so they come first.
        scenario("permit_first_in_line_network_partition_for_ever", head_silent, &[Broken, Ok])
            .over(Permit)
            .free_within(WAIT_TIMEOUT + SOON)
            .since("the silence (wait_timeout 10 s)")
            .pool(&[Replaced]),
        scenario("exclusive_first_in_line_network_partition_for_ever", head_silent, &[Broken, Ok])
            .over(Exclusive)
            .free_within(TIMEOUT + WAIT_TIMEOUT + SOON)
            .since("the silence (timeout 15 s, wait_timeout 10 s)")
            .pool(&[Replaced]),
        scenario("permit_server_killed_with_a_line", server_killed_with_a_line, &[Lost, Broken])
            .over(Permit)
            .since("the restart")
            .pool(&[Replaced])
            .server(Fate::Killed),
        scenario("exclusive_server_killed_with_a_line", server_killed_with_a_line, &[Lost, Broken])
            .over(Exclusive)
            .since("the restart")
            .pool(&[Replaced])
            .server(Fate::Killed),
        // Longer than the section would wait.
        scenario("permit_server_stopped_while_waiting", server::server_stopped_while_waiting, &[Timeout])
            .over(Permit)
            .since("the holder's release")
            .pool(&[Kept])
            .server(Fate::Stopped),
        scenario("permit_network_partition_to_the_server_for_ever", network::partition_to_the_server_for_ever, &[Lost])
            .over(Permit)
            .free_within(WAIT_TIMEOUT_OF_ONE_SECOND)
            .since("the silence (wait_timeout 1 s)")
            .pool(&[Replaced]),
        scenario(
            "exclusive_network_partition_to_the_server_for_ever",
            network::partition_to_the_server_for_ever,
            &[Lost],
        )
        .over(Exclusive)
        .free_within(WAIT_TIMEOUT_OF_ONE_SECOND)
        .since("the silence (wait_timeout 1 s)")
        .pool(&[Replaced]),
        // As with any lock.
        scenario("permit_client_killed_while_holding", client::client_killed_while_holding, &[ProcessKilled])
            .over(Permit)
            .free_within(SOON)
            .since("the kill"),
        scenario("exclusive_client_killed_while_holding", client::client_killed_while_holding, &[ProcessKilled])
            .over(Exclusive)
            .free_within(SOON)
            .since("the kill"),
        scenario("permit_connection_killed_during_the_work", killed::connection_killed_during_the_work, &[Lost])
            .over(Permit)
            .free_within(SOON)
            .since("the kill")
            .pool(&[Replaced]),
        scenario("exclusive_connection_killed_during_the_work", killed::connection_killed_during_the_work, &[Lost])
            .over(Exclusive)
            .free_within(SOON)
            .since("the kill")
            .pool(&[Replaced]),
        scenario("permit_query_killed_during_a_statement", killed::query_killed_during_a_statement, &[WorkFailed])
            .over(Permit)
            .pool(&[Kept]),
        scenario("exclusive_query_killed_during_a_statement", killed::query_killed_during_a_statement, &[WorkFailed])
            .over(Exclusive)
            .pool(&[Kept]),
        scenario(
            "permit_network_partition_while_holding_then_resumed",
            network::partition_while_holding_then_resumed,
            &[Ok],
        )
        .over(Permit)
        .pool(&[Kept]),
        scenario(
            "permit_network_partition_while_holding_then_closed",
            network::partition_while_holding_then_closed,
            &[Lost],
        )
        .over(Permit)
        .free_within(SOON)
        .since("the close")
        .pool(&[Replaced]),
        scenario(
            "exclusive_network_partition_while_holding_then_closed",
            network::partition_while_holding_then_closed,
            &[Lost],
        )
        .over(Exclusive)
        .free_within(SOON)
        .since("the close")
        .pool(&[Replaced]),
        scenario("permit_network_reset_while_holding", network::reset_while_holding, &[Lost])
            .over(Permit)
            .free_within(SOON)
            .since("the reset")
            .pool(&[Replaced]),
        scenario("exclusive_network_reset_while_holding", network::reset_while_holding, &[Lost])
            .over(Exclusive)
            .free_within(SOON)
            .since("the reset")
            .pool(&[Replaced]),
        scenario("async_permit_connection_killed_in_the_closure", nonblocking::connection_killed, &[Lost])
            .over(Permit)
            .free_within(SOON)
            .since("the kill")
            .pool(&[Replaced]),
        scenario("async_permit_dropped_in_the_closure", nonblocking::dropped_in_the_closure, &[Dropped])
            .over(Permit)
            .free_within(SOON)
            .since("the drop")
            .pool(&[Replaced]),
        scenario("async_exclusive_dropped_in_the_closure", nonblocking::dropped_in_the_closure, &[Dropped])
            .over(Exclusive)
            .free_within(SOON)
            .since("the drop")
            .pool(&[Replaced]),
        scenario("async_permit_first_in_line_dropped", nonblocking::dropped_while_waiting, &[Dropped])
            .over(Permit)
            .free_within(SOON)
            .since("the holder's release")
            .pool(&[Replaced]),
        scenario("async_exclusive_first_in_line_dropped", nonblocking::dropped_while_waiting, &[Dropped])
            .over(Exclusive)
            .free_within(SOON)
            .since("the holder's release")
            .pool(&[Replaced]),
        // The one in line has its turn.
        scenario("permit_connection_killed_with_a_line", holder_killed, &[Lost, Ok])
            .over(Permit)
            .free_within(SOON)
            .since("the kill (for the next in line)")
            .pool(&[Replaced]),
        scenario("exclusive_connection_killed_with_a_line", holder_killed, &[Lost, Ok])
            .over(Exclusive)
            .free_within(SOON)
            .since("the kill (for the next in line)")
            .pool(&[Replaced]),
        scenario("permit_client_killed_with_a_line", holders_client_killed, &[ProcessKilled, Ok])
            .over(Permit)
            .free_within(SOON)
            .since("the kill (for the next in line)"),
        scenario("exclusive_client_killed_with_a_line", holders_client_killed, &[ProcessKilled, Ok])
            .over(Exclusive)
            .free_within(SOON)
            .since("the kill (for the next in line)"),
        // So has the one behind the first in line.
        scenario("permit_first_in_line_connection_killed", head_killed, &[Broken, Ok])
            .over(Permit)
            .free_within(SOON)
            .since("the kill (for the one behind)")
            .pool(&[Replaced]),
        scenario("exclusive_first_in_line_connection_killed", head_killed, &[Broken, Ok])
            .over(Exclusive)
            .free_within(SOON)
            .since("the kill (for the one behind)")
            .pool(&[Replaced]),
        scenario("permit_first_in_line_query_killed", heads_query_killed, &[Interrupted, Ok])
            .over(Permit)
            .free_within(SOON)
            .since("the kill (for the one behind)")
            .pool(&[Kept]),
        scenario("exclusive_first_in_line_query_killed", heads_query_killed, &[Interrupted, Ok])
            .over(Exclusive)
            .free_within(SOON)
            .since("the kill (for the one behind)")
            .pool(&[Kept]),
        // It polls, so the server notices at the end of a poll.
        scenario("permit_first_in_line_client_killed", heads_client_killed, &[ProcessKilled, Ok])
            .over(Permit)
            .free_within(SOON)
            .since("the kill (for the one behind)"),
        scenario("exclusive_first_in_line_client_killed", heads_client_killed, &[ProcessKilled, Ok])
            .over(Exclusive)
            .free_within(A_LOOK + SOON)
            .since("the kill (for the one behind)"),
        scenario("permit_first_in_line_network_reset", head_reset, &[Broken, Ok])
            .over(Permit)
            .free_within(SOON)
            .since("the reset (for the one behind)")
            .pool(&[Replaced]),
        scenario("exclusive_first_in_line_network_reset", head_reset, &[Broken, Ok])
            .over(Exclusive)
            .free_within(A_LOOK + SOON)
            .since("the reset (for the one behind)")
            .pool(&[Replaced]),
    ]
}

/// A section behind another one, whose thread returns when its closure began.
struct Behind<'scope> {
    id: u64,
    thread: ScopedJoinHandle<'scope, Option<Instant>>,
}

impl<'scope> Behind<'scope> {
    fn start<'env>(scope: &'scope Scope<'scope, 'env>, fixture: &'env Fixture) -> Self {
        let mut conn = fixture.connect();
        let id = id(&mut conn);
        let lock = fixture.kind.lock_behind(&fixture.name).timeout(PATIENCE);
        let thread = scope.spawn(move || {
            let mut began = None;
            fixture.section(&lock, &mut conn, |_| {
                began = Some(Instant::now());
                Result::Ok(())
            });
            began
        });
        Self { id, thread }
    }

    /// Notes how long after `since` it had its turn.
    fn has_its_turn(self, fixture: &Fixture, since: Instant) {
        let began = joined(self.thread);
        fixture.check(began.is_some(), "the one behind was not served");
        began.into_iter().for_each(|began| fixture.note_free(began - since));
    }
}

/// Until it waits for the holder: first in line for a permit, or for the turnstile.
fn until_in_line(fixture: &Fixture, behind: &Behind<'_>) {
    match fixture.kind {
        Permit => fixture.until_waiting(behind.id),
        _ => fixture.until_in_state(behind.id, "User lock"),
    }
}

fn holder_killed(fixture: &Fixture) {
    let pool = fixture.pool();
    let (mut conn, own) = fixture.checkout(&pool);
    thread::scope(|scope| {
        let mut next = None;
        fixture.section(&fixture.lock(), &mut conn, |_| {
            let behind = Behind::start(scope, fixture);
            until_in_line(fixture, &behind);
            next = Some((behind, Instant::now()));
            fixture.kill(own);
            // The server may still confirm a release between its response to `KILL` and the end of the session.
            fixture.until_gone(own);
            Result::Ok(())
        });
        let (behind, killed) = next.expect("the closure has run");
        behind.has_its_turn(fixture, killed);
    });
    fixture.free_and_serves(conn, &pool);
}

fn holders_client_killed(fixture: &Fixture) {
    for _ in 0..5 {
        let (mut client, _) = client::start(fixture);
        assert_eq!(client.hear(), "holding");
        thread::scope(|scope| {
            let behind = Behind::start(scope, fixture);
            until_in_line(fixture, &behind);
            let killed = Instant::now();
            client::kill(client, fixture);
            behind.has_its_turn(fixture, killed);
        });
        fixture.free_now();
    }
}

/// The one behind needs the only permit, or shares the lock with whom the first in line waited for.
fn serve(fixture: &Fixture, behind: Behind<'_>, rival: Rival, interrupted: Instant) {
    match fixture.kind {
        Permit => {
            fixture.end(rival);
            behind.has_its_turn(fixture, interrupted);
        }
        _ => {
            behind.has_its_turn(fixture, interrupted);
            fixture.end(rival);
        }
    }
}

/// Somebody else holds the lock, and the first in line is interrupted.
fn head_interrupted(fixture: &Fixture, pool: &Connections, interrupt: impl FnOnce(u64, &dyn Fn() -> bool)) {
    head_of_a_line(fixture, pool, PATIENCE, |_| (), interrupt);
}

fn head_of_a_line(
    fixture: &Fixture,
    pool: &Connections,
    timeout: Duration,
    prepare: impl FnOnce(&mut Checkout),
    interrupt: impl FnOnce(u64, &dyn Fn() -> bool),
) {
    let rival = fixture.rival();
    let (mut conn, own) = fixture.checkout(pool);
    prepare(&mut conn);
    let lock = fixture.lock().timeout(timeout);
    thread::scope(|scope| {
        let head = scope.spawn(|| fixture.section(&lock, &mut conn, |_| panic!("the lock was not to be had")));
        fixture.until_waiting(own);
        let behind = Behind::start(scope, fixture);
        fixture.until_in_state(behind.id, "User lock");
        let interrupted = Instant::now();
        interrupt(own, &|| head.is_finished());
        joined(head);
        serve(fixture, behind, rival, interrupted);
    });
    fixture.free_and_serves(conn, pool);
}

fn head_killed(fixture: &Fixture) {
    head_interrupted(fixture, &fixture.pool(), |own, _| fixture.kill(own));
}

/// Between two polls, a kill does nothing.
fn heads_query_killed(fixture: &Fixture) {
    head_interrupted(fixture, &fixture.pool(), |own, is_over| {
        wait_until("the wait to be interrupted", || {
            fixture.kill_query(own);
            is_over()
        });
    });
}

fn head_reset(fixture: &Fixture) {
    let (network, pool) = network::network(fixture);
    head_interrupted(fixture, &pool, |_, _| network.reset());
}

fn head_silent(fixture: &Fixture) {
    let (network, pool) = network::network(fixture);
    let shorten = |conn: &mut Checkout| {
        sql_query(format!("SET SESSION wait_timeout = {}", WAIT_TIMEOUT.as_secs())).execute(conn).expect("SET");
    };
    head_of_a_line(fixture, &pool, TIMEOUT, shorten, |_, _| network.close_the_clients_end_only());
}

fn heads_client_killed(fixture: &Fixture) {
    for _ in 0..3 {
        let rival = fixture.rival();
        let (client, own) = client::start(fixture);
        fixture.until_waiting(own);
        thread::scope(|scope| {
            let behind = Behind::start(scope, fixture);
            fixture.until_in_state(behind.id, "User lock");
            let killed = Instant::now();
            client::kill(client, fixture);
            serve(fixture, behind, rival, killed);
        });
        fixture.free_now();
    }
}

fn server_killed_with_a_line(fixture: &Fixture) {
    server::killed(fixture, |mut conn, kill| {
        thread::scope(|scope| {
            let mut line = None;
            fixture.section(&fixture.lock(), &mut conn, |_| {
                let behind = Behind::start(scope, fixture);
                until_in_line(fixture, &behind);
                line = Some(behind);
                kill();
                Result::Ok(())
            });
            fixture.check(joined(line.expect("the closure has run").thread).is_none(), "somebody was served");
        });
        conn
    });
}
