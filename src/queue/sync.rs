//! The synchronization primitives of the queue. The model tests in `tests/models/queue` replace this module with one
//! that is based on loom.

use std::{
    sync::PoisonError,
    time::{Duration, Instant},
};
pub(super) use std::{
    sync::{Arc, Condvar, Mutex, MutexGuard},
    thread::{ThreadId, current},
};

/// The time at which a wait ends. `None` means that the wait has no limit.
pub(super) type Deadline = Option<Instant>;

pub(super) fn has_passed(deadline: Deadline) -> bool {
    deadline.is_some_and(|deadline| deadline <= Instant::now())
}

/// Waits on `condvar`. Returns the guard, and a flag that is `true` if the deadline has passed.
///
/// The wait lasts at most one second. Waiters are not notified when a turn expires, so they have to wake up
/// periodically to check for that.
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

/// Locks the mutex and ignores poisoning. No code panics while it holds one of the queue's mutexes, and the protected
/// state would be consistent even after a panic.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
