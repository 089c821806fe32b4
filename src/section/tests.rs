//! Checks the protocol's invariants for every sequence of events, up to a fixed length. An event is a response, an
//! error, a panic, or an interruption by `KILL QUERY`.
//!
//! The main invariants are that no lock leaks, and that a section is `Ok` only if the server confirmed its release.

mod slots;
mod trace;

use std::{
    assert_matches,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    time::{Duration, Instant},
};

use self::trace::Trace;
use super::{acquire::Request, kill::kill_own, tracker::LockTracker};
use crate::{
    driver::{
        blocking::ready,
        test_doubles::{
            model_server::WAIT_TIMEOUT,
            script::{Exchange, FakeConnection, FakeDriver, Faults, OTHER, OWN, explore},
        },
    },
    error::NamedLockError,
    name::{LockName, names::Names, slots::Wanted},
    statement::acquire,
    time::Timeout,
    value_types::{ConnectionId, IdleLimit},
};

/// Who holds the lock before the section begins.
#[derive(Debug, Clone, Copy, PartialEq)]
enum PriorHolder {
    Nobody,
    OuterSection,
    Elsewhere,
    /// Another session holds the lock, and releases it as soon as this session has requested it once.
    BrieflyElsewhere,
}

#[derive(Debug, Clone, Copy)]
struct Case {
    names: &'static [&'static str],
    timeout: Timeout,
    reentrant: bool,
    idle_limit: bool,
    before: PriorHolder,
    /// The name of the lock whose holder `before` describes.
    held: &'static str,
    /// The lock that a proxy requests in a second session.
    proxied: Option<&'static str>,
    /// For permits, how many slots are wanted. `names` then lists the turnstile and the slots.
    slots: Option<Wanted>,
}

const PLAIN: Case = Case {
    names: &["a"],
    timeout: Timeout::After(Duration::from_hours(1)),
    reentrant: false,
    idle_limit: false,
    before: PriorHolder::Nobody,
    held: "a",
    proxied: None,
    slots: None,
};

/// More names than fit into one batch.
const MANY: [&str; 12] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"];

const CASES: [Case; 20] = [
    PLAIN,
    Case { before: PriorHolder::OuterSection, ..PLAIN },
    Case { before: PriorHolder::Elsewhere, ..PLAIN },
    Case { timeout: Timeout::After(Duration::from_millis(3_600_500)), before: PriorHolder::Elsewhere, ..PLAIN },
    Case { timeout: Timeout::After(Duration::ZERO), before: PriorHolder::Elsewhere, ..PLAIN },
    Case { timeout: Timeout::Never, before: PriorHolder::Elsewhere, ..PLAIN },
    Case { reentrant: true, ..PLAIN },
    Case { reentrant: true, before: PriorHolder::OuterSection, ..PLAIN },
    Case { names: &["a", "b"], ..PLAIN },
    Case { names: &["a", "b"], reentrant: true, before: PriorHolder::OuterSection, ..PLAIN },
    Case { idle_limit: true, ..PLAIN },
    Case { names: &["a", "b"], before: PriorHolder::Elsewhere, held: "b", ..PLAIN },
    Case { names: &["a", "b"], before: PriorHolder::OuterSection, held: "b", ..PLAIN },
    Case { names: &["a", "b", "c"], before: PriorHolder::Elsewhere, held: "b", ..PLAIN },
    Case { names: &["a", "b", "c"], before: PriorHolder::OuterSection, ..PLAIN },
    Case { names: &MANY, ..PLAIN },
    Case { names: &MANY, before: PriorHolder::OuterSection, held: "k", ..PLAIN },
    Case { names: &MANY, before: PriorHolder::Elsewhere, held: "l", ..PLAIN },
    Case { names: &["a", "b"], proxied: Some("a"), before: PriorHolder::Elsewhere, held: "b", ..PLAIN },
    Case { names: &MANY, proxied: Some("l"), ..PLAIN },
];

impl Case {
    fn names(&self) -> Names {
        if self.slots.is_some() {
            return Names::One(slots::of_family(1, Wanted::Some(1)).family.clone());
        }
        let names = self.names.iter().map(|name| LockName::new(name).unwrap()).collect();
        Names::in_locking_order(names).unwrap()
    }

