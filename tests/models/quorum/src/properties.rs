//! The properties that the checker verifies: claims that must hold in every run, and states that some run must reach.

use stateright::Property;

use crate::{
    client::{End, Link, Pending, Process, Session, Stage},
    quorum::protocol::Command,
    scenario::{Client, Fault, Scenario},
    server::Owner,
    state::State,
};

type Claim = Property<Scenario>;

pub const NO_OVERLAP: &str = "two sections that end as Ok never overlapped";
pub const OK_IS_CONFIRMED: &str =
    "a section that ends as Ok was confirmed by more than half of its nodes, and the required one";
pub const ONE_WITH_REQUIRED: &str = "of the sections whose session with the required node is alive, one runs at a time";
pub const NOTHING_HELD: &str = "a client that has ended, or pauses, owns no lock and awaits no response";
pub const HELD_IS_OWNED: &str = "what a client counts as held is owned by its session, unless that is dead";
pub const FAILED_NODE_STAYS_EXCLUDED: &str = "a node that was out is not used again without a new session";
pub const RECONNECTS_ONLY_FAILED: &str =
    "a client connects only to nodes on which it has no session and counts no lock";
pub const WAITER_OWNS_NOTHING: &str = "a client owns no lock while it waits, unless the wait is brief";
/// A cycle of brief waits counts as a deadlock too, although those waits would expire.
pub const NO_DEADLOCK: &str = "clients don't deadlock";
pub const EVERYBODY_ENDS: &str = "every client ends";
pub const EVERYBODY_OK: &str = "without a fault, every client ends as Ok";
pub const ALL_CONFIRMED: &str = "without a fault, all nodes are confirmed";

impl Scenario {
    /// Returns the properties that must hold in every run.
    ///
    /// Stateright detects a violation of an `eventually` property only in the final state of a run. That is enough
    /// here, because both such properties stay true once they are true, and an infinite run ends up doing nothing
    /// but pings. Clients can't yield forever, because a scenario limits its delays, and `rounds.rs` shows that an
    /// attempt has a bounded number of rounds between two delays.
    pub fn claims(&self) -> Vec<Claim> {
        let mut claims = vec![
            Claim::always(NO_OVERLAP, |_, state| {
                let pairs = |client: &Process| state.others(client).any(is_ok);
                !state.clients.iter().any(|client| is_ok(client) && pairs(client))
            }),
            Claim::always(OK_IS_CONFIRMED, |scenario, state| {
                !any(state, |client| is_ok(client) && !is_enough(scenario, client))
            }),
            Claim::always(NOTHING_HELD, |_, state| state.client_indices().all(|client| is_clean(state, client))),
            Claim::always(HELD_IS_OWNED, |_, state| state.client_indices().all(|client| owns_held(state, client))),
            Claim::always(FAILED_NODE_STAYS_EXCLUDED, |_, state| state.clients.iter().all(acquires_have_sessions)),
            Claim::always(RECONNECTS_ONLY_FAILED, |_, state| !any(state, replaces_a_session)),
            Claim::always(WAITER_OWNS_NOTHING, |_, state| {
                !state.client_indices().any(|client| blocks_a_node(state, client))
            }),
            Claim::always(NO_DEADLOCK, |_, state| state.client_indices().all(|client| !is_in_deadlock(state, client))),
            Claim::eventually(EVERYBODY_ENDS, |_, state| state.is_over()),
        ];
        if self.required.is_some() {
            claims.push(Claim::always(ONE_WITH_REQUIRED, |scenario, state| {
                state.clients.iter().filter(|client| works_with_required(scenario, client)).count() <= 1
            }));
        }
        if self.faults == 0 && !self.deadlines {
            claims.push(Claim::eventually(EVERYBODY_OK, all_ok));
        }
        if self.faults == 0 && !self.skip_responses && self.clients_are_alike() {
            claims.push(Claim::always(ALL_CONFIRMED, |_, state| !any(state, ends_without_a_node)));
        }
        claims
    }

