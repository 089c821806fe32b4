//! Tests that all claims hold in every run of the protocol without flaws.

use stateright::{Checker, Model};

use crate::scenario::{
    Fault::{Crash, Kill, Silence, Swap},
    Scenario,
};

/// Panics if any run violates a claim, or if one of the scenario's `reachability_checks` is never satisfied.
pub fn prove(scenario: Scenario) {
    let checker = scenario.clone().checker().spawn_bfs().join();
    println!("{} states, up to {} steps deep: {scenario:?}", checker.unique_state_count(), checker.max_depth());
    checker.assert_properties();
}

#[test]
fn without_faults_every_client_runs_its_section_unless_it_times_out() {
    prove(Scenario::new(2, 3));
    prove(Scenario::new(2, 4));
    prove(Scenario::new(3, 4));
    prove(Scenario { skip_responses: true, roll_back: true, ..Scenario::new(3, 3) });
    prove(Scenario { deadlines: true, ..Scenario::new(3, 3) });
}

#[test]
fn two_clients_on_three_nodes_exclude_each_other_and_finish_despite_faults() {
    prove(Scenario { faults: 4, ..Scenario::new(2, 3) });
    prove(Scenario { faults: 2, deadlines: true, skip_responses: true, ..Scenario::new(2, 3) });
}

#[test]
fn a_second_attempt_is_safe_whatever_the_first_left_behind() {
    prove(Scenario {
        attempts: 2,
        faults: 2,
        deadlines: true,
        skip_responses: true,
        roll_back: true,
        ..Scenario::new(2, 3)
    });
}

#[test]
fn a_section_on_four_nodes_needs_three() {
    prove(Scenario { faults: 2, kinds: &[Crash, Silence], skip_responses: true, ..Scenario::new(2, 4) });
}

#[test]
fn a_required_node_is_held_by_every_section() {
    for required in 0..3 {
        prove(Scenario {
            required: Some(required),
            faults: 2,
            skip_responses: true,
            roll_back: true,
            ..Scenario::new(2, 3)
        });
    }
    prove(Scenario { required: Some(1), faults: 1, ..Scenario::new(2, 4) });
}

#[test]
fn three_clients_exclude_each_other() {
    prove(Scenario { faults: 1, skip_responses: true, ..Scenario::new(3, 3) });
    prove(Scenario { faults: 2, kinds: &[Kill], ..Scenario::new(3, 3) });
}

#[test]
fn clients_that_yield_or_reconnect_exclude_each_other_and_finish() {
    prove(Scenario { faults: 2, delays: 2, attempts: 2, kinds: &[Crash, Kill], ..Scenario::new(2, 3) });
    prove(Scenario { faults: 2, delays: 1, deadlines: true, kinds: &[Kill, Silence], ..Scenario::new(2, 3) });
    prove(Scenario { faults: 1, delays: 2, joins: 1, kinds: &[Kill, Silence], ..Scenario::new(2, 3) });
    prove(Scenario { faults: 1, delays: 2, required: Some(1), ..Scenario::new(2, 3) });
}

#[test]
fn clients_that_wait_for_a_busy_home_exclude_each_other_and_finish() {
    for home in [1, 2].map(Some) {
        prove(Scenario { home, faults: 2, delays: 1, ..Scenario::new(2, 3) });
    }
    prove(Scenario { home: Some(1), faults: 1, delays: 1, kinds: &[Kill, Silence], ..Scenario::new(3, 3) });
}

#[test]
fn clients_that_look_for_the_primary_after_a_long_wait_exclude_each_other_and_finish() {
    for promoted in [0, 1, 2].map(Some) {
        prove(Scenario { promoted, faults: 2, delays: 2, kinds: &[Crash, Kill, Silence], ..Scenario::new(2, 3) });
    }
    let kinds = &[Silence, Swap];
    prove(Scenario { promoted: Some(0), faults: 2, delays: 1, deadlines: true, kinds, ..Scenario::new(2, 3) });
}

#[test]
fn a_candidate_safely_becomes_a_member_once_a_majority_has_confirmed() {
    prove(Scenario { faults: 2, joins: 1, ..Scenario::new(2, 3) });
    prove(Scenario { faults: 2, kinds: &[Kill, Silence], joins: 2, ..Scenario::new(2, 3) });
}

#[test]
fn sections_stay_exclusive_when_a_nodes_server_is_swapped() {
    prove(Scenario { faults: 2, kinds: &[Crash, Silence, Swap], ..Scenario::new(2, 3) });
}
