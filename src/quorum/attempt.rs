//! One attempt at the lock: sends the requests of the [protocol](super::protocol) to the nodes, and collects their
//! responses.

use std::{
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use diesel::r2d2::{ManageConnection, PooledConnection};

use super::{
    Nodes,
    admission::Admission,
    error::{NodeReport, NodeState, QuorumError},
    links::Links,
    members::Members,
    message::{Common, Guard, Reply, Task},
    node::pool_is_full,
    node_set::NodeSet,
    part::Part,
    protocol::{Order, Protocol, Response, Step},
    responses::Responses,
    same_server::find_same_server,
};
use crate::{
    driver::{connection::AnyConnection, status},
    error::NamedLockError,
    lock::NamedLock,
    name::LockName,
    session::IdleLimit,
    time::Deadline,
};

/// How long a release waits for more confirmations than it needs.
const GRACE: Duration = Duration::from_millis(20);

pub(super) struct Attempt<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    nodes: Arc<Nodes<M>>,
    common: Arc<Common<M>>,
    links: Links<M>,
    protocol: Protocol,
    parts: Vec<Part>,
    /// The closure is over.
    is_ending: bool,
    /// A transaction that the closure left open, on the connection of this node.
    left_open: Option<(usize, NamedLockError)>,
}

/// Why an attempt has ended without the lock. Nothing is held.
pub(super) enum NotAcquired {
    TimedOut,
    /// Too few nodes could be used. The next attempt may succeed.
    TooFew,
    HomeIsFull,
    SameServer([String; 2]),
}

impl<M> Attempt<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection + Send + 'static,
{
    pub(super) fn new(
        nodes: Arc<Nodes<M>>,
        lock: NamedLock,
        limit: IdleLimit,
        deadline: Deadline,
        admission: Weak<Admission>,
    ) -> Self {
        let members = Arc::new(Members::new(nodes.rules));
        let common = Arc::new(Common { responses: Responses::new(), members, lock, limit, deadline, admission });
        let (protocol, parts) = (Protocol::new(nodes.rules), nodes.all.iter().map(|_| Part::new()).collect());
        Self {
            links: Links::new(&nodes.all, common.clone()),
            nodes,
            common,
            protocol,
            parts,
            is_ending: false,
            left_open: None,
        }
    }

    /// Acquires the lock, or what is enough of it.
    pub(super) fn acquire(&mut self, waits_for_home: bool) -> Result<(), NotAcquired> {
        let mut step = self.protocol.start();
        loop {
            step = match step {
                Step::Send(order, nodes) => {
                    let next = self.send(order, nodes);
                    if order == Order::Connect {
                        self.refuse_same_server()?;
                        if waits_for_home && self.is_home_full() {
                            return Err(NotAcquired::HomeIsFull);
                        }
                    }
                    next
                }
                Step::Work => {
                    self.begin();
                    return Ok(());
                }
                Step::TimedOut => return Err(NotAcquired::TimedOut),
                Step::Pause => return Err(NotAcquired::TooFew),
                Step::Ended(_) => unreachable!("nothing was begun"),
            }
        }
    }

    /// The closure begins. The links of nodes that are not held try to acquire them, now and then.
    fn begin(&mut self) {
        let held = self.protocol.held();
        self.common.members.begin(held);
        for node in (self.all() - held).iter() {
            self.links.start_probing(node);
        }
    }

    fn all(&self) -> NodeSet {
        NodeSet::first(self.parts.len())
    }

    /// Releases the lock, and says whether it was held until then.
    pub(super) fn finish(&mut self) -> Result<(), QuorumError> {
        self.is_ending = true;
        let members = self.common.members.end();
        self.check_members();
        for node in (self.all() - members).iter() {
            // Releases what the session may hold nevertheless.
            self.links.dismiss(node);
        }
        let mut step = self.protocol.finish(members, self.left_open.as_ref().map(|(node, _)| *node));
        let held = loop {
            step = match step {
                Step::Send(order, nodes) => self.send(order, nodes),
                Step::Ended(held) => break held,
                Step::Pause | Step::Work | Step::TimedOut => unreachable!("the end of a section is a release"),
            }
        };
        match self.left_open.take() {
            _ if !held => Err(self.lost()),
            Some((_, left_open)) => Err(left_open.into()),
            None => Ok(()),
        }
    }

