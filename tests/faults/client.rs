//! Scenarios that kill the client process with `SIGKILL`. The client is this test program, run as a child process.

use std::{io::Read, os::unix::process::ExitStatusExt, time::Instant};

use testkit::child::{self, Child};

use crate::{
    fixture::{Fixture, WorkResult},
    lock::Kind,
    scenario::{AMPLE_TIME, Outcome::*, Scenario, scenario},
    sql::{PATIENCE, connect, id},
};

const SIGKILL: i32 = 9;

pub fn scenarios() -> Vec<Scenario> {
    vec![
        scenario("client_killed_while_holding", client_killed_while_holding, &[ProcessKilled])
            .free_within(AMPLE_TIME)
            .since("the kill"),
        // The server may grant the lock to the dead client's session before noticing the disconnect, so the lock may
        // not be free at once.
        scenario("client_killed_while_waiting", client_killed_while_waiting, &[ProcessKilled])
            .free_within(AMPLE_TIME)
            .since("the holder's release"),
    ]
}

/// Runs in the child process. Prints the session id, acquires the lock, and prints `holding`. Then holds the lock for
/// as long as standard input stays open and silent.
pub fn main(arguments: &[String]) {
    let mut conn = connect(&arguments[0]);
    child::send_to_parent(id(&mut conn));
    let kind = arguments.get(2).and_then(|arg| Kind::from_arg(arg)).expect("what to lock");
    let lock = kind.lock(&arguments[1]).timeout(PATIENCE);
    let outcome: WorkResult = lock.run(&mut conn, |_| {
        child::send_to_parent("holding");
        let _ = std::io::stdin().read(&mut [0]);
        Result::Ok(())
    });
    outcome.expect("a section");
}

/// Starts a client process, and returns it with its session id.
pub fn start(fixture: &Fixture) -> (Child, u64) {
    let mut client = Child::start(&[fixture.server.url(), &fixture.name, &fixture.kind.to_arg()], &[]);
    let id = client.receive().parse().expect("a connection id");
    (client, id)
}

pub fn kill(client: Child, fixture: &Fixture) {
    let status = client.kill();
    fixture.check(status.signal() == Some(SIGKILL), &format!("the client ended with {status}"));
    fixture.record_outcome(ProcessKilled);
}

pub fn client_killed_while_holding(fixture: &Fixture) {
    for _ in 0..10 {
        let (mut client, session_id) = start(fixture);
        assert_eq!(client.receive(), "holding");
        assert_eq!(fixture.holder(), Some(session_id));
        let killed = Instant::now();
        kill(client, fixture);
        fixture.measure_free_since(killed);
    }
}

fn client_killed_while_waiting(fixture: &Fixture) {
    for _ in 0..10 {
        let rival = fixture.rival();
        let (client, session_id) = start(fixture);
        fixture.until_waiting(session_id);
        kill(client, fixture);
        fixture.release_and_measure(rival);
    }
}
