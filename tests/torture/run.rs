//! One run: workers, a fault injector, checkpoints, and the checker at the end.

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

/// In a long run, shows that it makes progress.
const PROGRESS_INTERVAL: u32 = 1_000;

#[derive(Debug, Clone)]
pub struct Settings {
    pub locking: Locking,
    pub seed: u64,
    pub processes: u8,
    pub threads: u8,
    /// Besides, in each process: tasks of an async runtime, whose sections are dropped now and then.
    pub tasks: u8,
    /// And so many threads that campaign to lead.
    pub leaders: u8,
    /// In each process's pool.
    pub connections: u32,
    /// It ends when so many sections came to run, and there have been so many faults.
    pub sections: usize,
    pub faults: usize,
    pub fault_set: FaultSet,
    /// The mean time between two faults.
    pub fault_interval: Duration,
    /// From one checkpoint to the next, in faults (or, without a fault injector, in the time of so many).
    pub checkpoint: u32,
    pub short_timeouts: bool,
    /// A lock that is held for so long while no section runs, has leaked.
    pub leak_timeout: Duration,
    /// A section of each process succeeds at least this often.
    pub recovery_timeout: Duration,
    /// The server has at most this many sessions for each process.
    pub sessions: usize,
    /// Well before that it has come to an end, also on a busy machine.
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
    // If something was found, workers may be gone or hang.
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

/// The processes differ in how they come to their connections.
fn worker_options(server: &Server, settings: &Settings, process: u8) -> WorkerOptions {
    let url = if process.is_multiple_of(2) { server.url() } else { server.tcp_url() };
    let lock_pool_threads = match (settings.locking, process % 4) {
        (Locking::Ours, 1 | 2) => settings.threads,
        (Locking::Ours, 3) => settings.threads / 2,
        _ => 0,
    };
    WorkerOptions {
        url: url.to_owned(),
        tcp_url: server.tcp_url().to_owned(),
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

/// Until there was enough of everything, or something was found.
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

/// Whether every worker paused, and no lock was held then. All connections are in their pools.
fn checkpoint(
    settings: &Settings,
    fault_injector: &mut FaultInjector,
    supervisor: &mut Supervisor,
) -> Result<bool, Box<dyn Error>> {
    if !supervisor.pause() {
        return Ok(false);
    }
    // Known before the look, so that one which has only just begun is not missed.
    supervisor.poll();
    supervisor.record_gone_sessions(&fault_injector.sessions(Target::Any, 0)?);
    let leaks = leaks::find(&mut fault_injector.conn, settings.leak_timeout)?;
    let none = leaks.is_empty();
    supervisor.violations.extend(leaks);
    Ok(none)
}
