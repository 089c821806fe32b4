//! A moment of a run: the server's locks, the phase of each client, and what the claims need to remember.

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
    /// Has not asked yet.
    Idle,
    /// ENTER runs, and the session has acquired the turnstile. If the turnstile is taken, ENTER ends at once, in
    /// `Busy`.
    Entering,
    /// ENTER has responded that the turnstile is taken. No statement runs.
    Busy,
    /// Waits for the turnstile, or holds it and does not know that yet.
    Queued,
    /// Holds the turnstile, and polls for free slots.
    Polling,
    /// Exclusive: holds the turnstile, and waits for one slot after the other.
    AcquiringSlots,
    /// Runs its section.
    Working,
    /// Runs its section, and in it asks for another one.
    Reentering,
    /// The section is over, and its release runs, lock by lock. The session held all its locks when the release began.
    Releasing,
    /// After its statement was interrupted, asks which locks the session holds.
    Querying(Interrupted),
    /// Releases what the session holds, lock by lock, and then ends.
    Cleaning(End),
    Ended(End),
}

/// A statement whose response is lost. It may have had its effect, a part of it, or none.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Interrupted {
    /// The first statement. The client can't tell whether a lock that the session holds is an outer section's.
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
    /// The session was killed before the section.
    Failed,
}

/// What the locks and the phases alone don't show.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub struct History {
    /// The clients that came to the turnstile and don't have all their slots yet, in the order in which they came.
    pub line: Vec<Waiter>,
    /// Whether a client got all its slots before another client that had come earlier.
    pub was_overtaken: bool,
    /// Clients whose sections overlapped, although the bound forbids that. They must not all end as `Ok`.
    pub overlaps: BTreeSet<Vec<Client>>,
}

#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct Waiter {
    pub client: Client,
    /// How many other clients have got all their slots since this one came.
    pub grants_since_arrival: usize,
}

impl Phase {
    /// Returns whether the client has asked and is not in its section yet.
    pub fn is_before_section(self) -> bool {
        matches!(self, Self::Entering | Self::Busy | Self::Queued | Self::Polling | Self::AcquiringSlots)
    }

    pub fn is_section(self) -> bool {
        matches!(self, Self::Working | Self::Reentering | Self::Querying(Interrupted::Reentry))
    }

    /// Returns what a `KILL QUERY` interrupts now.
    pub fn statement(self, is_exclusive: bool) -> Option<Interrupted> {
        match self {
            Self::Idle | Self::Entering => Some(Interrupted::First),
            Self::Queued if is_exclusive => Some(Interrupted::First),
            Self::Queued | Self::Polling | Self::AcquiringSlots => Some(Interrupted::Later),
            Self::Reentering => Some(Interrupted::Reentry),
            Self::Releasing => Some(Interrupted::Release),
            Self::Cleaning(end) => Some(Interrupted::Cleaning(end)),
            // A query that is interrupted is asked again.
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

    /// Returns the clients in their sections, also those that don't know yet that their session is dead.
    pub fn in_section(&self) -> impl Iterator<Item = Client> + '_ {
        self.clients().filter(|client| self.phases[*client].is_section())
    }

    pub fn has_all_slots(&self, scenario: &Scenario, client: Client) -> bool {
        self.server.slots_held(client) >= scenario.needs(client)
    }

    /// Remembers what has happened since the state before.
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
