//! Tests the storm's checker on synthetic histories.

use std::time::Duration;

use super::{
    checker::{Bounds, Violation, check, overlaps, overlaps_if_lost_counts},
    history::{Event, Outcome, Section, SectionId, Thread},
};

const BOUNDS: Bounds = Bounds { acquire: Duration::from_nanos(10), release: Duration::from_nanos(5) };

fn id(number: u32) -> SectionId {
    SectionId { of: Thread { process: number, thread: 0 }, number }
}

/// Returns the events of a section whose closure ran from `began` to `closure_end`. Acquiring and releasing each take
/// one nanosecond.
fn section(number: u32, [began, closure_end]: [u64; 2], outcome: Outcome) -> [Event; 3] {
    let id = id(number);
    [
        Event::Requested { id, at: began - 1, timeout: 0 },
        Event::Began { id, at: began },
        Event::Ended { id, at: closure_end + 1, closure_end: Some(closure_end), outcome },
    ]
}

/// Asserts that the checker finds `expected[0]` overlaps, and `expected[1]` if `Lost` sections also count.
#[track_caller]
fn assert_overlaps(sections: &[([u64; 2], Outcome)], expected: [usize; 2]) {
    let events: Vec<_> =
        (0..).zip(sections).flat_map(|(number, (interval, outcome))| section(number, *interval, *outcome)).collect();
    let verdict = check(&events, BOUNDS);
    let overlaps = verdict.violations.iter().filter(|violation| matches!(violation, Violation::Overlap { .. })).count();
    assert_eq!([overlaps, verdict.overlaps_if_lost_counts], expected, "{:#?}", verdict.violations);
    assert_eq!(overlaps, verdict.violations.len(), "{:#?}", verdict.violations);
}

#[test]
fn consecutive_sections_do_not_overlap() {
    assert_overlaps(&[([1, 5], Outcome::Ok), ([5, 6], Outcome::Ok), ([7, 9], Outcome::LeftOpen)], [0, 0]);
}

#[test]
fn two_concurrent_exclusive_sections_are_a_violation_in_either_order() {
    for [one, other] in [[[1, 5], [4, 8]], [[4, 8], [1, 5]], [[1, 9], [3, 4]], [[2, 3], [2, 3]]] {
        for outcome in [Outcome::Ok, Outcome::LeftOpen] {
            assert_overlaps(&[(one, Outcome::Ok), (other, outcome)], [1, 1]);
        }
    }
}

#[test]
fn a_long_section_overlaps_each_section_that_begins_during_it() {
    let short = |began| ([began, began + 2], Outcome::Ok);
    assert_overlaps(&[([1, 100], Outcome::Ok), short(10), short(20), short(98), short(100)], [3, 3]);
}

#[test]
fn an_overlap_with_a_lost_section_is_counted_separately_and_is_not_a_violation() {
    assert_overlaps(&[([1, 5], Outcome::Lost), ([4, 8], Outcome::Ok)], [0, 1]);
    assert_overlaps(&[([1, 5], Outcome::Ok), ([4, 8], Outcome::Lost), ([7, 9], Outcome::Ok)], [0, 2]);
}

#[test]
fn an_overlap_with_a_failed_panicked_or_dropped_section_is_ignored() {
    for outcome in [Outcome::WorkFailed, Outcome::Panicked, Outcome::Dropped] {
        assert_overlaps(&[([1, 5], outcome), ([4, 8], Outcome::Ok)], [0, 0]);
    }
}

#[test]
fn an_overlap_with_a_section_whose_process_was_killed_is_ignored() {
    let [requested, began, _] = section(1, [2, 9], Outcome::Ok);
    let events: Vec<_> = [requested, began].into_iter().chain(section(2, [3, 4], Outcome::Ok)).collect();
    assert_eq!(check(&events, BOUNDS).violations, []);
}

