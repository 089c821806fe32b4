//! Scenarios for permits, and for shared locks in exclusive mode. Some scenarios repeat the faults that are tested for
//! an ordinary lock. In others, a fault hits the first waiter while a second waiter is queued.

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
    network::{self, FREE_AFTER_WAIT_TIMEOUT},
    nonblocking,
    scenario::{AMPLE_TIME, Outcome::*, PoolConnection::*, Scenario, ServerImpact, scenario},
    server,
    sql::{PATIENCE, id, wait_until},
};

/// While a session waits for a lock, the server checks at this interval whether the session's client is still
/// connected.
const DISCONNECT_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The timeout of a waiter whose connection is cut without the server noticing. The timeout must not expire before the
/// test has cut the connection.
const TIMEOUT: Duration = Duration::from_secs(15);

/// The `wait_timeout` of a waiter whose connection will be cut. The value must exceed any pause between two of the
/// waiter's statements.
const WAIT_TIMEOUT: Duration = Duration::from_secs(10);

pub fn scenarios() -> Vec<Scenario> {
    vec![
        // The first scenarios in this list wait for timeouts. They start first because they are slow.
        scenario("permit_first_in_line_network_partition_for_ever", first_waiter_partitioned, &[Broken, Ok])
            .with_kind(Permit)
            .free_within(WAIT_TIMEOUT + AMPLE_TIME)
            .since("the silence (wait_timeout 10 s)")
            .pool(&[Replaced]),
        scenario("exclusive_first_in_line_network_partition_for_ever", first_waiter_partitioned, &[Broken, Ok])
            .with_kind(Exclusive)
            .free_within(TIMEOUT + WAIT_TIMEOUT + AMPLE_TIME)
            .since("the silence (timeout 15 s, wait_timeout 10 s)")
            .pool(&[Replaced]),
        scenario("permit_server_killed_with_a_line", server_killed_with_a_line, &[Lost, Broken])
            .with_kind(Permit)
            .since("the restart")
            .pool(&[Replaced])
            .server(ServerImpact::Killed),
        scenario("exclusive_server_killed_with_a_line", server_killed_with_a_line, &[Lost, Broken])
            .with_kind(Exclusive)
            .since("the restart")
            .pool(&[Replaced])
            .server(ServerImpact::Killed),
        // The server stays stopped beyond the section's timeout.
        scenario("permit_server_stopped_while_waiting", server::server_stopped_while_waiting, &[Timeout])
            .with_kind(Permit)
            .since("the holder's release")
            .pool(&[Kept])
            .server(ServerImpact::Stopped),
        scenario("permit_network_partition_to_the_server_for_ever", network::partition_to_the_server_for_ever, &[Lost])
            .with_kind(Permit)
            .free_within(FREE_AFTER_WAIT_TIMEOUT)
            .since("the silence (wait_timeout 1 s)")
            .pool(&[Replaced]),
        scenario(
            "exclusive_network_partition_to_the_server_for_ever",
            network::partition_to_the_server_for_ever,
            &[Lost],
        )
        .with_kind(Exclusive)
        .free_within(FREE_AFTER_WAIT_TIMEOUT)
        .since("the silence (wait_timeout 1 s)")
        .pool(&[Replaced]),
        // The following scenarios repeat the faults that are tested for an ordinary lock.
        scenario("permit_client_killed_while_holding", client::client_killed_while_holding, &[ProcessKilled])
            .with_kind(Permit)
            .free_within(AMPLE_TIME)
            .since("the kill"),
        scenario("exclusive_client_killed_while_holding", client::client_killed_while_holding, &[ProcessKilled])
            .with_kind(Exclusive)
            .free_within(AMPLE_TIME)
            .since("the kill"),
        scenario("permit_connection_killed_during_the_work", killed::connection_killed_during_the_work, &[Lost])
            .with_kind(Permit)
            .free_within(AMPLE_TIME)
            .since("the kill")
            .pool(&[Replaced]),
        scenario("exclusive_connection_killed_during_the_work", killed::connection_killed_during_the_work, &[Lost])
            .with_kind(Exclusive)
            .free_within(AMPLE_TIME)
            .since("the kill")
            .pool(&[Replaced]),
        scenario("permit_query_killed_during_a_statement", killed::query_killed_during_a_statement, &[WorkFailed])
            .with_kind(Permit)
            .pool(&[Kept]),
        scenario("exclusive_query_killed_during_a_statement", killed::query_killed_during_a_statement, &[WorkFailed])
            .with_kind(Exclusive)
            .pool(&[Kept]),
        scenario(
            "permit_network_partition_while_holding_then_resumed",
            network::partition_while_holding_then_resumed,
            &[Ok],
        )
        .with_kind(Permit)
        .pool(&[Kept]),
        scenario(
            "permit_network_partition_while_holding_then_closed",
            network::partition_while_holding_then_closed,
            &[Lost],
        )
        .with_kind(Permit)
        .free_within(AMPLE_TIME)
        .since("the close")
        .pool(&[Replaced]),
        scenario(
            "exclusive_network_partition_while_holding_then_closed",
            network::partition_while_holding_then_closed,
            &[Lost],
        )
        .with_kind(Exclusive)
        .free_within(AMPLE_TIME)
        .since("the close")
        .pool(&[Replaced]),
        scenario("permit_network_reset_while_holding", network::reset_while_holding, &[Lost])
            .with_kind(Permit)
            .free_within(AMPLE_TIME)
            .since("the reset")
            .pool(&[Replaced]),
        scenario("exclusive_network_reset_while_holding", network::reset_while_holding, &[Lost])
            .with_kind(Exclusive)
            .free_within(AMPLE_TIME)
            .since("the reset")
            .pool(&[Replaced]),
        scenario("async_permit_connection_killed_in_the_closure", nonblocking::connection_killed, &[Lost])
            .with_kind(Permit)
            .free_within(AMPLE_TIME)
            .since("the kill")
            .pool(&[Replaced]),
        scenario("async_permit_dropped_in_the_closure", nonblocking::dropped_in_the_closure, &[Dropped])
            .with_kind(Permit)
            .free_within(AMPLE_TIME)
            .since("the drop")
            .pool(&[Replaced]),
        scenario("async_exclusive_dropped_in_the_closure", nonblocking::dropped_in_the_closure, &[Dropped])
            .with_kind(Exclusive)
            .free_within(AMPLE_TIME)
            .since("the drop")
            .pool(&[Replaced]),
        scenario("async_permit_first_in_line_dropped", nonblocking::dropped_while_waiting, &[Dropped])
            .with_kind(Permit)
            .free_within(AMPLE_TIME)
            .since("the holder's release")
            .pool(&[Replaced]),
        scenario("async_exclusive_first_in_line_dropped", nonblocking::dropped_while_waiting, &[Dropped])
            .with_kind(Exclusive)
            .free_within(AMPLE_TIME)
            .since("the holder's release")
            .pool(&[Replaced]),
        // When the holder is killed, the waiter must get the lock.
        scenario("permit_connection_killed_with_a_line", holder_killed, &[Lost, Ok])
            .with_kind(Permit)
            .free_within(AMPLE_TIME)
            .since("the kill (for the next in line)")
            .pool(&[Replaced]),
        scenario("exclusive_connection_killed_with_a_line", holder_killed, &[Lost, Ok])
            .with_kind(Exclusive)
            .free_within(AMPLE_TIME)
            .since("the kill (for the next in line)")
            .pool(&[Replaced]),
        scenario("permit_client_killed_with_a_line", holder_client_killed, &[ProcessKilled, Ok])
            .with_kind(Permit)
            .free_within(AMPLE_TIME)
            .since("the kill (for the next in line)"),
        scenario("exclusive_client_killed_with_a_line", holder_client_killed, &[ProcessKilled, Ok])
            .with_kind(Exclusive)
            .free_within(AMPLE_TIME)
            .since("the kill (for the next in line)"),
        // When the first waiter fails, the second waiter must get the lock.
        scenario("permit_first_in_line_connection_killed", first_waiter_killed, &[Broken, Ok])
            .with_kind(Permit)
            .free_within(AMPLE_TIME)
            .since("the kill (for the one behind)")
            .pool(&[Replaced]),
        scenario("exclusive_first_in_line_connection_killed", first_waiter_killed, &[Broken, Ok])
            .with_kind(Exclusive)
            .free_within(AMPLE_TIME)
            .since("the kill (for the one behind)")
            .pool(&[Replaced]),
        scenario("permit_first_in_line_query_killed", first_waiter_query_killed, &[Interrupted, Ok])
            .with_kind(Permit)
            .free_within(AMPLE_TIME)
            .since("the kill (for the one behind)")
            .pool(&[Kept]),
        scenario("exclusive_first_in_line_query_killed", first_waiter_query_killed, &[Interrupted, Ok])
            .with_kind(Exclusive)
            .free_within(AMPLE_TIME)
            .since("the kill (for the one behind)")
            .pool(&[Kept]),
        // A waiter for a permit polls, so the server notices the dead client at the end of the current poll.
        scenario("permit_first_in_line_client_killed", first_waiter_client_killed, &[ProcessKilled, Ok])
            .with_kind(Permit)
            .free_within(AMPLE_TIME)
            .since("the kill (for the one behind)"),
        scenario("exclusive_first_in_line_client_killed", first_waiter_client_killed, &[ProcessKilled, Ok])
            .with_kind(Exclusive)
            .free_within(DISCONNECT_CHECK_INTERVAL + AMPLE_TIME)
            .since("the kill (for the one behind)"),
        scenario("permit_first_in_line_network_reset", first_waiter_reset, &[Broken, Ok])
            .with_kind(Permit)
            .free_within(AMPLE_TIME)
            .since("the reset (for the one behind)")
            .pool(&[Replaced]),
        scenario("exclusive_first_in_line_network_reset", first_waiter_reset, &[Broken, Ok])
            .with_kind(Exclusive)
            .free_within(DISCONNECT_CHECK_INTERVAL + AMPLE_TIME)
            .since("the reset (for the one behind)")
            .pool(&[Replaced]),
    ]
}

