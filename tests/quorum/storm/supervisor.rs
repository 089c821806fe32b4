//! Starts, suspends and kills the contenders of a storm. Some contenders are threads of the test process, each with its
//! own quorum, and the others are threads of child processes.

use std::{
    os::unix::process::ExitStatusExt,
    panic,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use testkit::{
    child::{self, Child},
    common::{PATIENCE, wait_until},
};

use super::{
    contender::{Config, Contender, IDLE_LIMIT, Plan},
    history::{Event, Log, Outcome, Tail, TempHistory, Thread, now, sections},
};
use crate::fixture::{TestQuorum, holders, servers, urls};

const THREADS: u32 = 4;
const PROCESSES: u32 = 3;
/// The threads of one child process share a quorum, and therefore its queue.
const THREADS_PER_CHILD: u32 = 2;

/// The arguments that make a child process run only the test at the end of this file. That test detects that it is in a
/// child process, and acts as a contender.
const CHILD_ARGUMENTS: [&str; 3] =
    ["--exact", "storm::supervisor::all_sections_of_a_single_contender_return_ok_without_faults", "--nocapture"];

pub struct Supervisor {
    config: Config,
    log: Log,
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<TestQuorum>>,
    children: Vec<Mutex<ChildProcess>>,
    /// The number that identifies the next child in the history. Each contender thread of the test process also uses
    /// up one process number.
    next_process: AtomicU32,
}

struct ChildProcess {
    process: u32,
    child: Child,
}

impl Supervisor {
    pub fn start(config: &Config) -> Self {
        let log = Log::open(&config.history).expect("the history");
        let stop = Arc::new(AtomicBool::new(false));
        let contend = |process| {
            let (config, stop) = (config.clone(), stop.clone());
            thread::spawn(move || {
                let mut contender = Contender::new(&config, config.quorum(), Thread { process, thread: 0 });
                while !stop.load(Ordering::Relaxed) {
                    contender.contend();
                }
                contender.quorum
            })
        };
        let threads = (0..THREADS).map(contend).collect();
        let child_process = |process| Mutex::new(ChildProcess { process, child: start_child(config, process) });
        let children = (THREADS..THREADS + PROCESSES).map(child_process).collect();
        Self { config: config.clone(), log, stop, threads, children, next_process: AtomicU32::new(THREADS + PROCESSES) }
    }

    /// Kills a random child with SIGKILL, and starts a replacement. Returns `false` without killing the child if it is
    /// currently frozen.
    pub fn replace_one(&self) -> bool {
        let Ok(mut child_process) = self.random_child().try_lock() else { return false };
        let process = self.next_process.fetch_add(1, Ordering::Relaxed);
        let new = ChildProcess { process, child: start_child(&self.config, process) };
        self.kill(std::mem::replace(&mut child_process, new));
        true
    }

    fn random_child(&self) -> &Mutex<ChildProcess> {
        &self.children[fastrand::usize(..self.children.len())]
    }

    fn kill(&self, ChildProcess { process, child }: ChildProcess) {
        let status = child.kill();
        assert_eq!(status.signal(), Some(Signal::KILL.as_raw()), "process {process} ended by itself: {status}");
        self.log.write(&Event::Killed { process });
    }

    /// Suspends a random child with SIGSTOP for `time`. Does nothing if that child is already frozen.
    pub fn freeze_one(&self, time: Duration) {
        let Ok(child_process) = self.random_child().try_lock() else { return };
        let from = now();
        child_process.signal(Signal::STOP);
        thread::sleep(time);
        child_process.signal(Signal::CONT);
        // The child may need a moment to run again after SIGCONT, and the logged period does not include that delay.
        self.log.write(&Event::Frozen { process: child_process.process, from, to: now() });
    }

    pub fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    /// Returns whether all contender threads of this process have finished their last section.
    pub fn has_stopped(&self) -> bool {
        self.threads.iter().all(JoinHandle::is_finished)
    }

    /// Kills the children. Returns the quorums that the contender threads used, so that the test can check their
    /// recovery.
    pub fn finish(mut self) -> Vec<TestQuorum> {
        for child_process in std::mem::take(&mut self.children) {
            self.kill(child_process.into_inner().expect("no panic"));
        }
        self.threads.into_iter().map(|thread| thread.join().expect("no panic")).collect()
    }
}

impl ChildProcess {
    fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(self.child.id() as i32).expect("a process id");
        kill_process(pid, signal).expect("a process that lives");
    }
}

fn start_child(config: &Config, process: u32) -> Child {
    let [a, b, c] = &config.urls;
    let history = config.history.to_str().expect("text");
    let within = config.answer_within.as_millis().to_string();
    Child::start(&[a, b, c, &config.name, history, &within, &process.to_string()], &CHILD_ARGUMENTS)
}

/// If this process is a child of the storm, runs contenders until the process is killed. Otherwise returns `None`.
fn contend_if_child() -> Option<()> {
    let arguments = child::arguments()?;
    let [a, b, c, name, history, within, process] = &arguments[..] else { panic!("seven arguments: {arguments:?}") };
    let config = Config {
        urls: [a, b, c].map(Clone::clone),
        name: name.clone(),
        history: history.into(),
        answer_within: Duration::from_millis(within.parse().expect("a number")),
        idle_limit: IDLE_LIMIT,
    };
    let process = process.parse().expect("a number");
    let log = Log::open(&config.history).expect("the history");
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        log.write(&Event::Violation { process, what: panic.to_string() });
        print(panic);
    }));
    let quorum = config.quorum();
    thread::scope(|scope| {
        for thread in 0..THREADS_PER_CHILD {
            let mut contender = Contender::new(&config, quorum.clone(), Thread { process, thread });
            scope.spawn(move || {
                loop {
                    contender.contend();
                }
            });
        }
    });
    Some(())
}

#[test]
fn all_sections_of_a_single_contender_return_ok_without_faults() {
    if contend_if_child().is_some() {
        return;
    }
    let temp_history = TempHistory::new();
    let config = Config {
        urls: urls(servers()).map(str::to_owned),
        name: testkit::common::unique_name("contender"),
        history: temp_history.path(),
        answer_within: PATIENCE,
        idle_limit: PATIENCE,
    };
    let mut contender = Contender::new(&config, config.quorum(), Thread { process: 0, thread: 0 });
    for _ in 0..20 {
        assert_eq!(contender.section(Plan::without_failures()), Outcome::Ok);
        // The next section may use `try_run`, which does not wait for a node that is still releasing the lock.
        wait_until("the lock to be free everywhere", || holders(servers(), &config.name) == [None; 3]);
    }
    let sections = sections(&Tail::of(&config.history).unwrap().read());
    assert_eq!(sections.len(), 20);
    assert!(sections.iter().all(|section| section.outcome() == Some(Outcome::Ok)), "{sections:#?}");
}
