//! Replaces `src/queue/sync.rs` with primitives that are based on loom. Loom has no clock, so a wait with a deadline
//! may time out at any moment.

use std::{
    cell::RefCell,
    ops::{Deref, DerefMut},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};
// Use std's `Arc`, because loom's would only add more points at which to switch threads.
pub(crate) use std::sync::Arc;

pub(crate) use loom::thread::{ThreadId, current};

#[derive(Debug, Clone, Copy)]
pub(crate) enum Deadline {
    Never,
    /// The wait may time out before or after any step of another thread.
    Expires,
    /// The wait never times out, but the first wait on each condition variable wakes up spuriously.
    SpuriousWakeup,
}

pub(crate) fn has_passed(deadline: Deadline) -> bool {
    matches!(deadline, Deadline::Expires)
}

pub(crate) struct Mutex<T>(loom::sync::Mutex<T>);

impl<T> Mutex<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(loom::sync::Mutex::new(value))
    }
}

/// Wraps loom's guard, and also stores the mutex so that `wait` can unlock and relock that mutex.
pub(crate) struct MutexGuard<'m, T> {
    mutex: &'m Mutex<T>,
    guard: loom::sync::MutexGuard<'m, T>,
}

impl<T> Deref for MutexGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.guard
    }
}

impl<T> DerefMut for MutexGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.guard
    }
}

pub(crate) struct Condvar {
    condvar: loom::sync::Condvar,
    waited: AtomicBool,
}

impl Condvar {
    pub(crate) fn new() -> Self {
        Self { condvar: loom::sync::Condvar::new(), waited: AtomicBool::new(false) }
    }

    pub(crate) fn notify_one(&self) {
        self.condvar.notify_one();
    }

    pub(crate) fn notify_all(&self) {
        self.condvar.notify_all();
    }
}

loom::lazy_static! {
    static ref WAITERS: RefCell<Vec<ThreadId>> = RefCell::new(Vec::new());
}

/// Returns the threads that have waited in this run, in the order in which they began to wait.
pub(crate) fn waiters_in_order() -> Vec<ThreadId> {
    WAITERS.borrow().clone()
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    MutexGuard { mutex, guard: mutex.0.lock().expect("loom's mutex is never poisoned") }
}

pub(crate) fn wait<'m, T>(
    condvar: &Condvar,
    guard: MutexGuard<'m, T>,
    deadline: Deadline,
) -> (MutexGuard<'m, T>, bool) {
    let has_waited = condvar.waited.swap(true, Relaxed);
    if !has_waited {
        WAITERS.borrow_mut().push(current().id());
    }
    let MutexGuard { mutex, guard } = guard;
    match deadline {
        Deadline::Expires => {
            drop(guard);
            (lock(mutex), true)
        }
        Deadline::SpuriousWakeup if !has_waited => {
            drop(guard);
            (lock(mutex), false)
        }
        Deadline::Never | Deadline::SpuriousWakeup => {
            let guard = condvar.condvar.wait(guard).expect("loom's mutex is never poisoned");
            (MutexGuard { mutex, guard }, false)
        }
    }
}
