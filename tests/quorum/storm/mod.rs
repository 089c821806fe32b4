//! The *storm* is a stress test. Its *contenders* are threads in several processes. They compete for one lock while
//! random faults kill or suspend servers, sessions, statements and processes. The contenders record their sections in a
//! *history* file, and a checker then verifies that no two sections that returned `Ok` overlapped.
//!
//! `QUORUM_STORM=20000 cargo test --all-features --test quorum storm -- --nocapture` runs until 20,000 sections have
//! returned `Ok`.

mod checker;
mod checker_tests;
mod contender;
mod fault_injector;
mod history;
mod progress;
mod report;
mod supervisor;

use std::{
    assert_matches, env,
    sync::{Arc, Mutex},
    thread::sleep,
    time::{Duration, Instant},
};

use diesel_named_lock::quorum::QuorumError;
use test_server::Server;
use testkit::common::{AMPLE_TIME, PATIENCE, unique_name, wait_until};

use self::{
    checker::{Bounds, Violation, check},
    contender::{Config, IDLE_LIMIT},
    fault_injector::FaultInjector,
    history::{Event, Log, Outcome, SectionId, TempHistory, Thread, now},
    progress::Progress,
    report::Report,
    supervisor::Supervisor,
};
use crate::fixture::*;

/// The response time limit during a storm. Most suspensions of a server last longer, so suspended nodes time out.
const STORM_ANSWER_WITHIN: Duration = Duration::from_millis(300);

/// The margin that is added to the time limits, because each thread may have to wait repeatedly for a CPU on a busy
/// machine.
const LOAD_MARGIN: Duration = Duration::from_secs(20);

/// The time limits that the checker enforces. They are based on the limits that `Quorum` documents.
const BOUNDS: Bounds = Bounds {
    acquire: STORM_ANSWER_WITHIN.saturating_mul(8).saturating_add(LOAD_MARGIN),
    release: STORM_ANSWER_WITHIN.saturating_mul(3).saturating_add(LOAD_MARGIN),
};

/// Returns the number of `Ok` sections that `QUORUM_STORM` requests for a long run, if the variable is set.
fn ok_wanted() -> Option<usize> {
    env::var("QUORUM_STORM").ok().map(|count| count.parse().expect("a number of sections"))
}

#[test]
fn sections_that_return_ok_never_overlap_under_random_faults() {
    let long = ok_wanted();
    let report = storm(long.unwrap_or(150));
    println!("{report}");
    for violation in &report.verdict.violations {
        println!("{violation}");
    }
    assert_eq!(report.verdict.violations.len(), 0);
    assert!(report.had_all_faults_and_a_loss, "no section was `Lost`, or there was no fault of some kind");
    if long.is_some() {
        assert!(report.killed_in_closure() > 0, "no client was killed in its closure");
        assert!(report.verdict.overlaps_if_lost_counts > 0, "a majority at the grant would have been enough");
    }
}

