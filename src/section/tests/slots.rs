//! Checks the invariants of a section for permits and shared locks, which consist of a turnstile and slots.

use std::{assert_matches, sync::Arc};

use super::*;
use crate::name::{family::FamilyKind, slots::Slots};

pub(super) const NAME: &str = "f";
const NAMES: &[&str] = &["f:permit#wait", "f:permit#1", "f:permit#2"];

const PERMIT: Case = Case { names: NAMES, slots: Some(Wanted::Some(1)), held: "f:permit#1", ..PLAIN };
const BOTH: Case = Case { slots: Some(Wanted::Some(2)), ..PERMIT };
const EXCLUSIVE: Case = Case { slots: Some(Wanted::All), ..PERMIT };
const NO_WAIT: Timeout = Timeout::After(Duration::ZERO);
const SHORT: Timeout = Timeout::After(Duration::from_micros(1));

const CASES: [Case; 18] = [
    PERMIT,
    Case { before: PriorHolder::Elsewhere, ..PERMIT },
    Case { before: PriorHolder::Elsewhere, held: "f:permit#wait", ..PERMIT },
    Case { before: PriorHolder::Elsewhere, held: "f:permit#wait", timeout: NO_WAIT, ..PERMIT },
    Case { before: PriorHolder::OuterSection, ..PERMIT },
    Case { before: PriorHolder::OuterSection, held: "f:permit#wait", ..PERMIT },
    Case { before: PriorHolder::OuterSection, reentrant: true, ..PERMIT },
    Case { idle_limit: true, ..PERMIT },
    Case { names: &["f:permit#wait", "f:permit#1"], before: PriorHolder::Elsewhere, timeout: NO_WAIT, ..PERMIT },
    Case { names: &["f:permit#wait", "f:permit#1"], before: PriorHolder::Elsewhere, timeout: SHORT, ..PERMIT },
    BOTH,
    Case { before: PriorHolder::Elsewhere, timeout: SHORT, ..BOTH },
    Case { before: PriorHolder::Elsewhere, held: "f:permit#2", timeout: NO_WAIT, ..BOTH },
    EXCLUSIVE,
    Case { before: PriorHolder::Elsewhere, ..EXCLUSIVE },
    Case { before: PriorHolder::OuterSection, ..EXCLUSIVE },
    Case { before: PriorHolder::OuterSection, held: "f:permit#wait", reentrant: true, ..EXCLUSIVE },
    Case { reentrant: true, ..EXCLUSIVE },
];

pub(super) fn of_family(count: usize, wanted: Wanted) -> Arc<Slots> {
    Slots::new(FamilyKind::Permits, &LockName::from_static(NAME), u32::try_from(count).unwrap(), wanted).into()
}

fn assert_slots(conn: &FakeConnection, case: Case, work: Option<Work>, outcome: &Outcome) {
    assert_invariants(conn, case, work, outcome);
    let is_confirmed = |name: &&&str| Trace { name, exchanges: &conn.exchanges }.is_confirmed();
    let confirmed = case.names[1..].iter().filter(is_confirmed).count();
    let requested =
        conn.exchanges.iter().any(|exchange| matches!(exchange, Exchange::GetLock(..) | Exchange::GetLocks(..)));
    let is_enough = match case.slots {
        Some(Wanted::Some(wanted)) => confirmed >= wanted,
        // The section borrowed the turnstile from an outer section, which implies that the session holds all slots.
        _ if case.reentrant && !requested => is_confirmed(&&case.names[0]),
        _ => confirmed == case.names.len() - 1 && is_confirmed(&&case.names[0]),
    };
    let is_ok = matches!(outcome, Outcome::Ran(None));
    assert!(!is_ok || is_enough, "Ok with {confirmed} slots: {case:?}\n{:?}", conn.exchanges);
}

#[test]
fn for_any_responses_no_slot_leaks_and_ok_implies_a_confirmed_release() {
    assert!(run_each(&CASES, Faults::Anything, |_| 4, assert_slots) > 80_000);
}

