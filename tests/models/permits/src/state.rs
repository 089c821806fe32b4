//! The state of the whole model: the server's locks, each client's phase, and the history that the claims need.

use std::{collections::BTreeSet, mem};

use crate::{
    scenario::Scenario,
    server::{Client, Server},
};

#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct State {
    pub server: Server,
    pub phases: Vec<Phase>,
    pub faults_left: u8,
    pub reentries_left: u8,
    pub history: History,
}

#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Phase {
    /// The client has not sent a statement yet.
    Idle,
    /// The client's `Enter` statement has acquired the turnstile, and is trying the slots.
    Entering,
    /// The client's `Enter` statement found the turnstile taken. No statement is running.
    Busy,
    /// The client is waiting for the turnstile, or has been granted it and does not know that yet.
    Queued,
    /// The client holds the turnstile, and polls for free slots.
    Polling,
    /// An exclusive client holds the turnstile, and waits for each slot in turn.
    AcquiringSlots,
    /// The client is running its section.
    Working,
    /// The client is requesting a nested section from within its section.
    Reentering,
    /// The client is releasing its locks one by one after its section. It held all of them when the release began.
    Releasing,
    /// The client is querying which locks its session holds, because a statement was interrupted.
    Querying(Interrupted),
    /// The client is releasing any locks that its session holds, one by one, and will then finish with the given
    /// result.
    Cleaning(End),
    Ended(End),
}

/// The statement that a `KILL QUERY` interrupted. The statement may have taken effect fully, partly, or not at all.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Interrupted {
    /// The client's first statement. If the session now holds a lock, the client can't tell whether this statement or
    /// an outer section acquired it.
    First,
    Later,
    Reentry,
    Release,
    Cleaning(End),
}

#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum End {
    Ok,
    Lost,
    TimedOut,
    Interrupted,
    /// The first statement was interrupted and the session held a lock, so the client has killed the session.
    InDoubt,
    /// The session was killed before the section began.
    Failed,
}

/// The facts about earlier states that the claims need.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub struct History {
    /// The clients that have reached the turnstile and don't have all their slots yet, in order of arrival.
    pub line: Vec<Waiter>,
    /// Whether a client got all its slots before another client that had come earlier.
    pub was_overtaken: bool,
    /// The sets of clients whose sections overlapped in excess of the bound. In each set, at least one section must
    /// not end as `Ok`.
    pub overlaps: BTreeSet<Vec<Client>>,
}

#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct Waiter {
    pub client: Client,
    /// The number of other clients that have got all their slots since this client arrived.
    pub grants_since_arrival: usize,
}

impl Phase {
    /// Returns whether the client has started to acquire its locks, but has not begun its section.
    pub fn is_before_section(self) -> bool {
        matches!(self, Self::Entering | Self::Busy | Self::Queued | Self::Polling | Self::AcquiringSlots)
    }

    pub fn is_section(self) -> bool {
        matches!(self, Self::Working | Self::Reentering | Self::Querying(Interrupted::Reentry))
    }

    /// Returns the statement that a `KILL QUERY` would interrupt in this phase.
    pub fn statement(self, is_exclusive: bool) -> Option<Interrupted> {
        match self {
            Self::Idle | Self::Entering => Some(Interrupted::First),
            Self::Queued if is_exclusive => Some(Interrupted::First),
            Self::Queued | Self::Polling | Self::AcquiringSlots => Some(Interrupted::Later),
            Self::Reentering => Some(Interrupted::Reentry),
            Self::Releasing => Some(Interrupted::Release),
            Self::Cleaning(end) => Some(Interrupted::Cleaning(end)),
            // Interrupting the query in `Querying` changes nothing, because the client repeats that query.
            Self::Busy | Self::Working | Self::Querying(_) | Self::Ended(_) => None,
        }
    }
}

impl State {
    pub fn new(scenario: &Scenario) -> Self {
        let clients = scenario.clients.len();
        let slots = scenario.clients.iter().map(|client| client.slots).max().unwrap();
        Self {
            server: Server::new(slots, clients),
            phases: vec![Phase::Idle; clients],
            faults_left: scenario.faults,
            reentries_left: scenario.reentries,
            history: History::default(),
        }
    }

    pub fn clients(&self) -> impl Iterator<Item = Client> + use<> {
        0..self.phases.len()
    }

    /// Returns the clients that are running their sections, including those that don't know yet that their session is
    /// dead.
    pub fn in_section(&self) -> impl Iterator<Item = Client> + '_ {
        self.clients().filter(|client| self.phases[*client].is_section())
    }

    pub fn has_all_slots(&self, scenario: &Scenario, client: Client) -> bool {
        self.server.slots_held(client) >= scenario.needs(client)
    }

    /// Updates the history with the changes since the state `before`.
    pub fn update_history(&mut self, scenario: &Scenario, before: &State) {
        for client in self.clients() {
            if self.has_all_slots(scenario, client) && !before.has_all_slots(scenario, client) {
                self.record_grant(client);
            }
        }
        let mut line = mem::take(&mut self.history.line);
        line.retain(|waiter| self.is_in_line(scenario, waiter.client));
        for client in self.clients().filter(|client| self.is_in_line(scenario, *client)) {
            if !line.iter().any(|waiter| waiter.client == client) {
                line.push(Waiter { client, grants_since_arrival: 0 });
            }
        }
        self.history.line = line;

        let overlapping: Vec<Client> = self.in_section().collect();
        if !scenario.may_overlap(overlapping.iter().copied()) {
            self.history.overlaps.insert(overlapping);
        }
    }

    fn is_in_line(&self, scenario: &Scenario, client: Client) -> bool {
        let phase = self.phases[client];
        let has_arrived = phase.is_before_section() && phase != Phase::Busy;
        has_arrived && self.server.is_alive(client) && !self.has_all_slots(scenario, client)
    }

    fn record_grant(&mut self, client: Client) {
        let History { line, was_overtaken, .. } = &mut self.history;
        *was_overtaken |= line.first().is_some_and(|first| first.client != client);
        line.retain(|waiter| waiter.client != client);
        for waiter in line {
            waiter.grants_since_arrival += 1;
        }
    }
}
