//! A node's part in an attempt.

use std::time::{Duration, Instant};

use super::{error::NodeState, sql::ServerInfo};

/// How long the result of querying a node is reused.
const SERVER_INFO_TTL: Duration = Duration::from_secs(1);

/// What an attempt knows of one node.
pub(super) struct NodeRecord {
    /// Where it leads, once it is connected.
    pub(super) server_info: Option<ServerInfo>,
    /// When that was queried.
    read_at: Instant,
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

    pub(super) fn has_fresh_info(&self) -> bool {
        self.server_info.is_some() && self.read_at.elapsed() < SERVER_INFO_TTL
    }
}