/// A section that waits behind another section. `thread` returns the time at which the closure began, or `None` if the
/// closure never ran.
struct NextWaiter<'scope> {
    id: u64,
    thread: ScopedJoinHandle<'scope, Option<Instant>>,
}

impl<'scope> NextWaiter<'scope> {
    fn start<'env>(scope: &'scope Scope<'scope, 'env>, fixture: &'env Fixture) -> Self {
        let mut conn = fixture.connect();
        let id = id(&mut conn);
        let lock = fixture.kind.next_waiter_lock(&fixture.name).timeout(PATIENCE);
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

    /// Waits for the section to end, and records how long after `since` its closure began.
    fn join_and_measure(self, fixture: &Fixture, since: Instant) {
        let began = joined(self.thread);
        fixture.check(began.is_some(), "the one behind was not served");
        began.into_iter().for_each(|began| fixture.record_free_after(began - since));
    }
}

/// Blocks until `waiter` is queued behind the section that holds the lock. A waiter for a permit then holds the
/// turnstile and polls. A reader instead waits for the turnstile, which the exclusive section holds.
fn until_in_line(fixture: &Fixture, waiter: &NextWaiter<'_>) {
    match fixture.kind {
        Permit => fixture.until_waiting(waiter.id),
        _ => fixture.until_in_state(waiter.id, "User lock"),
    }
}

