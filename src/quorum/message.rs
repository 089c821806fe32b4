//! What an attempt and the workers of its nodes exchange and share.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use diesel::r2d2::{ManageConnection, PooledConnection};

use super::{
    admission::Admission, error::NodeState, mailboxes::Mailboxes, member_tracker::MemberTracker, protocol::Command,
    sql::ServerInfo,
};
use crate::{
    driver::connection::AnyConnection,
    lock::{NamedLock, blocking::guard::NamedLockGuard},
    name::LockName,
    session::IdleLimit,
    statement::session::Timeouts,
    time::Deadline,
};

pub(super) type NodeGuard<M> = NamedLockGuard<PooledConnection<M>>;

/// What the thread is to do.
pub(super) enum Task<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    Execute(Command),
    /// Hand over the guard, for the closure, and report its server if `reads_server_info` is set.
    Lend {
        reads_server_info: bool,
    },
    /// The only one without a response.
    TakeBack(Box<NodeGuard<M>>),
    /// Say who holds the lock.
    Describe,
}

/// The thread's response.
pub(super) enum Reply<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    Connected(ServerInfo),
    Granted,
    Busy,
    /// The lock was held until it was released.
    Released {
        left_open: bool,
    },
    Lent(Box<NodeGuard<M>>, Option<ServerInfo>),
    Described(NodeState),
    Failed(NodeState),
}

/// How many times within its idle limit a session must confirm that it holds the lock.
const CHECKS_PER_IDLE_LIMIT: u32 = 3;

/// What all links of a section share.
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

    /// How often a session is queried, so that it is not idle for too long: it may have shorter timeouts than the
    /// limit.
    pub(super) fn check_interval(&self, timeouts: Option<Timeouts>) -> Duration {
        let limit = timeouts.map_or(u64::MAX, |timeouts| timeouts.wait).min(self.idle_limit.seconds());
        Duration::from_secs(limit) / CHECKS_PER_IDLE_LIMIT
    }
}
