//! Limits how many sessions a pool leaves behind on the server when tasks are cancelled while they wait for a lock.
//!
//! Cancelling a wait closes its connection, but the session stays on the server until the server notices. If the pool
//! replaced each such connection immediately, a flood of cancellations could exhaust the server's connections.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

/// How long a waiting session is assumed to outlive its closed connection. The server checks once a second whether the
/// client of a waiting session is still connected.
pub(super) const CLOSE_DETECTION_TIME: Duration = Duration::from_millis(1200);

/// How many sessions of cancelled waits a pool may have on the server beyond the pool's configured size. These extra
/// sessions belong to connections that were just closed.
const MAX_CLOSING: usize = 16;

/// Tracks the sessions that may still exist on the server after their connections were closed. Those connections no
/// longer count towards the pool's size. Each entry is the time at which one connection was closed.
#[derive(Default)]
pub(crate) struct ClosingSessions(Mutex<Vec<Instant>>);

impl ClosingSessions {
    /// Records a session whose connection was just closed. Returns `false` if the limit has been reached. In that case,
    /// the connection must keep its place in the pool until the server has ended the session.
    pub(super) fn try_add(&self) -> bool {
        let mut closed = self.recent();
        let has_room = closed.len() < MAX_CLOSING;
        closed.extend(has_room.then(Instant::now));
        has_room
    }

    pub(crate) fn is_full(&self) -> bool {
        self.recent().len() >= MAX_CLOSING
    }

    /// Locks the list, and removes the sessions that the server should have ended by now.
    fn recent(&self) -> MutexGuard<'_, Vec<Instant>> {
        let mut closed = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        closed.retain(|time| time.elapsed() < CLOSE_DETECTION_TIME);
        closed
    }
}
