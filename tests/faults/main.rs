//! Injects faults into sections on real servers, and checks the results against the documented promises.
//!
//! Each scenario declares what the caller gets, how soon another session can acquire the lock, and which connection the
//! pool returns afterwards. In addition, the closure's value or error must never be lost, and an unrelated session must
//! be unharmed. After the fault, the pool's next section must succeed within `AMPLE_TIME`, and the sessions that the
//! pool has replaced must end within `AMPLE_TIME`.
//!
//! Run `cargo test --test faults --all-features [PART OF A NAME]`, which prints a report at the end. `TEST_SERVER`
//! selects the server.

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

/// The default number of scenarios that run at once. Most scenarios spend most of their time waiting.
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
        // The slowest scenarios start first.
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