    /// Which nodes are members, and why others no longer are.
    pub(super) fn check_members(&mut self) {
        let members = self.members().present();
        for node in members.iter() {
            self.parts[node].state = NodeState::Held;
        }
        for node in (self.protocol.held() - members).iter() {
            self.parts[node].state = NodeState::Failed(format!("lost before the end: {}", self.members().reason(node)));
        }
    }

    /// Lends the connection of the home, or of the next member if the home has just been lost, with the number of its
    /// node.
    ///
    /// While the lock was waited for, or held, another server may have been promoted. So if what is known of a node is
    /// old, the node is queried again before its connection is lent.
    pub(super) fn lend(&mut self) -> Option<(usize, Box<Guard<M>>)> {
        let mut known: NodeSet = self.all().iter().filter(|node| self.parts[*node].is_known()).collect();
        while let Some(node) = self.home(known) {
            let reads_server_info = !known.contains(node) && self.chosen() != Some(node);
            let due = Some(Instant::now() + self.nodes.answer_within);
            self.links.request(node, Task::Lend { reads_server_info }, due);
            let reply = self.links.next(due).map(|(_, reply)| reply);
            let (guard, found) = match reply.or_else(|| self.links.abandon(node)) {
                Some(Reply::Lent(guard, found)) => (guard, found),
                other => {
                    let reason = match other {
                        Some(Reply::Failed(NodeState::Failed(reason))) => reason,
                        _ => "no response in time".to_owned(),
                    };
                    self.common.members.lose_node(node, reason);
                    // Perhaps it is back before the end. Its thread is not, if a hook of the application has panicked.
                    self.links.cut(node);
                    self.links.start_probing(node);
                    continue;
                }
            };
            known.insert(node);
            self.parts[node].learn(found);
            if self.home(known) == Some(node) {
                return Some((node, guard));
            }
            self.take_back(node, guard, false);
        }
        None
    }

    pub(super) fn take_back(&mut self, node: usize, mut guard: Box<Guard<M>>, has_panicked: bool) {
        match guard.transaction_left_open() {
            Some(error) => self.left_open = Some((node, error)),
            None => self.left_open = self.left_open.take().filter(|(of, _)| *of != node),
        }
        if has_panicked {
            // Who knows what the closure has left there.
            status::mark_broken(&mut **guard);
        }
        self.links.give_back(node, guard);
    }

    pub(super) fn name(&self) -> &LockName {
        self.common.name()
    }

    pub(super) fn lost(&self) -> QuorumError {
        QuorumError::Lost { name: self.name().clone(), required: self.nodes.required(), nodes: self.reports() }
    }

    pub(super) fn no_majority(&self) -> QuorumError {
        self.nodes.no_majority(self.name(), self.common.deadline, self.reports())
    }

    pub(super) fn node_name(&self, node: usize) -> String {
        self.nodes.all[node].name.clone()
    }

    /// Whether a node that would be the home, or might be, had no free connection.
    fn is_home_full(&self) -> bool {
        let is_full = |part: &Part| part.state == pool_is_full();
        let may_be_home = |part: &&Part| is_full(part) || part.found.as_ref().is_some_and(|found| !found.is_read_only);
        self.nodes
            .home
            .map(|home| &self.parts[home])
            .or_else(|| self.parts.iter().find(may_be_home))
            .is_some_and(is_full)
    }

    pub(super) fn members(&self) -> &Arc<Members> {
        &self.common.members
    }

    /// The names of the nodes that hold the lock.
    pub(super) fn member_names(&self) -> Vec<&str> {
        self.members().present().iter().map(|node| self.nodes.all[node].name.as_str()).collect()
    }

    /// The node whose connection the closure gets: the one that was chosen, or else the first on which it can write. If
    /// that is none of the nodes that are `known`, one that may be.
    fn home(&self, known: NodeSet) -> Option<usize> {
        let present = self.members().present();
        let can_write = |node: &usize| self.parts[*node].found.as_ref().is_some_and(|found| !found.is_read_only);
        let writable = present.iter().find(can_write);
        let home = self.chosen().or(writable).or((present - known).lowest()).or(present.lowest());
        home.filter(|_| self.nodes.rules.is_enough(present))
    }

    /// The node on which the closure has left a transaction open, or else the one that the caller chose.
    fn chosen(&self) -> Option<usize> {
        let present = self.members().present();
        let open = self.left_open.as_ref().map(|(node, _)| *node);
        [open, self.nodes.home].into_iter().flatten().find(|node| present.contains(*node))
    }