    /// Returns the lock that is held before the section begins, and its holder.
    fn held_before(&self) -> Option<(&'static str, ConnectionId)> {
        match self.before {
            PriorHolder::Nobody => None,
            PriorHolder::OuterSection => Some((self.held, OWN)),
            PriorHolder::Elsewhere | PriorHolder::BrieflyElsewhere => Some((self.held, OTHER)),
        }
    }
}

#[derive(Debug)]
enum Outcome {
    NotRun(NamedLockError),
    Ran(Option<NamedLockError>),
    Panicked,
}

/// The behaviour of the section's closure.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Work {
    Nothing,
    LeavesTransactions(u32),
    FailsToRollBack,
    MarksBroken,
    LocksOnceMore,
    Unlocks,
    Panics,
}

const WORKS: [Work; 8] = [
    Work::Nothing,
    Work::LeavesTransactions(1),
    Work::LeavesTransactions(2),
    Work::FailsToRollBack,
    Work::MarksBroken,
    Work::LocksOnceMore,
    Work::Unlocks,
    Work::Panics,
];

impl Work {
    /// Returns whether `error` is the correct result for this closure, provided that the session survives.
    fn is_reported_by(self, error: Option<&NamedLockError>) -> bool {
        match (self, error) {
            (Self::Nothing | Self::MarksBroken | Self::LocksOnceMore, reported) => reported.is_none(),
            (Self::LeavesTransactions(levels), Some(NamedLockError::TransactionLeftOpen { depth, .. })) => {
                *depth == Some(levels)
            }
            (Self::FailsToRollBack, Some(NamedLockError::TransactionLeftOpen { depth, .. })) => depth.is_none(),
            (Self::Unlocks, reported) => matches!(reported, Some(NamedLockError::Lost { .. })),
            _ => false,
        }
    }

    fn run(self, conn: &mut FakeConnection) {
        let first = conn.server.holders.get_mut("a");
        match self {
            Self::Nothing => {}
            Self::LeavesTransactions(depth) => conn.depth = depth,
            Self::FailsToRollBack => (conn.is_broken, conn.server.in_transaction) = (true, true),
            Self::MarksBroken => conn.is_broken = true,
            Self::LocksOnceMore => first.into_iter().for_each(|(_, count)| *count += 1),
            Self::Unlocks => drop(conn.server.holders.remove("a")),
            Self::Panics => resume_unwind(Box::new("the work")),
        }
    }
}

/// Runs one section as the blocking API does, including the clean-up after a panic. Returns the outcome, and which of
/// `works` was run as the closure.
fn section(conn: &mut FakeConnection, case: Case, names: &Names, works: &[Work]) -> (Outcome, Option<Work>) {
    conn.server.proxied = case.proxied;
    conn.server.others_release_at_once = case.before == PriorHolder::BrieflyElsewhere;
    conn.server.holders.extend(case.held_before().map(|(name, holder)| (name.into(), (holder, 1))));
    let idle_limit = case.idle_limit.then(|| IdleLimit::new(Duration::from_mins(1)).unwrap());
    let slots = case.slots.map(|wanted| slots::of_family(case.names.len() - 1, wanted));
    let Case { timeout, reentrant, .. } = case;
    // Each sequence is replayed from its start and must send the same statements, so elapsed time must not matter. The
    // test therefore backdates the start of a short timeout on purpose, so that it has already expired. Any other
    // timeout gets a start in the future, so that it does not expire.
    let deadline = timeout.start_at(match timeout {
        Timeout::After(time) if time < Duration::from_millis(1) => Instant::now() - time,
        _ => Instant::now() + Duration::from_hours(24),
    });
    let request = Request {
        name: names.first().clone(),
        deadline,
        first_wait: timeout,
        reentrant,
        allows_read_only: false,
        begins_transaction: false,
        is_for_pool: false,
        idle_limit,
        slots,
    };
    let mut tracker = LockTracker::new(names.clone());
    let mut work = None;
    let run = || {
        if let Err(error) = ready(tracker.acquire::<FakeDriver, FakeConnection>(conn, &request)) {
            return Outcome::NotRun(error);
        }
        work.insert(conn.choose(works)).run(conn);
        Outcome::Ran(ready(tracker.release::<FakeDriver, FakeConnection>(conn)).err())
    };
    let outcome = catch_unwind(AssertUnwindSafe(run)).unwrap_or(Outcome::Panicked);
    let clean_up = || {
        if matches!(outcome, Outcome::Panicked) {
            let _ = ready(tracker.release::<FakeDriver, FakeConnection>(conn));
        }
        ready(tracker.restore_timeouts::<FakeDriver, FakeConnection>(conn));
    };
    if catch_unwind(AssertUnwindSafe(clean_up)).is_err() {
        conn.is_broken = true;
        conn.remove_hooks();
        ready(kill_own::<FakeDriver, FakeConnection>(conn));
    }
    (outcome, work)
}

