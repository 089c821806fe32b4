//! Carries out the protocol's steps and commands, and feeds the responses back to the protocol.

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
    /// Begins an attempt, which opens new sessions.
    pub fn start(&mut self, scenario: &Scenario, client: Client) {
        let process = &mut self.clients[client];
        process.attempts_left -= 1;
        process.stage = Stage::Acquiring;
        let step = process.protocol.start();
        process.protocol.set_home(scenario.home);
        process.protocol.set_writable(process.nodes().collect());
        self.run_step(scenario, client, step);
    }

    /// Executes a command on the server, and leaves the response pending.
    pub fn execute(&mut self, scenario: &Scenario, client: Client, node: usize, command: Command) {
        let link = self.clients[client].links[node];
        if let (Command::Refresh, Some(promoted)) = (command, scenario.promoted) {
            self.clients[client].protocol.set_writable(NodeSet::only(promoted));
        }
        if matches!(command, Command::Connect | Command::Refresh) {
            if command == Command::Connect || scenario.has(Flaw::RefreshReplacesSession) {
                self.clients[client].links[node].session = Session::Alive(self.server_of(link.name));
            }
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
            // This arm is reachable only with `Flaw::ReleaseOfAnyLock`, which mistakes another session's lock for the
            // client's lock.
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

    /// Detaches the client's session on the node, as the client does after a timeout, an error, or the session's death.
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
            // No command is pending, so the protocol learns of the failure only if it sends the node another command.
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
            Step::Pause | Step::Reconnect => self.end(scenario, client, Stage::Paused),
            Step::Work => self.begin_section(scenario, client),
            Step::TimedOut => self.end(scenario, client, Stage::Ended(End::TimedOut)),
            Step::Ended(was_held) if was_held || scenario.has(Flaw::DecidedAtGrant) => {
                self.detach_pending(client);
                self.end(scenario, client, Stage::Ended(End::Ok));
            }
            Step::Ended(_) => self.end(scenario, client, Stage::Ended(End::Lost)),
        }
    }

    /// Detaches the sessions whose responses the client skipped during the release.
    fn detach_pending(&mut self, client: Client) {
        for node in self.clients[client].nodes() {
            if self.clients[client].links[node].command != Pending::Nothing {
                self.detach(client, node);
            }
        }
    }

    /// Ends the attempt, and clears the state that no longer matters. Locks on the servers are left as they are, so
    /// that the claims can detect a leaked lock.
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
