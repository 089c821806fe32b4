//! The information that an `Attempt` keeps about each node.

use std::time::{Duration, Instant};

use super::{error::NodeState, sql::ServerInfo};

/// How long a cached [`ServerInfo`] counts as fresh. During that time, a section can choose its home without another
/// query. The time is enough to acquire a free lock on a local network, but is too short for a switchover and another
/// client's section on the new primary.
const SERVER_INFO_TTL: Duration = Duration::from_millis(10);

/// One node's cached server info and its latest state, within one `Attempt`.
pub(super) struct NodeRecord {
    /// The server's identity and settings, or `None` if the `Attempt` has not connected to this node.
    pub(super) server_info: Option<ServerInfo>,
    /// When `server_info` was last updated.
    read_at: Instant,
    /// The state that an error would report for this node.
    pub(super) state: NodeState,
}

impl NodeRecord {
    pub(super) fn new() -> Self {
        Self { server_info: None, read_at: Instant::now(), state: NodeState::NotAsked }
    }

    pub(super) fn update_server_info(&mut self, server_info: Option<ServerInfo>) {
        if server_info.is_some() {
            (self.server_info, self.read_at) = (server_info, Instant::now());
        }
    }

    /// Returns whether the server is known to accept writes.
    pub(super) fn is_writable(&self) -> bool {
        self.server_info.as_ref().is_some_and(|info| !info.is_read_only)
    }

    pub(super) fn has_fresh_info(&self) -> bool {
        self.server_info.is_some() && self.read_at.elapsed() < SERVER_INFO_TTL
    }
}
