//! Tests which changes to the list of nodes are safe while some clients still use the old list. A change is safe if
//! every majority of the old nodes shares a node with every majority of the new nodes.

use crate::{
    flaws::refute,
    proofs::prove,
    properties::NO_OVERLAP,
    scenario::{Fault::Silence, Scenario, Server},
};

/// Creates a scenario in which one client has the old list of nodes, and another has the new list.
fn change(from: &[Server], to: &[Server]) -> Scenario {
    Scenario::of(vec![from.to_vec(), to.to_vec()])
}

#[test]
fn adding_or_removing_one_node_is_safe() {
    for scenario in [change(&[0, 1, 2], &[0, 1, 2, 3]), change(&[0, 1, 2, 3], &[1, 2, 3])] {
        prove(scenario.clone());
        prove(Scenario { faults: 2, kinds: &[Silence], ..scenario });
    }
}

#[test]
fn replacing_one_of_three_nodes_in_one_step_is_unsafe() {
    refute(NO_OVERLAP, change(&[0, 1, 2], &[1, 2, 3]));
    refute(NO_OVERLAP, Scenario { faults: 1, ..change(&[0, 1, 2], &[0, 1, 3]) });
}

#[test]
fn growing_from_three_nodes_to_five_in_one_step_is_unsafe() {
    refute(NO_OVERLAP, Scenario { faults: 1, ..change(&[0, 1, 2], &[0, 1, 2, 3, 4]) });
}

/// Each client needs three of its four nodes. There are only five nodes in all, so any two majorities share a node.
#[test]
fn replacing_one_of_four_nodes_in_one_step_is_safe() {
    prove(change(&[0, 1, 2, 3], &[1, 2, 3, 4]));
    prove(Scenario { faults: 1, ..change(&[0, 1, 2, 3], &[0, 1, 2, 4]) });
}

#[test]
fn replacing_a_node_in_one_step_is_safe_if_all_clients_require_the_same_other_node() {
    prove(Scenario { required: Some(0), faults: 2, ..change(&[0, 1, 2], &[0, 1, 3]) });
}
