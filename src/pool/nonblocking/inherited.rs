//! Keeps track of inherited waits. If a caller is cancelled while it waits for a lock on the server, the wait may
//! continue for the next caller. This is called an *inherited wait*.

use std::{
    collections::HashMap,
    future::poll_fn,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    task::Poll,
};

use tokio::{runtime::Handle, task::AbortHandle};

use crate::name::LockName;

/// The future of an inherited wait. A task polls this future. The mutex lets [`InheritedWaits::end`] drop the future
/// from outside that task.
type Wait = Mutex<Option<Pin<Box<dyn Future<Output = ()> + Send>>>>;

/// The inherited waits of a pool, by lock name. A wait owns the queue's turn for its name, so each name has at most one
/// wait.
#[derive(Default)]
pub(super) struct InheritedWaits(Mutex<HashMap<LockName, (Weak<Wait>, AbortHandle)>>);

impl InheritedWaits {
    pub(super) fn spawn(&self, runtime: &Handle, name: &LockName, wait: impl Future<Output = ()> + Send + 'static) {
        let wait: Arc<Wait> = Arc::new(Mutex::new(Some(Box::pin(wait))));
        let polled = wait.clone();
        // Lock the map before spawning the task. The task may finish and end its turn at once. If the map were not
        // locked, a newer wait for this name could then be inserted first, and the `insert` below would overwrite it.
        let mut waits = lock(&self.0);
        let task = runtime
            .spawn(poll_fn(move |cx| lock(&polled).as_mut().map_or(Poll::Ready(()), |wait| wait.as_mut().poll(cx))));
        waits.retain(|_, (_, task)| !task.is_finished());
        waits.insert(name.clone(), (Arc::downgrade(&wait), task.abort_handle()));
    }

    /// Drops the wait for `name` immediately, if there is one. Aborting its task is not enough: an aborted task is not
    /// dropped until the runtime next runs, and the session could acquire the lock in the meantime.
    pub(super) fn end(&self, name: &LockName) {
        let Some((wait, task)) = lock(&self.0).remove(name) else { return };
        drop(wait.upgrade().and_then(|wait| lock(&wait).take()));
        task.abort();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
