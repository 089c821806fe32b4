//! Measures the Python libraries. Each runs in its own process, which times its own batches of sections.

use std::{
    env,
    io::{BufRead, BufReader, Write},
    process::{Command, Stdio},
    time::Duration,
};

use crate::contenders::Contender;

/// Starts `python/section.py` for `peer`, which must be a key of that script's `PEERS`. The environment variable
/// `PEERS_PYTHON` names an interpreter that has the libraries installed.
#[expect(clippy::zombie_processes, reason = "it ends when its standard input does: at the latest with us")]
pub fn contender(peer: &str, batch: u64, socket: &str) -> Contender {
    let python = env::var("PEERS_PYTHON").expect("PEERS_PYTHON, as benches/run sets it");
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/python/section.py");
    let mut child = Command::new(python)
        .args([script, peer, socket])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("Python");
    let mut queries = child.stdin.take().expect("a pipe");
    let mut responses = BufReader::new(child.stdout.take().expect("a pipe")).lines();
    let mut response = move || responses.next().expect("a response (Python has ended)").expect("a line");

    let title = response().leak();
    let sections = move |count| {
        writeln!(queries, "{count}").expect("Python to listen");
        Duration::from_nanos(response().parse().expect("nanoseconds"))
    };
    Contender { title, batch, sections: Box::new(sections) }
}
