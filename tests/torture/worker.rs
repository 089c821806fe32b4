//! A worker process, whose threads run sections until the parent process stops it.

use std::{
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use clap::Parser;
use diesel::r2d2::Pool;
use diesel_named_lock::pool::{HandedOffEvent, HandleLockEvent, NamedLockPool};

use crate::{
    control::Control,
    held_locks::check_held_locks,
    leaders,
    locking::{Locking, Locks, SectionMode},
    manager::Manager,
    message::Message,
    runner::SectionRunner,
    tasks::Tasks,
    violation::{Kind, Violation},
    workload::{Plan, Planner},
};

/// The command line with which the parent starts a worker.
#[derive(Debug, Clone, Parser)]
pub struct WorkerOptions {
    #[arg(long)]
    pub url: String,
    #[arg(long)]
    pub tcp_url: String,
    #[arg(long)]
    pub seed: u64,
    #[arg(long)]
    pub process: u8,
    /// How often this worker has been killed and restarted.
    #[arg(long)]
    pub life: u16,
    #[arg(long)]
    pub threads: u8,
    #[arg(long)]
    pub tasks: u8,
    #[arg(long)]
    pub leaders: u8,
    #[arg(long)]
    pub connections: u32,
    /// The number of threads that run their sections through a `NamedLockPool`.
    #[arg(long)]
    pub lock_pool_threads: u8,
    #[arg(long)]
    pub skip_checkout_test: bool,
    #[arg(long)]
    pub locking: Locking,
    #[arg(long)]
    pub short_timeouts: bool,
}

/// A section that takes longer than this, including its wait for a connection, is considered hung. The limit allows for
/// a busy machine.
pub const HANG_TIMEOUT: Duration = Duration::from_mins(5);

pub fn run(options: &WorkerOptions) {
    // Have the kernel kill this worker when the parent dies. Otherwise, a worker that is paused by `SIGSTOP` at that
    // moment would never exit.
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL));

    let pool = Pool::builder()
        .max_size(options.connections)
        .connection_timeout(2 * HANG_TIMEOUT)
        .test_on_check_out(!options.skip_checkout_test)
        .idle_timeout(None)
        .max_lifetime(None)
        .error_handler(Box::new(diesel::r2d2::NopErrorHandler))
        .build(Manager::new(&options.url))
        .expect("a pool");
    let locks = NamedLockPool::builder(pool).event_handler(Box::new(HandOffReporter));
    let locks = if options.process % 2 == 1 { locks.group_confirmation() } else { locks }.build();
    let workers = usize::from(options.threads + options.tasks + options.leaders);
    let (control, watchdog) = (Control::new(workers), Watchdog::new(workers));
    let tasks = (options.tasks > 0).then(|| Tasks::new(options));
    thread::scope(|scope| {
        for thread in 0..options.threads {
            let (locks, control, watchdog) = (&locks, &control, &watchdog);
            scope.spawn(move || run_sections(options, thread, locks, control, watchdog));
        }
        for (tasks, task) in tasks.iter().flat_map(|tasks| (0..options.tasks).map(move |task| (tasks, task))) {
            let (control, watchdog) = (&control, &watchdog);
            scope.spawn(move || tasks.run_sections(options, options.threads + task, control, watchdog));
        }
        for leader in 0..options.leaders {
            let (control, watchdog, thread) = (&control, &watchdog, options.threads + options.tasks + leader);
            scope.spawn(move || leaders::lead(options, thread, control, watchdog));
        }
        scope.spawn(|| watchdog.exit_on_hang(options, &control));
        // Read commands on the main thread, so that the worker notices the end of its input even if other threads are
        // blocked.
        control.read_commands();
    });
    wait_until_connected(locks.pool());
}

/// Waits until the pool has opened all of its connections. OpenSSL's cleanup at process exit can crash a pool thread
/// that is still connecting.
fn wait_until_connected(pool: &Pool<Manager>) {
    const TIMEOUT: Duration = Duration::from_mins(1);

    let start = Instant::now();
    while pool.state().connections < pool.max_size() && start.elapsed() < TIMEOUT {
        thread::sleep(Duration::from_millis(1));
    }
}

