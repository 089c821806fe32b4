//! Tracks the results of keep-alive pings, and decides when a lock counts as lost.

use std::{
    fmt::{self, Display},
    ops::DerefMut,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Condvar, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicU64, Ordering},
        mpsc::{Receiver, RecvTimeoutError},
    },
    time::{Duration, Instant},
};

use diesel::result::{Error, QueryResult};
use log::warn;
use scopeguard::ScopeGuard;

use crate::{
    driver::{Driver, retry::query_with_retry, state_query::with_state},
    error::guard::{KeepAliveError, ReturnedGuard},
    name::names::Names,
    section::{
        log_line::TARGET,
        queries::{DEMOTED, longest_idle_time},
    },
    statement::timeouts::ReadTimeouts,
    value_types::ConnectionId,
};

/// The minimum pause between the response to a ping and the next ping.
const SHORTEST_INTERVAL: Duration = Duration::from_millis(1);

type Callback = Box<dyn FnOnce() + Send>;

/// Reports whether a session is still alive while [`keep_alive_while`](crate::NamedLockExt::keep_alive_while) pings it.
///
/// The methods of `Watch` do no I/O, so you can call them as often as you like, from any thread.
pub struct Watch {
    start: Instant,
    /// The time at which the loss of the lock was noticed.
    lost_at: OnceLock<Instant>,
    /// The time at which the last successful ping was sent, in nanoseconds since `start`.
    last_success_nanos: AtomicU64,
    /// The lock counts as lost if no ping has succeeded for this long. If this is not set yet, the first
    /// [`ping`](Self::ping) reads it from the server.
    max_silence: OnceLock<Duration>,
    /// The callback to run when the lock is lost. This mutex is also used with the condition variable `loss_signal`.
    on_loss: Mutex<Option<Callback>>,
    loss_signal: Condvar,
    /// The name under which the watched lock or job appears in log messages.
    name: String,
    /// Whether a [`ping`](Self::ping) fails on a read-only server.
    needs_writable: bool,
}

impl Watch {
    /// Creates a watch that measures silence from `start`. Where possible, `start` should be earlier than the session's
    /// latest response. With a later `start`, the watch underestimates the session's idle time until the first ping
    /// succeeds.
    pub(crate) fn new(start: Instant, max_silence: Duration, name: String) -> Self {
        Self { max_silence: max_silence.into(), ..Self::with_unknown_limit(start, name) }
    }

    /// Creates a watch like [`new`](Self::new), which learns from its first [`ping`](Self::ping) for how long the
    /// session may be silent.
    pub(crate) fn with_unknown_limit(start: Instant, name: String) -> Self {
        let (lost_at, last_success_nanos, max_silence) = (OnceLock::new(), 0.into(), OnceLock::new());
        Self {
            start,
            lost_at,
            last_success_nanos,
            max_silence,
            on_loss: Mutex::default(),
            loss_signal: Condvar::new(),
            name,
            needs_writable: false,
        }
    }

    pub(crate) fn requiring_writable(self, needs_writable: bool) -> Self {
        Self { needs_writable, ..self }
    }

