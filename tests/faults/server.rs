//! Scenarios that kill the server's process, or suspend it for a while.

use std::{
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use rustix::process::Signal;
use test_server::Server;

use testkit::{
    clusters::{resume, signal, stop},
    proxy::Proxy,
};

use crate::{
    fixture::{Checkout, Fixture, joined},
    scenario::{AMPLE_TIME, Outcome::*, PoolConnection::*, Scenario, ServerImpact, scenario},
    servers,
    sql::PATIENCE,
};

const STOP_DURATION: Duration = Duration::from_millis(1500);

/// The timeout of a waiting section. It is long enough for the test to see the wait and stop the server first.
const TIMEOUT: Duration = AMPLE_TIME;

pub fn scenarios() -> Vec<Scenario> {
    vec![
        scenario("server_killed_while_waiting", server_killed_while_waiting, &[Broken])
            .since("the restart")
            .pool(&[Replaced])
            .server(ServerImpact::Killed),
        scenario("server_killed_during_the_work", server_killed_during_the_work, &[Lost])
            .since("the restart")
            .pool(&[Replaced])
            .server(ServerImpact::Killed),
        // The server stays stopped beyond the section's timeout, so the section returns `Timeout` late.
        scenario("server_stopped_while_waiting", server_stopped_while_waiting, &[Timeout])
            .since("the holder's release")
            .pool(&[Kept])
            .server(ServerImpact::Stopped),
        scenario("server_stopped_during_the_work", server_stopped_during_the_work, &[Ok])
            .pool(&[Kept])
            .server(ServerImpact::Stopped),
    ]
}

/// Calls `section` with a connection and a function that kills the server. That function also redirects new connections
/// to a spare server, which simulates a restart.
pub fn with_server_killed(fixture: &Fixture, section: impl FnOnce(Checkout, &dyn Fn()) -> Checkout) {
    let next = servers::spare();
    let network = Proxy::to(&fixture.server);
    let pool = fixture.pool_at(network.url());
    let (conn, _) = fixture.checkout(&pool);
    let conn = section(conn, &|| {
        network.redirect_to(&next);
        kill(&fixture.server);
    });
    fixture.move_to(&next);
    fixture.check_lock_and_pool(conn, &pool);
    drop(pool);
    servers::give_back(Arc::clone(&next));
}

pub fn server_killed_while_waiting(fixture: &Fixture) {
    let _rival = fixture.rival();
    with_server_killed(fixture, |mut conn, kill| {
        fixture.waiting_section(&mut conn, |_| kill());
        conn
    });
}

pub fn server_killed_during_the_work(fixture: &Fixture) {
    with_server_killed(fixture, |mut conn, kill| {
        fixture.section(&fixture.lock(), &mut conn, |_| {
            kill();
            Result::Ok(())
        });
        conn
    });
}

pub fn server_stopped_while_waiting(fixture: &Fixture) {
    let (pool, rival) = (fixture.pool(), fixture.rival());
    let (mut conn, session_id) = fixture.checkout(&pool);
    let lock = fixture.lock().timeout(TIMEOUT);
    let start = Instant::now();
    thread::scope(|scope| {
        let section = scope.spawn(|| fixture.section(&lock, &mut conn, |_| panic!("the lock was not to be had")));
        fixture.until_waiting(session_id);
        stop(&fixture.server);
        thread::sleep((TIMEOUT + STOP_DURATION).saturating_sub(start.elapsed()));
        fixture.check(!section.is_finished(), "the section ended while the server was stopped");
        resume(&fixture.server);
        joined(section);
    });
    fixture.release_and_measure(rival);
    drop(conn);
    fixture.check_pool(&pool);
}

fn server_stopped_during_the_work(fixture: &Fixture) {
    let pool = fixture.pool();
    let (mut conn, _) = fixture.checkout(&pool);
    let start = Instant::now();
    thread::scope(|scope| {
        fixture.section(&fixture.lock(), &mut conn, |_| {
            stop(&fixture.server);
            scope.spawn(|| {
                thread::sleep(STOP_DURATION);
                resume(&fixture.server);
            });
            Result::Ok(())
        });
        fixture.check(start.elapsed() >= STOP_DURATION, "the section ended while the server was stopped");
    });
    fixture.check_lock_and_pool(conn, &pool);
}

pub fn kill(server: &Server) {
    signal(server, Signal::KILL);
    assert!(server.ends_within(PATIENCE), "the server survives");
}
