//! The parameters of a model check: the clients of one lock, their nodes, and the faults that may happen.

use crate::quorum::protocol::Rules;

/// The index of a client.
pub type Client = usize;

/// The index of a server, which also serves as a node's name. Nodes sort by this number as real nodes do by name.
pub type Server = usize;

/// A set of clients that each try to run one section, and the events that may happen to them.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// The configured nodes of each client, in the order in which that client acquires them.
    pub clients: Vec<Vec<Server>>,
    /// The node that every majority must include. The value is an index into each client's list of nodes.
    pub required: Option<usize>,
    /// The node on which the closures should run, also as an index into each client's list of nodes.
    pub home: Option<usize>,
    /// The node that a refresh finds to be the only writable one, also as an index. Without a refresh, or if this is
    /// `None`, a client takes all nodes to be writable.
    pub promoted: Option<usize>,
    /// The maximum number of attempts per client.
    pub attempts: u8,
    /// The maximum number of faults in a run. Each fault is one of `kinds`, and may happen at any moment.
    pub faults: u8,
    pub kinds: &'static [Fault],
    /// The maximum number of attempts to acquire another node during a section. All clients share this limit.
    pub joins: u8,
    /// The maximum number of delays in a run. A delay makes a brief wait expire, or makes a wait count as long. With
    /// `deadlines`, it may also make a client's deadline pass in any round.
    pub delays: u8,
    /// Whether a wait for the lock may time out, which can then happen at any moment.
    pub deadlines: bool,
    /// Whether a releasing client may, at any moment, stop waiting for responses that it doesn't need.
    pub skip_responses: bool,
    /// Whether a closure may leave a transaction open, which is rolled back before the first member is released.
    pub roll_back: bool,
    /// Whether to keep identical clients in their original order instead of sorting them. This makes a counterexample
    /// readable, but doubles the number of states.
    pub keeps_client_order: bool,
    pub flaw: Option<Flaw>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Fault {
    /// A server loses all locks and sessions, and is unreachable until it restarts.
    Crash,
    /// A session is killed. Its client finds out with its next command.
    Kill,
    /// A response takes too long, so the client treats a live session as failed or silent.
    Silence,
    /// A client dies. Each server notices this at some later time, or never.
    Death,
    /// A node's name leads to a different server from now on. Existing sessions stay on the old server.
    Swap,
}

/// All faults except `Swap`, which is checked in a separate test.
pub const DEFAULT_FAULTS: &[Fault] = &[Fault::Crash, Fault::Kill, Fault::Silence, Fault::Death];

/// A deliberate mistake in the rules, or in the code that carries out the protocol's commands. The checker must find a
/// run in which the mistake violates a claim.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Flaw {
    HalfIsEnough,
    MajorityOfReachable,
    /// A release counts as confirmed although a different session holds the lock.
    ReleaseOfAnyLock,
    /// A release that gets no response counts as confirmed.
    NoResponseConfirmsRelease,
    /// A section returns `Ok` because it began with a majority, even if the releases are not confirmed.
    DecidedAtGrant,
    /// A node that failed to connect is tried again after the other nodes, instead of being excluded from the attempt.
    SkippedComesLast,
    /// A node that grants the lock during the section becomes a member without any confirmations.
    CandidateCountsAtOnce,
    /// Queries that were sent before a candidate's grant count as confirmations for that candidate.
    OldResponsesProve,
    /// When a member node grants the lock, the grant counts as a confirmation that the member's session still holds the
    /// lock, even if the grant went to a different session.
    GrantConfirmsMember,
    /// A member that could not be queried counts as having confirmed its lock.
    UnqueriedMemberConfirms,
    /// During the release, a new session replaces a member's dead session. The new session releases the lock, and that
    /// counts as the member's release.
    JoinsAtTheEnd,
    /// A refresh replaces a dead session with a new session, instead of failing.
    RefreshReplacesSession,
    /// The client does not check that a node's name still leads to the same server.
    AnyServerIsTheNode,
}

impl Scenario {
    /// Creates a fault-free scenario in which all clients have the same nodes.
    pub fn new(clients: usize, nodes: usize) -> Self {
        Self::of(vec![(0..nodes).collect(); clients])
    }

    /// Creates a fault-free scenario from each client's list of nodes.
    pub fn of(clients: Vec<Vec<Server>>) -> Self {
        Self {
            clients,
            required: None,
            home: None,
            promoted: None,
            attempts: 1,
            faults: 0,
            kinds: DEFAULT_FAULTS,
            joins: 0,
            delays: 0,
            deadlines: false,
            skip_responses: false,
            roll_back: false,
            keeps_client_order: false,
            flaw: None,
        }
    }

    pub fn has(&self, flaw: Flaw) -> bool {
        self.flaw == Some(flaw)
    }

    pub fn rules(&self, client: Client) -> Rules {
        let rules = Rules::new(self.clients[client].len(), self.required);
        if self.has(Flaw::HalfIsEnough) { Rules { majority: rules.nodes / 2, ..rules } } else { rules }
    }

    /// Returns whether all clients have the same list of nodes, which makes them interchangeable.
    pub fn clients_are_alike(&self) -> bool {
        self.clients.iter().all(|nodes| *nodes == self.clients[0])
    }

    pub fn servers(&self) -> usize {
        1 + *self.clients.iter().flatten().max().unwrap()
    }
}
