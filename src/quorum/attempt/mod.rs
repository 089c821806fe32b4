//! One attempt to acquire a lock. The attempt sends the commands of the [protocol](super::protocol) to the nodes'
//! worker threads, and passes their replies back to the protocol.

mod home;

use std::{
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use diesel::r2d2::{ManageConnection, PooledConnection};

pub(super) use self::home::Lent;
use super::{
    QuorumInner,
    admission::Admission,
    error::{NodeReport, NodeState, QuorumError},
    mailboxes::Mailboxes,
    member_tracker::MemberTracker,
    message::{Reply, Shared, Task},
    node::pool_is_full,
    node_record::NodeRecord,
    node_set::NodeSet,
    protocol::{Command, Protocol, Response, Step},
    same_server::find_same_server,
    workers::Workers,
};
use crate::{
    driver::connection::AnyConnection,
    error::NamedLockError,
    lock::NamedLock,
    name::LockName,
    time::Deadline,
    value_types::{ConnectionId, IdleLimit},
};

/// How long to wait for the next reply while releasing the lock. After this time, the `Attempt` stops waiting for any
/// node whose confirmation it does not need.
const RELEASE_GRACE: Duration = Duration::from_millis(20);

/// A wait for the lock is reported to the protocol as long after this time, or after `answer_within` if that is
/// shorter.
const LONG_WAIT: Duration = Duration::from_secs(1);

/// One try to acquire the lock on a majority of the nodes. If it succeeds, the `QuorumGuard` keeps the attempt, and
/// uses it to borrow a connection for the closure and to release the lock.
pub(super) struct Attempt<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    quorum: Arc<QuorumInner<M>>,
    shared: Arc<Shared<M>>,
    workers: Workers<M>,
    protocol: Protocol,
    /// One record per node, in the same order as `quorum.nodes`.
    records: Vec<NodeRecord>,
    /// Whether the section has ended. From then on, a successful release is reported as `NodeState::Confirmed`.
    is_ending: bool,
    /// The node on which the closure left a transaction open, and the error that will report that transaction.
    left_open: Option<(usize, NamedLockError)>,
    /// Whether the latest closure left its connection marked as broken. `left_open` then keeps the guard on that node
    /// for no good reason, because no transaction can continue on the connection.
    is_home_broken: bool,
    /// Whether the transaction of `left_open` can't continue. No closure may run after that, because its statements
    /// would commit without the earlier ones.
    is_transaction_lost: bool,
    /// The node and session that were last fit to be the home. Any other session has to catch up with their commits.
    last_home: Option<(usize, ConnectionId)>,
    /// The nodes whose connections a closure has used.
    used_homes: NodeSet,
}

/// The reason why an attempt ended without acquiring the lock. The attempt holds no lock on any node.
pub(super) enum NotAcquired {
    /// Another session held the lock until the deadline.
    TimedOut,
    /// Too few nodes could be used. The next attempt may succeed.
    TooFew,
    /// The pool of the likely home node had no free connection. The next attempt may succeed.
    HomeIsFull,
    /// The lock is busy, and the next attempt may be able to use a node that failed in this attempt.
    Reconnect,
    /// The two nodes with these names are the same server.
    SameServer([String; 2]),
    /// No member could be the home, and another session held the lock on a writable node.
    HomeIsBusy,
    /// No member could be the home. The next attempt may succeed.
    NoHome(QuorumError),
    /// The lock was lost before the closure could start. The next attempt may succeed.
    Lost(QuorumError),
}

impl<M> Attempt<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection + Send + 'static,
{
    pub(super) fn new(
        quorum: Arc<QuorumInner<M>>,
        lock: NamedLock,
        idle_limit: IdleLimit,
        deadline: Deadline,
        admission: Weak<Admission>,
    ) -> Self {
        let members = Arc::new(MemberTracker::new(quorum.rules));
        let shared = Arc::new(Shared { mailboxes: Mailboxes::new(), members, lock, idle_limit, deadline, admission });
        let (protocol, records) =
            (Protocol::new(quorum.rules), quorum.nodes.iter().map(|_| NodeRecord::new()).collect());
        Self {
            workers: Workers::new(&quorum.nodes, shared.clone()),
            quorum,
            shared,
            protocol,
            records,
            is_ending: false,
            left_open: None,
            is_home_broken: false,
            is_transaction_lost: false,
            last_home: None,
            used_homes: NodeSet::default(),
        }
    }

