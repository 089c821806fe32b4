//! A handle to ask a leader to step down.

use std::{
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use log::warn;

use crate::{name::LockName, section::log_line::TARGET, value_types::ConnectionId};

/// A handle for asking a leader to step down. You can use it anywhere in the leader's process, for example on a thread
/// that handles signals.
///
/// Returned by [`Leadership::step_down_handle`](super::Leadership::step_down_handle). All clones refer to the same
/// leadership. A request has no effect once that leadership has ended.
#[derive(Debug, Clone)]
pub struct StepDown(pub(crate) Arc<Requests>);

/// The state that a `Leadership` shares with its [`StepDown`] handles.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    /// Whether the leader has been asked to step down.
    requested: Mutex<bool>,
    /// Wakes threads in the blocking `stepped_down` when a step-down is requested or the lock is lost.
    pub(crate) changed: Condvar,
    /// Wakes tasks in the async `stepped_down` when a step-down is requested.
    #[cfg(feature = "async")]
    pub(crate) notice: tokio::sync::Notify,
}

/// Logs a warning that says how long a leader kept running after the loss of its lock was noticed. Does nothing if
/// `lost_for` is `None`, which means that the lock was not lost.
pub(crate) fn warn_if_continued_after_loss(name: &LockName, connection: ConnectionId, lost_for: Option<Duration>) {
    if let Some(lost_for) = lost_for {
        let (name, connection) = (name.escaped(), connection.get());
        warn!(
            target: TARGET, lost_for:?, connection;
            "the leader for named lock `{name}` on connection {connection} continued for {lost_for:.3?} after the loss of the lock was noticed"
        );
    }
}

impl Requests {
    pub(crate) fn lock(&self) -> MutexGuard<'_, bool> {
        self.requested.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl StepDown {
    /// Asks the leader to step down, so that `is_leader` returns `false` from now on. The lock stays held until the
    /// `Leadership` is resigned or dropped.
    pub fn request(&self) {
        *self.0.lock() = true;
        self.0.changed.notify_all();
        #[cfg(feature = "async")]
        self.0.notice.notify_waiters();
    }
}
