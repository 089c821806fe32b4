//! Tests which violations the checker reports for hand-written histories.

use std::time::Duration;

use libtest_mimic::{Failed, Trial};

use crate::{
    checker::check,
    held_locks::{self, HeldLocks},
    history::{Event, Gone, History, Outcome, Report, SectionId, SelfKill, Write},
    subject::{PERMITS, SHARED, capacity},
    tables::LEADER,
    violation::Kind,
};

const FIRST: u64 = 1;
const SECOND: u64 = 2;
const THIRD: u64 = 3;

/// A section with one permit should hold exactly one slot lock. The name omits the slot's number, because any slot will
/// do.
const ONE_PERMIT: [&str; 1] = ["torture:two:permit"];

pub fn trials() -> Vec<Trial> {
    let trial = |name: &str, history: History, expected: &[Kind]| {
        let expected = expected.to_vec();
        Trial::test(format!("checker_{name}"), move || expect(&history, &expected))
    };
    let timeout = Report { outcome: Outcome::Timeout, alone: false, ..report(FIRST) };
    let late = Report { waited: Duration::from_mins(2), ..report(FIRST) };
    let lost = Report { outcome: Outcome::Lost, alone: false, ..report(FIRST) };
    let interrupted = Report { outcome: Outcome::Interrupted, alone: false, ..report(FIRST) };
    let held = Report { outcome: Outcome::AlreadyHeld, alone: false, ..report(FIRST) };
    vec![
        trial("accepts_two_consecutive_sections", with_events(&[FIRST, FIRST, SECOND, SECOND], &[FIRST, SECOND]), &[]),
        trial(
            "rejects_two_overlapping_sections",
            with_events(&[FIRST, SECOND, FIRST, SECOND], &[FIRST, SECOND]),
            &[Kind::Overlap],
        ),
        trial(
            "rejects_ok_from_a_section_that_overlaps_an_unreported_one",
            with_events(&[FIRST, SECOND, FIRST], &[SECOND]),
            &[Kind::FalseOk],
        ),
        trial(
            "rejects_an_overlap_of_two_unreported_sections",
            with_events(&[FIRST, SECOND, FIRST], &[]),
            &[Kind::Overlap],
        ),
        trial(
            "rejects_two_overlapping_leaders",
            on_leader_lock(with_events(&[FIRST, SECOND, FIRST, SECOND], &[FIRST, SECOND])),
            &[Kind::Overlap],
        ),
        trial(
            "accepts_an_overlap_with_a_leader_that_did_not_return_ok",
            on_leader_lock(with_events(&[FIRST, SECOND, FIRST, SECOND], &[SECOND])),
            &[],
        ),
        trial(
            "accepts_as_many_holders_as_permits",
            on_two_permits(with_events(&[FIRST, SECOND, FIRST, SECOND], &[FIRST, SECOND])),
            &[],
        ),
        trial(
            "rejects_more_holders_than_permits",
            on_two_permits(with_events(&[FIRST, SECOND, THIRD, FIRST, SECOND, THIRD], &[FIRST, SECOND, THIRD])),
            &[Kind::Overlap],
        ),
        trial(
            "rejects_ok_from_one_of_too_many_permit_holders",
            on_two_permits(with_events(&[FIRST, SECOND, THIRD, FIRST, SECOND, THIRD], &[SECOND])),
            &[Kind::FalseOk],
        ),
        trial(
            "rejects_a_second_holder_while_one_section_has_all_permits",
            with_weight(2, FIRST, on_two_permits(with_events(&[FIRST, SECOND, FIRST], &[FIRST, SECOND]))),
            &[Kind::Overlap],
        ),
        trial(
            "accepts_more_sections_than_permits_on_one_session",
            on_one_session(on_two_permits(with_events(&[FIRST, SECOND, THIRD, FIRST, SECOND, THIRD], &[]))),
            &[],
        ),
        trial(
            "accepts_overlapping_shared_sections",
            on_shared_lock(with_events(&[FIRST, SECOND, THIRD, FIRST, SECOND, THIRD], &[FIRST, SECOND, THIRD])),
            &[],
        ),
        trial(
            "rejects_an_exclusive_section_that_overlaps_a_shared_one",
            with_exclusive(FIRST, with_events(&[FIRST, SECOND, FIRST, SECOND], &[FIRST, SECOND])),
            &[Kind::Overlap],
        ),
        trial(
            "rejects_ok_from_an_exclusive_section_during_an_unreported_shared_one",
            with_exclusive(SECOND, with_events(&[FIRST, SECOND, SECOND, FIRST], &[SECOND])),
            &[Kind::FalseOk],
        ),
        trial("rejects_a_leaked_turnstile", with_held_locks("torture:two:permit#wait,", &[]), &[Kind::Leak]),
        trial("rejects_a_leaked_slot", with_held_locks("torture:two:permit#2,", &[]), &[Kind::Leak]),
        trial(
            "rejects_a_permit_holder_that_still_holds_the_turnstile",
            with_held_locks("torture:two:permit#wait,torture:two:permit#1,", &ONE_PERMIT),
            &[Kind::Leak],
        ),
        trial(
            "rejects_two_slots_for_one_permit",
            with_held_locks("torture:two:permit#1,torture:two:permit#2,", &ONE_PERMIT),
            &[Kind::Leak],
        ),
        trial("accepts_any_slot_for_a_permit", with_held_locks("torture:two:permit#2,", &ONE_PERMIT), &[]),
        trial("rejects_ok_from_a_section_whose_update_is_missing", with_report(report(FIRST)), &[Kind::LostUpdate]),
        trial("rejects_an_early_timeout", with_report(timeout), &[Kind::TooEarly]),
        trial("rejects_a_wait_far_beyond_the_timeout", with_writes(with_report(late)), &[Kind::NeverWoken]),
        trial("rejects_a_lost_lock_without_a_fault", with_report(lost.clone()), &[Kind::Unprovoked]),
        trial("accepts_a_lost_lock_after_kill_connection", with_injected_kill(with_report(lost.clone())), &[]),
        trial(
            "rejects_a_lost_lock_after_only_kill_query",
            History { interrupted: [FIRST].into(), ..with_report(lost.clone()) },
            &[Kind::Unprovoked],
        ),
        trial(
            "accepts_a_lost_lock_after_an_interrupted_grant",
            History { reports: vec![lost], ..with_self_kill(true) },
            &[],
        ),
        trial(
            "rejects_more_interrupted_sections_than_kill_statements",
            History { interrupted: [FIRST].into(), ..with_report(interrupted) },
            &[Kind::Unprovoked],
        ),
        trial("rejects_already_held_without_an_outer_section", with_report(held), &[Kind::Leak]),
        trial("rejects_a_healthy_session_that_killed_itself", with_self_kill(false), &[Kind::HealthyKilled]),
        trial(
            "accepts_a_self_kill_of_a_session_that_the_fault_injector_also_killed",
            with_injected_kill(with_self_kill(false)),
            &[],
        ),
        trial("accepts_a_self_kill_after_an_interrupted_grant", with_self_kill(true), &[]),
        trial(
            "rejects_a_self_kill_after_a_successful_section",
            with_self_kill_after_section(&[FIRST]),
            &[Kind::HealthyKilled],
        ),
        trial(
            "accepts_a_self_kill_if_the_process_died_before_reporting_the_section",
            with_self_kill_after_section(&[]),
            &[],
        ),
        trial("rejects_a_healthy_session_that_disappeared", with_gone_session(), &[Kind::HealthyKilled]),
        trial("accepts_a_session_that_disappeared_after_kill_connection", with_injected_kill(with_gone_session()), &[]),
    ]
}