/// Asserts that the session has its original timeouts or was killed.
fn assert_timeouts(conn: &FakeConnection, context: impl Fn() -> String) {
    let restored = conn.server.wait_timeout.is_none_or(|seconds| seconds == WAIT_TIMEOUT);
    assert!(restored || was_killed(conn), "the timeouts stay short: {}", context());
}

fn was_killed(conn: &FakeConnection) -> bool {
    conn.exchanges.contains(&Exchange::KillOwn)
}

/// Returns whether another session, which the section could not kill, might still hold the lock.
///
/// The tests don't count the lock as leaked in two cases: the section reported that the kill failed, or the server
/// reported that it granted the lock to the other session.
fn may_be_held_elsewhere(trace: &Trace<'_>, outcome: &Outcome) -> bool {
    match outcome {
        Outcome::Ran(error) => matches!(error, Some(NamedLockError::ConnectionSwapped { source: Some(_), .. })),
        Outcome::NotRun(NamedLockError::Broken { .. }) | Outcome::Panicked => trace.was_granted_elsewhere(),
        Outcome::NotRun(_) => false,
    }
}

fn assert_invariants(conn: &FakeConnection, case: Case, work: Option<Work>, outcome: &Outcome) {
    let context = || format!("{case:?}, {work:?}: {outcome:?}, marked {}\n{:?}", conn.is_broken, conn.exchanges);
    let is_ok = matches!(outcome, Outcome::Ran(None));
    for name in case.names {
        let trace = Trace { name, exchanges: &conn.exchanges };
        let is_gone = was_killed(conn) || conn.server.is_own_session_gone;
        let killed = conn.is_broken && (is_gone || may_be_held_elsewhere(&trace, outcome));
        assert!(trace.is_known_to_be_free() || killed || trace.is_outer(), "`{name}` may leak: {}", context());
        // A section with permits acquires only some of the slots, so only the granted slots need a release.
        let is_in_use = case.slots.is_none() || trace.was_granted();
        assert!(
            !is_ok || !is_in_use || trace.is_confirmed(),
            "Ok without a confirmed release of `{name}`: {}",
            context()
        );

        let mut granted = false;
        for exchange in conn.exchanges.iter().filter(|exchange| trace.concerns(exchange)) {
            use acquire::Response::{Granted, GrantedUnderPseudoId};
            granted |= match (trace.acquire_response(exchange), exchange) {
                (Some(response), _) => matches!(response, Some(Granted(_) | GrantedUnderPseudoId)),
                // The session did not hold the lock at this point, so a later release can't affect an outer section.
                (None, Exchange::WhoHolds(_, Some(ownership))) => !ownership.is_own_session(),
                _ => false,
            };
            assert!(
                granted || !matches!(exchange, Exchange::Release(..)),
                "released what was never granted: {}",
                context()
            );
        }
    }
    // With an idle limit, an `Ok` section may kill its session after the release, if it can't restore the timeouts.
    assert!(!is_ok || !was_killed(conn) || case.idle_limit, "killed, and yet Ok: {}", context());
    let first = conn.exchanges.iter().find(|exchange| matches!(exchange, Exchange::WhoHolds(..)));
    let is_outer = matches!(first, Some(Exchange::WhoHolds(_, Some(ownership))) if ownership.is_own_session());
    if case.reentrant && is_outer && case.names.len() == 1 {
        assert!(
            !conn.exchanges.contains(&Exchange::KillOther),
            "killed the session of an outer section: {}",
            context()
        );
    }

    assert_timeouts(conn, context);

    let rolled_back =
        conn.exchanges.iter().position(|exchange| matches!(exchange, Exchange::RollBack { succeeded: true }));
    if let Outcome::Ran(Some(NamedLockError::TransactionLeftOpen { depth: Some(0), .. })) = outcome {
        // A raw transaction is found by a release statement, which then releases nothing and precedes the rollback.
        assert!(rolled_back.is_some(), "{}", context());
    } else if let Outcome::Ran(Some(NamedLockError::TransactionLeftOpen { .. })) = outcome {
        // A turnstile is released before the closure runs.
        let is_turnstile = |name: &str| case.slots.is_some() && name == case.names[0];
        let released = conn
            .exchanges
            .iter()
            .position(|exchange| matches!(exchange, Exchange::Release(name, _) if !is_turnstile(name)));
        assert!(rolled_back.is_some() && released.is_none_or(|at| rolled_back < Some(at)), "{}", context());
    }
    if let (Some(Work::LeavesTransactions(_) | Work::FailsToRollBack), Outcome::Ran(None)) = (work, outcome) {
        panic!("an open transaction was not told: {}", context());
    }
    let was_broken = matches!(work, Some(Work::FailsToRollBack | Work::MarksBroken));
    assert!(!was_broken || conn.is_broken, "Diesel's mark is gone: {}", context());
}

