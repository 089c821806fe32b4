//! Inherited waits: waits for a lock on the server that continue for the next caller after their own caller was
//! cancelled.

use std::{
    collections::HashMap,
    future::poll_fn,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    task::Poll,
};

use tokio::{runtime::Handle, task::AbortHandle};

use crate::name::LockName;

/// The future of an inherited wait. It is behind a mutex so that [`InheritedWaits::end`] can drop it from outside the
/// task that polls it.
type Wait = Mutex<Option<Pin<Box<dyn Future<Output = ()> + Send>>>>;

/// The inherited waits of a pool, by lock name. A wait owns the queue's turn for its name, so each name has at most one
/// wait.
#[derive(Default)]
pub(super) struct InheritedWaits(Mutex<HashMap<LockName, (Weak<Wait>, AbortHandle)>>);

impl InheritedWaits {
    pub(super) fn spawn(&self, runtime: &Handle, name: &LockName, wait: impl Future<Output = ()> + Send + 'static) {
        let wait: Arc<Wait> = Arc::new(Mutex::new(Some(Box::pin(wait))));
        let polled = wait.clone();
        // Lock the map before spawning the task. The task may finish and end its turn at once. If the next wait for
        // this name were then inserted first, the `insert` below would overwrite that newer wait.
        let mut waits = lock(&self.0);
        let task = runtime
            .spawn(poll_fn(move |cx| lock(&polled).as_mut().map_or(Poll::Ready(()), |wait| wait.as_mut().poll(cx))));
        waits.retain(|_, (_, task)| !task.is_finished());
        waits.insert(name.clone(), (Arc::downgrade(&wait), task.abort_handle()));
    }

    /// Drops the wait for `name` immediately, if there is one. Aborting its task is not enough: the runtime drops an
    /// aborted task only when it next runs, and the session could acquire the lock in the meantime.
    pub(super) fn end(&self, name: &LockName) {
        let Some((wait, task)) = lock(&self.0).remove(name) else { return };
        drop(wait.upgrade().and_then(|wait| lock(&wait).take()));
        task.abort();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
