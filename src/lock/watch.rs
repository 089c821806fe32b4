//! The state of a session that is pinged.

use std::{
    fmt::{self, Display},
    ops::DerefMut,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicU64, Ordering},
        mpsc::{Receiver, RecvTimeoutError},
    },
    time::{Duration, Instant},
};

use log::warn;
use scopeguard::ScopeGuard;

use crate::{
    driver::Driver,
    error::guard::KeepAliveError,
    name::names::Names,
    section::{log_line::TARGET, queries::longest_idle_time},
    session::ConnectionId,
};

pub(crate) const SHORTEST_INTERVAL: Duration = Duration::from_millis(1);

type Callback = Box<dyn FnOnce() + Send>;

/// The state of a session that [`keep_alive_while`](crate::NamedLockExt::keep_alive_while) pings.
///
/// No method does any I/O. Call them as often as you like, from any thread.
pub struct Watch {
    start: Instant,
    /// When the loss was noticed.
    lost_at: OnceLock<Instant>,
    /// When the last successful ping was sent, in nanoseconds after the start.
    last_success_nanos: AtomicU64,
    /// After this long without a response, the lock counts as lost.
    max_silence: Duration,
    on_loss: Mutex<Option<Callback>>,
    loss_signal: Condvar,
    /// What is watched, for the log.
    log_label: String,
}

impl Watch {
    /// `start` is a moment before the last response of the session.
    pub(crate) fn new(start: Instant, max_silence: Duration, log_label: String) -> Self {
        let (lost_at, last_success_nanos) = (OnceLock::new(), 0.into());
        Self {
            start,
            lost_at,
            last_success_nanos,
            max_silence,
            on_loss: Mutex::default(),
            loss_signal: Condvar::new(),
            log_label,
        }
    }

    /// Returns whether a ping has failed in all its repetitions: the session is gone, and its locks with it.
    ///
    /// Once `true`, it stays `true`. The section then returns [`Lost`](crate::NamedLockError::Lost), even if the
    /// session turns out to live. So stop computing.
    ///
    /// `false` is no proof: in a network partition, no ping fails. Compare [`silent_for`](Self::silent_for) with the
    /// time that the server allows.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        if self.silent_for() >= self.max_silence {
            // This stays, whatever is heard later: the caller was told.
            let _ = self.lost_at.set(Instant::now());
        }
        self.lost_at.get().is_some()
    }

    /// Waits for at most `timeout` until the lock is lost, and returns [`is_lost`](Self::is_lost).
    ///
    /// Blocks the thread. Don't call it in an async closure, whose task also sends the pings.
    pub fn lost(&self, timeout: Duration) -> bool {
        let start = Instant::now();
        let mut on_loss = self.lock();
        loop {
            let left = timeout.saturating_sub(start.elapsed());
            if self.is_lost() || left.is_zero() {
                return self.is_lost();
            }
            let left = left.min(self.time_until_expiry());
            on_loss = self.loss_signal.wait_timeout(on_loss, left).unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// Returns how long ago the last successful ping was sent; before the first response, the time since the start.
    ///
    /// Once this is longer than the session's [`IdleLimit`](crate::IdleLimit), the server may have given the lock to
    /// another session.
    #[must_use]
    pub fn silent_for(&self) -> Duration {
        self.start.elapsed().saturating_sub(Duration::from_nanos(self.last_success_nanos.load(Ordering::Relaxed)))
    }

    pub(crate) fn lost_for(&self) -> Option<Duration> {
        self.is_lost().then(|| self.lost_at.get().map(Instant::elapsed)).flatten()
    }

    pub(crate) fn time_until_expiry(&self) -> Duration {
        self.max_silence.saturating_sub(self.silent_for())
    }

    /// Calls `callback` at once if the lock is already lost.
    pub(crate) fn on_loss(&self, callback: Callback) {
        let mut on_loss = self.lock();
        if self.lost_at.get().is_some() {
            drop(on_loss);
            self.run_callback(callback);
        } else {
            *on_loss = Some(callback);
        }
    }

    /// Pings until the sender of `stop_receiver` sends a last message or is dropped, or the lock is lost. A ping
    /// returns whether the lock is held. Returns the message.
    pub(crate) fn ping_while<M, E: Display>(
        &self,
        interval: Duration,
        stop_receiver: &Receiver<M>,
        mut ping: impl FnMut() -> Result<bool, E>,
    ) -> Option<M> {
        // Also if `ping` panics: then the pings have ended.
        let mark_lost_on_drop = scopeguard::guard((), |()| self.mark_lost());
        let message = loop {
            let sent = self.elapsed();
            if !self.record_response(sent, ping()) {
                return None;
            }
            match stop_receiver.recv_timeout(interval.max(SHORTEST_INTERVAL)) {
                Err(RecvTimeoutError::Timeout) => {}
                message => break message.ok(),
            }
        };
        if !self.is_lost() {
            ScopeGuard::into_inner(mark_lost_on_drop);
        }
        message
    }

    /// Notes the response to a ping. Returns `false` if the lock counts as lost, which is logged.
    pub(crate) fn record_response<E: Display>(&self, sent: Duration, holds: Result<bool, E>) -> bool {
        match holds {
            Ok(true) if !self.is_lost() => {
                self.record_success(sent);
                return true;
            }
            Ok(true) => {
                warn!(target: TARGET, "{}: the response to a ping came too late, so the lock counts as lost", self.log_label)
            }
            Ok(false) => warn!(target: TARGET, "{}: a ping found that the lock is not held any more", self.log_label),
            Err(error) => {
                warn!(target: TARGET, "{}: a ping failed, so the lock counts as lost: {error}", self.log_label)
            }
        }
        false
    }

    /// Returns the time since the start. Called when a ping is sent, for [`record_success`](Self::record_success) when
    /// it gets a response.
    pub(crate) fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }

    pub(crate) fn record_success(&self, sent: Duration) {
        self.last_success_nanos.store(u64::try_from(sent.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    pub(crate) fn mark_lost(&self) {
        let callback = {
            let mut on_loss = self.lock();
            let _ = self.lost_at.set(Instant::now());
            on_loss.take()
        };
        self.loss_signal.notify_all();
        if let Some(callback) = callback {
            self.run_callback(callback);
        }
    }

    /// May be called during another panic.
    fn run_callback(&self, callback: Callback) {
        if catch_unwind(AssertUnwindSafe(callback)).is_err() {
            warn!(target: TARGET, "{}: the callback on the loss of the lock panicked", self.log_label);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<Callback>> {
        self.on_loss.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch")
            .field("is_lost", &self.is_lost())
            .field("silent_for", &self.silent_for())
            .finish_non_exhaustive()
    }
}

/// Checks `interval` against the session's `wait_timeout`, and returns the guard with a watch that expires after that
/// time.
pub(crate) async fn watch_guard<D: Driver<C>, C, G: DerefMut<Target = C>>(
    mut guard: G,
    interval: Duration,
    names: &Names,
    connection_id: ConnectionId,
) -> Result<(G, Arc<Watch>), KeepAliveError<G>> {
    let start = Instant::now();
    let longest = if interval.is_zero() { Ok(None) } else { longest_idle_time::<D, C>(&mut guard).await.map(Some) };
    match longest {
        Ok(Some(longest)) if interval < longest => {
            Ok((guard, Watch::new(start, longest, format!("{names} on connection {connection_id}")).into()))
        }
        Ok(longest) => Err(KeepAliveError::InvalidInterval { guard: guard.into(), interval, longest }),
        Err(source) => Err(KeepAliveError::Database { guard: guard.into(), source }),
    }
}