fn run_all(
    faults: Faults,
    limit: fn(&Case) -> usize,
    check: impl Fn(&FakeConnection, Case, Option<Work>, &Outcome),
) -> usize {
    run_each(&CASES, faults, limit, check)
}

fn run_each(
    cases: &[Case],
    faults: Faults,
    limit: fn(&Case) -> usize,
    check: impl Fn(&FakeConnection, Case, Option<Work>, &Outcome),
) -> usize {
    let start = Instant::now();
    let mut count = 0;
    for &case in cases {
        let names = case.names();
        count += explore(faults, limit(&case), |conn| {
            let (outcome, work) = section(conn, case, &names, &WORKS);
            check(conn, case, work, &outcome);
        });
    }
    println!("{count} sequences of {faults:?} in {:?}", start.elapsed());
    count
}

#[test]
fn for_any_responses_no_lock_leaks_and_ok_implies_a_confirmed_release() {
    // A wait with a fractional timeout needs a second statement, so explore one step further.
    let depth = |case: &Case| match case.timeout {
        Timeout::After(time) if time.subsec_millis() > 0 => 5,
        _ => 4,
    };
    assert!(run_all(Faults::Anything, depth, assert_invariants) > 80_000);
}

/// This test allows one exception. If a statement acquires a lock and is then interrupted, the section can't tell
/// whether that lock belongs to an outer section. The section then kills the session, although the session is healthy.
#[test]
fn no_healthy_session_is_killed_because_statements_were_interrupted() {
    let count = run_all(
        Faults::Interrupts { in_a_row: 12 },
        |_| 6,
        |conn, case, work, outcome| {
            assert_invariants(conn, case, work, outcome);
            // A re-entrant section queries the holder before each request, so it knows which section a lock belongs to.
            let has_no_response =
                |exchange: &Exchange| matches!(exchange, Exchange::GetLock(_, None) | Exchange::GetLocks(_, None));
            let in_doubt = !case.reentrant && conn.exchanges.iter().any(has_no_response);
            // A connection does not count as healthy if a proxy spreads its statements over two sessions.
            let is_spread = case.proxied.is_some() && matches!(outcome, Outcome::NotRun(NamedLockError::Broken { .. }));
            assert!(
                in_doubt || is_spread || !was_killed(conn),
                "{case:?}, {work:?}: {outcome:?}\n{:?}",
                conn.exchanges
            );
            if let Outcome::Ran(error) = outcome {
                // An interrupted release may have freed the lock. The retry then finds the lock not held, which changes
                // the result.
                let release_was_interrupted =
                    conn.exchanges.iter().any(|exchange| matches!(exchange, Exchange::Release(_, None)));
                let is_reported =
                    release_was_interrupted || work.is_some_and(|work| work.is_reported_by(error.as_ref()));
                assert!(is_reported, "{case:?}, {work:?}: {outcome:?}\n{:?}", conn.exchanges);
            }
            let mut holders: Vec<_> =
                conn.server.holders.iter().map(|(name, (holder, _))| (&**name, *holder)).collect();
            if was_killed(conn) || work == Some(Work::Unlocks) {
                holders.extend(case.held_before().filter(|(_, holder)| *holder == OWN && holders.is_empty()));
            }
            // If the response to the request was lost, the proxy's second session looks like an unrelated holder. That
            // session is therefore allowed to keep the lock.
            let proxied = Trace { name: case.proxied.unwrap_or_default(), exchanges: &conn.exchanges };
            if conn.exchanges.iter().any(|exchange| proxied.acquire_response(exchange) == Some(None)) {
                return;
            }
            assert_eq!(
                holders,
                Vec::from_iter(case.held_before()),
                "{case:?}, {work:?}: {outcome:?}\n{:?}",
                conn.exchanges
            );
        },
    );
    assert!(count > 50_000);
}

