//! The messages between an `Attempt` and its worker threads, and the state that they share.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use diesel::r2d2::{ManageConnection, PooledConnection};

use super::{
    admission::Admission,
    error::NodeState,
    mailboxes::Mailboxes,
    member_tracker::MemberTracker,
    protocol::Command,
    sql::{Cluster, ServerInfo},
};
use crate::{
    driver::connection::AnyConnection,
    error::NamedLockError,
    lock::{NamedLock, blocking::guard::NamedLockGuard},
    name::LockName,
    statement::timeouts::Timeouts,
    time::Deadline,
    value_types::IdleLimit,
};

/// The guard of the lock on a single node. It owns the connection to that node.
pub(super) type NodeGuard<M> = NamedLockGuard<PooledConnection<M>>;

/// A request from an `Attempt` to one of its worker threads.
pub(super) enum Task<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    /// Execute a command of the protocol.
    Execute(Command),
    /// Lend the node's guard, and with it the connection, so that the closure can use it. If `reads_server_info` is
    /// set, read the server info again first. If `keeps_transaction` is set, fail unless a transaction is open.
    /// Otherwise make a broken connection usable first.
    Lend { reads_server_info: bool, keeps_transaction: bool },
    /// Find out whether the closure has left a transaction open that Diesel does not know about.
    FindRawTransaction,
    /// Wait on the worker's own session until the node has applied its cluster's commits.
    CatchUp(Cluster),
    /// Take back the guard that was lent. This is the only task that has no reply.
    TakeBack(Box<NodeGuard<M>>),
    /// Find out which session holds the lock.
    Describe,
}

/// A worker thread's reply to a [`Task`].
pub(super) enum Reply<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    Connected(ServerInfo),
    /// The server info, read again on the same session.
    Refreshed(ServerInfo),
    /// The worker's session acquired the lock.
    Granted,
    /// Another session holds the lock.
    Busy,
    /// The lock was released, and the server confirmed that it was held until then. `left_open` is the error for a
    /// transaction that had to be rolled back first.
    Released {
        left_open: Option<NamedLockError>,
    },
    /// The guard that [`Task::Lend`] requested, and the new server info if the task asked for it.
    Lent(Box<NodeGuard<M>>, Option<ServerInfo>),
    CaughtUp,
    /// Whether [`Task::FindRawTransaction`] has found a transaction.
    RawTransaction(bool),
    Described(NodeState),
    Failed(NodeState),
}

/// How many times per idle limit a worker checks that its session still holds the lock.
const CHECKS_PER_IDLE_LIMIT: u32 = 3;

/// The state that an `Attempt` shares with all of its worker threads.
pub(super) struct Shared<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    pub(super) mailboxes: Mailboxes<Reply<M>>,
    pub(super) members: Arc<MemberTracker>,
    pub(super) lock: NamedLock,
    pub(super) idle_limit: IdleLimit,
    pub(super) deadline: Deadline,
    /// The section's admission, which a worker ends early if the home node becomes unreachable. The reference is weak,
    /// so that a blocked worker can't keep the admission alive after the section.
    pub(super) admission: Weak<Admission>,
}

impl<M> Shared<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    pub(super) fn name(&self) -> &LockName {
        &self.lock.names()[0]
    }

    /// Returns the time between two checks of a session. The checks must keep the session from timing out, so the
    /// interval is a third of the idle limit or of the session's own `wait_timeout`, whichever is shorter.
    pub(super) fn check_interval(&self, timeouts: Option<Timeouts>) -> Duration {
        let limit = timeouts.map_or(u64::MAX, |timeouts| timeouts.wait).min(self.idle_limit.seconds());
        Duration::from_secs(limit) / CHECKS_PER_IDLE_LIMIT
    }
}
