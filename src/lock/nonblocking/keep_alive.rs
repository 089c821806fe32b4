//! Keeps a session alive, for a guard or during a future, and notices the loss of its lock.

use std::{
    fmt,
    future::{Future, poll_fn},
    ops::DerefMut,
    panic::resume_unwind,
    pin::pin,
    sync::Arc,
    time::Duration,
};

use tokio::{
    sync::{Notify, oneshot},
    task::JoinHandle,
    time::timeout,
};

use super::{
    cancel::{AnyOwnedConnection, finished, poison_on_drop},
    section::ActiveSection,
    work::caught,
};
use crate::{
    driver::{connection::nonblocking::AnyConnection, nonblocking::Nonblocking, status::nonblocking as status},
    error::guard::KeepAliveError,
    lock::{
        owned::Owned,
        watch::{SHORTEST_INTERVAL, Watch, watch_guard},
    },
    name::{LockName, names::Names},
    section::{kill::kill_own, queries::ping},
    session::ConnectionId,
};

/// A guard whose connection is pinged by a task, so that the lock is kept and its loss is noticed.
///
/// Returned by [`NamedLockGuard::keep_alive`](crate::nonblocking::NamedLockGuard::keep_alive). The connection can't be
/// used until [`into_guard`](Self::into_guard) returns the guard.
///
/// A ping checks whether the session holds its locks, in one round trip. If `KILL QUERY` interrupts it, it is sent
/// again.
///
/// # When the lock is lost
///
/// [`is_lost`](Self::is_lost) is `true` from then on, and the guard is released as
/// [`Lost`](crate::NamedLockError::Lost), even if the session turns out to live. The loss is noticed
///
/// * within one interval, if the session was killed, the server has ended, or the connection was closed;
/// * in a network partition, when a ping reaches its [time limit](crate::docs::nonblocking#time-limits), and at the
///   latest when the server may give the lock to another session: after the [idle
///   limit](crate::docs::guards#the-idle-limit), or else the session's `wait_timeout`.
///
/// # When it is dropped
///
/// The pings stop, and after the ping that is under way, their task drops the guard, which closes its connection. On a
/// `current_thread` runtime, that task runs only while the runtime does. Await [`into_guard`](Self::into_guard) and a
/// release instead.
#[must_use = "the lock is released when the guard is dropped"]
pub struct WatchedGuard<G> {
    watch: Arc<Watch>,
    loss: Arc<Notify>,
    names: Names,
    connection_id: ConnectionId,
    /// Dropped to stop the pings.
    stop_sender: oneshot::Sender<()>,
    task: JoinHandle<G>,
}

/// A guard that can be watched.
pub(crate) trait Watchable: DerefMut<Target: AnyOwnedConnection> + Send + Sized + 'static {
    fn active(&mut self) -> &mut ActiveSection<Owned<Self::Target>>;
}

/// Moves the guard into a task that pings it.
pub(crate) async fn keep_alive<G: Watchable>(
    mut guard: G,
    interval: Duration,
) -> Result<WatchedGuard<G>, KeepAliveError<G>> {
    let (names, connection_id) = (guard.active().locks().clone(), guard.active().session());
    let (guard, watch) = watch_guard::<Nonblocking, _, G>(guard, interval, &names, connection_id).await?;
    let loss = Arc::new(Notify::new());
    let notified = loss.clone();
    watch.on_loss(Box::new(move || notified.notify_waiters()));
    let (stop_sender, stop_receiver) = oneshot::channel();
    let task = tokio::spawn(ping_until_stopped(guard, watch.clone(), interval.max(SHORTEST_INTERVAL), stop_receiver));
    Ok(WatchedGuard { watch, loss, names, connection_id, stop_sender, task })
}

async fn ping_until_stopped<G: Watchable>(
    mut guard: G,
    watch: Arc<Watch>,
    interval: Duration,
    mut stop_receiver: oneshot::Receiver<()>,
) -> G {
    // Also if a ping panics: then the pings have ended.
    let mark_lost_on_drop = scopeguard::guard(watch.clone(), |watch| watch.mark_lost());
    let mut is_stopped = false;
    while ping_once(&mut guard, &watch).await {
        if timeout(interval, &mut stop_receiver).await.is_ok() {
            is_stopped = true;
            if !watch.is_lost() {
                scopeguard::ScopeGuard::into_inner(mark_lost_on_drop);
                return guard;
            }
            break;
        }
    }
    drop(mark_lost_on_drop);
    // Later, a `KILL` is less likely to fail.
    if !is_stopped {
        let _ = stop_receiver.await;
    }
    guard.active().kill().await;
    guard
}

async fn ping_once<G: Watchable>(guard: &mut G, watch: &Watch) -> bool {
    let sent = watch.elapsed();
    watch.record_response(sent, guard.active().still_holds().await)
}

impl<G> WatchedGuard<G> {
    /// Returns whether the lock is lost: a ping has failed, or none got a response for as long as the session's
    /// `wait_timeout`. Once `true`, it stays `true`.
    ///
    /// Does no I/O, so `false` may be one interval old.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.watch.is_lost()
    }

    /// Waits until the lock is lost. The future may be dropped, and the method called again.
    pub async fn lost(&self) {
        loop {
            let mut loss = pin!(self.loss.notified());
            loss.as_mut().enable();
            if self.is_lost() {
                return;
            }
            let _ = timeout(self.watch.time_until_expiry(), loss).await;
        }
    }

    /// Returns how long ago the last successful ping was sent.
    #[must_use]
    pub fn silent_for(&self) -> Duration {
        self.watch.silent_for()
    }

    /// Returns for how long the lock has been known to be lost. `None` if it is not lost.
    #[must_use]
    pub fn lost_for(&self) -> Option<Duration> {
        self.watch.lost_for()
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

    /// Stops the pings and returns the guard, even if its lock is lost: releasing it then returns the error.
    ///
    /// Awaits the response to a ping that is under way, for its [time limit](crate::docs::nonblocking#time-limits) and
    /// one more second.
    ///
    /// # Panics
    ///
    /// Panics if a hook of the application (Diesel's `Instrumentation`) panicked in a ping, or if the runtime of the
    /// pings has been shut down. The guard was dropped at that moment.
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

/// Pings the connection while `compute` runs, both in this task.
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
    let mut pings = pin!(ping_until(watch, conn, interval.max(SHORTEST_INTERVAL), &computed));
    let mut compute = pin!(caught(compute));
    let value = poll_fn(|cx| {
        let _ = pings.as_mut().poll(cx);
        compute.as_mut().poll(cx)
    })
    .await;
    computed.notify_one();
    pings.await;
    value.unwrap_or_else(|panic| resume_unwind(panic))
}

/// Never returns before `computed` is notified.
async fn ping_until<C: AnyConnection>(watch: &Watch, conn: &mut C, interval: Duration, computed: &Notify) {
    let mut is_computed = false;
    loop {
        let sent = watch.elapsed();
        let mut pinged = poison_on_drop(conn);
        let response = ping::<Nonblocking, C>(&mut pinged).await.map(|()| true);
        if !watch.record_response(sent, finished(pinged, response)) {
            watch.mark_lost();
            status::mark_broken(conn);
            // If the ping was only interrupted, the release could succeed, although the loss was reported.
            kill_own::<Nonblocking, C>(conn).await;
            if !is_computed {
                computed.notified().await;
            }
            return;
        }
        is_computed = timeout(interval, computed.notified()).await.is_ok();
        // A loss by silence, which the computation may have seen, is handled after one more ping.
        if is_computed && !watch.is_lost() {
            return;
        }
    }
}
