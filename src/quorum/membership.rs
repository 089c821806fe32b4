//! Which nodes count as held while the closure runs. No I/O, no clock and no thread, and so model-checked by
//! `tests/models/quorum`.

use super::{node_set::NodeSet, protocol::Rules};

/// The members of a lock: a majority, or it is lost for good.
///
/// A node that was lost, or not held at first, may be acquired by another session while the closure runs. Alone, that
/// proves nothing: others may have held a majority before. So it counts only when a majority of the members has
/// responded that they still hold the lock, to queries that were sent after the grant.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Membership<T> {
    rules: Rules,
    members: NodeSet,
    candidates: Vec<Candidate<T>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Candidate<T> {
    node: usize,
    granted_at: T,
    /// The members that have responded since.
    confirmed_by: NodeSet,
}

impl<T: PartialOrd> Membership<T> {
    pub fn new(rules: Rules, members: NodeSet) -> Self {
        Self { rules, members, candidates: Vec::new() }
    }

    pub fn members(&self) -> NodeSet {
        self.members
    }

    /// Whether the node is a member, or may become one.
    pub fn is_member_or_candidate(&self, node: usize) -> bool {
        self.members.contains(node) || self.candidates.iter().any(|candidate| candidate.node == node)
    }

    /// The session of this node holds the lock no more, or is silent.
    pub fn remove(&mut self, node: usize) {
        self.members.remove(node);
        self.candidates.retain(|candidate| candidate.node != node);
    }

    /// Another session of this node has the lock since some time before `now`.
    pub fn add_candidate(&mut self, node: usize, now: T) {
        self.remove(node);
        self.candidates.push(Candidate { node, granted_at: now, confirmed_by: NodeSet::default() });
    }

    /// The session of this node has responded that it holds the lock, to a query that was sent at `sent`.
    pub fn record_confirmation(&mut self, node: usize, sent_at: &T) {
        if !self.members.contains(node) {
            return;
        }
        let (rules, members) = (self.rules, &mut self.members);
        self.candidates.retain_mut(|candidate| {
            if *sent_at > candidate.granted_at {
                candidate.confirmed_by.insert(node);
            }
            let is_proven = rules.is_enough(candidate.confirmed_by & *members);
            if is_proven {
                members.insert(candidate.node);
            }
            !is_proven
        });
    }
}
