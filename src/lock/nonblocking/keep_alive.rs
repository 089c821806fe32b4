//! Pings an async session, to keep the session alive and to detect the loss of its lock. The pings run either in a
//! separate task for the lifetime of a `WatchedGuard`, or alongside a future in the caller's task (`keep_alive_while`).

use std::{
    fmt,
    future::{Future, poll_fn},
    ops::DerefMut,
    panic::resume_unwind,
    pin::pin,
    sync::Arc,
    time::Duration,
};

use scopeguard::ScopeGuard;
use tokio::{
    sync::{Notify, oneshot},
    task::JoinHandle,
    time::timeout,
};

use super::{
    cancel::{AnyOwnedConnection, disarm_poison, poison_on_drop},
    section::ActiveSection,
    watch::Watch,
    work::catch_panic,
};
use crate::{
    driver::{
        connection::nonblocking::AnyConnection, nonblocking::Nonblocking, transaction_manager::TransactionStatus,
    },
    error::guard::KeepAliveError,
    lock::{owned::Owned, watch::watch_guard},
    name::{LockName, names::Names},
    nesting,
    section::kill::kill_own,
    value_types::ConnectionId,
};

/// A guard whose connection is pinged by a background task, to keep the session alive and to detect the loss of the
/// lock.
///
/// [`NamedLockGuard::keep_alive`](crate::nonblocking::NamedLockGuard::keep_alive) returns this type. You can't use the
/// connection until you get the original guard back with [`into_guard`](Self::into_guard).
///
/// Each ping takes one round trip, and checks whether the session still holds its locks. A ping that `KILL QUERY`
/// interrupts is retried. If a ping finds that Galera has [aborted Diesel's open
/// transaction](crate::docs::servers_and_proxies#aborted-transactions), the lock counts as lost, and the crate kills
/// the session.
///
/// # When the lock is lost
///
/// Once a loss has been noticed, [`is_lost`](Self::is_lost) always returns `true`. Releasing the guard then fails with
/// [`Lost`](crate::NamedLockError::Lost), even if the session turns out to be alive. How soon a loss is noticed depends
/// on its cause:
///
/// * If the session was killed, the server has shut down, or the connection was closed, the loss is noticed within one
///   ping interval.
/// * If the runtime that sends the pings is shut down, the lock counts as lost at once.
/// * In a network partition, the loss is noticed when a ping reaches its [time
///   limit](crate::docs::nonblocking#time-limits). At the latest, the lock counts as lost after the [idle
///   limit](crate::docs::guards#the-idle-limit), because the server may then grant the lock to another session. If
///   there is no idle limit, the session's `wait_timeout` applies instead.
///
/// # When it is dropped
///
/// Dropping a `WatchedGuard` stops the pings. The background task finishes any ping in progress and then drops the
/// inner guard, which closes the connection. On a `current_thread` runtime, this happens only while the runtime is
/// running. Instead of dropping a `WatchedGuard`, await [`into_guard`](Self::into_guard) and then release the guard.
#[must_use = "the lock is released when the guard is dropped"]
pub struct WatchedGuard<G> {
    watch: Arc<Watch>,
    names: Names,
    connection_id: ConnectionId,
    /// Dropping this sender tells the ping task to stop.
    stop_sender: oneshot::Sender<()>,
    task: JoinHandle<G>,
}

/// A guard that `keep_alive` can turn into a `WatchedGuard`.
pub(crate) trait Watchable: DerefMut<Target: AnyOwnedConnection> + Send + Sized + 'static {
    fn active(&mut self) -> &mut ActiveSection<Owned<Self::Target>>;
}

/// Moves the guard to a new task, which pings the session every `interval`.
pub(crate) async fn keep_alive<G: Watchable>(
    mut guard: G,
    interval: Duration,
) -> Result<WatchedGuard<G>, KeepAliveError<G>> {
    let (names, connection_id) = (guard.active().locks().clone(), guard.active().session());
    let (guard, watch) = watch_guard::<Nonblocking, _, G>(guard, interval, &names, connection_id).await?;
    let watch = Arc::new(Watch::new(watch));
    let (stop_sender, stop_receiver) = oneshot::channel();
    // Mark the lock as lost unless the pings are stopped normally. Even a panic during a ping counts as a loss, because
    // no further pings would be sent. The task can't do this itself, because a runtime that shuts down may drop the
    // task before its first poll.
    let mark_lost_on_drop = scopeguard::guard(watch.clone(), |watch| watch.mark_lost());
    let task = tokio::spawn(ping_until_stopped(mark_lost_on_drop, guard, interval, stop_receiver));
    Ok(WatchedGuard { watch, names, connection_id, stop_sender, task })
}

/// Pings the guard's session until the sender of `stop_receiver` is dropped, and then returns the guard. If the lock is
/// lost, the pings end early, and the session is killed before the guard is returned.
async fn ping_until_stopped<G: Watchable>(
    mark_lost_on_drop: ScopeGuard<Arc<Watch>, impl FnOnce(Arc<Watch>)>,
    mut guard: G,
    interval: Duration,
    mut stop_receiver: oneshot::Receiver<()>,
) -> G {
    // Locals are dropped before parameters, so the loss is reported before `guard` frees the lock.
    let (watch, mark_lost_on_drop) = (Arc::clone(&mark_lost_on_drop), mark_lost_on_drop);
    let mut is_stopped = false;
    while ping_once(&mut guard, &watch).await {
        if timeout(watch.state.time_until_next_ping(interval), &mut stop_receiver).await.is_ok() {
            is_stopped = true;
            if !watch.is_lost() {
                ScopeGuard::into_inner(mark_lost_on_drop);
                return guard;
            }
            break;
        }
    }
    drop(mark_lost_on_drop);
    // We have reported a loss, so kill the session to make the release fail too. First wait until the `WatchedGuard`
    // tells this task to stop, because a later kill is less likely to fail.
    if !is_stopped {
        let _ = stop_receiver.await;
    }
    guard.active().kill().await;
    guard
}