#[test]
fn a_late_acquire_or_release_is_a_violation_unless_the_process_was_frozen() {
    let events = |acquire: u64, release: u64| {
        let id = id(1);
        [
            Event::Requested { id, at: 100, timeout: 20 },
            Event::Began { id, at: 120 + acquire },
            Event::Ended { id, at: 200 + release, closure_end: Some(200), outcome: Outcome::Lost },
        ]
    };
    let late = |events: &[Event]| check(events, BOUNDS).violations;
    let time = Duration::from_nanos;
    assert_eq!(late(&events(10, 5)), []);
    assert_eq!(late(&events(11, 5)), [Violation::LateAcquire(id(1), time(31))]);
    assert_eq!(late(&events(10, 6)), [Violation::LateRelease(id(1), time(6))]);
    let frozen = |process, from, to| [&events(11, 5)[..], &[Event::Frozen { process, from, to }]].concat();
    assert_eq!(late(&frozen(1, 0, 101)), []);
    assert_eq!(late(&frozen(1, 130, 1_000)), []);
    assert_eq!(late(&frozen(1, 0, 100)).len(), 1, "before");
    assert_eq!(late(&frozen(1, 131, 140)).len(), 1, "after");
    assert_eq!(late(&frozen(2, 0, 101)).len(), 1, "another process");
}

#[test]
fn a_late_timeout_error_is_a_violation() {
    let ended = |at| {
        [
            Event::Requested { id: id(1), at: 0, timeout: 20 },
            Event::Ended { id: id(1), at, closure_end: None, outcome: Outcome::Timeout },
        ]
    };
    assert_eq!(check(&ended(30), BOUNDS).violations, []);
    assert_eq!(check(&ended(31), BOUNDS).violations.len(), 1);
}

#[test]
fn an_outcome_that_contradicts_whether_the_closure_ran_is_a_violation() {
    let without_work = |outcome| {
        let requested = Event::Requested { id: id(1), at: 0, timeout: 0 };
        let ended = Event::Ended { id: id(1), at: 1, closure_end: None, outcome };
        check(&[requested, ended], BOUNDS).violations.len()
    };
    for outcome in [Outcome::Ok, Outcome::LeftOpen, Outcome::Lost, Outcome::Dropped, Outcome::Impossible] {
        assert_eq!(without_work(outcome), 1, "{outcome:?}");
    }
    for outcome in [Outcome::Busy, Outcome::Timeout, Outcome::NoMajority] {
        assert_eq!(without_work(outcome), 0, "{outcome:?}");
        assert_eq!(check(&section(1, [2, 3], outcome), BOUNDS).violations.len(), 1, "{outcome:?}");
    }
}

#[test]
fn a_violation_that_a_contender_reported_is_in_the_verdict() {
    let found = Event::Violation { process: 1, what: "a panic".into() };
    assert_eq!(check(&[found], BOUNDS).violations, [Violation::Reported("process 1: a panic".into())]);
}

/// Compares every pair of sections. This is slow but easy to verify, so it serves as the reference for `overlaps`.
fn count_overlaps_by_brute_force(sections: &[Section]) -> usize {
    let intervals: Vec<_> =
        sections.iter().map(|section| (section.began.unwrap(), section.closure_end.unwrap())).collect();
    let begins_in_another = |(place, (began, closure_end)): (usize, &(u64, u64))| {
        let others = intervals.iter().enumerate().filter(|(other, _)| *other != place);
        let is_earlier =
            |other: usize, other_began, other_end| (other_began, other_end, other) < (*began, *closure_end, place);
        others.into_iter().any(|(other, (from, to))| is_earlier(other, *from, *to) && began < to)
    };
    intervals.iter().enumerate().filter(|interval| begins_in_another(*interval)).count()
}

fn ok_section(number: u32, began: u64, closure_end: u64) -> Section {
    let ended = Some((closure_end, Outcome::Ok));
    Section { id: id(number), requested: 0, timeout: 0, began: Some(began), closure_end: Some(closure_end), ended }
}

#[test]
fn the_checker_counts_as_many_overlaps_as_a_brute_force_search() {
    for round in 0..2_000 {
        let random = |number| {
            let began = fastrand::u64(..20 + round % 200);
            ok_section(number, began, began + fastrand::u64(1..5))
        };
        let sections: Vec<_> = (0..fastrand::u32(..12)).map(random).collect();
        let found = overlaps(&sections, Outcome::is_exclusive);
        assert_eq!(found.len(), count_overlaps_by_brute_force(&sections), "{sections:#?}");
        assert_eq!(found.len(), overlaps_if_lost_counts(&sections));
    }
}

/// A checker that compared every pair of sections would take days on this input.
#[test]
fn the_checker_handles_a_million_overlapping_sections() {
    let sections: Vec<_> = (0..1_000_000).map(|number| ok_section(number, number.into(), 2_000_000)).collect();
    assert_eq!(overlaps(&sections, Outcome::is_exclusive).len(), 999_999);
}