#[derive(Debug)]
pub struct HandOffReporter;

impl HandleLockEvent for HandOffReporter {
    fn handle_handed_off(&self, _: HandedOffEvent<'_>) {
        Message::HandedOff.send();
    }
}

fn run_sections(options: &WorkerOptions, thread: u8, locks: &Locks, control: &Control, watchdog: &Watchdog) {
    let WorkerOptions { process, life, locking, .. } = *options;
    let lock_pool = (thread < options.lock_pool_threads).then_some(locks);
    let runner = SectionRunner { process, life, thread, locking, locks: lock_pool };
    let mut planner = Planner::new(options, thread);
    while control.wait_while_paused() {
        let plan = planner.next_plan();
        watchdog.begin(thread, plan.number);
        match (lock_pool, plan.guarded) {
            (Some(locks), None) => runner.run_plan_catching_panic(SectionMode::PoolClosure(locks), &plan, None),
            (Some(locks), Some(guarded)) => {
                runner.run_plan_catching_panic(SectionMode::PoolGuard(locks, guarded), &plan, None)
            }
            (None, _) => run_on_checked_out_connection(locks.pool(), runner, &plan),
        }
        watchdog.end(thread);
        planner.pause().into_iter().for_each(thread::sleep);
    }
}

fn run_on_checked_out_connection(pool: &Pool<Manager>, runner: SectionRunner<'_>, plan: &Plan) {
    match pool.get() {
        Ok(mut conn) => {
            let connection = check_held_locks(&mut conn, &[], runner);
            let mode = match plan.guarded {
                Some(guarded) if runner.locking == Locking::Ours => SectionMode::Guard(conn, guarded),
                _ => SectionMode::Closure(&mut conn),
            };
            runner.run_plan_catching_panic(mode, plan, connection);
        }
        Err(error) => {
            let SectionRunner { process, life, .. } = runner;
            let what = format!("process {process} (life {life}) got no connection: {error}");
            Message::Violation(Violation::new(Kind::NeverWoken, what)).send();
        }
    }
}

/// Detects hangs by tracking when each thread started its current section.
pub struct Watchdog {
    start: Instant,
    /// For each thread, the start time of its current section, in milliseconds after `start`. The value is 0 between
    /// sections.
    started_at: Vec<AtomicU64>,
    numbers: Mutex<Vec<u32>>,
}

impl Watchdog {
    fn new(threads: usize) -> Self {
        Self {
            start: Instant::now(),
            started_at: (0..threads).map(|_| AtomicU64::new(0)).collect(),
            numbers: Mutex::new(vec![0; threads]),
        }
    }

    fn now(&self) -> u64 {
        self.start.elapsed().as_millis() as u64 + 1
    }

    pub fn begin(&self, thread: u8, number: u32) {
        self.numbers.lock().unwrap()[usize::from(thread)] = number;
        self.started_at[usize::from(thread)].store(self.now(), Ordering::Relaxed);
    }

    pub fn end(&self, thread: u8) {
        self.started_at[usize::from(thread)].store(0, Ordering::Relaxed);
    }

    /// If a thread hangs, reports the hang and exits the process. There is no other way to end the hung thread.
    fn exit_on_hang(&self, options: &WorkerOptions, control: &Control) {
        while control.is_running() {
            thread::sleep(Duration::from_millis(100));
            let hangs = |started_at: &AtomicU64| {
                let started_at = started_at.load(Ordering::Relaxed);
                started_at > 0 && u128::from(self.now() - started_at) > HANG_TIMEOUT.as_millis()
            };
            if let Some(thread) = self.started_at.iter().position(hangs) {
                let number = self.numbers.lock().unwrap()[thread];
                let id = crate::history::SectionId::new(options.process, options.life, thread as u8, number);
                let what = format!("{id} did not come to an end in {HANG_TIMEOUT:?}");
                Message::Violation(Violation::new(Kind::NeverWoken, what)).send();
                std::process::exit(1);
            }
        }
    }
}
