//! The primitives of the queue. Its model (`tests/models/queue`) replaces them by loom's.

use std::{
    sync::PoisonError,
    time::{Duration, Instant},
};
pub(super) use std::{
    sync::{Arc, Condvar, Mutex, MutexGuard},
    thread::{ThreadId, current},
};

/// Until when to wait. `None` means for ever.
pub(super) type Deadline = Option<Instant>;

pub(super) fn has_passed(deadline: Deadline) -> bool {
    deadline.is_some_and(|deadline| deadline <= Instant::now())
}

/// Waits for a notice, and for a second at most, since nothing announces that a turn has expired. Returns `true` if the
/// deadline has passed.
pub(super) fn wait<'m, T>(
    condvar: &Condvar,
    guard: MutexGuard<'m, T>,
    deadline: Deadline,
) -> (MutexGuard<'m, T>, bool) {
    let left = deadline.map_or(Duration::MAX, |deadline| deadline.saturating_duration_since(Instant::now()));
    let (guard, _) =
        condvar.wait_timeout(guard, left.min(Duration::from_secs(1))).unwrap_or_else(PoisonError::into_inner);
    (guard, has_passed(deadline))
}

/// Nothing panics under the mutex. Even if it did, what it protects would still be consistent.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
