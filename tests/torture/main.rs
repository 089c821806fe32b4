//! Tests that the crate keeps its promises while faults are injected at random.
//!
//! Several worker processes run thousands of blocking and async sections on a few named locks, on permits and on a
//! `SharedLock`. Many sections use a `NamedLockPool` or a guard, and the processes also take turns as the leader.
//! Meanwhile, a fault injector kills statements, sessions and processes, and the workers drop futures. At the end, a
//! checker reads the history of the run and reports each broken promise.
//!
//! `cargo test --test torture --all-features` takes about 15 seconds, or several minutes with `-- --long`. `--seed`
//! repeats the kinds, the order and the intervals of a run's faults. What the workers are doing when a fault arrives
//! still depends on the machine.
//!
//! The checker is tested too. It must find the bugs in locking code that is deliberately wrong.

use std::{
    process::ExitCode,
    sync::OnceLock,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use clap::Parser;
use libtest_mimic::{Failed, Trial};
use test_server::{Product, Server};

use crate::{
    locking::Locking,
    run::{Settings, run},
    schedule::FaultSet,
    violation::Kind,
    worker::WorkerOptions,
};

mod by_hand;
mod checker;
mod checker_tests;
mod control;
mod fault_injector;
mod guards;
mod healthy_sessions;
mod held_locks;
mod history;
mod leaders;
mod leaks;
mod locking;
mod manager;
mod message;
mod observer;
mod report;
mod run;
mod runner;
mod schedule;
mod semaphore;
mod subject;
mod supervisor;
mod tables;
mod tasks;
mod violation;
mod worker;
mod workload;

/// If this is the first argument, the program runs as a worker process.
const WORKER: &str = "--worker";

#[derive(Parser)]
struct Options {
    /// 100,000 sections and 5,000 faults
    #[arg(long)]
    long: bool,

    /// Repeat the faults of the run that printed this seed
    #[arg(long)]
    seed: Option<u64>,

    #[command(flatten)]
    test: libtest_mimic::Arguments,
}

fn main() -> ExitCode {
    if std::env::args().nth(1).as_deref() == Some(WORKER) {
        worker::run(&WorkerOptions::parse_from(std::env::args().skip(1)));
        return ExitCode::SUCCESS;
    }
    let Options { long, seed, mut test } = Options::parse();
    let seed = seed.unwrap_or_else(seed_from_clock);
    if !test.list {
        println!("seed {seed}");
    }
    // Run one test at a time, because the tests inject faults into a server that they share.
    test.test_threads = Some(1);
    let faulty = |name, locking, kind| Trial::test(name, move || finds_violation(locking, kind, seed));
    let mut trials = vec![
        Trial::test("torture", move || torture(seed, long)),
        Trial::test("checker_finds_no_violation_with_correct_locking", move || finds_no_violation(seed)),
        Trial::test("checker_finds_a_stalled_process_and_too_many_sessions", move || finds_unavailability(seed)),
        faulty("checker_finds_a_skipped_release", Locking::ReleaseSkipped, Kind::Leak),
        faulty("checker_finds_a_release_before_the_commit", Locking::ReleasedBeforeCommit, Kind::LostUpdate),
        faulty("checker_finds_a_lock_that_is_not_released_after_an_error", Locking::NoReleaseAfterError, Kind::Leak),
        faulty(
            "checker_finds_a_session_killed_after_one_interruption",
            Locking::KilledWhenInterrupted,
            Kind::HealthyKilled,
        ),
        faulty("checker_finds_an_overlap_if_get_lock_responses_are_ignored", Locking::ResponsesIgnored, Kind::Overlap),
        faulty("checker_finds_one_permit_too_many", Locking::OnePermitTooMany, Kind::Overlap),
        faulty("checker_finds_a_turnstile_that_is_not_released_after_a_timeout", Locking::TurnstileKept, Kind::Leak),
        faulty(
            "checker_finds_an_exclusive_section_that_overlaps_a_shared_one",
            Locking::ExclusiveBesideShared,
            Kind::Overlap,
        ),
    ];
    trials.extend(checker_tests::trials());
    trials.push(observer::trial());
    libtest_mimic::run(&test, trials).exit_code()
}

fn torture(seed: u64, long: bool) -> Result<(), Failed> {
    let (sections, faults, fault_interval) = match long {
        true => (100_000, 5_000, Duration::from_millis(50)),
        false => (4_000, 400, Duration::from_millis(20)),
    };
    let time_limit = Duration::from_mins(30);
    let settings = Settings {
        sections,
        faults,
        fault_interval,
        time_limit,
        tasks: 2,
        leaders: 1,
        ..base_settings(Locking::Ours, seed)
    };
    let summary = run(server(), &settings).map_err(|error| error.to_string())?;
    summary.print(server());
    summary.print_violations();
    match summary.violations.len() {
        0 => Ok(()),
        count => Err(format!("{count} violations; repeat with `--seed {seed}`").into()),
    }
}

/// Checks that correct locking causes no violation. Otherwise, the tests with faulty locking could pass because of a
/// bug in the workload.
fn finds_no_violation(seed: u64) -> Result<(), Failed> {
    let settings = Settings { sections: 1_000, ..quick_settings(Locking::ByHand, seed) };
    let summary = run(server(), &settings).map_err(|error| error.to_string())?;
    summary.print_violations();
    match summary.violations.len() {
        0 => Ok(()),
        count => Err(format!("{count} violations where there can be none, with `--seed {seed}`").into()),
    }
}

/// Sets impossible limits for the recovery time and for the number of sessions, and expects a violation of each limit.
fn finds_unavailability(seed: u64) -> Result<(), Failed> {
    let usual = Settings { sections: 1_000, ..quick_settings(Locking::Ours, seed) };
    for (settings, kind) in [
        (Settings { recovery_timeout: Duration::ZERO, ..usual.clone() }, Kind::NoRecovery),
        (Settings { sessions: 2, ..usual }, Kind::TooManySessions),
    ] {
        assert!(run(server(), &settings).map_err(|error| error.to_string())?.has(kind), "{kind:?}");
    }
    Ok(())
}

/// Runs the workload with a faulty `locking`, and expects the checker to report a violation of this `kind`.
fn finds_violation(locking: Locking, kind: Kind, seed: u64) -> Result<(), Failed> {
    // The run is repeated because, on one CPU, a `KILL QUERY` seldom arrives at the moment that exposes the bug.
    const ATTEMPTS: u64 = 20;

    let (fault_set, sections) = match locking {
        Locking::NoReleaseAfterError | Locking::KilledWhenInterrupted => (FaultSet::Queries, 5_000),
        locking if locking.is_permit_bug() => (FaultSet::None, 500),
        _ => (FaultSet::None, 1_000),
    };
    for seed in (0..ATTEMPTS).map(|attempt| seed.wrapping_add(attempt)) {
        let settings = Settings { fault_set, sections, ..quick_settings(locking, seed) };
        let summary = run(server(), &settings).map_err(|error| error.to_string())?;
        if summary.has(kind) {
            let one = summary.violations.iter().find(|violation| violation.kind == kind);
            one.into_iter().for_each(|one| println!("seed {seed}, {:.1?}: {one}", summary.time));
            return Ok(());
        }
        summary.print(server());
    }
    Err(format!("no {kind:?} was found in {ATTEMPTS} runs from seed {seed} on").into())
}

/// Returns the settings for a short run without faults.
fn quick_settings(locking: Locking, seed: u64) -> Settings {
    Settings {
        fault_set: FaultSet::None,
        fault_interval: Duration::from_millis(5),
        checkpoint: 60,
        short_timeouts: true,
        leak_timeout: Duration::from_secs(1),
        ..base_settings(locking, seed)
    }
}

fn base_settings(locking: Locking, seed: u64) -> Settings {
    Settings {
        locking,
        seed,
        processes: 4,
        threads: 4,
        tasks: 0,
        leaders: 0,
        connections: 3,
        sections: 0,
        faults: 0,
        fault_set: FaultSet::All,
        fault_interval: Duration::ZERO,
        checkpoint: 100,
        short_timeouts: false,
        leak_timeout: Duration::from_secs(30),
        recovery_timeout: Duration::from_mins(2),
        // Each process has three pools of three connections. The other 8 sessions allow for the leader, the observers,
        // and a process that was just killed.
        sessions: 3 * 3 + 8,
        time_limit: Duration::from_mins(10),
    }
}

/// Returns a private server, because the tests pause the server and kill its sessions.
fn server() -> &'static Server {
    static SERVER: OnceLock<Server> = OnceLock::new();
    SERVER.get_or_init(|| Server::start(Product::wanted()).unwrap_or_else(|error| panic!("{error}")))
}

fn seed_from_clock() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_micros() as u64)
}