fn holder_killed(fixture: &Fixture) {
    let pool = fixture.pool();
    let (mut conn, session_id) = fixture.checkout(&pool);
    thread::scope(|scope| {
        let mut next = None;
        fixture.section(&fixture.lock(), &mut conn, |_| {
            let waiter = NextWaiter::start(scope, fixture);
            until_in_line(fixture, &waiter);
            next = Some((waiter, Instant::now()));
            fixture.kill(session_id);
            // Wait until the killed session has ended. Until then, the server may still confirm a release, even though
            // it has already responded to `KILL`.
            fixture.until_gone(session_id);
            Result::Ok(())
        });
        let (waiter, killed) = next.expect("the closure has run");
        waiter.join_and_measure(fixture, killed);
    });
    fixture.check_lock_and_pool(conn, &pool);
}

fn holder_client_killed(fixture: &Fixture) {
    for _ in 0..5 {
        let (mut client, _) = client::start(fixture);
        assert_eq!(client.receive(), "holding");
        thread::scope(|scope| {
            let waiter = NextWaiter::start(scope, fixture);
            until_in_line(fixture, &waiter);
            let killed = Instant::now();
            client::kill(client, fixture);
            waiter.join_and_measure(fixture, killed);
        });
        fixture.measure_free_from_now();
    }
}

