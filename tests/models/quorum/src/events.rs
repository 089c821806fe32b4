//! The events that can happen in each state, and the model's implementation of stateright's `Model`.

use stateright::{Model, Property};

use crate::{
    client::{Link, Pending, Process, Session, Stage, Tick},
    quorum::protocol::{Command, Response},
    scenario::{Client, Fault, Flaw, Scenario, Server},
    server::Owner,
    state::State,
};

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Event {
    Client(Client, ClientEvent),
    Server(Server, ServerEvent),
}

/// An event at one client. A `usize` identifies a node by its index in that client's list of nodes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ClientEvent {
    Start,
    /// The server executes the command. The response to `Connect` or `Refresh` arrives in the same step, because no
    /// other client could observe a delay.
    Execute(Command, usize),
    Receive(Response, usize),
    DeadlinePasses(usize),
    Delay(Delay),
    /// The client treats the node as failed, and detaches the session on that node. This event counts as a fault if the
    /// session is alive, or if the connection attempt could have succeeded.
    FailNode(usize),
    /// While the closure runs, the client opens a new session on a node that is not a member, and tries to acquire the
    /// lock there.
    Join(usize),
    /// The client removes a member that has been silent for too long. The client keeps the session on that node, and
    /// may ping the node again.
    FallSilent(usize),
    /// The server responds that the session holds the lock.
    Ping(usize),
    ReceivePing(Tick, usize),
    /// The closure returns. The value is the node on which the closure left a transaction open, if any.
    Finish(Option<usize>),
    SkipResponses,
    Kill(usize),
    Die,
    /// Happens only with `Flaw::JoinsAtTheEnd`.
    JoinAtTheEnd(usize),
}

/// An effect of the passing of time. `Scenario::delays` limits the number of these events.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Delay {
    BriefWaitExpires(usize),
    LongWait,
    /// The deadline passes, but the pending commands may still succeed.
    Overdue,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ServerEvent {
    /// The detached session that holds the lock ends, which frees the lock.
    DetachedEnds,
    /// A detached session of this client acquires the lock, because its command was still in flight.
    DetachedAcquires(Client),
    Restart,
    Crash,
    Swap,
}

impl Model for Scenario {
    type State = State;
    type Action = Event;

    fn init_states(&self) -> Vec<State> {
        let mut state = State::new(self);
        (0..self.clients.len()).for_each(|client| state.start(self, client));
        state.normalise(self);
        vec![state]
    }

    fn actions(&self, state: &State, events: &mut Vec<Event>) {
        if state.is_over() {
            return;
        }
        for (client, process) in state.clients.iter().enumerate() {
            let mut emit = |action| events.push(Event::Client(client, action));
            self.client_events(state, process, &mut emit);
            for node in process.nodes().filter(|_| process.is_running()) {
                self.command_events(state, client, node, &mut emit);
                self.session_events(state, process, node, &mut emit);
            }
        }
        for server in 0..state.hosts.len() {
            self.server_events(state, server, &mut |change| events.push(Event::Server(server, change)));
        }
    }

    fn next_state(&self, before: &State, event: Event) -> Option<State> {
        let mut state = before.clone();
        state.faults_left -= u8::from(self.is_fault(before, event));
        match event {
            Event::Client(client, action) => self.apply(&mut state, client, action),
            Event::Server(server, ServerEvent::DetachedEnds) => state.hosts[server].owner = None,
            Event::Server(server, ServerEvent::DetachedAcquires(client)) => state.execute_late(self, server, client),
            Event::Server(server, ServerEvent::Restart) => state.hosts[server].is_down = false,
            Event::Server(server, ServerEvent::Crash) => state.crash(server),
            Event::Server(server, ServerEvent::Swap) => state.swapped = Some(server),
        }
        state.normalise(self);
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        self.claims().into_iter().chain(self.reachability_checks()).collect()
    }
}

