//! The errors of a quorum.

use std::{fmt, time::Duration};

use crate::{
    error::{NamedLockError, recover},
    escape::Escaped,
    name::{LockName, text::excerpt},
    nesting::Origin,
    value_types::{ConnectionId, SessionInfo},
};

type Diesel = diesel::result::Error;

/// An error from a section on a [`Quorum`](super::Quorum). Its message says what happened to which lock on which nodes,
/// and what to do about it.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum QuorumError {
    /// A quorum does not support this kind of lock. No I/O took place.
    #[error(transparent)]
    Invalid(#[from] InvalidQuorum),

    /// Two nodes connect to the same server, so the quorum is misconfigured. The closure has not run, and no lock is
    /// held.
    #[error(
        "quorum refused: nodes `{}` and `{}` are one server; give each node a server of its own",
        Escaped(.first),
        Escaped(.second)
    )]
    #[non_exhaustive]
    SameServer {
        /// The name of one of the two nodes.
        first: String,
        /// The name of the other node.
        second: String,
    },

    /// The lock was not free in time. The closure has not run, and nothing is held.
    #[error(
        "named lock `{}` was not free on enough of its nodes within {waited:.3?}{}: try again later or wait longer{}",
        .name.escaped(),
        format_reports_or_queue(.nodes),
        .origin.warning()
    )]
    #[non_exhaustive]
    Timeout {
        /// The lock.
        name: LockName,
        /// How long the section waited.
        waited: Duration,
        /// The state of each node right after the timeout. The list is empty if the time ran out while the section was
        /// still queued behind other threads of this process.
        nodes: Vec<NodeReport>,
        #[doc(hidden)]
        origin: Origin,
    },

    /// Too few nodes were usable before the deadline. The closure has not run, and no lock is held.
    #[error(
        "named lock `{}` needs {needed} nodes{}, and could not use them within {waited:.3?}{}: repair them, or wait longer",
        .name.escaped(),
        format_required(.required),
        format_reports(.nodes)
    )]
    #[non_exhaustive]
    NoMajority {
        /// The lock.
        name: LockName,
        /// The number of nodes on which the lock must be held.
        needed: usize,
        /// The name of the [required home](super::QuorumBuilder::required_home), if one is set.
        required: Option<String>,
        /// How long the section waited.
        waited: Duration,
        /// The last known state of each node.
        nodes: Vec<NodeReport>,
        #[doc(hidden)]
        origin: Origin,
    },

    /// No node could be the [home](crate::docs::quorum#the-home), because the nodes that granted the lock were
    /// read-only or had not caught up with their cluster. The closure has not run. A guard still holds its lock, and
    /// otherwise no lock is held.
    #[error(
        "named lock `{}` found no writable and up-to-date node for its closure within {waited:.3?}{}: the closure \
         has not run; try again later, or name a replica with `home` if stale data will do{}",
        .name.escaped(),
        format_reports(.nodes),
        .origin.warning()
    )]
    #[non_exhaustive]
    NoHome {
        /// The lock.
        name: LockName,
        /// How long the call waited.
        waited: Duration,
        /// The last known state of each node.
        nodes: Vec<NodeReport>,
        #[doc(hidden)]
        origin: Origin,
    },

    /// The closure has run, but afterwards too few nodes confirmed that they had held the lock the whole time. Another
    /// section may have run at the same time. An unreachable node may keep the lock until the [idle
    /// limit](crate::NamedLock::idle_limit) has passed.
    ///
    /// [`QuorumGuard::with_conn`](super::QuorumGuard::with_conn) also returns this error if the lock is already lost.
    #[error(
        "named lock `{}` was not held to the end on enough of its nodes{}{}: the closure has run, but another session may have held the lock \
         meanwhile; check what it wrote before you run it again",
        .name.escaped(),
        format_required(.required),
        format_reports(.nodes)
    )]
    #[non_exhaustive]
    Lost {
        /// The lock.
        name: LockName,
        /// The name of the [required home](super::QuorumBuilder::required_home), if one is set. That node must be
        /// among the nodes that confirm.
        required: Option<String>,
        /// Which nodes confirmed and which did not.
        nodes: Vec<NodeReport>,
    },

    /// A transaction that one call of [`QuorumGuard::with_conn`](super::QuorumGuard::with_conn) left open can't
    /// continue, for example because its session was killed. The closure of this call has not run, and the guard
    /// refuses all further closures. It keeps its lock until you release it.
    #[error(
        "named lock `{}` has lost the transaction that an earlier closure left open on node `{}`: this closure has not \
         run; release the guard, acquire the lock again, and repeat the whole transaction",
        .name.escaped(),
        Escaped(.node)
    )]
    #[non_exhaustive]
    TransactionLost {
        /// The lock.
        name: LockName,
        /// The name of the node on which the transaction was open.
        node: String,
    },

    /// An error that is not specific to quorums. The quorum returns it in these cases:
    ///
    /// * The lock's name or idle limit is invalid.
    /// * The section would wait for itself ([`AlreadyHeld`](NamedLockError::AlreadyHeld) or
    ///   [`Deadlock`](NamedLockError::Deadlock)).
    /// * The closure left a transaction open ([`TransactionLeftOpen`](NamedLockError::TransactionLeftOpen)).
    /// * The closure returned a Diesel error ([`Database`](NamedLockError::Database)) or any other [`NamedLockError`].
    #[error(transparent)]
    Lock(NamedLockError),
}

