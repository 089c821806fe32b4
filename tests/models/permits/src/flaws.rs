//! Tests that the checker finds each deliberate flaw in the protocol.

use std::collections::BTreeSet;

use stateright::{Checker, HasDiscoveries, Model};

use crate::{
    properties::*,
    scenario::{
        Flaw, Request, Scenario,
        Wants::{Exclusive, Permits},
    },
};

/// Panics unless the checker finds a run that violates `claim`.
fn refute(claim: &'static str, scenario: Scenario) {
    let when = HasDiscoveries::AnyOf(BTreeSet::from([claim]));
    let checker = scenario.clone().checker().finish_when(when).spawn_bfs().join();
    let found = checker.assert_any_discovery(claim);
    let states = checker.unique_state_count();
    println!("{claim}: refuted in {states} states by {:?} in {scenario:?}", found.into_actions());
}

#[test]
fn trying_slots_before_the_turnstile_lets_later_clients_overtake() {
    let flaw = Some(Flaw::SlotsBeforeTurnstile);
    refute(FIRST_COME_FIRST_SERVED, Scenario { flaw, ..Scenario::new(1, &[Permits(1); 3]) });
    refute(BOUNDED_OVERTAKING, Scenario { flaw, endless: true, ..Scenario::new(1, &[Permits(1); 2]) });
}

#[test]
fn releasing_the_turnstile_before_the_last_slot_causes_overtaking_and_endless_waits() {
    let flaw = Some(Flaw::TurnstileReleasedBeforeLastSlot);
    refute(FIRST_COME_FIRST_SERVED, Scenario { flaw, ..Scenario::new(2, &[Permits(1); 3]) });
    refute(EVERYBODY_GETS_A_TURN, Scenario { flaw, ..Scenario::new(2, &[Permits(2); 2]) });
}

#[test]
fn an_exclusive_client_without_the_turnstile_is_overtaken_and_waits_forever() {
    let flaw = Some(Flaw::ExclusiveWithoutTurnstile);
    let readers = Scenario { flaw, ..Scenario::new(2, &[Permits(1), Permits(1), Exclusive]) };
    refute(FIRST_COME_FIRST_SERVED, readers.clone());
    refute(BOUNDED_OVERTAKING, Scenario { endless: true, ..readers });
    refute(EVERYBODY_GETS_A_TURN, Scenario { flaw, ..Scenario::new(2, &[Permits(2), Exclusive]) });
}

#[test]
fn assuming_that_an_interrupted_statement_had_no_effect_leaks_a_lock() {
    let flaw = Some(Flaw::InterruptedMeansNotHeld);
    refute(NOTHING_LEAKS, Scenario { flaw, faults: 1, ..Scenario::new(2, &[Permits(1); 2]) });
    refute(NOTHING_LEAKS, Scenario { flaw, faults: 1, ..Scenario::new(2, &[Permits(1), Exclusive]) });
}

#[test]
fn releasing_after_an_interrupted_reentry_takes_the_outer_sections_locks() {
    let flaw = Some(Flaw::InterruptedReentryReleases);
    refute(LIVE_SECTION_HOLDS, Scenario { flaw, faults: 1, reentries: 1, ..Scenario::new(1, &[Permits(1)]) });
}

#[test]
fn an_upgrade_that_waits_for_the_turnstile_waits_forever() {
    let flaw = Some(Flaw::UpgradeWaits);
    refute(EVERYBODY_GETS_A_TURN, Scenario { flaw, reentries: 1, ..Scenario::new(2, &[Permits(1), Exclusive]) });
    refute(EVERYBODY_GETS_A_TURN, Scenario { flaw, reentries: 1, ..Scenario::new(1, &[Permits(1); 2]) });
}

#[test]
fn returning_ok_on_a_dead_session_violates_the_bound() {
    let flaw = Some(Flaw::DeadSessionEndsOk);
    refute(OK_WITHIN_BOUND, Scenario { flaw, faults: 1, ..Scenario::new(2, &[Permits(1); 3]) });
    refute(OK_WITHIN_BOUND, Scenario { flaw, faults: 1, ..Scenario::new(2, &[Permits(1), Exclusive]) });
}

#[test]
fn programs_with_different_numbers_of_slots_exceed_the_smaller_bound() {
    let clients = [1, 2].map(|slots| Request { wants: Permits(1), slots });
    refute(LIVE_WITHIN_BOUND, Scenario { bound: 1, ..Scenario::of_programs(clients.to_vec()) });
}
