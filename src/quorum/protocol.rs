//! The state machine that acquires and releases a lock on a majority of nodes. It decides which command to send to
//! which nodes, and when enough nodes hold the lock.
//!
//! This file uses no I/O, clocks or threads, so that `tests/models/quorum` can model-check it.
//!
//! The protocol runs in *rounds*. A round sends one command to a set of nodes at once. The next round starts when each
//! of those nodes has responded or has been reported as [`Failed`](Response::Failed).
//!
//! Nodes are numbered in order of name, so all clients agree on which node is lower. The protocol never waits for a
//! node while it holds the lock on a higher node. This rule prevents deadlocks between clients.
//!
//! A waiting client may be granted a node that the lock's holder has lost. The holder needs that node back to survive
//! the next fault, so a client waits only [briefly](Command::WaitBriefly) while it holds any node. For a longer wait,
//! the client *yields*: it releases all of its nodes, and queues on the lowest busy node.
//!
//! During a long wait, a server may be restarted or promoted, so the primary may be a node that the client does not
//! get. A client that has a majority but lacks a node therefore [reads again](Command::Refresh) which nodes are
//! writable. If none is, it reconnects to the failed nodes. It keeps its majority during both steps, and so its turn.

use super::node_set::NodeSet;

/// The rule that decides whether a set of nodes is enough to hold the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Rules {
    /// The number of configured nodes.
    pub nodes: usize,
    /// The number of nodes on which the lock must be held.
    pub majority: usize,
    /// A node that every majority must include, if there is one.
    pub required: Option<usize>,
}

impl Rules {
    /// Creates rules that require more than half of all configured nodes. Unreachable nodes are part of that total,
    /// because otherwise two clients could each get a majority of the nodes that they can reach.
    pub fn new(nodes: usize, required: Option<usize>) -> Self {
        Self { nodes, majority: nodes / 2 + 1, required }
    }

    /// Returns whether `held` is a majority. If a node is required, `held` must also include that node.
    pub fn is_enough(self, held: NodeSet) -> bool {
        held.len() >= self.majority && self.required.is_none_or(|node| held.contains(node))
    }
}

/// An operation that the protocol requests on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Command {
    /// Connect, and verify that the server's identity has not changed.
    Connect,
    /// Read again whether the node is writable. This must use the existing session, which may hold the lock.
    Refresh,
    /// Acquire the lock if it is free.
    Acquire,
    /// Wait for the lock, until the deadline.
    Wait,
    /// Wait for the lock, until the response time limit or the deadline, whichever comes first.
    WaitBriefly,
    /// Release the lock, and verify that the session still held it.
    Release,
}

/// The outcome of a [`Command`] on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Response {
    /// The node carried out the command.
    Done,
    /// Another session holds the lock. After [`Command::Wait`], this means that the deadline has passed.
    Busy,
    /// The node timed out, returned an error, or sent an unexpected response. The protocol no longer uses or counts the
    /// session on that node.
    Failed,
}

/// The action that the caller of the [`Protocol`] must take next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    /// Send the command to all of these nodes at once. The set is never empty.
    Send(Command, NodeSet),
    /// The attempt failed, and no lock is held. Pause, so that two clients don't retry in lockstep, and then
    /// [start](Protocol::start) again.
    Pause,
    /// The lock is busy, and a node that failed in this attempt may have recovered. No lock is held. Start a new
    /// attempt, which can use that node.
    Reconnect,
    /// Enough nodes hold the lock, so run the closure. The nodes in [`Protocol::held`] are the section's initial
    /// members.
    Work,
    /// The lock did not become free before the deadline, and no lock is held.
    TimedOut,
    /// The lock has been released. The value is `true` if enough nodes confirmed that they held it until the release.
    Ended(bool),
}

