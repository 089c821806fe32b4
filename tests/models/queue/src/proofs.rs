//! Tests group confirmation, in which a section hands off its lock and then waits for proof that the lock was held
//! until the section's end.

use std::collections::BTreeSet;

use loom::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::SeqCst},
};

use crate::{
    group::{Group, Member},
    harness::explore,
    sync::Deadline::{self, Expires, Never, SpuriousWakeup},
};

/// Calls `member.wait` on a new thread.
fn spawn_wait(member: Member<u64>, deadline: Deadline) -> loom::thread::JoinHandle<Option<bool>> {
    loom::thread::spawn(move || member.wait(deadline))
}

#[test]
fn a_response_proves_all_hand_offs_before_it_and_wakes_every_section() {
    let outcomes = explore(|_| {
        let group = Group::new(7);
        let waiting = [(); 2].map(|()| spawn_wait(group.join(), Never));
        group.prove();
        waiting.map(|section| section.join().unwrap())
    });
    assert_eq!(outcomes, BTreeSet::from([[Some(true); 2]]));
}

#[test]
fn a_hand_off_after_the_last_response_is_never_proven() {
    let outcomes = explore(|_| {
        let group = Group::new(7);
        let before = spawn_wait(group.join(), SpuriousWakeup);
        assert_eq!(group.unproven(), 1);
        group.prove();
        assert_eq!(group.unproven(), 0);
        let after = spawn_wait(group.join(), SpuriousWakeup);
        drop(group);
        (before.join().unwrap(), after.join().unwrap())
    });
    assert_eq!(outcomes, BTreeSet::from([(Some(true), Some(false))]));
}

#[test]
fn a_wait_that_times_out_before_the_proof_returns_none() {
    let outcomes = explore(|_| {
        let group = Group::new(7);
        let section = spawn_wait(group.join(), Expires);
        group.prove();
        section.join().unwrap()
    });
    assert_eq!(outcomes, BTreeSet::from([None, Some(true)]));
}

/// `querier` stands for a section that checks the lock itself, on another connection.
#[test]
fn a_members_own_proof_covers_earlier_members_but_not_later_ones() {
    let outcomes = explore(|_| {
        let group = Group::new(7);
        let before = spawn_wait(group.join(), Never);
        let querier = group.join();
        let behind = spawn_wait(group.join(), Never);
        assert_eq!(*querier.holder(), 7);
        querier.prove();
        drop(group);
        let querier_result = querier.wait(Never);
        (before.join().unwrap(), querier_result, behind.join().unwrap())
    });
    assert_eq!(outcomes, BTreeSet::from([(Some(true), Some(true), Some(false))]));
}

#[test]
fn a_response_after_the_end_of_the_group_proves_nothing() {
    let outcomes = explore(|_| {
        let group = Group::new(7);
        let (querier, behind) = (group.join(), spawn_wait(group.join(), Never));
        let ends = loom::thread::spawn(move || drop(group));
        querier.prove();
        ends.join().unwrap();
        (querier.wait(Never), behind.join().unwrap())
    });
    assert_eq!(outcomes, BTreeSet::from([(Some(true), Some(false)), (Some(false), Some(false))]));
}

#[test]
fn a_disproved_lock_is_lost_for_earlier_and_later_members() {
    let outcomes = explore(|_| {
        let group = Group::new(7);
        let (before, querier) = (spawn_wait(group.join(), Never), group.join());
        querier.disprove();
        // This proof comes too late. It stands for a session that has acquired the lost lock again with raw SQL.
        group.prove();
        let later = group.join();
        (before.join().unwrap(), querier.wait(Never), later.wait(Never))
    });
    assert_eq!(outcomes, BTreeSet::from([(Some(false), Some(false), Some(false))]));
}

#[test]
fn a_lock_that_is_free_because_it_is_being_released_is_not_lost() {
    let outcomes = explore(|_| {
        let (group, is_free) = (Group::new(7), Arc::new(AtomicBool::new(false)));
        let (querier, server) = (group.join(), is_free.clone());
        let querier = loom::thread::spawn(move || {
            if server.load(SeqCst) {
                querier.disprove();
            }
            querier.wait(Never)
        });
        group.announce_release();
        is_free.store(true, SeqCst);
        group.end(true);
        querier.join().unwrap()
    });
    assert_eq!(outcomes, BTreeSet::from([Some(true)]));
}

#[test]
fn a_release_proves_an_earlier_hand_off_only_if_it_is_confirmed() {
    for was_held in [true, false] {
        let outcomes = explore(move |_| {
            let group = Group::new(7);
            let section = spawn_wait(group.join(), Never);
            group.end(was_held);
            section.join().unwrap()
        });
        assert_eq!(outcomes, BTreeSet::from([Some(was_held)]));
    }
}
