//! The server killed, and stopped for a while.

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
    scenario::{Fate, Outcome::*, SOON, Scenario, Served::*, scenario},
    servers,
    sql::PATIENCE,
};

/// For how long a server is stopped.
const STOPPED: Duration = Duration::from_millis(1500);

/// Of a wait that is to be seen, and then to end while the server is stopped.
const TIMEOUT: Duration = SOON;

pub fn scenarios() -> Vec<Scenario> {
    vec![
        scenario("server_killed_while_waiting", server_killed_while_waiting, &[Broken])
            .since("the restart")
            .pool(&[Replaced])
            .server(Fate::Killed),
        scenario("server_killed_during_the_work", server_killed_during_the_work, &[Lost])
            .since("the restart")
            .pool(&[Replaced])
            .server(Fate::Killed),
        // Longer than the section would wait: it learns late that it was in vain.
        scenario("server_stopped_while_waiting", server_stopped_while_waiting, &[Timeout])
            .since("the holder's release")
            .pool(&[Kept])
            .server(Fate::Stopped),
        scenario("server_stopped_during_the_work", server_stopped_during_the_work, &[Ok])
            .pool(&[Kept])
            .server(Fate::Stopped),
    ]
}

/// Plays `section` on a connection to the server, which dies when it says so. Its address then leads to a new one.
pub fn killed(fixture: &Fixture, section: impl FnOnce(Checkout, &dyn Fn()) -> Checkout) {
    let next = servers::spare();
    let network = Proxy::to(&fixture.server);
    let pool = fixture.pool_at(network.url());
    let (conn, _) = fixture.checkout(&pool);
    let conn = section(conn, &|| {
        network.lead_to(&next);
        kill(&fixture.server);
    });
    fixture.move_to(&next);
    fixture.free_and_serves(conn, &pool);
    drop(pool);
    servers::give_back(Arc::clone(&next));
}

pub fn server_killed_while_waiting(fixture: &Fixture) {
    let _rival = fixture.rival();
    killed(fixture, |mut conn, kill| {
        fixture.waiting_section(&mut conn, |_| kill());
        conn
    });
}

pub fn server_killed_during_the_work(fixture: &Fixture) {
    killed(fixture, |mut conn, kill| {
        fixture.section(&fixture.lock(), &mut conn, |_| {
            kill();
            Result::Ok(())
        });
        conn
    });
}

pub fn server_stopped_while_waiting(fixture: &Fixture) {
    let (pool, rival) = (fixture.pool(), fixture.rival());
    let (mut conn, own) = fixture.checkout(&pool);
    let lock = fixture.lock().timeout(TIMEOUT);
    let start = Instant::now();
    thread::scope(|scope| {
        let section = scope.spawn(|| fixture.section(&lock, &mut conn, |_| panic!("the lock was not to be had")));
        fixture.until_waiting(own);
        stop(&fixture.server);
        thread::sleep((TIMEOUT + STOPPED).saturating_sub(start.elapsed()));
        fixture.check(!section.is_finished(), "the section ended while the server was stopped");
        resume(&fixture.server);
        joined(section);
    });
    fixture.free_after(rival);
    drop(conn);
    fixture.serves(&pool);
}

fn server_stopped_during_the_work(fixture: &Fixture) {
    let pool = fixture.pool();
    let (mut conn, _) = fixture.checkout(&pool);
    let start = Instant::now();
    thread::scope(|scope| {
        fixture.section(&fixture.lock(), &mut conn, |_| {
            stop(&fixture.server);
            scope.spawn(|| {
                thread::sleep(STOPPED);
                resume(&fixture.server);
            });
            Result::Ok(())
        });
        fixture.check(start.elapsed() >= STOPPED, "the section ended while the server was stopped");
    });
    fixture.free_and_serves(conn, &pool);
}

pub fn kill(server: &Server) {
    signal(server, Signal::KILL);
    assert!(server.ends_within(PATIENCE), "the server survives");
}