    /// After a timeout: what each node says about the lock.
    pub(super) fn describe(&mut self) -> Vec<NodeReport> {
        let due = Instant::now() + self.nodes.answer_within;
        for node in self.all().iter() {
            if self.parts[node].found.is_some() && self.links.is_linked(node) {
                self.links.request(node, Task::Describe, Some(due));
                // Until it says otherwise.
                self.parts[node].state = NodeState::Silent;
            }
        }
        while let Some((node, reply)) = self.links.next_due() {
            if let Reply::Described(state) | Reply::Failed(state) = reply {
                self.parts[node].state = state;
            }
        }
        self.reports()
    }

    fn reports(&self) -> Vec<NodeReport> {
        let parts = self.nodes.all.iter().zip(&self.parts);
        parts.map(|(node, part)| NodeReport { node: node.name.clone(), state: part.state.clone() }).collect()
    }

    fn refuse_same_server(&self) -> Result<(), NotAcquired> {
        let runs: Vec<_> = self.parts.iter().map(|part| part.found.as_ref().map(|found| &found.run)).collect();
        find_same_server(&self.nodes.all, &runs).map_or(Ok(()), |nodes| Err(NotAcquired::SameServer(nodes)))
    }

    /// Sends the order to the nodes at once, and collects responses until the protocol has its next step.
    fn send(&mut self, order: Order, nodes: NodeSet) -> Step {
        let now = Instant::now();
        let limit = match order {
            // Also after the deadline, a node has its response time limit.
            Order::Wait => {
                let waits_until = self.common.deadline.instant().map(|deadline| deadline.max(now));
                waits_until.and_then(|until| until.checked_add(self.nodes.answer_within))
            }
            _ => Some(now + self.nodes.answer_within),
        };
        let mut step = None;
        for node in nodes.iter() {
            if order == Order::Connect
                && let Err(state) = self.links.connect(node)
            {
                self.parts[node].state = state;
                step = self.protocol.hear(node, Response::Out);
                continue;
            }
            self.links.request(node, Task::Execute(order), limit);
        }
        match step {
            Some(step) => step,
            None => self.hear(order),
        }
    }

    fn hear(&mut self, order: Order) -> Step {
        let mut hurries = order == Order::Release;
        loop {
            let look = match order {
                Order::Wait => Some(Instant::now() + self.nodes.answer_within),
                _ => hurries.then(|| Instant::now() + GRACE),
            };
            let until = [self.links.due(), look].into_iter().flatten().min();
            let step = match self.links.next(until) {
                Some((node, reply)) => {
                    hurries = order == Order::Release;
                    self.note(node, reply)
                }
                None if !self.links.late().is_empty() => self.give_up(self.links.late()),
                // A connection that waits for the lock can't be told from one whose server is silent, but by other
                // connections.
                None if order == Order::Wait => {
                    let pending = self.protocol.pending().iter();
                    self.give_up(pending.filter(|node| !self.nodes.all[*node].seems_alive()).collect())
                }
                None => {
                    hurries = false;
                    self.protocol.hurry()
                }
            };
            if let Some(step) = step {
                return step;
            }
        }
    }

    fn note(&mut self, node: usize, reply: Reply<M>) -> Option<Step> {
        let part = &mut self.parts[node];
        let response = match reply {
            Reply::Connected(found) => {
                part.learn(Some(found));
                Response::Done
            }
            Reply::Granted => {
                part.state = NodeState::Held;
                self.common.members.grant(node);
                Response::Done
            }
            Reply::Busy => {
                part.state = NodeState::Busy;
                Response::Busy
            }
            Reply::Released { left_open } => {
                // A connection that is marked broken only looked as if a transaction were open.
                self.left_open = self.left_open.take().filter(|(of, _)| left_open || *of != node);
                part.state = if self.is_ending { NodeState::Confirmed } else { NodeState::NotAsked };
                Response::Done
            }
            Reply::Failed(state) => {
                part.state = state;
                self.links.cut(node);
                Response::Out
            }
            Reply::Lent(..) | Reply::Described(_) => unreachable!("no order was to do that"),
        };
        self.protocol.hear(node, response)
    }

    /// These nodes are out, unless their responses have come at the last moment.
    fn give_up(&mut self, nodes: NodeSet) -> Option<Step> {
        let mut step = None;
        for node in nodes.iter() {
            step = match self.links.abandon(node) {
                Some(reply) => self.note(node, reply),
                None => {
                    self.nodes.all[node].mark_down(&NodeState::Silent);
                    self.parts[node].state = NodeState::Silent;
                    self.protocol.hear(node, Response::Out)
                }
            };
        }
        step
    }
}