impl QuorumError {
    /// Returns whether the lock was not free in time.
    #[must_use]
    pub fn is_timeout(&self) -> bool {
        matches!(self, Self::Timeout { .. })
    }

    /// Returns whether the closure has run. Check this before you retry. It is also true for a transient error of a
    /// nested section, once the closure around it has ended.
    #[must_use]
    pub fn work_ran(&self) -> bool {
        match self {
            Self::Lost { .. } | Self::TransactionLost { .. } => true,
            Self::Timeout { origin, .. } | Self::NoMajority { origin, .. } | Self::NoHome { origin, .. } => {
                origin.has_ended()
            }
            Self::Lock(error) => error.work_ran(),
            _ => false,
        }
    }

    /// Returns `true` if the closure has not run and the same call may succeed later.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Timeout { .. } | Self::NoMajority { .. } | Self::NoHome { .. } => !self.work_ran(),
            Self::Lock(error) => error.is_transient(),
            _ => false,
        }
    }
}

/// The name and last known state of one node, as listed in a [`QuorumError`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeReport {
    /// The name of the node.
    pub node: String,
    /// The state of the node.
    pub state: NodeState,
}

/// The state of the requested lock on one node, as reported in an error.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum NodeState {
    /// Another session holds the lock.
    HeldBy(Box<SessionInfo>),
    /// Another session holds the lock, but the quorum did not find out which session.
    Busy,
    /// No other session held the lock when the node was queried.
    Free,
    /// The node confirmed that the lock was held until the end of the section.
    Confirmed,
    /// The node is unusable, or did not confirm that the lock was held. The string gives the reason.
    Failed(String),
    /// The node did not respond in time.
    Silent,
    /// The node granted the lock, and no loss has been detected since.
    Held,
    /// The lock was not requested on this node.
    NotAsked,
    /// The node granted the lock, but can't be the home, because it is read-only.
    ReadOnly,
    /// The node granted the lock, but can't be the home, because it may not have applied its cluster's latest commits.
    /// The string gives the reason.
    Behind(String),
}

impl fmt::Display for NodeReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node `{}` ", Escaped(&self.node))?;
        match &self.state {
            NodeState::HeldBy(session) => write!(f, "held by {session}"),
            NodeState::Busy => write!(f, "held by another session"),
            NodeState::Free => write!(f, "free"),
            NodeState::Confirmed => write!(f, "held to the end"),
            NodeState::Failed(reason) => write!(f, "failed ({reason})"),
            NodeState::Silent => write!(f, "did not respond in time"),
            NodeState::Held => write!(f, "held"),
            NodeState::NotAsked => write!(f, "not asked"),
            NodeState::ReadOnly => write!(f, "is read-only"),
            NodeState::Behind(reason) => write!(f, "has not caught up with its cluster ({reason})"),
        }
    }
}

fn format_required(required: &Option<String>) -> String {
    required.as_ref().map_or_else(String::new, |node| format!(", `{}` among them", Escaped(node)))
}

/// Formats the node reports of a `Timeout`. An empty list means that the time ran out in this process's queue, so the
/// message says that instead.
fn format_reports_or_queue(nodes: &[NodeReport]) -> String {
    if nodes.is_empty() { " behind other threads of this process".to_owned() } else { format_reports(nodes) }
}

