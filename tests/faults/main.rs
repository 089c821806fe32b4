//! The fault matrix: what a section promises, under every fault that we can make happen to it, on real servers.
//!
//! Each scenario declares what its caller is to see, how soon the lock is free for somebody else, and what the pool
//! serves afterwards. Always besides: no value or error of the work is lost, and a bystander's session is unharmed.
//! After the fault, the pool's next section succeeds within `SOON`, and the sessions that the pool has replaced end
//! within `SOON`. `cargo test --test faults --all-features [PART OF A NAME]` ends with one report; `TEST_SERVER` names
//! the server.

mod async_fixture;
mod client;
mod connection;
mod deadlock;
mod fixture;
mod guards;
mod hand_off;
mod killed;
mod limits;
mod lock;
mod network;
mod nonblocking;
mod observer;
mod panics;
mod permits;
mod pools;
mod race;
mod report;
mod runner;
mod scenario;
mod server;
mod servers;
mod sql;
mod subprocess;

use std::sync::Arc;

use libtest_mimic::{Arguments, Trial};
use scenario::Scenario;

/// Most scenarios wait for something most of the time.
const THREADS: usize = 4;

fn main() {
    if let Some(arguments) = testkit::child::arguments() {
        return match arguments.get(2).map(String::as_str) {
            Some(guards::CHILD) => guards::main(&arguments),
            Some(subprocess::CHILD) => subprocess::main(&arguments),
            _ => client::main(&arguments),
        };
    }
    runner::silence_panics_on_purpose();
    let mut arguments = Arguments::from_args();
    arguments.test_threads.get_or_insert(THREADS);

    let report = Arc::default();
    let trials = scenarios().into_iter().map(|scenario| {
        let report = Arc::clone(&report);
        Trial::test(scenario.name, move || runner::run_scenario(&scenario, &report).map_err(Into::into))
    });
    let conclusion = libtest_mimic::run(&arguments, trials.collect());
    report::print(&report);
    conclusion.exit()
}

fn scenarios() -> Vec<Scenario> {
    [
        // These take longest, so they come first.
        guards::scenarios(),
        server::scenarios(),
        network::scenarios(),
        nonblocking::scenarios(),
        permits::scenarios(),
        limits::scenarios(),
        killed::scenarios(),
        client::scenarios(),
        subprocess::scenarios(),
        deadlock::scenarios(),
        panics::scenarios(),
        connection::scenarios(),
        pools::scenarios(),
        hand_off::scenarios(),
    ]
    .concat()
}
