//! Decides which nodes count as holding the lock during a section.
//!
//! This file uses no I/O, clocks or threads, so that `tests/models/quorum` can model-check it.

use super::{node_set::NodeSet, protocol::Rules};

/// The *members* of a section, which are the nodes that count towards its majority. Once the members are no longer a
/// majority, the lock is lost permanently. `T` is the type of a timestamp.
///
/// During the section, this client may acquire the lock on a node that is not a member. That grant alone proves
/// nothing, because another client may have held a majority in the meantime. So the node starts as a *candidate*. It
/// becomes a member only when members that form a majority have confirmed their locks, in queries that were sent after
/// the grant.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Membership<T> {
    rules: Rules,
    members: NodeSet,
    candidates: Vec<Candidate<T>>,
}

/// A node that granted the lock during the section, and does not count towards the majority yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Candidate<T> {
    node: usize,
    granted_at: T,
    /// The members that have confirmed their locks in a query that was sent after `granted_at`.
    confirmed_by: NodeSet,
}

impl<T: PartialOrd> Membership<T> {
    pub fn new(rules: Rules, members: NodeSet) -> Self {
        Self { rules, members, candidates: Vec::new() }
    }

    pub fn members(&self) -> NodeSet {
        self.members
    }

    pub fn is_member_or_candidate(&self, node: usize) -> bool {
        self.members.contains(node) || self.candidates.iter().any(|candidate| candidate.node == node)
    }

    /// Removes a member or candidate, because its session has lost the lock or stopped responding.
    pub fn remove(&mut self, node: usize) {
        self.members.remove(node);
        self.candidates.retain(|candidate| candidate.node != node);
    }

    /// Makes the node a candidate. Our session on that node must have acquired the lock before `now`.
    pub fn add_candidate(&mut self, node: usize, now: T) {
        self.remove(node);
        self.candidates.push(Candidate { node, granted_at: now, confirmed_by: NodeSet::default() });
    }

    /// Records that the node's session still held the lock, according to a query that was sent at `sent_at`. Any
    /// candidate that now has enough confirmations becomes a member. Only confirmations from members count.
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