    /// Runs the protocol until the lock is held on enough nodes, and then begins the section.
    ///
    /// If `waits_for_home` is set and the home node's pool is full, this returns `HomeIsFull` so that the caller can
    /// retry. Otherwise the `Attempt` continues without that node.
    pub(super) fn acquire(&mut self, waits_for_home: bool) -> Result<(), NotAcquired> {
        let mut step = self.protocol.start();
        self.protocol.set_home(self.quorum.home);
        loop {
            step = match step {
                Step::Send(command, nodes) => {
                    let next = self.send(command, nodes);
                    // An attempt that reconnects already holds a majority, and would lose its turn by ending here.
                    if command == Command::Connect && self.protocol.held().is_empty() {
                        self.refuse_same_server()?;
                        if waits_for_home && self.is_home_full() {
                            return Err(NotAcquired::HomeIsFull);
                        }
                    }
                    next
                }
                Step::Work => {
                    if self.begin() {
                        return Ok(());
                    }
                    self.protocol.abort(Step::Pause)
                }
                Step::Reconnect => return Err(NotAcquired::Reconnect),
                Step::TimedOut => return Err(NotAcquired::TimedOut),
                Step::Pause => return Err(NotAcquired::TooFew),
                Step::Ended(_) => unreachable!("nothing was begun"),
            }
        }
    }

    /// Begins the section, with the nodes that granted the lock as its members. Every other node also gets a worker,
    /// which periodically tries to acquire the lock there.
    ///
    /// Returns `false` instead if too many nodes are known to have lost the lock since they granted it.
    fn begin(&mut self) -> bool {
        let held = self.protocol.held();
        self.shared.members.begin_section(held);
        if self.shared.members.is_lost() {
            self.shared.members.end_section();
            return false;
        }
        for node in (self.all_nodes() - held).iter() {
            self.workers.spawn_if_missing(node);
        }
        true
    }

    fn all_nodes(&self) -> NodeSet {
        NodeSet::first(self.records.len())
    }

    /// Ends the section and releases the lock. Returns `Lost` if too few nodes confirm that the lock was held until
    /// now. Otherwise, returns `TransactionLeftOpen` if the closure left a transaction open.
    pub(super) fn finish(&mut self) -> Result<(), QuorumError> {
        self.is_ending = true;
        let members = self.shared.members.end_section();
        self.update_member_states(NodeSet::default());
        for node in (self.all_nodes() - members).iter() {
            // This node does not count towards the majority, but its session may still hold the lock. A detached worker
            // releases the lock before it exits.
            self.workers.detach(node);
        }
        let mut step = self.protocol.finish(members, self.left_open.as_ref().map(|(node, _)| *node));
        let held = loop {
            step = match step {
                Step::Send(command, nodes) => self.send(command, nodes),
                Step::Ended(held) => break held,
                Step::Pause | Step::Reconnect | Step::Work | Step::TimedOut => {
                    unreachable!("the end of a section is a release")
                }
            }
        };
        match self.left_open.take() {
            _ if !held => Err(self.lost()),
            Some((_, left_open)) => Err(left_open.into()),
            None => Ok(()),
        }
    }

    /// Copies the current membership into `records`, so that an error can report which nodes still hold the lock and
    /// why the other nodes lost it. The nodes in `except` keep their states.
    fn update_member_states(&mut self, except: NodeSet) {
        let members = self.members().current();
        for node in (members - except).iter() {
            self.records[node].state = NodeState::Held;
        }
        for node in (self.protocol.held() - members - except).iter() {
            self.records[node].state =
                NodeState::Failed(format!("lost before the end: {}", self.members().loss_reason(node)));
        }
    }

    pub(super) fn name(&self) -> &LockName {
        self.shared.name()
    }

    fn lost(&self) -> QuorumError {
        QuorumError::Lost { name: self.name().clone(), required: self.quorum.required_name(), nodes: self.reports() }
    }

    pub(super) fn no_majority(&self) -> QuorumError {
        self.quorum.no_majority(self.name(), self.shared.deadline, self.reports())
    }

    pub(super) fn node_name(&self, node: usize) -> String {
        self.quorum.nodes[node].name.clone()
    }

