//! The events that can happen in each state, and the model's implementation of stateright's `Model`.

use stateright::{Model, Property};

use crate::{
    protocol::clean,
    scenario::Scenario,
    server::{Client, Lock},
    state::{End, Phase, State},
};

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Event {
    pub client: Client,
    pub kind: EventKind,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum EventKind {
    /// The client takes its next step in the protocol.
    Step,
    /// The client's statement finds this slot free, and acquires it.
    FindFreeSlot(Lock),
    /// The client requests a nested section from within its section.
    Reenter,
    DeadlinePasses,
    /// A `KILL QUERY` hits the client's statement. The response is lost, but the statement's effects so far remain.
    Interrupt,
    /// The client's session is killed.
    Kill,
}

impl Model for Scenario {
    type State = State;
    type Action = Event;

    fn init_states(&self) -> Vec<State> {
        vec![State::new(self)]
    }

    fn actions(&self, state: &State, events: &mut Vec<Event>) {
        for client in state.clients().filter(|client| !self.is_redundant(state, *client)) {
            let found = self.free_slots(state, client).into_iter().map(EventKind::FindFreeSlot);
            let others =
                [EventKind::Step, EventKind::Reenter, EventKind::DeadlinePasses, EventKind::Interrupt, EventKind::Kill];
            let may_happen = others.into_iter().filter(|kind| self.may_happen(state, client, *kind));
            events.extend(found.chain(may_happen).map(|kind| Event { client, kind }));
        }
    }

    fn next_state(&self, before: &State, Event { client, kind }: Event) -> Option<State> {
        let mut state = before.clone();
        match kind {
            EventKind::Step => self.step(&mut state, client),
            EventKind::FindFreeSlot(slot) => assert!(state.server.try_acquire(client, slot)),
            EventKind::Reenter => {
                state.reentries_left -= 1;
                state.phases[client] = Phase::Reentering;
            }
            EventKind::DeadlinePasses => {
                state.server.stop_waiting(client);
                state.phases[client] = clean(&state, client, End::TimedOut);
            }
            EventKind::Interrupt => {
                state.faults_left -= 1;
                state.server.stop_waiting(client);
                let interrupted = state.phases[client].statement(self.is_exclusive(client)).unwrap();
                state.phases[client] = Phase::Querying(interrupted);
            }
            EventKind::Kill => {
                state.faults_left -= 1;
                state.server.kill(client);
            }
        }
        state.update_history(self, before);
        (state != *before).then_some(state) // A poll that finds nothing changes nothing.
    }

    fn properties(&self) -> Vec<Property<Self>> {
        self.claims().into_iter().chain(self.reachability_checks()).collect()
    }
}

impl Scenario {
    /// Returns whether the client is idle, and an identical client with a lower index is idle too. It makes no
    /// difference which of the two starts first, so the checker explores only one order.
    fn is_redundant(&self, state: &State, client: Client) -> bool {
        let is_identical_and_idle =
            |other: Client| self.clients[other] == self.clients[client] && state.phases[other] == Phase::Idle;
        state.phases[client] == Phase::Idle && (0..client).any(is_identical_and_idle)
    }

    fn may_happen(&self, state: &State, client: Client, kind: EventKind) -> bool {
        let phase = state.phases[client];
        let is_alive = state.server.is_alive(client);
        match kind {
            EventKind::Step => true,
            EventKind::FindFreeSlot(_) => unreachable!("depends on the slots"),
            EventKind::Reenter => state.reentries_left > 0 && phase == Phase::Working,
            EventKind::DeadlinePasses => {
                let waits = match phase {
                    Phase::Busy => true,
                    Phase::Queued => state.server.waits_for(client).is_some(),
                    Phase::Polling | Phase::AcquiringSlots => !state.has_all_slots(self, client),
                    _ => false,
                };
                self.deadlines && is_alive && waits
            }
            EventKind::Interrupt => {
                state.faults_left > 0 && is_alive && phase.statement(self.is_exclusive(client)).is_some()
            }
            EventKind::Kill => state.faults_left > 0 && is_alive && !matches!(phase, Phase::Idle | Phase::Ended(_)),
        }
    }
}
