//! Pings a session from a separate thread, to keep the session alive and to detect the loss of its lock. The pings run
//! either for the lifetime of a `WatchedGuard`, or while a closure runs (`keep_alive_while`).

use std::{
    fmt,
    ops::DerefMut,
    panic,
    sync::{
        Arc,
        mpsc::{self, Receiver, RecvTimeoutError, Sender},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use crate::{
    driver::{
        blocking::{Blocking, ready},
        connection::AnyConnection,
        transaction_manager::TransactionStatus,
    },
    error::{NamedLockError, guard::KeepAliveError},
    lock::watch::{Watch, watch_guard},
    name::{LockName, names::Names},
    nesting,
    section::kill::kill_own,
    value_types::ConnectionId,
};

/// A guard whose connection is pinged by a background thread, to keep the session alive and to detect the loss of the
/// lock.
///
/// [`NamedLockGuard::keep_alive`](crate::NamedLockGuard::keep_alive) returns this type. You can't use the connection
/// until you get the original guard back with [`into_guard`](Self::into_guard).
///
/// Each ping takes one round trip, and checks whether the session still holds its locks. A ping that `KILL QUERY`
/// interrupts is retried. If a ping finds that Galera has [aborted Diesel's open
/// transaction](crate::docs::servers_and_proxies#aborted-transactions), the lock counts as lost, and the crate kills
/// the session.
///
/// # When the lock is lost
///
/// Once a loss has been noticed, [`is_lost`](Self::is_lost) always returns `true`. Releasing the guard then fails with
/// [`Lost`](NamedLockError::Lost), even if the session turns out to be alive. How soon a loss is noticed depends on its
/// cause:
///
/// * If the session was killed, the server has shut down, or the connection was closed, the loss is noticed within one
///   ping interval.
/// * In a network partition, the lock counts as lost after the session's `wait_timeout`, because the server may then
///   have granted the lock to another session. Use [`NamedLock::idle_limit`](crate::NamedLock::idle_limit) to shorten
///   `wait_timeout` while the guard holds the lock.
///
/// # When it is dropped
///
/// Dropping a `WatchedGuard` stops the pings and drops the inner guard, which releases the lock. In a network
/// partition, `drop` blocks only until the lock counts as lost. The background thread then drops the inner guard when
/// the network recovers.
///
/// # What it does not promise
///
/// The time since the last successful ping is measured with [`Instant`](std::time::Instant). On Linux, that clock keeps
/// running while a process is stopped, so a resumed process immediately notices that it was silent for too long.
/// However, the clock stops while the whole machine is suspended. After the machine wakes up, a loss is therefore
/// noticed only at the next ping.
#[must_use = "the lock is released when the guard is dropped"]
pub struct WatchedGuard<G> {
    watch: Arc<Watch>,
    names: Names,
    connection_id: ConnectionId,
    /// Sends the message that stops the ping thread. The message contains the action to perform on the guard. `None`
    /// once the message has been sent.
    stop_sender: Option<Sender<FinalAction<G>>>,
    thread: Option<JoinHandle<()>>,
    /// A callback that runs at the end of `drop`. At that point, the ping thread may still own the guard and be
    /// blocked on the network. `NamedLockPool` uses the callback to let its other waiters proceed anyway.
    pub(crate) after_drop: Box<dyn Fn() + Send + Sync>,
}

/// The action that the ping thread performs on the guard after the last ping.
type FinalAction<G> = Box<dyn FnOnce(G) + Send>;

/// Moves the guard to a new thread, which pings the session by calling `still_holds` every `interval`.
pub(crate) fn keep_alive<G>(
    guard: G,
    interval: Duration,
    (names, connection_id): (Names, ConnectionId),
    still_holds: fn(&mut G) -> Result<bool, NamedLockError>,
) -> Result<WatchedGuard<G>, KeepAliveError<G>>
where
    G: DerefMut<Target: AnyConnection + Sized> + Send + 'static,
{
    let (mut guard, watch) = ready(watch_guard::<Blocking, _, G>(guard, interval, &names, connection_id))?;
    let watch = Arc::new(watch);
    let (stop_sender, stop_receiver) = mpsc::channel::<FinalAction<G>>();
    let pings = {
        let watch = watch.clone();
        move || {
            let mut end = watch.ping_while(interval, &stop_receiver, || still_holds(&mut guard));
            if watch.is_lost() {
                Blocking::mark_broken(&mut *guard);
                // Wait until the `WatchedGuard` tells this thread to stop, and then kill the session. If the ping was
                // only interrupted, the session is still alive, and the release could succeed even though we have
                // reported a loss.
                end = end.or_else(|| stop_receiver.recv().ok());
                ready(kill_own::<Blocking, _>(&mut *guard));
            }
            if let Some(end) = end {
                end(guard);
            }
        }
    };
    let thread = thread::Builder::new().name("named-lock-pings".into()).spawn(pings).expect("a thread for the pings");
    let (stop_sender, thread, after_drop) = (Some(stop_sender), Some(thread), Box::new(|| ()));
    Ok(WatchedGuard { watch, names, connection_id, stop_sender, thread, after_drop })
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

    /// Waits until the lock is lost or `timeout` expires. Returns whether the lock is lost.
    pub fn lost(&self, timeout: Duration) -> bool {
        self.watch.lost(timeout)
    }

    /// Returns how long ago the last successful ping was sent.
    #[must_use]
    pub fn silent_for(&self) -> Duration {
        self.watch.silent_for()
    }

    /// Returns how long ago the loss of the lock was noticed, or `None` if the lock does not count as lost.
    #[must_use]
    pub fn lost_for(&self) -> Option<Duration> {
        self.watch.lost_for()
    }

    pub(crate) fn time_until_expiry(&self) -> Duration {
        self.watch.time_until_expiry()
    }

    /// Sets a callback to run when the lock is lost. The callback runs once, on the thread that sends the pings. If the
    /// lock is already lost, the callback runs immediately on the calling thread. Calling this method again replaces a
    /// callback that has not run yet.
    ///
    /// The callback does not run while a ping is still waiting for its response, for example during a network
    /// partition. To be notified in that case too, wait with [`lost`](Self::lost).
    ///
    /// If the callback panics, the panic is logged at level `warn`.
    ///
    /// The callback may drop this `WatchedGuard`, but must not call [`into_guard`](Self::into_guard), which would
    /// deadlock. Also, don't drop this `WatchedGuard` while you hold a mutex that the callback locks.
    pub fn on_loss(&self, callback: impl FnOnce() + Send + 'static) {
        self.watch.on_loss(Box::new(callback));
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
    /// If a ping is in progress, this method waits for its response. In a network partition, the method therefore
    /// blocks until the network recovers or the operating system closes the connection.
    ///
    /// # Panics
    ///
    /// Panics if your `Instrumentation` hook panicked during a ping. In that case, the guard was already dropped when
    /// the hook panicked.
    #[must_use = "the lock is released when the guard is dropped"]
    pub fn into_guard(mut self) -> G
    where
        G: Send + 'static,
    {
        let guard = self.stop(|guard| guard).recv();
        guard.unwrap_or_else(|_| match self.thread.take().expect("a thread until now").join() {
            Err(panic) => panic::resume_unwind(panic),
            Ok(()) => unreachable!("the thread returns the guard"),
        })
    }

    /// Stops the pings, makes the ping thread call `end` with the guard, and waits for the result. Stops waiting and
    /// returns `None` once no ping has succeeded for as long as the session's `wait_timeout`. Also returns `None` if
    /// the ping thread panicked, for example in the application's `Instrumentation` hook.
    pub(crate) fn end<T: Send + 'static>(&mut self, end: impl FnOnce(G) -> T + Send + 'static) -> Option<T> {
        let result_receiver = self.stop(end);
        loop {
            match result_receiver.recv_timeout(self.watch.time_until_expiry()) {
                Err(RecvTimeoutError::Timeout) if !self.watch.is_lost() => {}
                result => return result.ok(),
            }
        }
    }

    /// Tells the ping thread to stop and to call `end` with the guard. Returns a receiver for the result of `end`. If
    /// the thread panics, the guard is dropped and the receiver gets no message.
    fn stop<T: Send + 'static>(&mut self, end: impl FnOnce(G) -> T + Send + 'static) -> Receiver<T> {
        let (result_sender, result_receiver) = mpsc::channel();
        let end: FinalAction<G> = Box::new(move |guard| drop(result_sender.send(end(guard))));
        let _ = self.stop_sender.take().expect("pings that were not stopped").send(end);
        result_receiver
    }
}

impl<G> Drop for WatchedGuard<G> {
    fn drop(&mut self) {
        if self.stop_sender.is_none() {
            return;
        }
        if self.thread.as_ref().is_some_and(|pings| pings.thread().id() == thread::current().id()) {
            // The `on_loss` callback is dropping this value on the ping thread, so waiting for that thread would
            // deadlock. The ping thread drops the guard after the callback has returned.
            self.stop(|_guard| ());
            return;
        }
        let is_panicking = thread::panicking();
        self.end(move |_guard| {
            if is_panicking {
                // The guard's owner is panicking. Unwind on the ping thread as well, so that the guard is dropped
                // during a panic, which makes a pool close the connection.
                panic::resume_unwind(Box::new(()));
            }
        });
        (self.after_drop)();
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

/// Runs `compute` on the calling thread. Meanwhile, a second thread borrows the connection and pings the session.
pub(crate) fn keep_alive_while<C, T>(
    conn: &mut C,
    interval: Duration,
    watch: Watch,
    compute: impl FnOnce(&Watch) -> T,
) -> T
where
    C: AnyConnection + Send,
{
    thread::scope(|scope| {
        // Nothing is ever sent on this channel. `done_sender` is dropped when `compute` returns or panics, which wakes
        // the ping thread.
        let (done_sender, done_receiver) = mpsc::channel::<!>();
        // This channel is also only closed, when the first ping has returned or panicked.
        let (pinged_sender, pinged_receiver) = mpsc::channel::<!>();
        let watch = &watch;
        let pings = scope.spawn(move || {
            let mut pinged_sender = Some(pinged_sender);
            watch.ping_while(interval, &done_receiver, || {
                let _closed_afterwards = pinged_sender.take();
                ready(watch.ping::<Blocking, C>(conn)).map(|()| true)
            });
            if watch.is_lost() {
                Blocking::mark_broken(conn);
                // Kill the session. If the ping was only interrupted, the session is still alive, and the release could
                // succeed even though we have reported a loss. Wait for `compute` to end first, because the kill is
                // less likely to fail then.
                let _ = done_receiver.recv();
                ready(kill_own::<Blocking, C>(conn));
            }
        });
        if !watch.knows_limit() {
            // If the first ping hung while `compute` runs, the watch could never report that the limit has passed.
            let _ = pinged_receiver.recv();
        }
        let value = nesting::call(|| compute(watch));
        drop(done_sender);
        pings.join().unwrap_or_else(|panic| panic::resume_unwind(panic));
        value
    })
}
