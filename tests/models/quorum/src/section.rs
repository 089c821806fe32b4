//! The steps of a client from the start of its closure to the release of the lock.

use crate::{
    client::{Pending, Session, Stage, Tick},
    quorum::{
        membership::Membership,
        node_set::NodeSet,
        protocol::{Command, Response, Step},
    },
    scenario::{Client, Flaw, Scenario},
    state::State,
};

impl State {
    /// Starts the closure. A node that granted the lock does not become a member if its session has since been
    /// detached. If that leaves too few members, the attempt ends instead.
    pub fn begin_section(&mut self, scenario: &Scenario, client: Client) {
        let process = &mut self.clients[client];
        let held = process.protocol.held();
        let members: NodeSet = held.iter().filter(|node| process.links[*node].session != Session::None).collect();
        if members != held && !scenario.rules(client).is_enough(members) {
            let step = process.protocol.abort(Step::Pause);
            return self.run_step(scenario, client, step);
        }
        for other in 0..self.clients.len() {
            if self.clients[other].stage == Stage::Working {
                self.clients[other].overlapped |= 1 << client;
                self.clients[client].overlapped |= 1 << other;
            }
        }
        let process = &mut self.clients[client];
        process.membership = Some(Membership::new(scenario.rules(client), members));
        process.stage = Stage::Working;
        for (node, link) in process.links.iter_mut().enumerate() {
            if !held.contains(node) {
                link.session = Session::None;
            }
        }
    }

    /// Opens a new session on a node that is not a member, and sends it an `Acquire`.
    pub fn join(&mut self, client: Client, node: usize) {
        self.joins_left -= 1;
        let server = self.server_of(self.clients[client].links[node].name);
        let link = &mut self.clients[client].links[node];
        (link.session, link.command) = (Session::Alive(server), Pending::Command(Command::Acquire));
    }

    /// Removes a member that has not responded for a while. The client keeps the session, and may ping it again.
    pub fn fall_silent(&mut self, client: Client, node: usize) {
        let process = &mut self.clients[client];
        process.links[node].command = Pending::Nothing;
        process.membership.iter_mut().for_each(|membership| membership.remove(node));
    }

    /// Executes a ping, whose response will report that the session holds the lock.
    pub fn ping(&mut self, client: Client, node: usize) {
        let process = &mut self.clients[client];
        process.links[node].command = Pending::Holds(process.clock);
    }

    pub fn receive_ping(&mut self, scenario: &Scenario, client: Client, node: usize, sent: Tick) {
        let process = &mut self.clients[client];
        process.links[node].command = Pending::Nothing;
        self.receive_confirmation(client, node, (!scenario.has(Flaw::OldResponsesProve)).then_some(sent));
    }

    /// Handles a response which confirms that the node's session holds the lock. `sent` is the time at which the query
    /// was sent, and `None` means the current time.
    pub fn receive_confirmation(&mut self, client: Client, node: usize, sent: Option<Tick>) {
        let process = &mut self.clients[client];
        let Some(membership) = &mut process.membership else { return };
        let before = membership.members().len();
        if membership.is_member_or_candidate(node) {
            membership.record_confirmation(node, &sent.unwrap_or(process.clock));
        } else {
            // The node was removed for being silent. It becomes a candidate, as if it had just granted the lock.
            membership.add_candidate(node, process.clock);
            process.clock += 1;
        }
        process.has_joined |= membership.members().len() > before;
    }

    /// Handles the response to the `Acquire` that [`join`](Self::join) sent.
    pub fn receive_join_response(&mut self, scenario: &Scenario, client: Client, node: usize, response: Response) {
        if response == Response::Done && scenario.has(Flaw::GrantConfirmsMember) {
            self.receive_confirmation(client, node, None);
        }
        let process = &mut self.clients[client];
        let Some(membership) = &mut process.membership else { unreachable!("nobody joins before the section") };
        match response {
            Response::Done if scenario.has(Flaw::CandidateCountsAtOnce) => {
                let members = membership.members() | NodeSet::only(node);
                *membership = Membership::new(scenario.rules(client), members);
            }
            Response::Done => {
                membership.add_candidate(node, process.clock);
                process.clock += 1;
            }
            Response::Busy | Response::Failed => process.links[node].session = Session::None,
        }
    }

    /// Ends the closure, detaches the sessions on nodes that are not members, and starts the release.
    pub fn finish(&mut self, scenario: &Scenario, client: Client, to_roll_back: Option<usize>) {
        let members = self.clients[client].held();
        for node in self.clients[client].nodes() {
            if members.contains(node) {
                self.clients[client].links[node].command = Pending::Nothing;
            } else {
                self.detach(client, node);
            }
        }
        let process = &mut self.clients[client];
        (process.stage, process.membership, process.clock) = (Stage::Releasing, None, 0);
        let step = process.protocol.finish(members, to_roll_back);
        self.run_step(scenario, client, step);
    }

    pub fn skip_responses(&mut self, scenario: &Scenario, client: Client) {
        if let Some(step) = self.clients[client].protocol.skip_unneeded_responses() {
            self.run_step(scenario, client, step);
        }
    }

    /// Implements `Flaw::JoinsAtTheEnd`: replaces a member's dead session with a new session that holds the lock.
    pub fn join_at_the_end(&mut self, client: Client, node: usize) {
        self.joins_left -= 1;
        let server = self.server_of(self.clients[client].links[node].name);
        self.clients[client].links[node].session = Session::Alive(server);
        assert!(self.hosts[server].try_acquire(client));
    }
}
