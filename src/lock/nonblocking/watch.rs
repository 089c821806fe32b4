//! The async interface to the results of keep-alive pings.

use std::{fmt, pin::pin, time::Duration};

use tokio::{sync::Notify, time::timeout};

use crate::lock::watch;

/// Reports whether a session is still alive while [`keep_alive_while`](super::ext::NamedLockExt::keep_alive_while) or a
/// job's `run_kept_alive` pings it. This is the async version of [`Watch`](crate::Watch).
///
/// The methods of `Watch` do no I/O, so you can call them as often as you like.
pub struct Watch {
    pub(super) state: watch::Watch,
    /// Wakes the tasks that wait in [`lost`](Self::lost).
    changed: Notify,
}

impl Watch {
    pub(crate) fn new(state: watch::Watch) -> Self {
        Self { state, changed: Notify::new() }
    }

    /// Returns whether the lock counts as lost. The blocking [`Watch::is_lost`](crate::Watch::is_lost) lists the
    /// causes. Once this method has returned `true`, it always returns `true`.
    ///
    /// This method does no I/O, so a session that was just killed counts as alive until the next ping.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.state.is_lost()
    }

    /// Waits until the lock is lost. This method is cancel safe: you can drop the future and call the method again.
    ///
    /// Use it in `select!` to stop your work when the lock is lost:
    ///
    /// ```no_run
    /// # use diesel_named_lock::nonblocking::Watch;
    /// # async fn upload() -> anyhow::Result<()> { todo!() }
    /// async fn upload_unless_lost(watch: &Watch) -> anyhow::Result<()> {
    ///     tokio::select! {
    ///         uploaded = upload() => uploaded,
    ///         () = watch.lost() => anyhow::bail!("another host may have taken over"),
    ///     }
    /// }
    /// ```
    ///
    /// `select!` drops the work at its current `.await`. That does not stop a task or thread that the work has spawned.
    /// If the work was running a query, [don't use its connection again](crate::docs::nonblocking#cancellation).
    pub async fn lost(&self) {
        loop {
            // Register before the check, so that a loss right after the check still wakes this task.
            let mut changed = pin!(self.changed.notified());
            changed.as_mut().enable();
            if self.is_lost() {
                return;
            }
            let _ = timeout(self.state.time_until_expiry(), changed).await;
        }
    }

    /// Returns how long ago the last successful ping was sent. If no ping has succeeded yet, returns the time since the
    /// watch was started.
    ///
    /// Once the returned time exceeds the session's [`IdleLimit`](crate::IdleLimit), the server may have granted the
    /// lock to another session.
    #[must_use]
    pub fn silent_for(&self) -> Duration {
        self.state.silent_for()
    }

    /// Marks the lock as lost, and wakes the tasks that wait in [`lost`](Self::lost).
    pub(super) fn mark_lost(&self) {
        self.state.mark_lost();
        self.changed.notify_waiters();
    }

    /// Makes the tasks that wait in [`lost`](Self::lost) set their timers again. Call this when a ping has read the
    /// session's limit, because a task that began to wait before then would never notice that the limit has expired.
    pub(super) fn restart_timers(&self) {
        self.changed.notify_waiters();
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.state.fmt(f)
    }
}