    /// Returns the situations that some run must reach. Without these checks, the claims could hold just because
    /// nothing happens.
    pub fn reachability_checks(&self) -> Vec<Claim> {
        let mut reachability_checks = vec![Claim::sometimes("all clients end as Ok, one after the other", all_ok)];
        if self.deadlines {
            reachability_checks.push(Claim::sometimes("a client times out", |_, state| ended(state, End::TimedOut)));
        }
        if self.skip_responses {
            reachability_checks
                .push(Claim::sometimes("a section hurries", |_, state| any(state, has_skipped_responses)));
        }
        if self.joins > 0 {
            reachability_checks
                .push(Claim::sometimes("a section ends as Ok with a node that joined in it", |_, state| {
                    any(state, |client| is_ok(client) && client.has_joined)
                }));
        }
        if self.delays > 0 {
            reachability_checks.push(Claim::sometimes("a client yields", |_, state| any(state, has_yielded)));
        }
        if self.promoted.is_some() {
            reachability_checks.push(Claim::sometimes("a client reconnects while it holds nodes", |_, state| {
                any(state, |client| client.is_connecting() && !client.held().is_empty())
            }));
        }
        if self.is_contended() {
            reachability_checks.push(Claim::sometimes("a client waits while it holds a lower node", |_, state| {
                any(state, waits_holding)
            }));
        }
        if self.is_contended() && (self.required == Some(1) || self.clients[0].len() > 3) {
            reachability_checks.push(Claim::sometimes("a client backs off", |_, state| any(state, backs_off)));
        }
        if self.faults > 0 {
            reachability_checks.extend(self.reachability_checks_for_faults());
        }
        reachability_checks
    }

    /// Returns whether a client that holds its first node may find other nodes busy. If not, all clients queue on the
    /// same node, and the client that gets that node finds the others free.
    fn is_contended(&self) -> bool {
        let first = self.clients[0][0];
        self.faults > 1 && self.required != Some(0) || self.clients.iter().any(|nodes| nodes[0] != first)
    }

    fn reachability_checks_for_faults(&self) -> Vec<Claim> {
        let mut reachability_checks = vec![
            Claim::sometimes("a section ends as Ok without one of its nodes", |_, state| {
                any(state, ends_without_a_node)
            }),
            Claim::sometimes("a section ends as Lost", |_, state| ended(state, End::Lost)),
        ];
        if self.faults > 1 {
            reachability_checks.push(Claim::sometimes("a client pauses", |_, state| {
                any(state, |client| client.stage == Stage::Paused)
            }));
            reachability_checks
                .push(Claim::sometimes("sections overlap", |_, state| any(state, |client| client.overlapped != 0)));
        }
        if self.kinds.contains(&Fault::Death) {
            reachability_checks.push(Claim::sometimes("a client dies", |_, state| ended(state, End::Died)));
        }
        if self.kinds.contains(&Fault::Swap) {
            reachability_checks
                .push(Claim::sometimes("a name leads to another server", |_, state| state.swapped.is_some()));
        }
        reachability_checks
    }
}

impl State {
    fn client_indices(&self) -> std::ops::Range<Client> {
        0..self.clients.len()
    }

    /// Returns the clients whose sections overlapped with the section of `client`.
    fn others(&self, client: &Process) -> impl Iterator<Item = &Process> {
        self.clients.iter().enumerate().filter(|(other, _)| client.overlapped & 1 << other != 0).map(|(_, other)| other)
    }

    /// Returns the owner of the lock that the client is waiting for. A client waits on at most one node at a time.
    fn waits_for(&self, client: Client) -> Option<Owner> {
        match self.clients[client].links.iter().find(|link| link.is_waiting())?.session {
            Session::Alive(server) => self.hosts[server].owner,
            Session::None | Session::Dead => None,
        }
    }
}

fn any(state: &State, predicate: impl Fn(&Process) -> bool) -> bool {
    state.clients.iter().any(predicate)
}

fn ended(state: &State, end: End) -> bool {
    any(state, |client| client.stage == Stage::Ended(end))
}

