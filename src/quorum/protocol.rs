//! The protocol of a quorum: which order goes to which node, and when that is a lock. No I/O, no clock and no thread,
//! and so model-checked by `tests/models/quorum`.
//!
//! The nodes are in the order of their names, which is the same for all clients. A round sends an order to some of them
//! at once. When each has responded, or counts as [`Failed`](Response::Failed), the next round follows.

use super::node_set::NodeSet;

/// When the nodes that are held are a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Rules {
    /// The number of configured nodes.
    pub nodes: usize,
    /// How many of them must be held.
    pub majority: usize,
    /// A node that must be held.
    pub required: Option<usize>,
}

impl Rules {
    /// More than half of the configured nodes, not only of those that can be reached.
    pub fn new(nodes: usize, required: Option<usize>) -> Self {
        Self { nodes, majority: nodes / 2 + 1, required }
    }

    pub fn is_enough(self, held: NodeSet) -> bool {
        held.len() >= self.majority && self.required.is_none_or(|node| held.contains(node))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Command {
    /// Connect, and verify that the server's identity has not changed.
    Connect,
    /// Acquire the lock if it is free.
    Acquire,
    /// Wait for the lock, until the deadline.
    Wait,
    /// Release the lock, and see that it was held.
    Release,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Response {
    /// What was ordered, is so.
    Done,
    /// Another session holds the lock; after a wait, until the deadline.
    Busy,
    /// No response, an error, or a response that was not expected. The session counts for nothing any more.
    Failed,
}

/// What to do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    /// Send the order to all of these nodes at once. There is at least one.
    Send(Command, NodeSet),
    /// Nothing is held. Pause, so that two clients don't repeat in step, and [start](Protocol::start) again.
    Pause,
    /// Run the closure. The nodes that are held are the members.
    Work,
    /// Nothing is held. The lock was not free until the deadline.
    TimedOut,
    /// Nothing is held. Returns whether enough members confirmed that they were held to the end.
    Ended(bool),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Protocol {
    rules: Rules,
    phase: Phase,
    /// The nodes that take part in this attempt. A node that was out stays out until the next attempt: to wait for it
    /// later, while higher nodes are held, could be a deadlock.
    live: NodeSet,
    held: NodeSet,
    busy: NodeSet,
    /// The nodes that have not responded yet.
    pending: NodeSet,
    confirmed: NodeSet,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Connecting,
    /// Waiting on the first live node, where all clients queue.
    WaitingOnFirst,
    /// Acquiring all others, without waiting.
    TryingOthers,
    /// Releasing the nodes above the lowest busy one.
    BackingOff,
    /// Waiting on one node after the other, in their order.
    WaitingInOrder,
    /// Enough is held. Acquiring the remaining nodes, without waiting.
    TryingRemaining,
    /// Releasing all, with this step to follow.
    Aborting(Step),
    Working,
    /// Releasing a member whose session must roll back before another client can have the lock.
    RollingBack,
    /// Releasing all members but the first.
    ReleasingOthers,
    /// Releasing the first, where the others queue, so that who comes next finds the others free.
    ReleasingFirst,
    Idle,
}

impl Protocol {
    pub fn new(rules: Rules) -> Self {
        let none = NodeSet::default();
        Self { rules, phase: Phase::Idle, live: none, held: none, busy: none, pending: none, confirmed: none }
    }

    /// Begins an attempt.
    pub fn start(&mut self) -> Step {
        *self = Self::new(self.rules);
        self.live = NodeSet::first(self.rules.nodes);
        self.start_round(Phase::Connecting, Command::Connect, self.live)
    }

    /// The nodes that are held; while the closure runs, the members.
    pub fn held(&self) -> NodeSet {
        self.held
    }

    /// The nodes whose responses are awaited.
    pub fn pending(&self) -> NodeSet {
        self.pending
    }

    /// Continues without the responses that are still awaited, if they are not needed: enough is confirmed, or will be
    /// by the first member. Until the end they may still come, and count.
    pub fn skip_unneeded_responses(&mut self) -> Option<Step> {
        match self.phase {
            Phase::ReleasingOthers if self.rules.is_enough(self.confirmed | self.first_held()) => {
                Some(self.release_first())
            }
            Phase::ReleasingFirst if self.rules.is_enough(self.confirmed) => Some(self.end(Step::Ended(true))),
            _ => None,
        }
    }

    /// Notes a response. Returns the next step if it was the last one of the round.
    pub fn on_response(&mut self, node: usize, response: Response) -> Option<Step> {
        self.pending.remove(node);
        match (self.phase, response) {
            (_, Response::Failed) => {
                self.live.remove(node);
                self.held.remove(node);
            }
            (
                Phase::WaitingOnFirst | Phase::TryingOthers | Phase::WaitingInOrder | Phase::TryingRemaining,
                Response::Done,
            ) => self.held.insert(node),
            (Phase::RollingBack | Phase::ReleasingOthers | Phase::ReleasingFirst, _) => {
                self.held.remove(node);
                self.confirmed.insert(node);
            }
            (Phase::BackingOff | Phase::Aborting(_), _) => self.held.remove(node),
            (_, Response::Busy) => self.busy.insert(node),
            (_, Response::Done) => {}
        }
        self.pending.is_empty().then(|| self.next_step())
    }

    /// The closure is over. `members` are the nodes that count as held. `to_roll_back` is the one whose connection the
    /// closure has left in a transaction.
    pub fn finish(&mut self, members: NodeSet, to_roll_back: Option<usize>) -> Step {
        self.held = members;
        match to_roll_back.filter(|node| self.held.contains(*node)) {
            Some(node) => self.start_round(Phase::RollingBack, Command::Release, NodeSet::only(node)),
            None => self.release_others(),
        }
    }

    fn next_step(&mut self) -> Step {
        match self.phase {
            Phase::Connecting => self.wait_on_first(),
            Phase::WaitingOnFirst if self.held.is_empty() && self.busy.is_empty() => self.wait_on_first(),
            Phase::WaitingOnFirst | Phase::WaitingInOrder if !self.busy.is_empty() => self.abort(Step::TimedOut),
            Phase::WaitingOnFirst => self.acquire_others(),
            Phase::TryingOthers => self.back_off(),
            Phase::BackingOff | Phase::WaitingInOrder => self.wait_in_order(),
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

    /// All of them, not only as many as are needed: then the section survives the loss of more of them.
    fn acquire_others(&mut self) -> Step {
        self.start_round(Phase::TryingOthers, Command::Acquire, self.live - self.held)
    }

    /// Two clients may each hold a part. Who holds nodes above a busy one releases them, because it may not wait below
    /// what it holds.
    fn back_off(&mut self) -> Step {
        if self.rules.is_enough(self.held) {
            return self.work();
        }
        let Some(lowest_busy) = self.busy.lowest() else { return self.abort(Step::Pause) };
        self.busy = NodeSet::default();
        self.start_round(Phase::BackingOff, Command::Release, self.held.above(lowest_busy))
    }

    fn wait_in_order(&mut self) -> Step {
        if self.rules.is_enough(self.held) {
            return self.start_round(Phase::TryingRemaining, Command::Acquire, self.live - self.held);
        }
        let above = self.held.highest().map_or(self.live, |highest| self.live.above(highest));
        match above.lowest() {
            Some(node) if self.rules.is_enough(self.held | above) => {
                self.start_round(Phase::WaitingInOrder, Command::Wait, NodeSet::only(node))
            }
            _ => self.abort(Step::Pause),
        }
    }

    fn work(&mut self) -> Step {
        if !self.rules.is_enough(self.held) {
            return self.abort(Step::Pause);
        }
        self.phase = Phase::Working;
        Step::Work
    }

    fn abort(&mut self, step: Step) -> Step {
        self.start_round(Phase::Aborting(step), Command::Release, self.held)
    }

    fn release_others(&mut self) -> Step {
        self.start_round(Phase::ReleasingOthers, Command::Release, self.held - self.first_held())
    }

    fn release_first(&mut self) -> Step {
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

    /// Without nodes, the round is over at once.
    fn start_round(&mut self, phase: Phase, command: Command, nodes: NodeSet) -> Step {
        self.phase = phase;
        self.pending = nodes;
        if nodes.is_empty() { self.next_step() } else { Step::Send(command, nodes) }
    }
}
