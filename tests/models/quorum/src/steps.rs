//! The commands of the protocol, and what comes of them.

use crate::{
    client::{End, Pending, Session, Stage},
    quorum::{
        node_set::NodeSet,
        protocol::{Command, Protocol, Response, Step},
    },
    scenario::{Client, Flaw, Scenario},
    state::State,
};

impl State {
    /// Begins an attempt, with sessions of its own.
    pub fn start(&mut self, scenario: &Scenario, client: Client) {
        let process = &mut self.clients[client];
        process.attempts_left -= 1;
        process.stage = Stage::Acquiring;
        let step = process.protocol.start();
        self.run_step(scenario, client, step);
    }

    /// The server executes a command, and its response is on its way.
    pub fn execute(&mut self, scenario: &Scenario, client: Client, node: usize, command: Command) {
        let link = self.clients[client].links[node];
        if command == Command::Connect {
            self.clients[client].links[node].session = Session::Alive(self.server_of(link.name));
            return self.receive(scenario, client, node, Response::Done);
        }
        let response = match link.session {
            Session::Alive(server) => {
                let host = &mut self.hosts[server];
                match command {
                    Command::Release if host.release(client) => Response::Done,
                    Command::Release => Response::Failed,
                    _ if host.try_acquire(client) => Response::Done,
                    _ => Response::Busy,
                }
            }
            // Only if the flaw is there: by the next session, which finds the lock of another one.
            Session::None | Session::Dead => Response::Done,
        };
        self.clients[client].links[node].command = Pending::Response(response);
    }

    pub fn receive(&mut self, scenario: &Scenario, client: Client, node: usize, response: Response) {
        let process = &mut self.clients[client];
        let was_connecting = process.links[node].command == Pending::Command(Command::Connect);
        process.links[node].command = Pending::Nothing;
        if process.stage == Stage::Working {
            return self.receive_join_response(scenario, client, node, response);
        }
        if process.stage == Stage::Releasing && response == Response::Done {
            process.confirmed.insert(node);
        }
        let mut step = process.protocol.on_response(node, response);
        if step.is_some() && was_connecting && scenario.has(Flaw::MajorityOfReachable) {
            step = process.shrink_to_reachable(scenario.rules(client));
        }
        if let Some(step) = step {
            self.run_step(scenario, client, step);
        }
    }

    /// The client gets no response, or an error, or finds the session dead. It gives up the session.
    pub fn fail_node(&mut self, scenario: &Scenario, client: Client, node: usize) {
        let command = self.clients[client].links[node].command;
        self.detach(client, node);
        let process = &mut self.clients[client];
        match (process.stage, command) {
            (Stage::Acquiring, Pending::Command(Command::Connect)) if scenario.has(Flaw::SkippedComesLast) => {
                process.links[node].command = command;
                process.put_last(node, scenario.rules(client));
            }
            (Stage::Working, _) => process.membership.iter_mut().for_each(|members| members.remove(node)),
            // The protocol learns of it if it asks the node once more.
            (_, Pending::Nothing) => {}
            (Stage::Releasing, _) if scenario.has(Flaw::NoResponseConfirmsRelease) => {
                self.receive(scenario, client, node, Response::Done);
            }
            _ => self.receive(scenario, client, node, Response::Failed),
        }
    }

    pub fn run_step(&mut self, scenario: &Scenario, client: Client, step: Step) {
        match step {
            Step::Send(command, nodes) => {
                for node in nodes.iter() {
                    self.clients[client].links[node].command = Pending::Command(command);
                }
            }
            Step::Pause => self.end(scenario, client, Stage::Paused),
            Step::Work => self.begin_section(scenario, client),
            Step::TimedOut => self.end(scenario, client, Stage::Ended(End::TimedOut)),
            Step::Ended(was_held) if was_held || scenario.has(Flaw::DecidedAtGrant) => {
                self.detach_pending(client);
                self.end(scenario, client, Stage::Ended(End::Ok));
            }
            Step::Ended(_) => self.end(scenario, client, Stage::Ended(End::Lost)),
        }
    }

    /// The sessions whose responses a section in a hurry has not awaited are given up.
    fn detach_pending(&mut self, client: Client) {
        for node in self.clients[client].nodes() {
            if self.clients[client].links[node].command != Pending::Nothing {
                self.detach(client, node);
            }
        }
    }

    /// Forgets what no longer matters. A lock that should not be there any more stays, for the claims.
    pub fn end(&mut self, scenario: &Scenario, client: Client, stage: Stage) {
        let process = &mut self.clients[client];
        (process.stage, process.membership, process.clock) = (stage, None, 0);
        process.protocol = Protocol::new(scenario.rules(client));
        for (link, name) in process.links.iter_mut().zip(&scenario.clients[client]) {
            (link.name, link.session) = (*name, Session::None);
        }
        if stage != Stage::Ended(End::Ok) {
            (process.confirmed, process.overlapped, process.has_joined) = (NodeSet::default(), 0, false);
            self.clients.iter_mut().for_each(|other| other.overlapped &= !(1 << client));
        }
        if stage != Stage::Paused {
            self.clients[client].attempts_left = 0;
        }
    }
}
