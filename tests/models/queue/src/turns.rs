//! Tests which thread gets the turn, and when.

use std::{
    assert_matches,
    cell::RefCell,
    collections::BTreeSet,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    rc::Rc,
};

use loom::thread::current;

use crate::{
    harness::{TurnResult, explore, join},
    sync::{
        Deadline::{Expires, Never, SpuriousWakeup},
        waiters_in_order,
    },
};

#[test]
fn every_thread_gets_the_turn_one_at_a_time() {
    let lines = explore(|harness| {
        let threads = [(); 3].map(|()| harness.spawn(|harness| harness.section_without_hand_off(0, Never)));
        assert_eq!(harness.section_without_hand_off(0, Never), TurnResult::Turn);
        assert!(join(threads).iter().all(|result| *result == TurnResult::Turn));
        waiters_in_order().len()
    });
    assert_eq!(lines, BTreeSet::from([0, 1, 2, 3]), "how many had to wait");
}

#[test]
fn the_holders_id_is_visible_only_during_its_turn() {
    let holders = explore(|harness| {
        let (turn, _) = harness.queue.enter(&0, Never, false).unwrap();
        let querier = harness.spawn(|harness| {
            let before = harness.queue.holder(&0);
            harness.section_without_hand_off(0, Never);
            before
        });
        turn.set_holder(7);
        drop(turn);
        let next = harness.spawn(|harness| {
            let (_turn, _) = harness.queue.enter(&0, Never, false).unwrap();
            harness.queue.holder(&0)
        });
        assert_eq!(join([next]), [None], "the turn before is over");
        join([querier])
    });
    assert_eq!(holders, BTreeSet::from([[None], [Some(7)]]));
}

#[test]
fn turns_come_in_the_order_of_arrival() {
    let lines = explore(|harness| {
        let served = Rc::new(RefCell::new(Vec::new()));
        let turn = harness.queue.enter(&0, Never, false);
        let threads = [Never, Expires, Never].map(|deadline| {
            let served = served.clone();
            harness.spawn(move |harness| {
                harness.section_with(0, deadline, false, || served.borrow_mut().push(current().id()));
            })
        });
        drop(turn);
        join(threads);

        let (mut line, mut served) = (waiters_in_order(), served.take());
        let arrived = line.len();
        line.retain(|thread| served.contains(thread)); // Ignore threads that timed out.
        served.retain(|thread| line.contains(thread)); // Ignore threads that never had to wait.
        assert_eq!(served, line);
        arrived
    });
    assert_eq!(lines, BTreeSet::from([0, 1, 2, 3]), "how many were in line");
}

#[test]
fn a_thread_that_times_out_blocks_no_other_and_may_queue_again() {
    let outcomes = explore(|harness| {
        let turn = harness.queue.enter(&0, Never, false);
        let leaves = harness.spawn(|harness| {
            let result = harness.section(0, Expires);
            assert_matches!(harness.section(0, Never), TurnResult::Turn | TurnResult::TurnWithHandOff);
            result
        });
        let stays = harness.spawn(|harness| harness.section_without_hand_off(0, Never));
        drop(turn);
        (leaves.join().unwrap(), stays.join().unwrap())
    });
    assert_eq!(
        outcomes,
        BTreeSet::from([(TurnResult::Turn, TurnResult::Turn), (TurnResult::TimedOut, TurnResult::Turn)])
    );
}

#[test]
fn a_waiter_keeps_waiting_after_a_spurious_wakeup() {
    let lines = explore(|harness| {
        let threads = [(); 2].map(|()| harness.spawn(|harness| harness.section_without_hand_off(0, SpuriousWakeup)));
        assert_eq!(harness.section_without_hand_off(0, SpuriousWakeup), TurnResult::Turn);
        assert!(join(threads).iter().all(|result| *result == TurnResult::Turn));
        waiters_in_order().len()
    });
    assert_eq!(lines, BTreeSet::from([0, 1, 2]), "how many had to wait");
}

#[test]
fn a_panic_of_the_owner_gives_the_turn_to_the_next_waiter() {
    let lines = explore(|harness| {
        let panics = harness.spawn(|harness| {
            let section = || harness.section_with(0, Never, true, || resume_unwind(Box::new("in the work")));
            catch_unwind(AssertUnwindSafe(section)).unwrap_err();
        });
        let other = harness.spawn(|harness| harness.section(0, Never));
        harness.section(0, Never);
        panics.join().unwrap();
        assert_matches!(other.join().unwrap(), TurnResult::Turn | TurnResult::TurnWithHandOff);
        waiters_in_order().len()
    });
    assert_eq!(lines, BTreeSet::from([0, 1, 2]), "how many had to wait");
}

#[test]
fn an_owner_that_enters_its_own_line_again_is_refused_at_once() {
    let outcomes = explore(|harness| {
        let other = harness.spawn(|harness| harness.section(0, Never));
        let outer = harness.section_with(0, Never, true, || {
            // The second request for key 0 is refused even from within the turn for another key.
            harness.section_with(1, Never, true, || harness.section(0, Never))
        });
        other.join().unwrap();
        outer.1.unwrap()
    });
    assert_eq!(outcomes, BTreeSet::from([(TurnResult::Turn, Some(TurnResult::OwnTurn))]));
}

#[test]
fn two_keys_do_not_disturb_each_other() {
    let outcomes = explore(|harness| {
        let (turn, _) = harness.queue.enter(&0, Never, true).unwrap();
        let held = harness.acquire(0);
        let waits = harness.spawn(|harness| harness.section(0, Never));
        let others = [(); 2].map(|()| harness.spawn(|harness| harness.section(1, Never)));
        let others = join(others); // These threads finish while key 0's turn is still owned.
        harness.hand_off(turn, held);
        (waits.join().unwrap(), others.contains(&TurnResult::TurnWithHandOff))
    });
    let expected = [TurnResult::Turn, TurnResult::TurnWithHandOff].map(|result| [(result, false), (result, true)]);
    assert_eq!(outcomes, BTreeSet::from_iter(expected.into_iter().flatten()));
}

#[test]
fn waiters_are_counted_and_the_owner_of_the_turn_is_not() {
    let counts = explore(|harness| {
        let turns = [0, 1].map(|key| harness.queue.enter(&key, Never, false));
        let threads = [(0, Expires), (0, Never), (1, Never)]
            .map(|(key, deadline)| harness.spawn(move |harness| harness.section_without_hand_off(key, deadline)));
        let counts = (harness.queue.waiting(&0), harness.queue.total_waiting());
        drop(turns);
        join(threads);
        counts
    });
    let (of_one_key, in_all): (BTreeSet<_>, BTreeSet<_>) = counts.into_iter().unzip();
    assert_eq!((of_one_key, in_all), (BTreeSet::from([0, 1, 2]), BTreeSet::from([0, 1, 2, 3])));
}

#[test]
fn an_expired_turn_goes_to_the_next_thread_and_its_late_owner_ends_no_other_turn() {
    let kept = explore(|harness| {
        let (turn, _) = harness.queue.enter(&0, Never, false).unwrap();
        let threads = [(); 2].map(|()| harness.spawn(|harness| harness.section_without_hand_off(0, SpuriousWakeup)));
        turn.expire_at(Expires);
        turn.set_holder(7);
        let is_kept = harness.queue.holder(&0) == Some(7);
        drop(turn);
        assert!(join(threads).iter().all(|result| *result == TurnResult::Turn));
        is_kept
    });
    assert_eq!(kept, BTreeSet::from([false, true]));
}