/// The state of one attempt to acquire the lock and later release it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Protocol {
    rules: Rules,
    phase: Phase,
    /// The nodes that have not failed in this attempt. Waiting for a failed node later, while holding higher nodes,
    /// could deadlock. So such a node returns only in `Phase::Reconnecting`, after which the client no longer waits.
    live: NodeSet,
    /// The nodes that granted the lock, and have not released it or failed since. `finish` replaces this set with the
    /// section's final members.
    held: NodeSet,
    /// The nodes on which the current round found that another session holds the lock.
    busy: NodeSet,
    /// The nodes that have not responded yet.
    pending: NodeSet,
    /// The nodes whose release at the end of the section confirmed that the lock was still held.
    confirmed: NodeSet,
    /// The node that the application has chosen as the home, if any.
    configured_home: Option<usize>,
    /// The nodes that were writable when they were last queried.
    writable: NodeSet,
    outdated: Outdated,
    /// Whether the client may wait for a busy home. It does so only once, unless it yields in between.
    may_wait_for_home: bool,
    yield_policy: YieldPolicy,
    /// The nodes that a new attempt could have connected to at the end of the latest long wait.
    usable: NodeSet,
    /// Whether the deadline has passed. From then on, the client neither yields nor tries to get a better home.
    is_overdue: bool,
}

/// The nodes that have not been queried since the latest long wait, and may have been restarted or promoted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Outdated {
    None,
    All,
    /// The nodes that have failed. The others have been refreshed.
    Failed,
}

/// Decides whether a client that got too few nodes yields at once, or first waits briefly for the busy nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum YieldPolicy {
    /// The initial policy. A busy minority is often about to be released, and a brief wait keeps the client's turn.
    IfMajorityIsBusy,
    /// The client has yielded. If it yielded again at once, the clients in the queues of two nodes could keep
    /// swapping those nodes.
    AfterBriefWait,
    /// The client has yielded, and its wait on the busy node was long, so a brief wait would probably expire.
    /// Meanwhile, it would keep the lowest node from the clients that are ahead of it on the busy node, and they
    /// could starve.
    AtOnce,
}

/// The current stage of the protocol. An uncontended section goes through `Connecting`, `WaitingOnFirst`,
/// `TryingOthers`, `Working`, `ReleasingOthers` and `ReleasingFirst`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Connecting,
    /// Waiting for the lock on the lowest node that has not failed. All clients queue on that node.
    WaitingOnFirst,
    /// Trying to acquire the lock on all other nodes, without waiting.
    TryingOthers,
    /// Too few nodes granted the lock, so the client will wait for the lowest busy node. It is first releasing the lock
    /// on all higher nodes, so that the wait can't cause a deadlock.
    BackingOff,
    /// Waiting briefly for the lock on one node at a time, in ascending order, until enough nodes hold it.
    WaitingInOrder,
    /// Releasing the lock on all nodes, before waiting on this busy node.
    Yielding(usize),
    /// Waiting for the lock on a busy node, while holding no node.
    WaitingOnBusy,
    /// Trying to acquire the lock on the lowest node without waiting, after the busy node has granted it.
    TryingFirst,
    /// Releasing the lock in order to queue on the lowest node again, because another client holds that node.
    Requeuing,
    /// Releasing the lock on the nodes above this busy home, so that the wait for the home can't cause a deadlock.
    BackingOffForHome(usize),
    /// Waiting briefly for the lock on the home.
    WaitingOnHome,
    /// Reading again which nodes are writable, while holding a majority.
    Refreshing,
    /// Opening new sessions on the failed nodes, while holding a majority in which no node is writable.
    Reconnecting,
    /// Trying to acquire the lock on the remaining nodes without waiting, after a majority has been reached.
    TryingRemaining,
    /// Releasing the lock on all nodes because the attempt has failed. After the release, the protocol returns the
    /// `Step` in this variant.
    Aborting(Step),
    /// The section is running.
    Working,
    /// Releasing the lock on the node where the closure left a transaction open. This comes first, because the
    /// transaction must be rolled back before another client can acquire the lock.
    RollingBack,
    /// Releasing the lock on all nodes except the lowest node that holds it.
    ReleasingOthers,
    /// Releasing the lock on the lowest node, where other clients queue. This comes last, so that the next client finds
    /// the other nodes free.
    ReleasingFirst,
    /// The attempt has not started yet, or is over.
    Idle,
}

impl Protocol {
    pub fn new(rules: Rules) -> Self {
        let none = NodeSet::default();
        Self {
            rules,
            phase: Phase::Idle,
            live: none,
            held: none,
            busy: none,
            pending: none,
            confirmed: none,
            configured_home: None,
            writable: none,
            outdated: Outdated::None,
            may_wait_for_home: true,
            yield_policy: YieldPolicy::IfMajorityIsBusy,
            usable: none,
            is_overdue: false,
        }
    }

