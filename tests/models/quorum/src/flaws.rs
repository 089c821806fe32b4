//! Tests that the checker finds each deliberate flaw. A flaw is either in the quorum's rules, or in the code that
//! carries out the protocol's commands.

use std::collections::BTreeSet;

use stateright::{Checker, HasDiscoveries, Model};

use crate::{
    properties::*,
    scenario::{Fault::*, Flaw, Scenario},
};

/// Panics unless the checker finds a run that violates `claim`.
pub fn refute(claim: &'static str, scenario: Scenario) {
    let when = HasDiscoveries::AnyOf(BTreeSet::from([claim]));
    let scenario = Scenario { keeps_client_order: true, ..scenario };
    let checker = scenario.clone().checker().finish_when(when).spawn_bfs().join();
    let found = checker.assert_any_discovery(claim);
    let (states, events) = (checker.unique_state_count(), found.into_actions());
    println!("{claim}: refuted in {states} states by {} events, {events:?} in {scenario:?}", events.len());
}

#[test]
fn two_of_four_nodes_are_not_enough() {
    let flaw = Some(Flaw::HalfIsEnough);
    refute(NO_OVERLAP, Scenario { flaw, faults: 1, ..Scenario::new(2, 4) });
}

#[test]
fn a_majority_of_the_nodes_that_can_be_reached_is_not_enough() {
    let flaw = Some(Flaw::MajorityOfReachable);
    refute(NO_OVERLAP, Scenario { flaw, faults: 2, ..Scenario::new(2, 2) });
    refute(NO_OVERLAP, Scenario { flaw, faults: 3, kinds: &[Silence], ..Scenario::new(2, 3) });
}

#[test]
fn a_release_of_another_sessions_lock_confirms_nothing() {
    let flaw = Some(Flaw::ReleaseOfAnyLock);
    refute(NO_OVERLAP, Scenario { flaw, faults: 2, kinds: &[Kill, Silence], ..Scenario::new(2, 3) });
}

#[test]
fn a_release_that_gets_no_response_confirms_nothing() {
    let flaw = Some(Flaw::NoResponseConfirmsRelease);
    refute(NO_OVERLAP, Scenario { flaw, faults: 2, kinds: &[Kill, Silence], ..Scenario::new(2, 3) });
}

#[test]
fn a_majority_at_the_grant_is_not_enough_for_ok() {
    let flaw = Some(Flaw::DecidedAtGrant);
    refute(NO_OVERLAP, Scenario { flaw, faults: 2, kinds: &[Kill, Silence], ..Scenario::new(2, 3) });
}

#[test]
fn clients_with_different_node_orders_deadlock() {
    for claim in [NO_DEADLOCK, EVERYBODY_ENDS] {
        refute(claim, Scenario::of(vec![vec![0, 1, 2, 3], vec![3, 2, 1, 0]]));
        refute(claim, Scenario::of(vec![vec![0, 1, 2], vec![1, 2, 0], vec![2, 0, 1]]));
    }
}

#[test]
fn retrying_a_failed_node_in_the_same_attempt_deadlocks() {
    let flaw = Some(Flaw::SkippedComesLast);
    for claim in [NO_DEADLOCK, EVERYBODY_ENDS] {
        refute(claim, Scenario { flaw, faults: 2, kinds: &[Crash, Silence], ..Scenario::new(2, 3) });
        // On three nodes, the client that holds the required node would find a majority busy, and yield.
        refute(claim, Scenario { flaw, faults: 1, required: Some(0), ..Scenario::new(2, 4) });
    }
}

#[test]
fn counting_an_unconfirmed_candidate_lets_sections_overlap() {
    for flaw in [Flaw::CandidateCountsAtOnce, Flaw::OldResponsesProve, Flaw::JoinsAtTheEnd].map(Some) {
        refute(NO_OVERLAP, Scenario { flaw, faults: 2, kinds: &[Kill], joins: 1, ..Scenario::new(2, 3) });
    }
}

/// A node still counts as a member, although the client's new session there has lost the lock. An older, detached
/// session on that node then acquires the lock. That late grant must not count as a confirmation from the new session.
#[test]
fn treating_a_grant_as_a_members_confirmation_lets_sections_overlap() {
    let flaw = Some(Flaw::GrantConfirmsMember);
    refute(NO_OVERLAP, Scenario { flaw, faults: 2, kinds: &[Kill, Silence], joins: 1, ..Scenario::new(2, 3) });
}

#[test]
fn treating_a_failed_query_as_a_confirmation_lets_sections_overlap() {
    let flaw = Some(Flaw::UnqueriedMemberConfirms);
    refute(NO_OVERLAP, Scenario { flaw, faults: 2, kinds: &[Kill], joins: 1, ..Scenario::new(2, 3) });
}

#[test]
fn a_refresh_that_replaces_a_dead_session_counts_a_lock_that_is_not_held() {
    let flaw = Some(Flaw::RefreshReplacesSession);
    refute(HELD_IS_OWNED, Scenario { flaw, faults: 2, delays: 1, kinds: &[Kill], ..Scenario::new(2, 3) });
}

#[test]
fn counting_a_node_whose_server_was_swapped_lets_sections_overlap() {
    let flaw = Some(Flaw::AnyServerIsTheNode);
    refute(NO_OVERLAP, Scenario { flaw, faults: 2, kinds: &[Silence, Swap], ..Scenario::new(2, 3) });
}
