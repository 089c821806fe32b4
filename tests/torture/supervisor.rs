//! Starts and controls the worker processes, and collects their messages.

use std::{
    collections::{HashMap, HashSet},
    env,
    io::{self, BufRead, BufReader, Write},
    process::{Child, ChildStdin, Command, Stdio},
    sync::mpsc::{Receiver, Sender, channel},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process};

use crate::{
    WORKER, control,
    history::{Closed, GivenUp, Gone, Outcome, Report, SelfKill},
    message::{Message, value_name},
    violation::{Kind, Violation},
    worker::{HANG_TIMEOUT, WorkerOptions},
};

/// How long to wait for a worker to pause or exit. This is longer than [`HANG_TIMEOUT`], so that a worker can report a
/// hang itself first.
const WORKER_TIMEOUT: Duration = HANG_TIMEOUT.saturating_add(Duration::from_secs(90));

/// How long to wait for the workers to exit after a violation, when some of them may hang.
const EXIT_TIMEOUT_AFTER_VIOLATION: Duration = Duration::from_secs(5);

pub struct Supervisor {
    workers: Vec<Worker>,
    inbox: Receiver<(u8, u16, Message)>,
    outbox: Sender<(u8, u16, Message)>,
    pub reports: Vec<Report>,
    /// The number of sections whose closure ran.
    pub ran: usize,
    /// For each process, the time of its last successful section.
    pub succeeded: Vec<Instant>,
    pub hand_offs: usize,
    pub violations: Vec<Violation>,
    /// Maps each session id to the `process` and `life` of the worker that opened the session.
    sessions: HashMap<u64, (u8, u16)>,
    pub killed: Vec<SelfKill>,
    pub closed: Vec<Closed>,
    pub gone: Vec<Gone>,
    pub given_up: Vec<GivenUp>,
    /// For each process, the `life` (restart count) of the worker that reported being idle. An entry is `None` if
    /// there was no such report.
    idle: Vec<Option<u16>>,
}

struct Worker {
    options: WorkerOptions,
    child: Child,
    input: Option<ChildStdin>,
    reader: Option<JoinHandle<()>>,
}

impl Supervisor {
    pub fn start(options: impl IntoIterator<Item = WorkerOptions>) -> io::Result<Self> {
        let (outbox, inbox) = channel();
        let workers =
            options.into_iter().map(|options| Worker::start(options, &outbox)).collect::<Result<Vec<_>, _>>()?;
        let idle = vec![None; workers.len()];
        Ok(Self {
            succeeded: vec![Instant::now(); workers.len()],
            workers,
            inbox,
            outbox,
            reports: Vec::new(),
            ran: 0,
            hand_offs: 0,
            violations: Vec::new(),
            sessions: HashMap::new(),
            killed: Vec::new(),
            closed: Vec::new(),
            gone: Vec::new(),
            given_up: Vec::new(),
            idle,
        })
    }

    /// Handles the pending messages, and records a violation for each worker that has exited unexpectedly.
    pub fn poll(&mut self) {
        while let Ok(message) = self.inbox.try_recv() {
            self.handle_message(message);
        }
        for worker in &mut self.workers {
            if let Ok(Some(status)) = worker.child.try_wait() {
                let WorkerOptions { process, life, .. } = worker.options;
                let what = format!("process {process} (life {life}) ended by itself: {status}");
                self.violations.push(Violation::new(Kind::Impossible, what));
            }
        }
    }

    fn handle_message(&mut self, (process, life, message): (u8, u16, Message)) {
        match message {
            Message::Section(report) => {
                self.ran += usize::from(report.outcome.ran());
                if report.outcome == Outcome::Ok {
                    self.succeeded[usize::from(process)] = Instant::now();
                }
                self.reports.push(report);
            }
            Message::Opened(connection) => drop(self.sessions.insert(connection, (process, life))),
            Message::SelfKill(killed) => self.killed.push(killed),
            Message::GivenUp(given_up) => self.given_up.push(given_up),
            Message::Closed(closed) => self.closed.push(closed),
            Message::HandedOff => self.hand_offs += 1,
            Message::Idle => self.idle[usize::from(process)] = Some(life),
            Message::Violation(violation) => self.violations.push(violation),
        }
    }

    /// Pauses the workers, and waits until all sections have ended and all connections are back in their pools. Returns
    /// `false` if the wait times out, or if any violation is found in the meantime.
    pub fn pause(&mut self) -> bool {
        self.idle.fill(None);
        self.workers.iter_mut().for_each(|worker| worker.send_command(control::PAUSE));
        let deadline = Instant::now() + WORKER_TIMEOUT;
        while let Some(busy) = self.busy() {
            if let Ok(message) = self.inbox.recv_timeout(Duration::from_millis(100)) {
                self.handle_message(message);
            }
            self.poll();
            if Instant::now() > deadline {
                self.add_violation(
                    Kind::NeverWoken,
                    format!("process {busy} did not finish its sections within {WORKER_TIMEOUT:?}"),
                );
            }
            if !self.violations.is_empty() {
                return false;
            }
        }
        true
    }

    fn busy(&self) -> Option<u8> {
        let is_idle = |worker: &&Worker| self.idle[usize::from(worker.options.process)] == Some(worker.options.life);
        self.workers.iter().find(|worker| !is_idle(worker)).map(|worker| worker.options.process)
    }

    pub fn resume(&mut self) {
        self.workers.iter_mut().for_each(|worker| worker.send_command(control::GO));
    }