    /// Returns whether the lock counts as lost. That happens in these cases:
    ///
    /// * A ping and all of its retries have failed. This normally means that the session has ended, which frees its
    ///   locks. A single ping is enough if it finds that Galera has [aborted Diesel's open
    ///   transaction](crate::docs::servers_and_proxies#aborted-transactions).
    /// * A ping has found the server read-only, as it is after a switchover, and the lock does not have
    ///   [`allow_read_only`](crate::NamedLock::allow_read_only).
    /// * The last successful ping was so long ago that the server may have closed the session, as in a network
    ///   partition. That time is the session's [idle limit](crate::docs::guards#the-idle-limit), or `wait_timeout` if
    ///   it has no idle limit.
    ///
    /// Once this method has returned `true`, it always returns `true`. You should then stop computing, because the
    /// section fails even if the session turns out to be alive.
    ///
    /// This method does no I/O, so a session that was just killed counts as alive until the next ping.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        if self.time_until_expiry().is_zero() {
            // Record the loss permanently. We are about to report it to the caller, so a late response to a ping must
            // not undo it.
            let _ = self.lost_at.set(Instant::now());
        }
        self.lost_at.get().is_some()
    }

    /// Waits until the lock is lost or `timeout` expires, and returns the result of [`is_lost`](Self::is_lost).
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

    /// Returns how long ago the last successful ping was sent. If no ping has succeeded yet, returns the time since the
    /// watch was started.
    ///
    /// Once the returned time exceeds the session's [`IdleLimit`](crate::IdleLimit), the server may have granted the
    /// lock to another session.
    #[must_use]
    pub fn silent_for(&self) -> Duration {
        self.start.elapsed().saturating_sub(Duration::from_nanos(self.last_success_nanos.load(Ordering::Relaxed)))
    }

    pub(crate) fn lost_for(&self) -> Option<Duration> {
        self.is_lost().then(|| self.lost_at.get().map(Instant::elapsed)).flatten()
    }

    /// Returns the time left until the lock counts as lost, unless another ping succeeds first.
    pub(crate) fn time_until_expiry(&self) -> Duration {
        self.max_silence.get().map_or(Duration::MAX, |limit| limit.saturating_sub(self.silent_for()))
    }

    pub(crate) fn knows_limit(&self) -> bool {
        self.max_silence.get().is_some()
    }

    /// Checks, in one round trip, that the session still responds, and that its server has not been demoted. If the
    /// watch does not know its limit yet, it learns the session's `wait_timeout` from the same query.
    pub(crate) async fn ping<D: Driver<C>, C>(&self, conn: &mut C) -> QueryResult<()> {
        let (timeouts, state) = query_with_retry::<D, C, _>(conn, &with_state::<D, C, _>(&ReadTimeouts)).await?;
        let _ = self.max_silence.set(Duration::from_secs(timeouts.wait));
        if self.needs_writable && state.is_read_only { Err(Error::QueryBuilderError(DEMOTED.into())) } else { Ok(()) }
    }

    /// Returns how long to pause after a successful ping.
    ///
    /// `interval` counts from when that ping was sent, as the lock's expiry does. If it counted from the response, a
    /// slow response would leave the next ping less time to succeed, so two short outages could add up to a loss.
    ///
    /// An interval that is not shorter than the watch's limit would lose the lock, so it becomes a third of that limit.
    pub(crate) fn time_until_next_ping(&self, interval: Duration) -> Duration {
        let interval = self.max_silence.get().filter(|&&limit| interval >= limit).map_or(interval, |limit| *limit / 3);
        interval.saturating_sub(self.silent_for()).max(SHORTEST_INTERVAL)
    }

    /// Sets the callback to run when the lock is lost. If the lock is already lost, runs `callback` immediately.
    pub(crate) fn on_loss(&self, callback: Callback) {
        let mut on_loss = self.lock();
        if self.lost_at.get().is_some() {
            drop(on_loss);
            self.run_callback(callback);
        } else {
            *on_loss = Some(callback);
        }
    }

    /// Calls `ping` every `interval` until the lock is lost. Also stops when `stop_receiver` receives a message or is
    /// disconnected. Returns the message, if one was received. `ping` must return whether the session still holds the
    /// lock.
    pub(crate) fn ping_while<M, E: Display>(
        &self,
        interval: Duration,
        stop_receiver: &Receiver<M>,
        mut ping: impl FnMut() -> Result<bool, E>,
    ) -> Option<M> {
        // Mark the lock as lost unless the loop is stopped normally. Even a panic in `ping` counts as a loss, because
        // no further pings would be sent.
        let mark_lost_on_drop = scopeguard::guard((), |()| self.mark_lost());
        let message = loop {
            let sent = self.elapsed();
            if !self.record_response(sent, ping()) {
                return None;
            }
            match stop_receiver.recv_timeout(self.time_until_next_ping(interval)) {
                Err(RecvTimeoutError::Timeout) => {}
                message => break message.ok(),
            }
        };
        if !self.is_lost() {
            ScopeGuard::into_inner(mark_lost_on_drop);
        }
        message
    }

    /// Records the response to a ping that was sent at `sent`. If the lock now counts as lost, logs the reason and
    /// returns `false`.
    pub(crate) fn record_response<E: Display>(&self, sent: Duration, holds: Result<bool, E>) -> bool {
        match holds {
            Ok(true) if !self.is_lost() => {
                self.record_success(sent);
                return true;
            }
            Ok(true) => {
                warn!(target: TARGET, "{}: the response to a ping came too late, so the lock counts as lost", self.name)
            }
            Ok(false) => warn!(target: TARGET, "{}: a ping found that the lock is not held any more", self.name),
            Err(error) => {
                warn!(target: TARGET, "{}: a ping failed, so the lock counts as lost: {error}", self.name)
            }
        }
        false
    }

    /// Returns the time since `start`. Call this just before sending a ping, and pass the result to
    /// [`record_response`](Self::record_response).
    pub(crate) fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }

    pub(crate) fn record_success(&self, sent: Duration) {
        self.last_success_nanos.store(u64::try_from(sent.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Marks the lock as lost, wakes the threads that wait in [`lost`](Self::lost), and runs the callback.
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

    /// Runs `callback`. If the callback panics, logs the panic instead of propagating it. The thread may already be
    /// unwinding from another panic, and a second one would then abort the process.
    fn run_callback(&self, callback: Callback) {
        if catch_unwind(AssertUnwindSafe(callback)).is_err() {
            warn!(target: TARGET, "{}: the callback on the loss of the lock panicked", self.name);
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

/// Checks that `interval` is above zero and below the session's `wait_timeout`. Returns the guard together with a
/// `Watch` that counts the lock as lost if no ping succeeds for `wait_timeout`.
pub(crate) async fn watch_guard<D: Driver<C>, C, G: DerefMut<Target = C>>(
    mut guard: G,
    interval: Duration,
    names: &Names,
    connection_id: ConnectionId,
) -> Result<(G, Watch), KeepAliveError<G>> {
    let start = Instant::now();
    let longest = if interval.is_zero() { Ok(None) } else { longest_idle_time::<D, C>(&mut guard).await.map(Some) };
    match longest {
        Ok(Some(longest)) if interval < longest => {
            Ok((guard, Watch::new(start, longest, format!("{names} on connection {connection_id}"))))
        }
        Ok(longest) => Err(KeepAliveError::InvalidInterval { guard: ReturnedGuard::new(guard), interval, longest }),
        Err(source) => Err(KeepAliveError::Database { guard: ReturnedGuard::new(guard), source }),
    }
}