/// Interrupts 30 statements in a row, which is more than the 20 attempts that a statement gets.
#[test]
fn invariants_hold_when_interruptions_outlast_all_retries() {
    assert!(run_all(Faults::Interrupts { in_a_row: 30 }, |_| 6, assert_invariants) > 25_000);
}

#[test]
fn a_failure_to_kill_the_second_session_of_a_proxy_is_reported() {
    let assert_reported = |names, proxied, is_reported: fn(&Outcome) -> bool| {
        let case = Case { names, proxied: Some(proxied), ..PLAIN };
        explore(Faults::Anything, 0, |conn| {
            conn.server.refuses_kills = true;
            let (outcome, work) = section(conn, case, &case.names(), &[Work::Nothing, Work::Panics]);
            assert_invariants(conn, case, work, &outcome);
            assert!(conn.is_broken && is_reported(&outcome), "{case:?}: {outcome:?}\n{:?}", conn.exchanges);
        });
    };
    use NamedLockError::{Broken, ConnectionSwapped};
    assert_reported(&MANY, "l", |outcome| matches!(outcome, Outcome::NotRun(Broken { .. })));
    for names in [&["a"] as &[_], &["a", "b"]] {
        assert_reported(names, "a", |outcome| {
            let is_swapped = |error: &NamedLockError| matches!(error, ConnectionSwapped { source: Some(_), .. });
            matches!(outcome, Outcome::Ran(Some(error)) if is_swapped(error)) || matches!(outcome, Outcome::Panicked)
        });
    }
}

#[test]
fn a_section_without_faults_is_ok() {
    let is_granted = |case: &Case| case.before == PriorHolder::Nobody || case.reentrant;
    for case in CASES.into_iter().filter(|case| is_granted(case) && case.proxied.is_none()) {
        explore(Faults::Anything, 0, |conn| {
            let (outcome, _) = section(conn, case, &case.names(), &[Work::Nothing]);
            assert_matches!(outcome, Outcome::Ran(None), "{case:?}");
        });
    }
}

#[test]
fn the_error_for_a_held_lock_depends_on_its_holder() {
    let refused = |before, timeout, expected: fn(&NamedLockError) -> bool| {
        explore(Faults::Anything, 0, |conn| {
            let case = Case { before, timeout: Timeout::After(timeout), ..PLAIN };
            match section(conn, case, &case.names(), &[Work::Panics]).0 {
                Outcome::NotRun(error) => assert!(expected(&error), "{case:?}: {error:?}"),
                other => panic!("{case:?}: {other:?}"),
            }
        });
    };
    for timeout in [Duration::ZERO, Duration::from_millis(1), Duration::from_secs(5)] {
        refused(PriorHolder::Elsewhere, timeout, |error| matches!(error, NamedLockError::Timeout { .. }));
        refused(PriorHolder::OuterSection, timeout, |error| matches!(error, NamedLockError::AlreadyHeld { .. }));
    }
}