    /// Begins an attempt.
    pub fn start(&mut self) -> Step {
        *self = Self::new(self.rules);
        self.live = NodeSet::first(self.rules.nodes);
        self.start_round(Phase::Connecting, Command::Connect, self.live)
    }

    /// Sets the node that the application has chosen as the home. Call this after [`start`](Self::start).
    pub fn set_home(&mut self, home: Option<usize>) {
        self.configured_home = home;
    }

    /// Records which nodes are known to be writable.
    pub fn set_writable(&mut self, writable: NodeSet) {
        self.writable = writable;
    }

    /// Records that the pending [`Command::Wait`] is long. `usable` are the nodes that a new attempt could connect to.
    pub fn on_long_wait(&mut self, usable: NodeSet) {
        (self.usable, self.outdated) = (usable, Outdated::All);
        if self.phase == Phase::WaitingOnBusy {
            self.yield_policy = YieldPolicy::AtOnce;
        }
    }

    /// Records that the deadline has passed.
    pub fn on_deadline(&mut self) {
        self.is_overdue = true;
    }

    /// Returns the nodes that hold the lock. During the section, this is the set with which the section began.
    pub fn held(&self) -> NodeSet {
        self.held
    }

    /// Returns the nodes that have not responded yet in the current round.
    pub fn pending(&self) -> NodeSet {
        self.pending
    }

    /// While the lock is being released, stops waiting for slow nodes if their confirmations are not needed. Returns
    /// the next step, or `None` if the caller must keep waiting.
    ///
    /// The lock on the lowest node is normally released last. If that node's confirmation would complete a majority,
    /// that lock is released without waiting for the other nodes. Once a majority has confirmed, the whole release ends
    /// early. A skipped response still counts if it arrives before the release ends.
    pub fn skip_unneeded_responses(&mut self) -> Option<Step> {
        match self.phase {
            Phase::ReleasingOthers if self.rules.is_enough(self.confirmed | self.first_held()) => {
                Some(self.release_first())
            }
            Phase::ReleasingFirst if self.rules.is_enough(self.confirmed) => Some(self.end(Step::Ended(true))),
            _ => None,
        }
    }

    /// Records a node's response. Returns the next step if this response completes the round.
    pub fn on_response(&mut self, node: usize, response: Response) -> Option<Step> {
        self.pending.remove(node);
        match (self.phase, response) {
            (_, Response::Failed) => {
                self.live.remove(node);
                self.held.remove(node);
            }
            (
                Phase::WaitingOnFirst
                | Phase::TryingOthers
                | Phase::WaitingInOrder
                | Phase::WaitingOnBusy
                | Phase::TryingFirst
                | Phase::WaitingOnHome
                | Phase::TryingRemaining,
                Response::Done,
            ) => self.held.insert(node),
            (Phase::RollingBack | Phase::ReleasingOthers | Phase::ReleasingFirst, _) => {
                self.held.remove(node);
                self.confirmed.insert(node);
            }
            (
                Phase::BackingOff
                | Phase::Yielding(_)
                | Phase::Requeuing
                | Phase::BackingOffForHome(_)
                | Phase::Aborting(_),
                _,
            ) => self.held.remove(node),
            (_, Response::Busy) => self.busy.insert(node),
            (_, Response::Done) => {}
        }
        self.pending.is_empty().then(|| self.next_step())
    }

    /// Starts releasing the lock at the end of the section. `members` are the nodes that still count as holding the
    /// lock. `to_roll_back` is the node on which the closure left a transaction open, if any.
    pub fn finish(&mut self, members: NodeSet, to_roll_back: Option<usize>) -> Step {
        self.held = members;
        match to_roll_back.filter(|node| self.held.contains(*node)) {
            Some(node) => self.start_round(Phase::RollingBack, Command::Release, NodeSet::only(node)),
            None => self.release_others(),
        }
    }

