//! The builder that configures and validates a quorum.

use std::{fmt, sync::Arc, time::Duration};

use diesel::r2d2::{ManageConnection, Pool, PooledConnection};

use super::{
    Quorum, QuorumInner, admission::Capacity, error::InvalidQuorum, node::Node, node_set::NodeSet, protocol::Rules,
};
use crate::{driver::connection::AnyConnection, queue::line::Queue};

/// A builder that collects the nodes and options of a [`Quorum`].
#[must_use = "nodes do nothing without `build`"]
pub struct QuorumBuilder<M: ManageConnection> {
    nodes: Vec<(String, Pool<M>)>,
    home: Option<String>,
    /// Whether `home` was set by `required_home`.
    is_required: bool,
    answer_within: Duration,
}

impl<M> QuorumBuilder<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    pub(super) fn new() -> Self {
        Self { nodes: Vec::new(), home: None, is_required: false, answer_within: Quorum::<M>::DEFAULT_ANSWER_WITHIN }
    }

    /// Adds a node, given its name and a pool of connections to its server.
    ///
    /// All programs must give the same names to the same servers, because the names determine the order in which the
    /// nodes are locked.
    ///
    /// A section uses one connection from each pool while it waits for the lock and while it holds the lock. The
    /// section periodically needs a second connection from a pool, to check that its [home](Self::home) is reachable,
    /// or that a node is still reachable while the section waits there. So make each pool larger than the number of
    /// different locks that this process waits for or holds at the same time.
    ///
    /// If a section ends while it is waiting to regain this node from another session, that wait keeps its
    /// connection for up to a third of the idle limit.
    ///
    /// During an outage, r2d2 pauses between its attempts to connect. A pause lasts up to half of the pool's
    /// `connection_timeout`, so up to 15 seconds by default. Shorten `connection_timeout` if you want a recovered
    /// node to be used again sooner.
    pub fn node(mut self, name: impl Into<String>, pool: Pool<M>) -> Self {
        self.nodes.push((name.into(), pool));
        self
    }

    /// Sets the preferred *home*, which is the node whose connection the closure receives. If the lock is not held on
    /// this node, or the node fails to catch up with its cluster, the default applies.
    ///
    /// The closure runs on this node even if it is read-only. A replica may lag, so the closure may read stale data.
    ///
    /// By default, the home is the first node, in order of name, that holds the lock and is not read-only.
    pub fn home(mut self, name: impl Into<String>) -> Self {
        (self.home, self.is_required) = (Some(name.into()), false);
        self
    }

    /// Sets the node whose connection the closure receives, and requires every majority to include this node.
    ///
    /// Suppose that all programs require the same home, and that all data that the lock protects is on that server.
    /// Then `Ok` gives the same guarantee as a single-server lock. This is true even if other sections lose the lock.
    /// The drawback is that nobody can acquire the lock while that server is unavailable.
    pub fn required_home(mut self, name: impl Into<String>) -> Self {
        (self.home, self.is_required) = (Some(name.into()), true);
        self
    }

    /// Sets how long a node may take to provide a connection, to acquire a lock without waiting, or to release a lock.
    /// If a node takes longer, the section continues without it. The node counts as
    /// [`Silent`](super::NodeState::Silent), or as [`Failed`](super::NodeState::Failed) if the checkout from its pool
    /// has timed out. Later sections skip the node until it responds again, unless its pool was merely full.
    ///
    /// This is also how long a section waits for the lock on a busy node while it holds other nodes. While the
    /// primary is down and no other node is writable, a section that has waited long may also spend this time on
    /// reconnecting, which delays the clients behind it.
    ///
    /// Defaults to [`Quorum::DEFAULT_ANSWER_WITHIN`].
    pub fn answer_within(mut self, time: Duration) -> Self {
        self.answer_within = time;
        self
    }

    /// Creates the quorum. No I/O takes place.
    ///
    /// # Errors
    ///
    /// Returns [`InvalidQuorum`] if there are fewer than 3 or more than 64 nodes, if two nodes have the same name, if
    /// the home is not one of the nodes, or if `answer_within` is not between 1 millisecond and 1 hour.
    pub fn build(mut self) -> Result<Quorum<M>, InvalidQuorum> {
        const TIMES: std::ops::RangeInclusive<Duration> = Duration::from_millis(1)..=Duration::from_hours(1);
        if !TIMES.contains(&self.answer_within) {
            return Err(InvalidQuorum::AnswerWithin(self.answer_within));
        }
        if !(3..=NodeSet::MAX).contains(&self.nodes.len()) {
            return Err(InvalidQuorum::NodeCount(self.nodes.len()));
        }
        self.nodes.sort_by(|(one, _), (other, _)| one.cmp(other));
        if let Some(same) = self.nodes.windows(2).find(|pair| pair[0].0 == pair[1].0) {
            return Err(InvalidQuorum::SameName(same[0].0.clone()));
        }
        let home = match self.home {
            Some(home) => match self.nodes.iter().position(|(name, _)| *name == home) {
                None => return Err(InvalidQuorum::UnknownHome(home)),
                index => index,
            },
            None => None,
        };
        let rules = Rules::new(self.nodes.len(), home.filter(|_| self.is_required));
        let capacity = Capacity::new(self.nodes.iter().map(|(_, pool)| pool.max_size()).collect(), rules.majority);
        let (within, nodes) = (self.answer_within, self.nodes.into_iter());
        let nodes = nodes.map(|(name, pool)| Arc::new(Node::new(name, pool, within))).collect();
        Ok(Quorum(Arc::new(QuorumInner { nodes, rules, home, answer_within: within, queue: Queue::new(), capacity })))
    }
}

/// Omits the pools, whose connection managers may show a URL with its password.
impl<M: ManageConnection> fmt::Debug for QuorumBuilder<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&String> = self.nodes.iter().map(|(name, _)| name).collect();
        f.debug_struct("QuorumBuilder")
            .field("nodes", &names)
            .field(if self.is_required { "required_home" } else { "home" }, &self.home)
            .field("answer_within", &self.answer_within)
            .finish_non_exhaustive()
    }
}