    /// Returns whether the likely home node had no free connection in its pool.
    ///
    /// If no home is configured, the home is the first writable node. A node with a full pool could not be queried, so
    /// this assumes that it is writable.
    fn is_home_full(&self) -> bool {
        let is_full = |record: &NodeRecord| record.state == pool_is_full();
        let may_be_home = |record: &&NodeRecord| is_full(record) || record.is_writable();
        self.quorum
            .home
            .map(|home| &self.records[home])
            .or_else(|| self.records.iter().find(may_be_home))
            .is_some_and(is_full)
    }

    pub(super) fn members(&self) -> &Arc<MemberTracker> {
        &self.shared.members
    }

    /// Returns the names of the nodes that count as holding the lock.
    pub(super) fn member_names(&self) -> Vec<&str> {
        self.members().current().iter().map(|node| self.quorum.nodes[node].name.as_str()).collect()
    }

    /// Queries each connected node for the lock's holder, and returns the reports for a `Timeout` error.
    pub(super) fn describe(&mut self) -> Vec<NodeReport> {
        let due = Instant::now() + self.quorum.answer_within;
        for node in self.all_nodes().iter() {
            if self.records[node].server_info.is_some() && self.workers.has_worker(node) {
                self.workers.request(node, Task::Describe, Some(due));
                // Report the node as silent unless a reply overwrites this state below.
                self.records[node].state = NodeState::Silent;
            }
        }
        while let Some((node, reply)) = self.workers.next_reply_in_time() {
            if let Reply::Described(state) | Reply::Failed(state) = reply {
                self.records[node].state = state;
            }
        }
        self.reports()
    }

    fn reports(&self) -> Vec<NodeReport> {
        let records = self.quorum.nodes.iter().zip(&self.records);
        records.map(|(node, record)| NodeReport { node: node.name.clone(), state: record.state.clone() }).collect()
    }

    fn refuse_same_server(&self) -> Result<(), NotAcquired> {
        let incarnations: Vec<_> =
            self.records.iter().map(|record| record.server_info.as_ref().map(|info| &info.incarnation)).collect();
        find_same_server(&self.quorum.nodes, &incarnations).map_or(Ok(()), |nodes| Err(NotAcquired::SameServer(nodes)))
    }

    /// Sends `command` to all of `nodes` at once, and collects their replies until the protocol returns its next step.
    fn send(&mut self, command: Command, nodes: NodeSet) -> Step {
        let now = Instant::now();
        let due = match command {
            // The server may wait until the deadline, and then needs time to respond. Allow `answer_within` for that
            // response, even if the deadline has already passed.
            Command::Wait => {
                let waits_until = self.shared.deadline.instant().map(|deadline| deadline.max(now));
                waits_until.and_then(|until| until.checked_add(self.quorum.answer_within))
            }
            Command::WaitBriefly => {
                (now + self.quorum.answer_within).checked_add(self.shared.deadline.at_most(self.quorum.answer_within))
            }
            _ => Some(now + self.quorum.answer_within),
        };
        let mut step = None;
        for node in nodes.iter() {
            if command == Command::Connect
                && let Err(state) = self.spawn_worker(node)
            {
                self.records[node].state = state;
                step = self.protocol.on_response(node, Response::Failed);
                continue;
            }
            self.workers.request(node, Task::Execute(command), due);
        }
        match step {
            Some(step) => step,
            None => self.collect_replies(command, now),
        }
    }

    /// Starts a worker that can connect to `node`, or returns the reason why the node is skipped.
    fn spawn_worker(&mut self, node: usize) -> Result<(), NodeState> {
        // This attempt has already waited for the pool. A second wait would delay the clients that queue behind it.
        if self.records[node].state == pool_is_full() && self.quorum.nodes[node].is_pool_exhausted() {
            return Err(pool_is_full());
        }
        self.workers.spawn_if_usable(node)
    }