/// Lets `waiter` run its section. For a permit, the rival must release first, because there is only one permit. For a
/// shared lock, the waiter is a reader and must get the lock while the rival still holds its slot.
fn let_waiter_through(fixture: &Fixture, waiter: NextWaiter<'_>, rival: Rival, interrupted: Instant) {
    match fixture.kind {
        Permit => {
            fixture.release_rival(rival);
            waiter.join_and_measure(fixture, interrupted);
        }
        _ => {
            waiter.join_and_measure(fixture, interrupted);
            fixture.release_rival(rival);
        }
    }
}

/// Queues two waiters behind a rival that holds the lock, and calls `interrupt`. `interrupt` receives the first
/// waiter's session id and a function. The function returns whether that waiter's section has ended.
fn interrupt_first_waiter(fixture: &Fixture, pool: &Connections, interrupt: impl FnOnce(u64, &dyn Fn() -> bool)) {
    interrupt_first_waiter_with(fixture, pool, PATIENCE, |_| (), interrupt);
}

fn interrupt_first_waiter_with(
    fixture: &Fixture,
    pool: &Connections,
    timeout: Duration,
    prepare: impl FnOnce(&mut Checkout),
    interrupt: impl FnOnce(u64, &dyn Fn() -> bool),
) {
    let rival = fixture.rival();
    let (mut conn, session_id) = fixture.checkout(pool);
    prepare(&mut conn);
    let lock = fixture.lock().timeout(timeout);
    thread::scope(|scope| {
        let first_waiter = scope.spawn(|| fixture.section(&lock, &mut conn, |_| panic!("the lock was not to be had")));
        fixture.until_waiting(session_id);
        let waiter = NextWaiter::start(scope, fixture);
        fixture.until_in_state(waiter.id, "User lock");
        let interrupted = Instant::now();
        interrupt(session_id, &|| first_waiter.is_finished());
        joined(first_waiter);
        let_waiter_through(fixture, waiter, rival, interrupted);
    });
    fixture.check_lock_and_pool(conn, pool);
}

fn first_waiter_killed(fixture: &Fixture) {
    interrupt_first_waiter(fixture, &fixture.pool(), |session_id, _| fixture.kill(session_id));
}

/// Sends `KILL QUERY` repeatedly, because it has no effect if it arrives between two polls.
fn first_waiter_query_killed(fixture: &Fixture) {
    interrupt_first_waiter(fixture, &fixture.pool(), |session_id, is_over| {
        wait_until("the wait to be interrupted", || {
            fixture.kill_query(session_id);
            is_over()
        });
    });
}

fn first_waiter_reset(fixture: &Fixture) {
    let (network, pool) = network::pool_through_proxy(fixture);
    interrupt_first_waiter(fixture, &pool, |_, _| network.reset());
}

fn first_waiter_partitioned(fixture: &Fixture) {
    let (network, pool) = network::pool_through_proxy(fixture);
    let shorten = |conn: &mut Checkout| {
        sql_query(format!("SET SESSION wait_timeout = {}", WAIT_TIMEOUT.as_secs())).execute(conn).expect("SET");
    };
    interrupt_first_waiter_with(fixture, &pool, TIMEOUT, shorten, |_, _| network.close_the_clients_end_only());
}

fn first_waiter_client_killed(fixture: &Fixture) {
    for _ in 0..3 {
        let rival = fixture.rival();
        let (client, session_id) = client::start(fixture);
        fixture.until_waiting(session_id);
        thread::scope(|scope| {
            let waiter = NextWaiter::start(scope, fixture);
            fixture.until_in_state(waiter.id, "User lock");
            let killed = Instant::now();
            client::kill(client, fixture);
            let_waiter_through(fixture, waiter, rival, killed);
        });
        fixture.measure_free_from_now();
    }
}

fn server_killed_with_a_line(fixture: &Fixture) {
    server::with_server_killed(fixture, |mut conn, kill| {
        thread::scope(|scope| {
            let mut line = None;
            fixture.section(&fixture.lock(), &mut conn, |_| {
                let waiter = NextWaiter::start(scope, fixture);
                until_in_line(fixture, &waiter);
                line = Some(waiter);
                kill();
                Result::Ok(())
            });
            fixture.check(joined(line.expect("the closure has run").thread).is_none(), "somebody was served");
        });
        conn
    });
}
