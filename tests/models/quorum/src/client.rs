//! The model of a client: its protocol state, its sessions, and its commands in flight.

use std::{cmp::Ordering, ops::Range};

use crate::{
    quorum::{
        membership::Membership,
        node_set::NodeSet,
        protocol::{Command, Protocol, Response, Rules, Step},
    },
    scenario::{Client, Scenario, Server},
};

/// A logical timestamp for queries and grants. It advances only when a node becomes a candidate, because the order of
/// the queries between two such events does not matter.
pub type Tick = u8;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Process {
    pub protocol: Protocol,
    /// The section's members and candidates. `None` unless the closure is running.
    pub membership: Option<Membership<Tick>>,
    /// The logical time, which advances whenever a node becomes a candidate.
    pub clock: Tick,
    /// Whether a candidate has become a member during the section.
    pub has_joined: bool,
    pub stage: Stage,
    /// The link to each node, in the client's order of nodes.
    pub links: Vec<Link>,
    pub attempts_left: u8,
    /// The nodes that have confirmed their release.
    pub confirmed: NodeSet,
    /// A bit set of the clients whose sections overlapped with this client's. A bit is cleared if either section does
    /// not end as `Ok`.
    pub overlapped: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Stage {
    Acquiring,
    Working,
    Releasing,
    /// The client is between attempts, and starts another one if it has any left.
    Paused,
    Ended(End),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum End {
    Ok,
    Lost,
    TimedOut,
    Died,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Link {
    /// The node's name, which is the number of the server that the node initially leads to.
    pub name: Server,
    pub session: Session,
    pub command: Pending,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Session {
    /// The client has no session on the node, or has detached it.
    #[default]
    None,
    Alive(Server),
    /// The session was killed, or its server crashed. The client finds out with its next command.
    Dead,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Pending {
    #[default]
    Nothing,
    /// The server has not yet executed this command.
    Command(Command),
    /// The client has not yet received this response.
    Response(Response),
    /// A ping found that the session holds the lock. The `Tick` is the time at which the ping was sent. The client has
    /// not yet received the response.
    Holds(Tick),
}

impl Process {
    pub fn new(scenario: &Scenario, client: Client) -> Self {
        Self {
            protocol: Protocol::new(scenario.rules(client)),
            membership: None,
            clock: 0,
            has_joined: false,
            stage: Stage::Paused,
            links: links(&scenario.clients[client]),
            attempts_left: scenario.attempts,
            confirmed: NodeSet::default(),
            overlapped: 0,
        }
    }

    pub fn nodes(&self) -> Range<usize> {
        0..self.links.len()
    }

    /// Returns whether the client has finished, and will take no further step.
    pub fn is_settled(&self) -> bool {
        match self.stage {
            Stage::Paused => self.attempts_left == 0,
            Stage::Ended(_) => true,
            _ => false,
        }
    }

    pub fn is_running(&self) -> bool {
        matches!(self.stage, Stage::Acquiring | Stage::Working | Stage::Releasing)
    }

    /// Returns the members during a section, and otherwise the nodes that the protocol counts as held.
    pub fn held(&self) -> NodeSet {
        self.membership.as_ref().map_or(self.protocol.held(), Membership::members)
    }

    /// Returns whether a node that is not a member may hold the lock or be about to acquire it. Always returns `false`
    /// unless the closure is running.
    pub fn has_joining_node(&self) -> bool {
        let Some(membership) = &self.membership else { return false };
        let is_known =
            |node: &usize| membership.is_member_or_candidate(*node) || self.links[*node].session != Session::None;
        self.nodes().filter(is_known).any(|node| !membership.members().contains(node))
    }

    pub fn is_connecting(&self) -> bool {
        self.links.iter().any(|link| link.command == Pending::Command(Command::Connect))
    }

    pub fn may_connect(&self, scenario: &Scenario) -> bool {
        let may_reconnect = scenario.promoted.is_some() && self.stage == Stage::Acquiring;
        !self.is_settled() && (self.attempts_left > 0 || may_reconnect || self.is_connecting())
    }

    /// Implements `Flaw::MajorityOfReachable`: restarts the protocol with a majority of only the connected nodes.
    pub fn shrink_to_reachable(&mut self, rules: Rules) -> Option<Step> {
        let reachable = self.links.iter().filter(|link| link.session != Session::None).count();
        self.protocol = Protocol::new(Rules { majority: reachable / 2 + 1, ..rules });
        self.protocol.start();
        self.repeat_responses()
    }

    /// Implements `Flaw::SkippedComesLast`: moves a failed node to the end of the order, where it is tried again.
    pub fn put_last(&mut self, node: usize, mut rules: Rules) {
        self.links[node..].rotate_left(1);
        rules.required = rules.required.map(|index| match index.cmp(&node) {
            Ordering::Less => index,
            Ordering::Equal => rules.nodes - 1,
            Ordering::Greater => index - 1,
        });
        self.protocol = Protocol::new(rules);
        self.protocol.start();
        self.repeat_responses();
    }

    fn repeat_responses(&mut self) -> Option<Step> {
        let responded = self.links.iter().enumerate().filter(|(_, link)| link.command == Pending::Nothing);
        let response = |link: &Link| if link.session == Session::None { Response::Failed } else { Response::Done };
        responded.fold(None, |_, (node, link)| self.protocol.on_response(node, response(link)))
    }
}

impl Link {
    /// Returns whether the pending command waits for the lock.
    pub fn is_waiting(&self) -> bool {
        matches!(self.command, Pending::Command(Command::Wait | Command::WaitBriefly))
    }

    /// Returns whether the pending command requests the lock, with or without waiting.
    pub fn is_acquiring(&self) -> bool {
        self.is_waiting() || self.command == Pending::Command(Command::Acquire)
    }

    /// Encodes the session and the pending command in 8 bits. The code is unique as long as there are few servers.
    pub fn code(&self) -> u64 {
        let session = match self.session {
            Session::None => 0,
            Session::Dead => 1,
            Session::Alive(server) => 2 + server as u64,
        };
        let command = match self.command {
            Pending::Nothing => 0,
            Pending::Command(command) => 1 + command as u64,
            Pending::Response(response) => 7 + response as u64,
            Pending::Holds(sent) => 10 + u64::from(sent),
        };
        session << 4 | command
    }
}

pub fn links(nodes: &[Server]) -> Vec<Link> {
    nodes.iter().map(|name| Link { name: *name, ..Link::default() }).collect()
}