fn all_ok(_: &Scenario, state: &State) -> bool {
    state.clients.iter().all(is_ok)
}

fn is_ok(client: &Process) -> bool {
    client.stage == Stage::Ended(End::Ok)
}

/// Reimplements `Rules::is_enough`, so that the checker also finds a mistake in the crate's own rule.
fn is_enough(scenario: &Scenario, client: &Process) -> bool {
    let has_required = scenario.required.is_none_or(|node| client.confirmed.contains(node));
    2 * client.confirmed.len() > client.links.len() && has_required
}

fn ends_without_a_node(client: &Process) -> bool {
    is_ok(client) && client.confirmed.len() < client.links.len()
}

fn works_with_required(scenario: &Scenario, client: &Process) -> bool {
    let is_alive = |node: usize| matches!(client.links[node].session, Session::Alive(_));
    let is_member = |node: &usize| client.held().contains(*node);
    client.stage == Stage::Working && scenario.required.filter(is_member).is_some_and(is_alive)
}

fn is_clean(state: &State, client: Client) -> bool {
    let process = &state.clients[client];
    let owns_none = !state.hosts.iter().any(|host| host.is_owned_by(client));
    process.is_running() || owns_none && process.links.iter().all(|link| link.command == Pending::Nothing)
}

fn owns_held(state: &State, client: Client) -> bool {
    let process = &state.clients[client];
    let held = process.held();
    let is_settled = |node: &usize| matches!(process.links[*node].command, Pending::Nothing | Pending::Holds(_));
    process.nodes().filter(|node| held.contains(*node)).filter(is_settled).all(|node| {
        match process.links[node].session {
            Session::None => process.stage != Stage::Working,
            Session::Alive(_) => state.owns(client, node),
            Session::Dead => true,
        }
    })
}

fn acquires_have_sessions(client: &Process) -> bool {
    client.links.iter().all(|link| !link.is_acquiring() || link.session != Session::None)
}

fn replaces_a_session(client: &Process) -> bool {
    let mut connecting =
        client.nodes().filter(|node| client.links[*node].command == Pending::Command(Command::Connect));
    connecting.any(|node| client.held().contains(node) || client.links[node].session != Session::None)
}

/// Returns the node on which the client waits until its deadline.
fn queues_on(client: &Process) -> Option<usize> {
    client.links.iter().position(|link| link.command == Pending::Command(Command::Wait))
}

fn blocks_a_node(state: &State, client: Client) -> bool {
    queues_on(&state.clients[client]).is_some() && state.hosts.iter().any(|host| host.is_owned_by(client))
}

/// Returns whether the client queues on a higher node, although it has a session on its first node.
fn has_yielded(client: &Process) -> bool {
    queues_on(client) > Some(0) && client.links[0].session != Session::None
}

fn is_in_deadlock(state: &State, client: Client) -> bool {
    let mut waits_for = state.waits_for(client);
    for _ in state.client_indices() {
        match waits_for {
            Some(Owner::Session(other)) if other == client => return true,
            Some(Owner::Session(other)) => waits_for = state.waits_for(other),
            Some(Owner::Detached) | None => return false,
        }
    }
    false
}

/// Returns whether the client is releasing some, but not all, of its nodes before its section has begun.
fn backs_off(client: &Process) -> bool {
    let releases = client.links.iter().any(|link| link.command == Pending::Command(Command::Release));
    client.stage == Stage::Acquiring && releases && !(client.protocol.held() - client.protocol.pending()).is_empty()
}

fn waits_holding(client: &Process) -> bool {
    client.links.iter().any(Link::is_waiting) && !client.protocol.held().is_empty()
}

/// Returns whether the client is releasing its lowest node while another node's response is still pending.
fn has_skipped_responses(client: &Process) -> bool {
    let pending = client.protocol.pending();
    let releases_first = client.protocol.held().lowest().is_some_and(|first| pending.contains(first));
    client.stage == Stage::Releasing && pending.len() > 1 && releases_first
}
