//! Tests hand-offs between turns. The harness also checks that no lock is acquired twice or leaked, and that every
//! hand-off is received unless the model drops an entry.

use std::collections::BTreeSet;

use crate::{
    harness::{
        TurnResult::{TimedOut, Turn, TurnWithHandOff},
        explore, join,
    },
    sync::Deadline::{Expires, Never},
};

#[test]
fn a_hand_off_passes_from_each_owner_to_the_next_waiter() {
    let outcomes = explore(|harness| {
        let threads = [(); 2].map(|()| harness.spawn(|harness| harness.section(0, Never)));
        let mut result = vec![harness.section(0, Never)];
        result.extend(join(threads));
        result.sort();
        result
    });
    let expected = [[Turn, Turn, Turn], [Turn, Turn, TurnWithHandOff], [Turn, TurnWithHandOff, TurnWithHandOff]];
    assert_eq!(outcomes, BTreeSet::from(expected.map(Vec::from)));
}

#[test]
fn a_hand_off_returns_to_the_owner_if_the_only_waiter_timed_out() {
    let outcomes = explore(|harness| {
        let (turn, _) = harness.queue.enter(&0, Never, true).unwrap();
        let held = harness.acquire(0);
        let next = harness.spawn(|harness| harness.section(0, Expires));
        (harness.hand_off(turn, held), next.join().unwrap())
    });
    let expected = [
        ((false, false), Turn),
        ((false, false), TimedOut),
        ((false, true), TurnWithHandOff), // The waiter arrived between `can_pass` and `pass`.
        ((true, true), TurnWithHandOff),  // The hand-off may have arrived just as the wait timed out.
        ((true, false), TimedOut),        // The waiter left between `can_pass` and `pass`.
    ];
    assert_eq!(outcomes, BTreeSet::from(expected));
}

#[test]
fn a_hand_off_goes_to_the_second_waiter_if_the_first_timed_out() {
    let outcomes = explore(|harness| {
        let (turn, _) = harness.queue.enter(&0, Never, true).unwrap();
        let held = harness.acquire(0);
        let leaves = harness.spawn(|harness| harness.section(0, Expires));
        let stays = harness.spawn(|harness| harness.section(0, Never));
        harness.hand_off(turn, held);
        (leaves.join().unwrap(), stays.join().unwrap())
    });
    let stays = [Turn, TurnWithHandOff];
    let expected = [Turn, TurnWithHandOff, TimedOut].map(|leaves| stays.map(|stays| (leaves, stays)));
    assert_eq!(outcomes, BTreeSet::from_iter(expected.into_iter().flatten()));
}

#[test]
fn a_waiter_that_accepts_no_hand_off_gets_only_the_turn() {
    let outcomes = explore(|harness| {
        let (turn, _) = harness.queue.enter(&0, Never, true).unwrap();
        let held = harness.acquire(0);
        let leaves = harness.spawn(|harness| harness.section(0, Expires));
        let takes_none = harness.spawn(|harness| harness.section_without_hand_off(0, Never));
        let (_, passed) = harness.hand_off(turn, held);
        (passed, leaves.join().unwrap(), takes_none.join().unwrap())
    });
    let expected = [(false, Turn, Turn), (false, TimedOut, Turn), (true, TurnWithHandOff, Turn)];
    assert_eq!(outcomes, BTreeSet::from(expected));
}

#[test]
fn a_dropped_entry_blocks_no_waiter_and_leaks_no_hand_off() {
    let outcomes = explore(|harness| {
        let (turn, _) = harness.queue.enter(&0, Never, true).unwrap();
        let held = harness.acquire(0);
        let dropped = harness.spawn(|harness| harness.drop_entry(0));
        let stays = harness.spawn(|harness| harness.section(0, Never));
        harness.hand_off(turn, held);
        dropped.join().unwrap();
        stays.join().unwrap()
    });
    assert_eq!(outcomes, BTreeSet::from([Turn, TurnWithHandOff]));
}

#[test]
fn an_entry_that_times_out_either_takes_its_turn_or_leaves_the_line() {
    let outcomes = explore(|harness| {
        let (turn, _) = harness.queue.enter(&0, Never, true).unwrap();
        let held = harness.acquire(0);
        let times_out = harness.spawn(|harness| harness.time_out(0));
        let takes_none = harness.spawn(|harness| harness.section_without_hand_off(0, Never));
        harness.hand_off(turn, held);
        (times_out.join().unwrap(), takes_none.join().unwrap())
    });
    assert_eq!(outcomes, BTreeSet::from([(false, Turn), (true, Turn)]));
}
