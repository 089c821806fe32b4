//! Bounds the sessions that the cancelled waits of a pool leave on the server.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

/// A server checks once a second whether the client of a waiting session is still there.
pub(super) const CLOSE_DETECTION_TIME: Duration = Duration::from_millis(1200);

/// How many sessions a pool may have beyond its size.
const MAX_CLOSING: usize = 16;

/// The times at which sessions were closed that have already given their slots back to the pool.
#[derive(Default)]
pub(crate) struct ClosingSessions(Mutex<Vec<Instant>>);

impl ClosingSessions {
    /// Counts one more session. Returns `false` if there are too many, so that this one has to keep its slot.
    pub(super) fn try_add(&self) -> bool {
        let mut closed = self.recent();
        let has_room = closed.len() < MAX_CLOSING;
        closed.extend(has_room.then(Instant::now));
        has_room
    }

    pub(crate) fn is_full(&self) -> bool {
        self.recent().len() >= MAX_CLOSING
    }

    fn recent(&self) -> MutexGuard<'_, Vec<Instant>> {
        let mut closed = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        closed.retain(|time| time.elapsed() < CLOSE_DETECTION_TIME);
        closed
    }
}
