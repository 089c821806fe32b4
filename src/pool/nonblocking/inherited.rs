//! The waits on the server that continue for the next caller, after their own caller was cancelled.

use std::{
    collections::HashMap,
    future::poll_fn,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    task::Poll,
};

use tokio::{runtime::Handle, task::AbortHandle};

use crate::name::LockName;

type Wait = Mutex<Option<Pin<Box<dyn Future<Output = ()> + Send>>>>;

/// Each wait has the turn for its name, so there is at most one for a name.
#[derive(Default)]
pub(super) struct InheritedWaits(Mutex<HashMap<LockName, (Weak<Wait>, AbortHandle)>>);

impl InheritedWaits {
    pub(super) fn spawn(&self, runtime: &Handle, name: &LockName, wait: impl Future<Output = ()> + Send + 'static) {
        let wait: Arc<Wait> = Arc::new(Mutex::new(Some(Box::pin(wait))));
        let polled = wait.clone();
        // This is locked first, because the task may end its turn at once, and the next wait must be inserted after
        // this one.
        let mut waits = lock(&self.0);
        let task = runtime
            .spawn(poll_fn(move |cx| lock(&polled).as_mut().map_or(Poll::Ready(()), |wait| wait.as_mut().poll(cx))));
        waits.retain(|_, (_, task)| !task.is_finished());
        waits.insert(name.clone(), (Arc::downgrade(&wait), task.abort_handle()));
    }

    /// Drops the wait here and now. An aborted task would drop it only when its runtime runs, and the session could
    /// take the lock before that.
    pub(super) fn end(&self, name: &LockName) {
        let Some((wait, task)) = lock(&self.0).remove(name) else { return };
        drop(wait.upgrade().and_then(|wait| lock(&wait).take()));
        task.abort();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
