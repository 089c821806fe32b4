//! Measures the fairness of `NamedLockPool` when two processes with eight threads each compete for one lock. Reports
//! the longest wait, and the share of all sections that the less successful process ran.

use std::{
    env,
    io::{BufRead, BufReader, Write, stdin},
    process::{Child, ChildStdin, ChildStdout, Command, Stdio},
    sync::atomic::{AtomicU64, Ordering},
    thread,
    time::{Duration, Instant},
};

use diesel_named_lock::pool::NamedLockPool;
use test_server::{Product, Server};

use crate::{
    figure::Figure,
    threads::{pool, work},
};

const NAME: &str = "bench:processes";
const LOCK_TIMEOUT: Duration = Duration::from_mins(1);
const THREADS: usize = 8;
const TIME: Duration = Duration::from_secs(1);

pub fn measure() -> Vec<Figure> {
    let server = Server::start(Product::wanted()).expect("a private server");
    let rounds = [(); 5].map(|()| round(&server));
    let table = "Fairness of `NamedLockPool`: two processes of 8 threads";
    vec![
        Figure::new(table, &server, "smaller share of the sections", &rounds.map(|(share, _)| share), "%"),
        Figure::new(table, &server, "longest wait", &rounds.map(|(_, wait)| wait), "ms"),
    ]
}

/// Returns two numbers: the percentage of all sections that the less successful process ran, and the longest wait in
/// milliseconds.
fn round(server: &Server) -> (f64, f64) {
    let mut processes = [(); 2].map(|()| Process::start(server.url()));
    processes.iter_mut().for_each(|process| assert_eq!(process.line(), "ready"));
    processes.iter_mut().for_each(|process| process.input.write_all(b"go\n").expect("a process that listens"));
    let [(first, first_wait), (second, second_wait)] = processes.each_mut().map(Process::read_results);
    (100.0 * first.min(second) / (first + second), first_wait.max(second_wait))
}

struct Process {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Process {
    fn start(url: &str) -> Self {
        let this = env::current_exe().expect("this very program");
        let mut child = Command::new(this)
            .args(["share", url])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("another process");
        let (input, output) = (child.stdin.take().expect("a pipe"), child.stdout.take().expect("a pipe"));
        Self { child, input, output: BufReader::new(output) }
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.output.read_line(&mut line).expect("a line");
        line.trim_end().to_owned()
    }

    /// Waits for the process to finish. Returns its number of sections, and its longest wait in milliseconds.
    fn read_results(&mut self) -> (f64, f64) {
        let line = self.line();
        assert!(self.child.wait().expect("a child of ours").success());
        let (sections, wait) = line.split_once(' ').expect("two figures");
        (sections.parse().expect("a number"), wait.parse().expect("a number"))
    }
}

/// Runs one of the two competing processes, and prints its number of sections and its longest wait.
pub fn run_client(url: &str) {
    let locks = NamedLockPool::new(pool(url, 4));
    println!("ready");
    stdin().read_line(&mut String::new()).expect("the word to go");
    let (sections, longest_wait) = (AtomicU64::new(0), AtomicU64::new(0));
    let start = Instant::now();
    let run = || {
        while start.elapsed() < TIME {
            let requested_at = Instant::now();
            let section = |conn: &mut _| {
                longest_wait.fetch_max(requested_at.elapsed().as_micros() as u64, Ordering::Relaxed);
                work(conn)
            };
            locks.with_named_lock(NAME, LOCK_TIMEOUT, section).expect("a section");
            sections.fetch_add(1, Ordering::Relaxed);
        }
    };
    thread::scope(|scope| (0..THREADS).for_each(|_| drop(scope.spawn(run))));
    println!("{} {}", sections.into_inner(), longest_wait.into_inner() as f64 / 1000.0);
}