/// Injects faults until the number of successful sections reaches `ok`. The storm then continues until a section has
/// returned `Lost` and every kind of fault has occurred, but it always ends after `100 * ok` successful sections.
fn storm(ok: usize) -> Report {
    const MEAN_FAULT_INTERVAL: Duration = Duration::from_millis(200);

    let servers = start_three_servers();
    let server = format!("{:?} {}", servers[0].product(), servers[0].version());
    let temp_history = TempHistory::new();
    let config = Config {
        urls: urls(&servers).map(str::to_owned),
        name: unique_name("storm"),
        history: temp_history.path(),
        answer_within: STORM_ANSWER_WITHIN,
        idle_limit: IDLE_LIMIT,
    };
    let servers = Arc::new(servers.map(Mutex::new));
    let (supervisor, start) = (Arc::new(Supervisor::start(&config)), Instant::now());
    let mut progress = Progress::of(&config.history);
    let mut fault_injector =
        FaultInjector::new(servers.clone(), config.urls.clone(), config.name.clone(), supervisor.clone());
    let mut shown = 0;
    while progress.ok < ok
        || (progress.ok < 100 * ok && (progress.lost == 0 || !fault_injector.has_injected_each_fault()))
    {
        sleep(MEAN_FAULT_INTERVAL.mul_f64(2.0 * fastrand::f64()));
        fault_injector.inject_next();
        progress.poll();
        if progress.ok >= shown + 1_000 {
            shown = progress.ok;
            println!("{shown} Ok after {:.0?}", start.elapsed());
        }
    }
    let had_all_faults_and_a_loss = progress.lost > 0 && fault_injector.has_injected_each_fault();
    let (time, faults) = (start.elapsed(), fault_injector.finish());
    supervisor.stop();
    while !supervisor.has_stopped() {
        sleep(STORM_ANSWER_WITHIN);
        progress.poll();
    }
    let supervisor = Arc::into_inner(supervisor).expect("nobody else has it");
    let quorums = supervisor.finish();
    let ended = Instant::now();
    let servers: [Server; 3] =
        Arc::into_inner(servers).expect("nobody else has them").map(|server| server.into_inner().expect("no panic"));
    wait_until("the lock to be free on all nodes", || holders(&servers, &config.name) == [None; 3]);
    let free_after = ended.elapsed();
    assert!(free_after < IDLE_LIMIT + LOAD_MARGIN, "it was held for {free_after:?}, by nobody");
    for quorum in &quorums {
        // Each quorum must notice that its nodes are back, whatever failures it has seen.
        wait_until_all_nodes_are_used(quorum);
        drop(quorum.acquire(&config.lock().timeout(PATIENCE)).expect("nobody else wants it"));
    }
    assert_free(&servers, &config.name);
    progress.poll();
    Report { server, time, faults, had_all_faults_and_a_loss, verdict: check(&progress.events, BOUNDS), free_after }
}

/// A section can lose the majority with which it started, which is why the release must confirm the lock. This test
/// also verifies that the checker would report the overlap if both sections had returned `Ok`.
#[test]
fn a_section_that_loses_its_majority_overlaps_the_next_holder_and_returns_lost() {
    let (name, temp_history) = (unique_name("at_the_grant"), TempHistory::new());
    let log = Log::open(&temp_history.path()).unwrap();
    let [first, second] = [1, 2].map(|process| SectionId { of: Thread { process, thread: 0 }, number: 1 });
    let requested = |id| log.write(&Event::Requested { id, at: now(), timeout: AMPLE_TIME.as_nanos() as u64 });
    let began = |id| log.write(&Event::Began { id, at: now() });
    let ended =
        |id, closure_end, outcome| log.write(&Event::Ended { id, at: now(), closure_end: Some(closure_end), outcome });
    let other = quorum();

    requested(first);
    let mut closure_end = 0;
    let lost = quorum().run(&lock(&name), |_| {
        began(first);
        let held = holders(servers(), &name);
        for node in [0, 2] {
            kill_session(&servers()[node], held[node].expect("a holder"));
        }
        requested(second);
        let mut second_closure_end = 0;
        other.run(&lock(&name), |_| {
            began(second);
            second_closure_end = now();
            Ok::<_, QuorumError>(())
        })?;
        ended(second, second_closure_end, Outcome::Ok);
        closure_end = now();
        Ok(())
    });
    assert_matches!(lost, Err(QuorumError::Lost { .. }));
    ended(first, closure_end, Outcome::Lost);

    let mut progress = Progress::of(&temp_history.path());
    progress.poll();
    let bounds = Bounds { acquire: AMPLE_TIME, release: AMPLE_TIME };
    let verdict = check(&progress.events, bounds);
    assert_eq!((verdict.violations, verdict.overlaps_if_lost_counts), (vec![], 1));
    let with_outcome_ok = |event: &Event| match *event {
        Event::Ended { id, at, closure_end, .. } => Event::Ended { id, at, closure_end, outcome: Outcome::Ok },
        ref event => event.clone(),
    };
    let all_ok: Vec<_> = progress.events.iter().map(with_outcome_ok).collect();
    let violations = check(&all_ok, bounds).violations;
    assert_matches!(violations[..], [Violation::Overlap { .. }]);
    assert_free(servers(), &name);
}