    /// Decides what follows the round that has just completed.
    fn next_step(&mut self) -> Step {
        let is_busy = !self.busy.is_empty();
        match self.phase {
            Phase::Connecting | Phase::Requeuing => self.wait_on_first(),
            Phase::WaitingOnFirst | Phase::WaitingOnBusy if is_busy => self.abort(Step::TimedOut),
            Phase::WaitingInOrder | Phase::TryingFirst if is_busy && self.is_overdue => self.abort(Step::TimedOut),
            // The node on which we were waiting has failed, so queue on the lowest node that is left.
            Phase::WaitingOnFirst | Phase::WaitingOnBusy if self.held.is_empty() => self.wait_on_first(),
            Phase::WaitingOnBusy => self.acquire_first(),
            Phase::TryingFirst if is_busy => self.start_round(Phase::Requeuing, Command::Release, self.held),
            Phase::WaitingOnFirst | Phase::TryingFirst | Phase::WaitingOnHome | Phase::Refreshing => {
                self.acquire_others()
            }
            Phase::Reconnecting => self.acquire_remaining(),
            Phase::TryingOthers => self.back_off(),
            Phase::BackingOff | Phase::WaitingInOrder => match self.busy.lowest() {
                Some(busy) => self.yield_nodes(busy),
                None => self.wait_in_order(),
            },
            Phase::Yielding(busy) => self.start_round(Phase::WaitingOnBusy, Command::Wait, NodeSet::only(busy)),
            Phase::BackingOffForHome(home) => {
                self.start_round(Phase::WaitingOnHome, Command::WaitBriefly, NodeSet::only(home))
            }
            Phase::TryingRemaining => self.work(),
            Phase::Aborting(step) => self.end(step),
            Phase::RollingBack => self.release_others(),
            Phase::ReleasingOthers => self.release_first(),
            Phase::ReleasingFirst => self.end(Step::Ended(self.rules.is_enough(self.confirmed))),
            Phase::Working | Phase::Idle => unreachable!("no order was sent"),
        }
    }

    fn wait_on_first(&mut self) -> Step {
        match self.live.lowest() {
            Some(first) if self.rules.is_enough(self.live) => {
                self.start_round(Phase::WaitingOnFirst, Command::Wait, NodeSet::only(first))
            }
            _ => self.abort(Step::Pause),
        }
    }

    /// Tries to acquire the lock on the lowest node. Without that node, the client would overtake the clients that
    /// queue there.
    fn acquire_first(&mut self) -> Step {
        let first = self.live.lowest().map(NodeSet::only).unwrap_or_default();
        self.start_round(Phase::TryingFirst, Command::Acquire, first - self.held)
    }

    /// Tries to acquire the lock on all other nodes. Holding more than a bare majority lets the section survive the
    /// loss of more nodes.
    fn acquire_others(&mut self) -> Step {
        self.start_round(Phase::TryingOthers, Command::Acquire, self.live - self.held)
    }

    fn acquire_remaining(&mut self) -> Step {
        self.start_round(Phase::TryingRemaining, Command::Acquire, self.live - self.held)
    }

    /// Starts the section if enough nodes hold the lock. Otherwise this prepares to wait for the lowest busy node, or
    /// aborts the attempt if no node is busy.
    ///
    /// Two clients may each hold some of the nodes. To avoid a deadlock, a client must not wait for a node while it
    /// holds a higher node, so this releases the lock on the nodes above the busy node.
    fn back_off(&mut self) -> Step {
        if self.rules.is_enough(self.held) {
            return self.work();
        }
        let Some(lowest_busy) = self.busy.lowest() else { return self.abort(Step::Pause) };
        let yields = match self.yield_policy {
            YieldPolicy::IfMajorityIsBusy => self.busy.len() >= self.rules.majority,
            YieldPolicy::AfterBriefWait => false,
            YieldPolicy::AtOnce => true,
        };
        if yields && !self.is_overdue && self.rules.is_enough(self.live) {
            return self.yield_nodes(lowest_busy);
        }
        self.start_round(Phase::BackingOff, Command::Release, self.held.above(lowest_busy))
    }

    /// Releases the lock on all nodes, in order to wait on the node `busy`. The client loses its turn anyway, so this
    /// ends the attempt if a new attempt could use more nodes.
    fn yield_nodes(&mut self, busy: usize) -> Step {
        if !(self.usable - self.live).is_empty() {
            return self.abort(Step::Reconnect);
        }
        (self.yield_policy, self.may_wait_for_home) = (YieldPolicy::AfterBriefWait, true);
        self.start_round(Phase::Yielding(busy), Command::Release, self.held)
    }

