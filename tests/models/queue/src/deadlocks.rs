//! Tests the queue's deadlock detection.

use std::{assert_matches, collections::BTreeSet};

use crate::{
    harness::{
        Harness,
        TurnResult::{self, Deadlock, Turn, TurnWithHandOff},
        explore, join,
    },
    sync::Deadline::{Expires, Never},
};

/// Runs a section for the key `inner` within a section for the key `outer`, and returns the inner section's result.
fn nested_sections(harness: &Harness, outer: usize, inner: usize) -> TurnResult {
    match harness.section_with(outer, Never, true, || harness.section(inner, Never)) {
        (Turn | TurnWithHandOff, Some(inner)) => inner,
        (refused, _) => panic!("{refused:?}: who has no turn is in no deadlock"),
    }
}

/// Runs `nested_sections` on one thread for each pair of keys. Each outcome in the returned set shows which threads got
/// `Deadlock`.
fn deadlock_outcomes<const N: usize>(threads: [(usize, usize); N]) -> BTreeSet<[bool; N]> {
    explore(move |harness| {
        let threads =
            threads.map(|(outer, inner)| harness.spawn(move |harness| nested_sections(harness, outer, inner)));
        join(threads).map(|result| result == Deadlock)
    })
}

#[test]
fn a_deadlock_of_two_threads_fails_exactly_one_of_them() {
    let one_or_none = [[false, false], [true, false], [false, true]];
    assert_eq!(deadlock_outcomes([(0, 1), (1, 0)]), BTreeSet::from(one_or_none));
}

#[test]
fn a_deadlock_of_three_threads_fails_exactly_one_of_them() {
    let one_or_none = [[false, false, false], [true, false, false], [false, true, false], [false, false, true]];
    assert_eq!(deadlock_outcomes([(0, 1), (1, 2), (2, 0)]), BTreeSet::from(one_or_none));
}

#[test]
fn a_chain_of_waits_without_a_cycle_is_not_a_deadlock() {
    assert_eq!(deadlock_outcomes([(0, 1), (1, 2), (2, 3)]), BTreeSet::from([[false, false, false]]));
}

#[test]
fn a_thread_knows_whether_it_has_another_turn() {
    let outcomes = explore(|harness| {
        let elsewhere = harness.spawn(|harness| harness.section(2, Never));
        let (outer, _) = harness.queue.enter(&0, Never, false).unwrap();
        let alone = outer.is_only_turn_of_thread();
        let (inner, _) = harness.queue.enter(&1, Never, false).unwrap();
        let both = [outer.is_only_turn_of_thread(), inner.is_only_turn_of_thread()];
        drop(outer);
        let again = inner.is_only_turn_of_thread();
        drop(inner);
        elsewhere.join().unwrap();
        (alone, both, again)
    });
    assert_eq!(outcomes, BTreeSet::from([(true, [false, false], true)]));
}

/// After `Turn::detach`, a turn may move to another thread, so the queue must not treat the original thread as its
/// owner.
#[test]
fn a_thread_that_detached_its_turn_may_wait_for_the_same_key() {
    let outcomes = explore(|harness| {
        let (turn, _) = harness.queue.enter(&0, Never, false).unwrap();
        turn.detach();
        let new_owner = harness.spawn(move |_| drop(turn));
        let result = harness.section(0, Never);
        new_owner.join().unwrap();
        result
    });
    assert_eq!(outcomes, BTreeSet::from([Turn]));
}

#[test]
fn waiting_for_a_detached_turn_is_not_a_deadlock() {
    let outcomes = explore(|harness| {
        let (turn, _) = harness.queue.enter(&0, Never, false).unwrap();
        turn.detach();
        let new_owner = harness.spawn(move |_| drop(turn));
        // `other` may own the turn for key 1 while it waits for the detached turn. The main thread then waits for
        // `other`. The queue must not report that wait as a deadlock.
        let other = harness.spawn(|harness| nested_sections(harness, 1, 0));
        let result = harness.section(1, Never);
        new_owner.join().unwrap();
        assert_matches!(result, Turn | TurnWithHandOff);
        other.join().unwrap()
    });
    assert_eq!(outcomes, BTreeSet::from([Turn]));
}

#[test]
fn a_thread_that_waits_for_its_own_detached_turn_times_out() {
    let outcomes = explore(|harness| {
        let (turn, _) = harness.queue.enter(&0, Never, false).unwrap();
        turn.detach();
        let result = harness.section(0, Expires);
        drop(turn);
        result
    });
    assert_eq!(outcomes, BTreeSet::from([TurnResult::TimedOut]));
}