/// Sends one ping and records the response. Returns `false` if the lock now counts as lost.
async fn ping_once<G: Watchable>(guard: &mut G, watch: &Watch) -> bool {
    let sent = watch.state.elapsed();
    watch.state.record_response(sent, guard.active().still_holds().await)
}

impl<G> WatchedGuard<G> {
    /// Returns whether the lock counts as lost. That is the case if a ping has failed, or if no ping has received a
    /// response for as long as the session's `wait_timeout`. Once this method has returned `true`, it always returns
    /// `true`.
    ///
    /// This method does no I/O, so a result of `false` may be out of date by one ping interval.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.watch.is_lost()
    }

    /// Waits until the lock is lost. This method is cancel safe: you can drop the future and call the method again.
    pub async fn lost(&self) {
        self.watch.lost().await;
    }

    /// Returns how long ago the last successful ping was sent.
    #[must_use]
    pub fn silent_for(&self) -> Duration {
        self.watch.silent_for()
    }

    /// Returns how long ago the loss of the lock was noticed, or `None` if the lock does not count as lost.
    #[must_use]
    pub fn lost_for(&self) -> Option<Duration> {
        self.watch.state.lost_for()
    }

    /// Returns the names of the locks.
    #[must_use]
    pub fn names(&self) -> &[LockName] {
        self.names.as_slice()
    }

    /// Returns the id of the session that acquired the lock.
    #[must_use]
    pub fn connection_id(&self) -> ConnectionId {
        self.connection_id
    }

    /// Stops the pings and returns the guard. You get the guard even if its lock was lost. In that case, releasing the
    /// guard returns an error that reports the loss.
    ///
    /// If a ping is in progress, this method waits until the ping gets a response or reaches its
    /// [time limit](crate::docs::nonblocking#time-limits). If the server does not respond, the crate then tries to kill
    /// the session, which takes up to one more second.
    ///
    /// # Panics
    ///
    /// Panics if your `Instrumentation` hook panicked during a ping, or if the runtime that ran the pings has been shut
    /// down. In both cases, the guard has already been dropped, at the time of the hook's panic or of the shutdown.
    pub async fn into_guard(self) -> G {
        drop(self.stop_sender);
        match self.task.await {
            Ok(guard) => guard,
            Err(failed) => match failed.try_into_panic() {
                Ok(panic) => resume_unwind(panic),
                Err(_) => panic!("the runtime of a watched guard was shut down"),
            },
        }
    }
}

impl<G> fmt::Debug for WatchedGuard<G> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WatchedGuard")
            .field("names", &self.names())
            .field("connection_id", &self.connection_id)
            .field("watch", &self.watch)
            .finish_non_exhaustive()
    }
}

/// Pings the connection while `compute` runs. The pings and `compute` both run in the current task.
pub(crate) async fn keep_alive_while<C, T>(
    conn: &mut C,
    interval: Duration,
    watch: &Watch,
    compute: impl Future<Output = T> + Send,
) -> T
where
    C: AnyConnection,
{
    let computed = Notify::new();
    let mut pings = pin!(ping_until(watch, conn, interval, &computed));
    let mut compute = pin!(catch_panic(async { nesting::poll(pin!(compute)).await }));
    let value = poll_fn(|cx| {
        let _ = pings.as_mut().poll(cx);
        compute.as_mut().poll(cx)
    })
    .await;
    computed.notify_one();
    pings.await;
    value.unwrap_or_else(|panic| resume_unwind(panic))
}

/// Pings the connection until `computed` is notified. Even if the lock is lost, this function does not return before
/// that notification, because the caller keeps polling this future until the computation has finished.
async fn ping_until<C: AnyConnection>(watch: &Watch, conn: &mut C, interval: Duration, computed: &Notify) {
    let mut is_computed = false;
    loop {
        let (sent, knew_limit) = (watch.state.elapsed(), watch.state.knows_limit());
        let mut pinged = poison_on_drop(conn);
        let response = watch.state.ping::<Nonblocking, C>(&mut pinged).await.map(|()| true);
        if !watch.state.record_response(sent, disarm_poison(pinged, response)) {
            watch.mark_lost();
            Nonblocking::mark_broken(conn);
            // Kill the session. If the ping was only interrupted, the session is still alive, and the release could
            // succeed even though we have reported a loss.
            kill_own::<Nonblocking, C>(conn).await;
            if !is_computed {
                computed.notified().await;
            }
            return;
        }
        if !knew_limit {
            watch.restart_timers();
        }
        is_computed = timeout(watch.state.time_until_next_ping(interval), computed.notified()).await.is_ok();
        // The lock may count as lost because no ping succeeded for too long, and the computation may already have seen
        // the loss. In that case, run the loop once more, so that the code above kills the session.
        if is_computed && !watch.is_lost() {
            return;
        }
    }
}
