//! Performs one run: starts the workers, injects faults, checks for leaks at checkpoints, and finally calls the
//! checker.

use std::{
    error::Error,
    mem, thread,
    time::{Duration, Instant},
};

use diesel::{MysqlConnection, prelude::*};
use test_server::Server;

use crate::{
    checker,
    fault_injector::FaultInjector,
    history::History,
    leaks,
    locking::Locking,
    report::Summary,
    schedule::{FaultSet, Schedule, Target},
    supervisor::Supervisor,
    tables,
    violation::{Kind, Violation},
    worker::WorkerOptions,
};

/// A progress line is printed each time this many faults have been scheduled.
const PROGRESS_INTERVAL: u32 = 1_000;

#[derive(Debug, Clone)]
pub struct Settings {
    pub locking: Locking,
    pub seed: u64,
    pub processes: u8,
    pub threads: u8,
    /// The number of async tasks in each process. Some of their futures are dropped.
    pub tasks: u8,
    /// The number of threads in each process that campaign for leadership.
    pub leaders: u8,
    /// The size of each connection pool.
    pub connections: u32,
    /// The run ends once `sections` sections have run and `faults` faults have been injected.
    pub sections: usize,
    pub faults: usize,
    pub fault_set: FaultSet,
    /// The mean time between two faults.
    pub fault_interval: Duration,
    /// The number of scheduled faults between two checkpoints. Faults are scheduled even if `fault_set` injects none.
    pub checkpoint: u32,
    pub short_timeouts: bool,
    /// A lock has leaked if it stays held for this long while no section runs.
    pub leak_timeout: Duration,
    /// Each process must complete a section successfully at least this often.
    pub recovery_timeout: Duration,
    /// The maximum number of sessions on the server, per worker process.
    pub sessions: usize,
    /// The run fails if it takes longer than this. A correct run ends much sooner, even on a busy machine.
    pub time_limit: Duration,
}

pub fn run(server: &Server, settings: &Settings) -> Result<Summary, Box<dyn Error>> {
    let start = Instant::now();
    let mut conn = MysqlConnection::establish(server.url())?;
    tables::create(&mut conn)?;
    let pid = server.pid().ok_or("the server is not ours to hurt")?;
    let mut fault_injector = FaultInjector::new(conn, pid);
    let mut supervisor =
        Supervisor::start((0..settings.processes).map(|process| worker_options(server, settings, process)))?;

    inject_faults(settings, &mut fault_injector, &mut supervisor)?;
    // Skip the last checkpoint after a violation, because workers may have exited or may hang.
    if supervisor.violations.is_empty() {
        checkpoint(settings, &mut fault_injector, &mut supervisor)?;
    }
    let hand_offs = supervisor.hand_offs;
    supervisor.end();

    let history = History {
        reports: mem::take(&mut supervisor.reports),
        runtime_violations: mem::take(&mut supervisor.violations),
        killed: mem::take(&mut supervisor.killed),
        closed: mem::take(&mut supervisor.closed),
        gone: mem::take(&mut supervisor.gone),
        given_up: mem::take(&mut supervisor.given_up),
        interrupted: fault_injector.interrupted,
        killed_by_injector: fault_injector.killed_by_injector,
        kills: fault_injector.kills,
        ..tables::load(&mut fault_injector.conn)?
    };
    let violations = checker::check(&history);
    Ok(Summary {
        settings: settings.clone(),
        history,
        faults: fault_injector.done,
        hand_offs,
        violations,
        time: start.elapsed(),
    })
}

/// Returns the options for one worker. The workers differ in their transport and in their use of `NamedLockPool`.
/// Only some of them test connections at checkout.
fn worker_options(server: &Server, settings: &Settings, process: u8) -> WorkerOptions {
    let url = if process.is_multiple_of(2) { server.url() } else { server.tcp_url() };
    let lock_pool_threads = match (settings.locking, process % 4) {
        (Locking::Ours, 1 | 2) => settings.threads,
        (Locking::Ours, 3) => settings.threads / 2,
        _ => 0,
    };
    WorkerOptions {
        url: url.to_owned(),
        tcp_url: testkit::nonblocking::polling::async_driver_url(server.tcp_url()),
        seed: settings.seed,
        process,
        life: 0,
        threads: settings.threads,
        tasks: settings.tasks,
        leaders: settings.leaders,
        connections: settings.connections,
        lock_pool_threads,
        skip_checkout_test: process % 3 == 2,
        locking: settings.locking,
        short_timeouts: settings.short_timeouts,
    }
}

/// Injects faults until the run has had enough sections and faults, or until a violation is found.
fn inject_faults(
    settings: &Settings,
    fault_injector: &mut FaultInjector,
    supervisor: &mut Supervisor,
) -> Result<(), Box<dyn Error>> {
    let start = Instant::now();
    let mut schedule = Schedule::new(settings.seed, settings.fault_set, settings.fault_interval);
    for count in 1.. {
        let planned = schedule.next_fault();
        thread::sleep(planned.after);
        if settings.fault_set != FaultSet::None {
            fault_injector.inject(planned, supervisor)?;
        }
        supervisor.poll();
        check_availability(settings, fault_injector, supervisor)?;
        if count % settings.checkpoint == 0
            && supervisor.violations.is_empty()
            && checkpoint(settings, fault_injector, supervisor)?
        {
            supervisor.resume();
        }
        if count % PROGRESS_INTERVAL == 0 {
            eprintln!("{count} faults, {} sections so far", supervisor.ran);
        }
        let enough = supervisor.ran >= settings.sections && fault_injector.done() >= settings.faults;
        if enough || !supervisor.violations.is_empty() {
            break;
        }
        if start.elapsed() > settings.time_limit {
            let what = format!("after {:?}, only {} sections came to run", settings.time_limit, supervisor.ran);
            supervisor.violations.push(Violation::new(Kind::NeverWoken, what));
        }
    }
    Ok(())
}

fn check_availability(
    settings: &Settings,
    fault_injector: &mut FaultInjector,
    supervisor: &mut Supervisor,
) -> QueryResult<()> {
    if let Some(process) = supervisor.succeeded.iter().position(|last| last.elapsed() > settings.recovery_timeout) {
        let what = format!("no section of process {process} has succeeded for {:?}", settings.recovery_timeout);
        supervisor.violations.push(Violation::new(Kind::NoRecovery, what));
    }
    let (sessions, limit) =
        (fault_injector.sessions(Target::Any, 0)?.len(), settings.sessions * usize::from(settings.processes));
    if sessions > limit {
        supervisor
            .violations
            .push(Violation::new(Kind::TooManySessions, format!("{sessions} sessions, more than {limit}")));
    }
    Ok(())
}

/// Pauses the workers, so that all connections return to their pools. Then looks for leaked locks and missing sessions.
/// Returns whether every worker paused and no lock was held.
fn checkpoint(
    settings: &Settings,
    fault_injector: &mut FaultInjector,
    supervisor: &mut Supervisor,
) -> Result<bool, Box<dyn Error>> {
    if !supervisor.pause() {
        return Ok(false);
    }
    // Read the workers' messages before listing the server's sessions. In the opposite order, a session that opened in
    // between would be recorded as gone.
    supervisor.poll();
    supervisor.record_gone_sessions(&fault_injector.sessions(Target::Any, 0)?);
    let leaks = leaks::find(&mut fault_injector.conn, settings.leak_timeout)?;
    let none = leaks.is_empty();
    supervisor.violations.extend(leaks);
    Ok(none)
}
