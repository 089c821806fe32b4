//! Ways to have a section, ours and others', measured side by side. `benches/run` starts it and puts into the docs what
//! it prints.
//!
//! `peers CASE` prints the figures as a line of JSON; `TEST_SERVER` names the server, as for the tests.
//! `peers repeat CONTENDER COUNT` is the client that the case `instructions` runs under valgrind, `peers share URL` a
//! client of the case `processes`.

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

/// Each is run in a process of its own, so that one may be pinned and another not.
const CASES: [Case; 12] = [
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
