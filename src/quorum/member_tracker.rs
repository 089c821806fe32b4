//! The members of a lock, for all threads of a section.

use std::{
    sync::{Condvar, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use super::{membership::Membership, node_set::NodeSet, protocol::Rules};

/// The nodes that hold the lock, as far as is known.
pub(super) struct MemberTracker {
    rules: Rules,
    state: Mutex<State>,
    lost_signal: Condvar,
}

struct State {
    /// `None` before the closure begins.
    membership: Option<Membership<Instant>>,
    /// The closure is over. Nothing changes any more.
    has_ended: bool,
    is_forfeited: bool,
    /// Those that are lost before the closure begins.
    lost_before_section: NodeSet,
    /// A member that was silent for longer is lost.
    max_silence: Vec<Duration>,
    /// When each node granted the lock, or when the last successful query was sent.
    last_contact: Vec<Instant>,
    /// Why each node was lost. `None`: it is not, or it was silent.
    loss_reasons: Vec<Option<String>>,
    /// The thread of each node that is listened to.
    current_workers: Vec<Option<usize>>,
}

/// A thread that speaks of a node.
#[derive(Clone, Copy)]
pub(super) struct WorkerId {
    pub(super) node: usize,
    pub(super) mailbox: usize,
}

impl MemberTracker {
    pub(super) fn new(rules: Rules) -> Self {
        let last_contact = vec![Instant::now(); rules.nodes];
        let (lost_before_section, loss_reasons, current_workers) =
            (NodeSet::default(), vec![None; rules.nodes], vec![None; rules.nodes]);
        let max_silence = vec![Duration::MAX; rules.nodes];
        let state = State {
            membership: None,
            has_ended: false,
            is_forfeited: false,
            lost_before_section,
            max_silence,
            last_contact,
            loss_reasons,
            current_workers,
        };
        Self { rules, state: Mutex::new(state), lost_signal: Condvar::new() }
    }

    /// From now on, what this thread says of the node counts, and what another one says does not. `None`: nobody is
    /// heard.
    pub(super) fn set_current_worker(&self, node: usize, mailbox: Option<usize>) {
        self.lock().current_workers[node] = mailbox;
    }

    /// Sets how long the session on this node may be silent. It may have shorter timeouts than the session before.
    pub(super) fn set_max_silence(&self, WorkerId { node, mailbox }: WorkerId, time: Duration) {
        let mut state = self.lock();
        if state.current_workers[node] == Some(mailbox) {
            state.max_silence[node] = time;
        }
    }

    /// The node has granted the lock, before the closure begins.
    pub(super) fn record_initial_grant(&self, node: usize) {
        self.lock().last_contact[node] = Instant::now();
    }

    /// The closure begins.
    pub(super) fn begin_section(&self, members: NodeSet) {
        let mut state = self.lock();
        state.membership = Some(Membership::new(self.rules, members - state.lost_before_section));
    }

    /// The closure is over. From now on, no session may take the place of one that is lost. Returns the members.
    pub(super) fn end_section(&self) -> NodeSet {
        let mut state = self.lock();
        let members = state.current();
        state.has_ended = true;
        members
    }

    /// The lock is released.
    pub(super) fn mark_released(&self) {
        self.lock().membership = None;
        self.lost_signal.notify_all();
    }

    pub(super) fn is_section_running(&self) -> bool {
        self.lock().running_membership().is_some()
    }

    /// Another session has acquired the lock on this node, while the closure runs.
    pub(super) fn add_candidate(&self, WorkerId { node, mailbox }: WorkerId) {
        let mut state = self.lock();
        let now = Instant::now();
        if state.current_workers[node] == Some(mailbox) {
            state.last_contact[node] = now;
            state.running_membership().into_iter().for_each(|membership| membership.add_candidate(node, now));
        }
    }

    /// The session has responded that it holds the lock, to a query that was sent at `sent`.
    pub(super) fn record_confirmation(&self, WorkerId { node, mailbox }: WorkerId, sent_at: Instant) {
        let mut state = self.lock();
        if state.current_workers[node] != Some(mailbox) {
            return;
        }
        (state.last_contact[node], state.loss_reasons[node]) = (sent_at, None);
        // One that is lost already by its silence must prove nothing.
        state.current();
        let Some(membership) = state.running_membership() else { return };
        if membership.is_member_or_candidate(node) {
            membership.record_confirmation(node, &sent_at);
        } else {
            // It was silent for too long, and holds the lock nevertheless. That counts as if it had been acquired
            // again.
            membership.add_candidate(node, Instant::now());
        }
    }

    /// The session could not be queried, for a reason that says nothing about it. That proves nothing, but is no
    /// silence either.
    pub(super) fn reset_silence(&self, WorkerId { node, mailbox }: WorkerId) {
        let mut state = self.lock();
        if state.current_workers[node] == Some(mailbox) {
            state.last_contact[node] = Instant::now();
        }
    }

    pub(super) fn record_loss(&self, WorkerId { node, mailbox }: WorkerId, reason: String) {
        if self.lock().current_workers[node] == Some(mailbox) {
            self.remove_node(node, reason);
        }
    }

    pub(super) fn remove_node(&self, node: usize, reason: String) {
        let mut state = self.lock();
        state.loss_reasons[node] = Some(reason);
        if state.membership.is_none() {
            state.lost_before_section.insert(node);
        }
        state.running_membership().into_iter().for_each(|membership| membership.remove(node));
        self.lost_signal.notify_all();
    }

    /// Gives up the lock on all nodes, whose threads then release it. Has no effect once the closure is over.
    pub(super) fn forfeit_lock(&self, reason: String) {
        let mut state = self.lock();
        let Some(membership) = state.running_membership() else { return };
        (0..self.rules.nodes).for_each(|node| membership.remove(node));
        state.loss_reasons.fill(Some(reason));
        (state.has_ended, state.is_forfeited) = (true, true);
        self.lost_signal.notify_all();
    }

    pub(super) fn is_forfeited(&self) -> bool {
        self.lock().is_forfeited
    }

    /// Why a node that is no member any more was lost.
    pub(super) fn loss_reason(&self, node: usize) -> String {
        self.lock().loss_reasons[node].clone().unwrap_or_else(|| "no response for too long".to_owned())
    }

    /// Those that are not lost.
    pub(super) fn current(&self) -> NodeSet {
        self.lock().current()
    }

    pub(super) fn is_lost(&self) -> bool {
        !self.rules.is_enough(self.current())
    }

    /// Waits until too few are left, for this time at most.
    pub(super) fn wait_until_lost(&self, timeout: Duration) -> bool {
        let start = Instant::now();
        let mut state = self.lock();
        loop {
            let current = state.current();
            let left = timeout.saturating_sub(start.elapsed());
            let is_lost = !self.rules.is_enough(current);
            if is_lost || left.is_zero() {
                return is_lost;
            }
            let time_until_lost =
                |node: usize| state.max_silence[node].saturating_sub(state.last_contact[node].elapsed());
            let left = match state.has_ended {
                true => left,
                false => current.iter().map(time_until_lost).fold(left, Duration::min),
            };
            state = self.lost_signal.wait_timeout(state, left).unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// While the closure runs.
    fn running_membership(&mut self) -> Option<&mut Membership<Instant>> {
        self.membership.as_mut().filter(|_| !self.has_ended)
    }

    fn current(&mut self) -> NodeSet {
        let Some(membership) = &mut self.membership else { return NodeSet::default() };
        let is_silent = |node: &usize| !self.has_ended && self.last_contact[*node].elapsed() >= self.max_silence[*node];
        for node in membership.members().iter().filter(is_silent) {
            membership.remove(node);
        }
        membership.members()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FOREVER: Duration = Duration::MAX;

    fn three_members(max_silence: Duration) -> MemberTracker {
        let members = MemberTracker::new(Rules::new(3, None));
        for node in 0..3 {
            members.set_current_worker(node, Some(node));
            members.set_max_silence(worker(node), max_silence);
        }
        members.begin_section(NodeSet::first(3));
        members
    }

    fn worker(node: usize) -> WorkerId {
        WorkerId { node, mailbox: node }
    }

    fn killed() -> String {
        "killed".to_owned()
    }

    fn nodes<const N: usize>(nodes: [usize; N]) -> NodeSet {
        nodes.into_iter().collect()
    }

    #[test]
    fn a_node_that_is_acquired_again_counts_once_a_majority_has_responded_since() {
        let members = three_members(FOREVER);
        let before = Instant::now();
        members.record_loss(worker(2), killed());
        members.add_candidate(worker(2));
        for node in [0, 1, 2] {
            members.record_confirmation(worker(node), before);
        }
        assert_eq!(members.current(), nodes([0, 1]), "the queries were sent before the grant");
        members.record_confirmation(worker(0), Instant::now());
        members.record_confirmation(worker(2), Instant::now());
        assert_eq!(members.current(), nodes([0, 1]), "one of three has responded");
        members.reset_silence(worker(1));
        assert_eq!(members.current(), nodes([0, 1]), "a node that was not queried has not responded");
        members.record_confirmation(worker(1), Instant::now());
        assert_eq!(members.current(), nodes([0, 1, 2]));
    }

    #[test]
    fn a_node_that_is_lost_again_before_it_counts_never_counts() {
        let members = three_members(FOREVER);
        members.record_loss(worker(2), killed());
        members.add_candidate(worker(2));
        members.record_loss(worker(2), killed());
        for node in [0, 1] {
            members.record_confirmation(worker(node), Instant::now());
        }
        assert_eq!(members.current(), nodes([0, 1]));
    }

    #[test]
    fn a_lock_that_was_lost_stays_lost() {
        let members = three_members(FOREVER);
        members.record_loss(worker(1), killed());
        members.record_loss(worker(2), killed());
        assert!(members.is_lost() && members.wait_until_lost(FOREVER));
        for node in [1, 2] {
            members.add_candidate(worker(node));
        }
        for node in [0, 1, 2] {
            members.record_confirmation(worker(node), Instant::now());
        }
        assert!(members.is_lost());
    }

    #[test]
    fn reports_of_a_replaced_worker_are_ignored() {
        let members = three_members(FOREVER);
        members.record_loss(worker(2), killed());
        members.set_current_worker(2, Some(7));
        members.add_candidate(worker(2));
        members.record_confirmation(worker(2), Instant::now());
        for node in [0, 1] {
            members.record_confirmation(worker(node), Instant::now());
        }
        assert_eq!(members.current(), nodes([0, 1]), "its session is another one than that of the new thread");
        members.record_loss(worker(0), killed());
        members.set_current_worker(1, None);
        members.record_loss(worker(1), killed());
        assert_eq!(members.current(), nodes([1]));
    }

    #[test]
    fn a_node_that_was_lost_before_the_closure_began_is_no_member() {
        let members = MemberTracker::new(Rules::new(3, None));
        members.set_current_worker(0, Some(0));
        members.record_loss(worker(0), killed());
        members.begin_section(NodeSet::first(3));
        assert_eq!(members.current(), nodes([1, 2]));
    }

    #[test]
    fn a_node_that_is_silent_for_too_long_is_lost() {
        let members = three_members(Duration::from_millis(20));
        assert!(members.wait_until_lost(FOREVER), "nobody has responded");
        members.record_confirmation(worker(0), Instant::now());
        assert!(members.is_lost(), "it was told");
    }

    #[test]
    fn a_node_whose_session_has_short_timeouts_is_lost_after_a_shorter_silence() {
        let members = three_members(FOREVER);
        members.set_max_silence(worker(1), Duration::ZERO);
        assert_eq!(members.current(), nodes([0, 2]));
    }

    /// Otherwise, the release of another session could confirm what that one has not held.
    #[test]
    fn members_do_not_change_after_the_section_has_ended() {
        let members = three_members(FOREVER);
        assert!(members.is_section_running());
        assert_eq!(members.end_section(), nodes([0, 1, 2]));
        assert!(!members.is_section_running());
        members.record_loss(worker(0), killed());
        members.add_candidate(worker(0));
        assert_eq!(members.current(), nodes([0, 1, 2]));
    }
}