fn expect(history: &History, expected: &[Kind]) -> Result<(), Failed> {
    let violations = check(history);
    let kinds: Vec<Kind> = violations.iter().map(|violation| violation.kind).collect();
    if kinds == expected { Ok(()) } else { Err(format!("{expected:?} expected, got {violations:?}").into()) }
}

/// Returns the report of a successful section. Its connection id equals its section id.
fn report(section: u64) -> Report {
    Report {
        section: SectionId(section),
        connection: Some(section),
        via_lock_pool: false,
        by_guard: false,
        updates: 1,
        timeout: Some(Duration::from_secs(1)),
        waited: Duration::from_millis(1),
        outcome: Outcome::Ok,
        alone: true,
        nested_in_same_lock: false,
    }
}

fn with_report(report: Report) -> History {
    History { reports: vec![report], ..History::default() }
}

/// Returns a history in which session `FIRST` killed itself, although its only fault was `KILL QUERY`.
fn with_self_kill(at_grant: bool) -> History {
    let killed = vec![SelfKill { connection: FIRST, at_grant, last: vec!["SELECT 1".to_owned()] }];
    History { interrupted: [FIRST].into(), killed, ..with_gone_session() }
}

fn with_self_kill_after_section(reported: &[u64]) -> History {
    History { killed: with_self_kill(false).killed, ..with_events(&[FIRST, FIRST], reported) }
}