impl Scenario {
    fn apply(&self, state: &mut State, client: Client, action: ClientEvent) {
        match action {
            ClientEvent::Start => state.start(self, client),
            ClientEvent::Execute(command, node) => state.execute(self, client, node, command),
            ClientEvent::Receive(response, node) => state.receive(self, client, node, response),
            ClientEvent::DeadlinePasses(node) => {
                state.clients[client].links[node].command = Pending::Response(Response::Busy);
                state.clients[client].protocol.on_deadline();
            }
            ClientEvent::Delay(delay) => self.apply_delay(state, client, delay),
            ClientEvent::FailNode(node) => state.fail_node(self, client, node),
            ClientEvent::Join(node) => state.join(client, node),
            ClientEvent::FallSilent(node) => state.fall_silent(client, node),
            ClientEvent::Ping(node) => state.ping(client, node),
            ClientEvent::ReceivePing(sent, node) => state.receive_ping(self, client, node, sent),
            ClientEvent::Finish(to_roll_back) => state.finish(self, client, to_roll_back),
            ClientEvent::SkipResponses => state.skip_responses(self, client),
            ClientEvent::Kill(node) => state.kill(client, node),
            ClientEvent::Die => state.die(self, client),
            ClientEvent::JoinAtTheEnd(node) => state.join_at_the_end(client, node),
        }
    }

    fn apply_delay(&self, state: &mut State, client: Client, delay: Delay) {
        state.delays_left -= 1;
        match delay {
            Delay::BriefWaitExpires(node) => {
                state.clients[client].links[node].command = Pending::Response(Response::Busy)
            }
            Delay::LongWait => {
                let process = &state.clients[client];
                let usable = process.nodes().filter(|node| !self.is_unreachable(state, process.links[*node])).collect();
                state.clients[client].protocol.on_long_wait(usable);
            }
            Delay::Overdue => state.clients[client].protocol.on_deadline(),
        }
    }

    fn client_events(&self, state: &State, client: &Process, emit: &mut impl FnMut(ClientEvent)) {
        match client.stage {
            Stage::Paused if client.attempts_left > 0 => emit(ClientEvent::Start),
            Stage::Acquiring if self.deadlines && state.delays_left > 0 => emit(ClientEvent::Delay(Delay::Overdue)),
            Stage::Working => {
                emit(ClientEvent::Finish(None));
                if self.roll_back {
                    client.held().iter().for_each(|node| emit(ClientEvent::Finish(Some(node))));
                }
            }
            Stage::Releasing if self.skip_responses && client.protocol.clone().skip_unneeded_responses().is_some() => {
                emit(ClientEvent::SkipResponses)
            }
            _ => {}
        }
        if client.is_running() && self.may_fault(state, Fault::Death) {
            emit(ClientEvent::Die);
        }
    }

    /// Emits the possible events for the node's pending command or response.
    fn command_events(&self, state: &State, client: Client, node: usize, emit: &mut impl FnMut(ClientEvent)) {
        let process = &state.clients[client];
        let link = process.links[node];
        match link.command {
            Pending::Command(command) if self.is_executable(state, client, link, command) => {
                emit(ClientEvent::Execute(command, node));
            }
            Pending::Response(response) => emit(ClientEvent::Receive(response, node)),
            Pending::Holds(sent) => emit(ClientEvent::ReceivePing(sent, node)),
            _ => {}
        }
        let is_waiting = link.is_waiting() && matches!(link.session, Session::Alive(_));
        if is_waiting && self.deadlines {
            emit(ClientEvent::DeadlinePasses(node));
        }
        if is_waiting && state.delays_left > 0 {
            let is_brief = link.command == Pending::Command(Command::WaitBriefly);
            emit(ClientEvent::Delay(if is_brief { Delay::BriefWaitExpires(node) } else { Delay::LongWait }));
        }
        if may_fail_node(process, node) && (is_unusable(self, state, link) || self.may_fault(state, Fault::Silence)) {
            emit(ClientEvent::FailNode(node));
        }
    }