    /// Passes the workers' replies to the protocol until it returns its next step. A node that does not reply in time
    /// counts as failed.
    fn collect_replies(&mut self, command: Command, sent_at: Instant) -> Step {
        let mut uses_grace_period = command == Command::Release;
        loop {
            // There are two reasons to wake up before the replies are due. While waiting for the lock, we check
            // periodically that the server is alive. While releasing, we check whether the missing replies are needed
            // at all.
            let wake_at = match command {
                Command::Wait => Some(Instant::now() + self.quorum.answer_within),
                _ => uses_grace_period.then(|| Instant::now() + RELEASE_GRACE),
            };
            let until = [self.workers.earliest_due(), wake_at].into_iter().flatten().min();
            let reply = self.workers.next_reply(until);
            self.report_elapsed_time(command, sent_at);
            let step = match reply {
                Some((node, reply)) => {
                    uses_grace_period = command == Command::Release;
                    self.handle_reply(node, reply)
                }
                None if !self.workers.overdue().is_empty() => self.time_out(self.workers.overdue()),
                // No reply has arrived, either because the lock is still busy or because the server is frozen. Only a
                // second connection can tell which, so rely on the node's probe.
                None if command == Command::Wait => {
                    let pending = self.protocol.pending().iter();
                    self.time_out(pending.filter(|node| !self.quorum.nodes[*node].seems_alive()).collect())
                }
                None => {
                    uses_grace_period = false;
                    // Only a home's response can tell whether a closure has left a raw transaction open there.
                    let awaits_home = !(self.protocol.pending() & self.used_homes).is_empty();
                    if awaits_home { None } else { self.protocol.skip_unneeded_responses() }
                }
            };
            if let Some(step) = step {
                return step;
            }
        }
    }

    /// Reports a passed deadline or a long wait to the protocol, which has no clock.
    fn report_elapsed_time(&mut self, command: Command, sent_at: Instant) {
        if self.shared.deadline.has_passed() {
            self.protocol.on_deadline();
        }
        if command == Command::Wait && sent_at.elapsed() >= LONG_WAIT.min(self.quorum.answer_within) {
            let is_usable = |node: &usize| self.quorum.nodes[*node].check_usable().is_ok();
            self.protocol.on_long_wait(self.all_nodes().iter().filter(is_usable).collect());
        }
    }

    /// Records a worker's reply and passes it to the protocol. Returns the next step if this reply completes the round.
    fn handle_reply(&mut self, node: usize, reply: Reply<M>) -> Option<Step> {
        let record = &mut self.records[node];
        let response = match reply {
            Reply::Connected(server_info) | Reply::Refreshed(server_info) => {
                record.update_server_info(Some(server_info));
                let writable = self.all_nodes().iter().filter(|node| self.records[*node].is_writable());
                self.protocol.set_writable(writable.collect());
                Response::Done
            }
            Reply::Granted => {
                record.state = NodeState::Held;
                self.shared.members.record_initial_grant(node);
                Response::Done
            }
            Reply::Busy => {
                record.state = NodeState::Busy;
                Response::Busy
            }
            Reply::Released { left_open } => {
                // The release has the last word. `take_back` can't see a transaction that raw SQL has begun, and it may
                // have stored an error merely because the connection was marked as broken. But the release of a new
                // session says nothing about a transaction that was lost with the old one.
                let elsewhere = self.left_open.take().filter(|(on, _)| *on != node || self.is_transaction_lost);
                self.left_open = left_open.filter(|_| self.is_ending).map(|error| (node, error)).or(elsewhere);
                record.state = if self.is_ending { NodeState::Confirmed } else { NodeState::NotAsked };
                Response::Done
            }
            Reply::Failed(state) => {
                record.state = state;
                self.workers.stop(node);
                Response::Failed
            }
            Reply::Lent(..) | Reply::CaughtUp | Reply::RawTransaction(_) | Reply::Described(_) => {
                unreachable!("no order was to do that")
            }
        };
        self.protocol.on_response(node, response)
    }

    /// Stops waiting for `nodes`, marks them as down, and reports them to the protocol as failed. If a node's reply
    /// arrived at the last moment, that reply is handled normally instead.
    fn time_out(&mut self, nodes: NodeSet) -> Option<Step> {
        let mut step = None;
        for node in nodes.iter() {
            step = match self.workers.stop_waiting_for(node) {
                Some(reply) => self.handle_reply(node, reply),
                None => {
                    self.quorum.nodes[node].mark_down(&NodeState::Silent);
                    self.records[node].state = NodeState::Silent;
                    self.protocol.on_response(node, Response::Failed)
                }
            };
        }
        step
    }
}
