//! A node's part in an attempt.

use std::time::{Duration, Instant};

use super::{error::NodeState, sql::ServerInfo};

/// How long the result of querying a node is reused.
const KNOWN_FOR: Duration = Duration::from_secs(1);

/// What an attempt knows of one node.
pub(super) struct Part {
    /// Where it leads, once it is connected.
    pub(super) found: Option<ServerInfo>,
    /// When that was queried.
    queried: Instant,
    pub(super) state: NodeState,
}

impl Part {
    pub(super) fn new() -> Self {
        Self { found: None, queried: Instant::now(), state: NodeState::NotAsked }
    }

    pub(super) fn learn(&mut self, found: Option<ServerInfo>) {
        if found.is_some() {
            (self.found, self.queried) = (found, Instant::now());
        }
    }

    pub(super) fn is_known(&self) -> bool {
        self.found.is_some() && self.queried.elapsed() < KNOWN_FOR
    }
}