/// Records that the fault injector killed session `FIRST`.
fn with_injected_kill(history: History) -> History {
    History { interrupted: [FIRST].into(), killed_by_injector: [FIRST].into(), ..history }
}

fn with_gone_session() -> History {
    History { gone: vec![Gone { connection: FIRST, process: 0, life: 0 }], ..History::default() }
}

fn with_writes(history: History) -> History {
    let write = |(value, report): (i64, &Report)| Write {
        id: value as u64,
        section: report.section.0,
        name: "a".to_owned(),
        found: value,
        value: value + 1,
    };
    History { writes: (0..).zip(&history.reports).map(write).collect(), ..history }
}

fn on_leader_lock(history: History) -> History {
    on_lock(LEADER, history)
}

fn on_lock(name: &str, mut history: History) -> History {
    history.events.iter_mut().for_each(|event| event.name = name.to_owned());
    history
}

fn on_two_permits(history: History) -> History {
    on_lock(PERMITS[0].0, history)
}

fn on_shared_lock(history: History) -> History {
    on_lock(SHARED, history)
}

/// Moves all events to the shared lock, and makes `section` an exclusive holder of that lock.
fn with_exclusive(section: u64, history: History) -> History {
    with_weight(capacity(SHARED), section, on_shared_lock(history))
}

fn with_weight(weight: u32, section: u64, mut history: History) -> History {
    history.events.iter_mut().filter(|event| event.section == section).for_each(|event| event.weight = weight);
    history
}

fn on_one_session(mut history: History) -> History {
    history.events.iter_mut().for_each(|event| event.connection = FIRST);
    history
}

/// Returns the history of a session that holds the locks in `held`, and is expected to hold those in `kinds`.
fn with_held_locks(held: &str, kinds: &[&str]) -> History {
    let leak = held_locks::leak(&HeldLocks { id: FIRST, held: held.to_owned() }, kinds);
    History { runtime_violations: leak.into_iter().collect(), ..History::default() }
}

/// Returns a history with one event for each entry of `sections`, in that order. The sections in `ok` report `Ok`, and
/// the others send no report.
fn with_events(sections: &[u64], ok: &[u64]) -> History {
    let event = |(id, &section): (u64, &u64)| Event {
        id,
        section,
        name: "a".to_owned(),
        connection: section,
        kind: "enter or leave".to_owned(),
        weight: 1,
    };
    let events = (1..).zip(sections).map(event).collect();
    with_writes(History { events, reports: ok.iter().copied().map(report).collect(), ..History::default() })
}