    /// Kills a worker with `SIGKILL`, and starts a replacement. The sections that the worker was running are never
    /// reported.
    pub fn replace(&mut self, victim: usize) -> io::Result<()> {
        let victim = victim % self.workers.len();
        let worker = &mut self.workers[victim];
        worker.kill();
        let options = WorkerOptions { life: worker.options.life + 1, ..worker.options.clone() };
        let WorkerOptions { process, life, .. } = worker.options;
        *worker = Worker::start(options, &self.outbox)?;
        self.poll();
        self.sessions.retain(|_, owner| *owner != (process, life));
        Ok(())
    }

    /// Pauses a worker with `SIGSTOP`, and resumes it after `time`.
    pub fn stop_for(&mut self, victim: usize, time: Duration) {
        let victim = victim % self.workers.len();
        let _stopped = Stopped::new(self.workers[victim].child.id());
        thread::sleep(time);
    }

    /// Records each of the workers' sessions that is not in `present` as gone.
    pub fn record_gone_sessions(&mut self, present: &[u64]) {
        let present: HashSet<u64> = present.iter().copied().collect();
        let gone = self.sessions.iter().filter(|(connection, _)| !present.contains(connection));
        self.gone.extend(gone.map(|(&connection, &(process, life))| Gone { connection, process, life }));
        self.sessions.retain(|connection, _| present.contains(connection));
    }

    /// Stops the workers, and waits for them to finish their current sections.
    pub fn end(&mut self) {
        self.workers.iter_mut().for_each(|worker| worker.input = None);
        // A violation has already decided the result of the run, so don't wait long in that case.
        let deadline =
            Instant::now() + if self.violations.is_empty() { WORKER_TIMEOUT } else { EXIT_TIMEOUT_AFTER_VIOLATION };
        for index in 0..self.workers.len() {
            let worker = &mut self.workers[index];
            let process = worker.options.process;
            let ended = worker.wait_for_exit(deadline);
            worker.kill();
            match ended {
                _ if !self.violations.is_empty() => {}
                Some(true) => {}
                Some(false) => self.add_violation(Kind::Impossible, format!("process {process} failed at its end")),
                None => self.add_violation(
                    Kind::NeverWoken,
                    format!("process {process} did not end within {WORKER_TIMEOUT:?}"),
                ),
            }
        }
        while let Ok(message) = self.inbox.try_recv() {
            self.handle_message(message);
        }
    }

    fn add_violation(&mut self, kind: Kind, what: String) {
        self.violations.push(Violation::new(kind, what));
    }
}

impl Worker {
    fn start(options: WorkerOptions, outbox: &Sender<(u8, u16, Message)>) -> io::Result<Self> {
        let mut child = Command::new(env::current_exe()?)
            .arg(WORKER)
            .args(arguments(&options))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let (input, output) = (child.stdin.take(), child.stdout.take().expect("it is piped"));
        let (outbox, process, life) = (outbox.clone(), options.process, options.life);
        let reader = thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                if let Some(message) = Message::read(&line) {
                    let _ = outbox.send((process, life, message));
                }
            }
        });
        Ok(Self { options, child, input, reader: Some(reader) })
    }

    fn send_command(&mut self, command: &str) {
        // Ignore write errors, because `Supervisor::poll` reports a worker that has exited.
        let _ = self.input.as_mut().map(|input| writeln!(input, "{command}"));
    }

    /// Returns whether the worker exited successfully, or `None` if it is still running at the deadline.
    fn wait_for_exit(&mut self, deadline: Instant) -> Option<bool> {
        loop {
            match self.child.try_wait() {
                Ok(None) if Instant::now() > deadline => return None,
                Ok(None) => thread::sleep(Duration::from_millis(2)),
                Ok(Some(status)) => return Some(status.success()),
                Err(_) => return Some(false),
            }
        }
    }

    /// Kills the worker, and waits until all of its messages have reached the supervisor's inbox.
    fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        let _ = self.reader.take().map(JoinHandle::join);
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Pauses a process with `SIGSTOP`, and resumes it when this value is dropped.
pub struct Stopped(Option<Pid>);

impl Stopped {
    pub fn new(pid: u32) -> Self {
        let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
        Self(pid.filter(|&pid| kill_process(pid, Signal::STOP).is_ok()))
    }
}

impl Drop for Stopped {
    fn drop(&mut self) {
        let _ = self.0.map(|pid| kill_process(pid, Signal::CONT));
    }
}

fn arguments(options: &WorkerOptions) -> Vec<String> {
    let WorkerOptions {
        url,
        tcp_url,
        seed,
        process,
        life,
        threads,
        tasks,
        leaders,
        connections,
        lock_pool_threads,
        skip_checkout_test,
        locking,
        short_timeouts,
    } = options;
    let mut arguments = vec![
        format!("--url={url}"),
        format!("--tcp-url={tcp_url}"),
        format!("--seed={seed}"),
        format!("--process={process}"),
        format!("--life={life}"),
        format!("--threads={threads}"),
        format!("--tasks={tasks}"),
        format!("--leaders={leaders}"),
        format!("--connections={connections}"),
        format!("--lock-pool-threads={lock_pool_threads}"),
        format!("--locking={}", value_name(locking)),
    ];
    arguments.extend(skip_checkout_test.then(|| "--skip-checkout-test".to_owned()));
    arguments.extend(short_timeouts.then(|| "--short-timeouts".to_owned()));
    arguments
}