/// A proxy may send the request for a slot to a session that does not hold the turnstile.
#[test]
fn a_slot_that_is_granted_to_another_session_returns_broken_and_names_a_proxy_as_the_cause() {
    let granted = |name: &str, session| Exchange::GetLock(name.to_owned(), Some(acquire::Response::Granted(session)));
    let grants = [granted("f:permit#1", OWN), granted("f:permit#2", OTHER)];
    let mut checked = 0;
    explore(Faults::Anything, 2, |conn| {
        let (outcome, _) = section(conn, BOTH, &BOTH.names(), &[Work::Nothing]);
        if grants.iter().all(|grant| conn.exchanges.contains(grant)) {
            let Outcome::NotRun(NamedLockError::Broken { source, .. }) = &outcome else { panic!("{outcome:?}") };
            assert!(conn.is_broken && source.to_string().contains("proxy"), "{source}\n{:?}", conn.exchanges);
            checked += 1;
        }
    });
    assert!(checked > 0);
}

/// A section that does not wait tries a busy turnstile several times. The first response shows that the session held
/// none of the locks, so an interruption of a later attempt is no reason to kill the session.
#[test]
fn no_healthy_session_is_killed_because_a_later_attempt_to_pass_the_turnstile_was_interrupted() {
    let case = Case { before: PriorHolder::BrieflyElsewhere, held: "f:permit#wait", timeout: NO_WAIT, ..PERMIT };
    let check = |conn: &FakeConnection, case: Case, work: Option<Work>, outcome: &Outcome| {
        assert_slots(conn, case, work, outcome);
        let first_was_interrupted = matches!(conn.exchanges.first(), Some(Exchange::GetLock(_, None)));
        assert!(first_was_interrupted || !was_killed(conn), "{work:?}: {outcome:?}\n{:?}", conn.exchanges);
    };
    assert!(run_each(&[case], Faults::Interrupts { in_a_row: 12 }, |_| 6, check) > 100);
}

/// This test allows one exception, in which a statement acquires a slot and is then interrupted. If the section can't
/// tell whether that slot belongs to an outer section, it kills the session, although the session is healthy.
#[test]
fn no_healthy_session_is_killed_because_statements_for_slots_were_interrupted() {
    let check = |conn: &FakeConnection, case: Case, work: Option<Work>, outcome: &Outcome| {
        assert_slots(conn, case, work, outcome);
        // The first statement finds out which locks the session already holds. If that statement is interrupted, the
        // section never gets this information.
        let first = conn.exchanges.iter().find(|exchange| **exchange != Exchange::Other);
        let first_was_interrupted = matches!(first, Some(Exchange::GetLock(_, None)));
        let is_exclusive = case.slots == Some(Wanted::All);
        let was_interrupted =
            |exchange: &Exchange| matches!(exchange, Exchange::GetLock(_, None) | Exchange::GetLocks(_, None));
        let in_doubt = first_was_interrupted || is_exclusive && conn.exchanges.iter().any(was_interrupted);
        assert!(in_doubt || !was_killed(conn), "{case:?}, {work:?}: {outcome:?}\n{:?}", conn.exchanges);
        let mut holders: Vec<_> = conn.server.holders.iter().map(|(name, (holder, _))| (&**name, *holder)).collect();
        if was_killed(conn) || work == Some(Work::Unlocks) {
            holders.extend(case.held_before().filter(|(_, holder)| *holder == OWN && holders.is_empty()));
        }
        assert_eq!(
            holders,
            Vec::from_iter(case.held_before()),
            "{case:?}, {work:?}: {outcome:?}\n{:?}",
            conn.exchanges
        );
    };
    assert!(run_each(&CASES, Faults::Interrupts { in_a_row: 12 }, |_| 6, check) > 30_000);
}

#[test]
fn a_section_with_permits_and_without_faults_is_ok() {
    for case in CASES.into_iter().filter(|case| case.before == PriorHolder::Nobody) {
        explore(Faults::Anything, 0, |conn| {
            let (outcome, _) = section(conn, case, &case.names(), &[Work::Nothing]);
            assert_matches!(outcome, Outcome::Ran(None), "{case:?}");
        });
    }
}