    /// Waits for the lock on one node at a time, until enough nodes hold it. Each wait is on the next node above those
    /// that already hold the lock. Aborts the attempt if the nodes that are left can't complete a majority.
    fn wait_in_order(&mut self) -> Step {
        if self.rules.is_enough(self.held) {
            return self.acquire_remaining();
        }
        let above = self.held.highest().map_or(self.live, |highest| self.live.above(highest));
        match above.lowest() {
            Some(node) if self.rules.is_enough(self.held | above) => {
                self.start_round(Phase::WaitingInOrder, Command::WaitBriefly, NodeSet::only(node))
            }
            _ => self.abort(Step::Pause),
        }
    }

    fn work(&mut self) -> Step {
        if !self.rules.is_enough(self.held) {
            return self.abort(Step::Pause);
        }
        if !self.is_overdue
            && let Some(step) = self.refresh().or_else(|| self.wait_for_home()).or_else(|| self.reconnect())
        {
            return step;
        }
        // Clear the state of the acquisition, so that the model checker has fewer states to tell apart.
        *self = Self { phase: Phase::Working, live: self.live, held: self.held, ..Self::new(self.rules) };
        Step::Work
    }

    /// Returns the configured home or else the first writable node, among the nodes that have not failed.
    fn intended_home(&self) -> Option<usize> {
        self.live_configured_home().or((self.live & self.writable).lowest())
    }

    fn live_configured_home(&self) -> Option<usize> {
        self.configured_home.filter(|home| self.live.contains(*home))
    }

    /// Starts to read which nodes are writable, if the client lacks a usable node after a long wait. A configured home
    /// need not be writable, so this does nothing while that home is live.
    fn refresh(&mut self) -> Option<Step> {
        let lacks_node = !(self.usable - self.held).is_empty();
        if self.outdated != Outdated::All || !lacks_node || self.live_configured_home().is_some() {
            return None;
        }
        self.outdated = Outdated::Failed;
        Some(self.start_round(Phase::Refreshing, Command::Refresh, self.live))
    }

    /// Starts a brief wait for the intended home, if that node is busy.
    ///
    /// Clients that have yielded may be queueing on the home. Each of them holds it only until it finds the lowest node
    /// busy, so wait for them instead of running the closure on another node, which may be read-only.
    fn wait_for_home(&mut self) -> Option<Step> {
        let home = self.intended_home().filter(|home| self.may_wait_for_home && self.busy.contains(*home))?;
        self.may_wait_for_home = false;
        Some(self.start_round(Phase::BackingOffForHome(home), Command::Release, self.held.above(home)))
    }

    /// Starts to reconnect to the failed nodes after a refresh. Connecting to a dead node takes time, so this does
    /// nothing if another node is writable.
    fn reconnect(&mut self) -> Option<Step> {
        let failed = self.usable - self.live;
        if self.outdated != Outdated::Failed || failed.is_empty() || self.intended_home().is_some() {
            return None;
        }
        // New clients may be queueing on a node that had failed, so waiting there would cost this client its turn.
        (self.outdated, self.may_wait_for_home) = (Outdated::None, false);
        self.live = self.live | failed;
        Some(self.start_round(Phase::Reconnecting, Command::Connect, failed))
    }

    /// Ends the attempt without a section. Releases the lock on all nodes, and then returns `step`.
    pub fn abort(&mut self, step: Step) -> Step {
        self.start_round(Phase::Aborting(step), Command::Release, self.held)
    }

    fn release_others(&mut self) -> Step {
        self.start_round(Phase::ReleasingOthers, Command::Release, self.held - self.first_held())
    }

    fn release_first(&mut self) -> Step {
        // If `skip_unneeded_responses` ended the previous round early, some releases are still pending. Keep them
        // pending, so that their confirmations can still count.
        let (first, late) = (self.first_held() - self.pending, self.pending);
        let step = self.start_round(Phase::ReleasingFirst, Command::Release, first);
        self.pending = self.pending | late;
        step
    }

    fn first_held(&self) -> NodeSet {
        self.held.lowest().map(NodeSet::only).unwrap_or_default()
    }

    fn end(&mut self, step: Step) -> Step {
        self.phase = Phase::Idle;
        step
    }

    /// Enters `phase` and returns the step that sends `command` to `nodes`. If `nodes` is empty, there is nothing to
    /// wait for, so this moves straight on to the following step.
    fn start_round(&mut self, phase: Phase, command: Command, nodes: NodeSet) -> Step {
        self.phase = phase;
        self.pending = nodes;
        self.busy = NodeSet::default();
        if nodes.is_empty() { self.next_step() } else { Step::Send(command, nodes) }
    }
}