fn format_reports(nodes: &[NodeReport]) -> String {
    nodes.iter().map(|node| format!("; {node}")).collect()
}

/// Returns the cause of one node's error, for use in a [`NodeReport`]. The error's full message describes a
/// single-server lock, and would be wrong for the quorum as a whole.
pub(super) fn failure_reason(error: &NamedLockError) -> String {
    match error {
        NamedLockError::Lost { connection_id, source: Some(source), .. } => {
            format!("connection {connection_id} did not confirm: {source}")
        }
        NamedLockError::Lost { connection_id, source: None, .. } => no_longer_held(*connection_id),
        NamedLockError::Broken { source, .. } | NamedLockError::Refused { r#source, .. } => source.to_string(),
        error => error.to_string(),
    }
}

pub(super) fn no_longer_held(connection_id: ConnectionId) -> String {
    format!("connection {connection_id} did not hold the lock any more")
}

/// The error for an invalid quorum configuration, or for a lock that a quorum does not support. No I/O took place.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidQuorum {
    /// The quorum has fewer than 3 or more than 64 nodes.
    #[error("invalid number of nodes {0}: must be from 3 to 64, because a quorum of two survives no failure")]
    NodeCount(usize),
    /// Two nodes have the same name.
    #[error("two nodes of the quorum have the name `{}`: give each node its own", Escaped(&excerpt(.0)))]
    SameName(String),
    /// The name that was passed to `home` or `required_home` is not the name of a node.
    #[error("the home `{}` is not a node of the quorum: use the name of a node", Escaped(&excerpt(.0)))]
    UnknownHome(String),
    /// `answer_within` is shorter than 1 millisecond or longer than 1 hour.
    #[error("invalid `answer_within` {0:?}: must be from 1 millisecond to 1 hour")]
    AnswerWithin(Duration),
    /// The lock has several names, or is a permit, a shared lock or a reentrant lock.
    #[error(
        "lock `{}` can't be held by a quorum: use a `NamedLock` with one name, without `reentrant()`",
        .0.escaped()
    )]
    UnsupportedLock(LockName),
}

impl From<NamedLockError> for QuorumError {
    fn from(error: NamedLockError) -> Self {
        Self::Lock(error)
    }
}

/// Lets the closure use `?` on Diesel's results. If the Diesel error wraps an error of this crate, the conversion
/// unwraps the original error.
impl From<Diesel> for QuorumError {
    fn from(error: Diesel) -> Self {
        recover(error, |error| Self::Lock(error.into()))
    }
}

/// Lets you use a quorum in a function that returns Diesel's error type. An error that did not come from Diesel is
/// wrapped in a [`QueryBuilderError`](diesel::result::Error::QueryBuilderError). Converting that wrapper back to a
/// [`QuorumError`] recovers the original error.
impl From<QuorumError> for Diesel {
    fn from(error: QuorumError) -> Self {
        match error {
            QuorumError::Lock(error) => error.into(),
            error => Self::QueryBuilderError(Box::new(error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_in_the_locks_name_are_escaped() {
        let (name, waited) = (|| LockName::new("a\nb").unwrap(), Duration::ZERO);
        for error in [
            InvalidQuorum::UnsupportedLock(name()).into(),
            QuorumError::Timeout { name: name(), waited, nodes: Vec::new(), origin: Origin::here() },
            QuorumError::NoMajority {
                name: name(),
                needed: 2,
                required: None,
                waited,
                nodes: Vec::new(),
                origin: Origin::here(),
            },
            QuorumError::NoHome { name: name(), waited, nodes: Vec::new(), origin: Origin::here() },
            QuorumError::Lost { name: name(), required: None, nodes: Vec::new() },
            QuorumError::TransactionLost { name: name(), node: String::new() },
        ] {
            assert!(error.to_string().contains(r"lock `a\nb`"), "{error}");
        }
    }

    #[test]
    fn control_characters_in_a_nodes_name_are_escaped() {
        let (node, name, nodes) = (|| "a\nb".to_owned(), LockName::new("lock").unwrap(), Vec::new());
        for error in [
            InvalidQuorum::SameName(node()).into(),
            InvalidQuorum::UnknownHome(node()).into(),
            QuorumError::SameServer { first: node(), second: node() },
            QuorumError::Lost { name, required: Some(node()), nodes },
        ] {
            assert!(error.to_string().contains(r"`a\nb`"), "{error}");
        }
    }
}