    /// Emits the possible events for the client's session on the node.
    fn session_events(&self, state: &State, client: &Process, node: usize, emit: &mut impl FnMut(ClientEvent)) {
        let link = client.links[node];
        let is_alive = matches!(link.session, Session::Alive(_));
        if is_alive && self.may_fault(state, Fault::Kill) {
            emit(ClientEvent::Kill(node));
        }
        // A ping's response matters only while a node is joining the section, so no other pings are modelled.
        if (is_alive || self.has(Flaw::UnqueriedMemberConfirms) && link.session == Session::Dead)
            && client.has_joining_node()
            && link.command == Pending::Nothing
        {
            emit(ClientEvent::Ping(node));
        }
        let is_member = client.stage == Stage::Working && client.held().contains(node);
        if is_member && self.joins > 0 && self.may_fault(state, Fault::Silence) {
            emit(ClientEvent::FallSilent(node));
        }
        let may_join = state.joins_left > 0 && !self.is_unreachable(state, link);
        if may_join && client.stage == Stage::Working && link.session == Session::None {
            emit(ClientEvent::Join(node));
        }
        let is_in_place = link.command == Pending::Command(Command::Release) && link.session == Session::Dead;
        let is_free = state.hosts[state.server_of(link.name)].owner.is_none();
        if self.has(Flaw::JoinsAtTheEnd) && client.stage == Stage::Releasing && may_join && is_in_place && is_free {
            emit(ClientEvent::JoinAtTheEnd(node));
        }
    }

    fn server_events(&self, state: &State, server: Server, emit: &mut impl FnMut(ServerEvent)) {
        let host = state.hosts[server];
        if host.owner == Some(Owner::Detached) {
            emit(ServerEvent::DetachedEnds);
        }
        for (client, late_acquires) in host.late_acquires.into_iter().enumerate() {
            if host.owner.is_none() && late_acquires > 0 {
                emit(ServerEvent::DetachedAcquires(client));
            }
        }
        if host.is_down {
            emit(ServerEvent::Restart);
        } else if self.may_fault(state, Fault::Crash) {
            emit(ServerEvent::Crash);
        }
        if self.may_fault(state, Fault::Swap) && state.swapped.is_none() && server < self.servers() {
            emit(ServerEvent::Swap);
        }
    }

    /// Returns whether the server can execute the command now. A wait is executed only once the lock is free.
    fn is_executable(&self, state: &State, client: Client, link: Link, command: Command) -> bool {
        match (command, link.session) {
            (Command::Connect, _) => !is_unusable(self, state, link),
            (Command::Wait | Command::WaitBriefly, Session::Alive(server)) => state.hosts[server].owner.is_none(),
            (_, Session::Alive(_)) => true,
            (Command::Refresh, Session::Dead) => self.has(Flaw::RefreshReplacesSession),
            (Command::Release, Session::Dead) if self.has(Flaw::ReleaseOfAnyLock) => {
                let owner = state.hosts[state.server_of(link.name)].owner;
                owner.is_some_and(|owner| owner != Owner::Session(client))
            }
            _ => false,
        }
    }

    /// Returns whether the node's name leads to a different server than before, or to a server that is down.
    fn is_unreachable(&self, state: &State, link: Link) -> bool {
        let is_another = state.swapped == Some(link.name) && !self.has(Flaw::AnyServerIsTheNode);
        is_another || state.hosts[state.server_of(link.name)].is_down
    }

    fn may_fault(&self, state: &State, fault: Fault) -> bool {
        state.faults_left > 0 && self.kinds.contains(&fault)
    }

    fn is_fault(&self, state: &State, event: Event) -> bool {
        match event {
            Event::Client(client, ClientEvent::FailNode(node)) => {
                !is_unusable(self, state, state.clients[client].links[node])
            }
            Event::Client(_, ClientEvent::FallSilent(_) | ClientEvent::Kill(_) | ClientEvent::Die) => true,
            Event::Server(_, ServerEvent::Crash | ServerEvent::Swap) => true,
            _ => false,
        }
    }
}

/// Returns whether the client could notice a failure of the node now. A failure shows up in a pending command or in a
/// periodic ping. The client pings the nodes that it holds. During a section, it pings every node on which it has a
/// session.
fn may_fail_node(client: &Process, node: usize) -> bool {
    let link = client.links[node];
    match link.command {
        Pending::Nothing if link.session == Session::None => false,
        Pending::Nothing => client.stage == Stage::Working || client.held().contains(node),
        Pending::Command(_) | Pending::Response(_) | Pending::Holds(_) => true,
    }
}

/// Returns whether the link has no live session. While the client is connecting, returns whether the node is
/// unreachable.
fn is_unusable(scenario: &Scenario, state: &State, link: Link) -> bool {
    match link.command {
        Pending::Command(Command::Connect) => scenario.is_unreachable(state, link),
        _ => !matches!(link.session, Session::Alive(_)),
    }
}
