//! A thread-safe wrapper around [`Membership`], which also removes nodes that have been silent for too long.

use std::{
    sync::{Condvar, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use super::{membership::Membership, node_set::NodeSet, protocol::Rules};

/// Tracks the *members* of a section, which are the nodes that count as holding its lock. The worker threads report the
/// results of their checks here, and the guard and its watches read whether the lock is lost.
pub(super) struct MemberTracker {
    rules: Rules,
    state: Mutex<State>,
    /// Wakes the threads in `wait_until_lost` when a node reports a loss, and when the lock is forfeited or released.
    lost_signal: Condvar,
}

/// The mutable state of a [`MemberTracker`]. Each `Vec` has one element per node.
struct State {
    /// The members and candidates. This is `None` before the section begins and after the lock is released.
    membership: Option<Membership<Instant>>,
    /// Set when the section ends or forfeits its lock. In both cases, the set of members is frozen.
    has_ended: bool,
    /// Whether [`MemberTracker::forfeit_lock`] has told the workers to release the lock.
    is_forfeited: bool,
    /// The nodes that lost the lock before the section began, and so must not become initial members.
    lost_before_section: NodeSet,
    /// How long each member may be silent before it counts as lost. The time is measured from `last_contact`.
    max_silence: Vec<Duration>,
    /// The start of each node's current silence. This is when the node granted the lock, when its last successful
    /// check was sent, or when `reset_silence` was called.
    last_contact: Vec<Instant>,
    /// The reason why each node lost the lock. An element is `None` if the node is not lost, or if it was lost only
    /// because it was silent.
    loss_reasons: Vec<Option<String>>,
    /// The mailbox index of each node's current worker. Reports from any other worker are ignored, because they are
    /// about a session that the `Attempt` no longer uses.
    current_workers: Vec<Option<usize>>,
}

/// Identifies the worker thread that makes a report. A node can have several workers in succession, and the index of
/// the worker's mailbox tells them apart.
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

    /// Sets the current worker of `node`, identified by its mailbox. From now on, only that worker's reports about the
    /// node are accepted. If `mailbox` is `None`, all reports about the node are ignored.
    pub(super) fn set_current_worker(&self, node: usize, mailbox: Option<usize>) {
        let mut state = self.lock();
        state.current_workers[node] = mailbox;
        if mailbox.is_some() {
            // The new worker opens a new session, whose grant counts even if an earlier session has lost the lock.
            state.lost_before_section.remove(node);
        }
    }

    /// Sets how long the worker's session may be silent before its node counts as lost. Each new session sets this
    /// again, because it may have shorter timeouts than the previous session.
    pub(super) fn set_max_silence(&self, WorkerId { node, mailbox }: WorkerId, time: Duration) {
        let mut state = self.lock();
        if state.current_workers[node] == Some(mailbox) {
            state.max_silence[node] = time;
        }
    }

    /// Records that the node granted the lock before the section began. The node's silence is measured from now.
    pub(super) fn record_initial_grant(&self, node: usize) {
        self.lock().last_contact[node] = Instant::now();
    }

    /// Begins the section with these nodes as its members, except for any that have already lost the lock.
    pub(super) fn begin_section(&self, members: NodeSet) {
        let mut state = self.lock();
        state.membership = Some(Membership::new(self.rules, members - state.lost_before_section));
    }

    /// Freezes the set of members at the end of the section, and returns it. From now on, a new session can't replace a
    /// session that loses its lock.
    pub(super) fn end_section(&self) -> NodeSet {
        let mut state = self.lock();
        let members = state.current();
        state.has_ended = true;
        members
    }

    /// Records that the lock was released, so that every `QuorumWatch` reports it as lost.
    pub(super) fn mark_released(&self) {
        self.lock().membership = None;
        self.lost_signal.notify_all();
    }

    pub(super) fn is_section_running(&self) -> bool {
        self.lock().running_membership().is_some()
    }

    /// Records that the worker acquired the lock during the section. Its node becomes a candidate, which counts only
    /// after enough members have confirmed their own locks.
    pub(super) fn add_candidate(&self, WorkerId { node, mailbox }: WorkerId) {
        let mut state = self.lock();
        let now = Instant::now();
        if state.current_workers[node] == Some(mailbox) {
            state.last_contact[node] = now;
            state.running_membership().into_iter().for_each(|membership| membership.add_candidate(node, now));
        }
    }

    /// Records that the worker's session still held the lock, according to a query that was sent at `sent_at`.
    pub(super) fn record_confirmation(&self, WorkerId { node, mailbox }: WorkerId, sent_at: Instant) {
        let mut state = self.lock();
        if state.current_workers[node] != Some(mailbox) {
            return;
        }
        (state.last_contact[node], state.loss_reasons[node]) = (sent_at, None);
        // First remove any members that have been silent for too long, so that their earlier confirmations can't help a
        // candidate to become a member.
        state.current();
        let Some(membership) = state.running_membership() else { return };
        if membership.is_member_or_candidate(node) {
            membership.record_confirmation(node, &sent_at);
        } else {
            // The node was removed for being silent, but its session still holds the lock. Treat this like a new grant,
            // which the members must confirm before the node counts again.
            membership.add_candidate(node, Instant::now());
        }
    }

    /// Restarts the node's silence timer after a check could not run for a harmless reason, such as a busy pool. The
    /// node keeps its status, but this does not count as a confirmation for any candidate.
    pub(super) fn reset_silence(&self, WorkerId { node, mailbox }: WorkerId) {
        let mut state = self.lock();
        if state.current_workers[node] == Some(mailbox) {
            state.last_contact[node] = Instant::now();
        }
    }

    /// Removes the worker's node because its session lost the lock. Does nothing if the worker has been replaced.
    pub(super) fn record_loss(&self, WorkerId { node, mailbox }: WorkerId, reason: String) {
        if self.lock().current_workers[node] == Some(mailbox) {
            self.remove_node(node, reason);
        }
    }

    /// Removes the node from the members and candidates, regardless of which worker it has.
    pub(super) fn remove_node(&self, node: usize, reason: String) {
        let mut state = self.lock();
        state.loss_reasons[node] = Some(reason);
        if state.membership.is_none() {
            state.lost_before_section.insert(node);
        }
        state.running_membership().into_iter().for_each(|membership| membership.remove(node));
        self.lost_signal.notify_all();
    }

    /// Declares the lock lost on all nodes. Each worker then releases its lock at its next periodic check, unless the
    /// closure is using that worker's connection. Does nothing if the section has already ended.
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

    /// Returns the reason why a former member was removed.
    pub(super) fn loss_reason(&self, node: usize) -> String {
        self.lock().loss_reasons[node].clone().unwrap_or_else(|| "no response for too long".to_owned())
    }

    /// Returns the current members, after removing any that have been silent for too long.
    pub(super) fn current(&self) -> NodeSet {
        self.lock().current()
    }

    pub(super) fn is_lost(&self) -> bool {
        !self.rules.is_enough(self.current())
    }

    /// Blocks until too few members are left, or until `timeout` has passed. Returns whether the lock is lost.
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
            // No thread sends a signal when a member has been silent for too long, so wake up at the earliest moment
            // when that can happen.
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
    /// Returns the membership if the section is running. At any other time, the membership must not change.
    fn running_membership(&mut self) -> Option<&mut Membership<Instant>> {
        self.membership.as_mut().filter(|_| !self.has_ended)
    }

    /// Removes the members that have been silent for too long, unless the section has ended, and returns the remaining
    /// members.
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
    fn a_node_that_was_lost_before_the_section_counts_only_with_a_new_worker() {
        let members = MemberTracker::new(Rules::new(3, None));
        for node in [1, 2] {
            members.set_current_worker(node, Some(node));
            members.record_loss(worker(node), killed());
            members.set_current_worker(node, None);
        }
        members.set_current_worker(2, Some(3));
        members.begin_section(NodeSet::first(3));
        assert_eq!(members.current(), nodes([0, 2]));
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

    /// A new session must not replace a member after the section. Otherwise, when the new session released the lock, we
    /// would count that release as a confirmation. But the new session did not hold the lock during the section.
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
