//! Measures this crate against other libraries and hand-written SQL. `benches/run` starts this program, and turns its
//! output into `docs/benchmarks.md`.
//!
//! `peers CASE` prints the results of one case as a line of JSON. `TEST_SERVER` selects the server, as it does for the
//! tests.
//!
//! Two cases start this program again as a client. The case `instructions` runs `peers repeat CONTENDER COUNT` under
//! valgrind, and the case `processes` runs `peers share URL`.

use std::env;

use figure::Figure;

mod async_round_trips;
mod c_client;
mod callgrind;
mod contenders;
mod cpu;
mod distributed_lock;
mod figure;
mod instructions;
mod ledger;
mod migrations;
mod nonblocking;
mod permits;
mod pin;
mod processes;
mod python;
mod quorum;
mod round_trips;
mod rounds;
mod scale;
mod section;
mod service;
mod several;
mod slow_network;
mod threads;
mod transaction;

/// Each case runs in its own process, because only some cases pin their process to one CPU.
const CASES: [Case; 14] = [
    ("service", service::measure),
    ("blocking", section::blocking),
    ("async", section::nonblocking),
    ("instructions", instructions::measure),
    ("round-trips", round_trips::measure),
    ("several", several::measure),
    ("threads", threads::measure),
    ("transaction", transaction::measure),
    ("processes", processes::measure),
    ("permits", permits::measure),
    ("quorum", quorum::measure),
    ("migrations", migrations::measure),
    ("ledger", ledger::measure),
    ("scale", scale::measure),
];

type Case = (&'static str, fn() -> Vec<Figure>);

fn main() {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match arguments[..] {
        ["repeat", title, count] => instructions::repeat(title, count.parse().expect("a number of sections")),
        ["share", url] => processes::run_client(url),
        [wanted] => run(wanted),
        _ => panic!("which case? {:?}", CASES.map(|(name, _)| name)),
    }
}

fn run(wanted: &str) {
    let case = CASES.iter().find(|(name, _)| *name == wanted);
    let (_, measure) = case.unwrap_or_else(|| panic!("no case {wanted}: {:?}", CASES.map(|(name, _)| name)));
    let load_meter = cpu::LoadMeter::start();
    let figures = measure();
    println!("{}", serde_json::json!({ "figures": figures, "others": load_meter.others() }));
}
