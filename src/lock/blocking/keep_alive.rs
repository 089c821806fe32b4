//! Keeps a session alive, for a guard or during a closure, and notices the loss of its lock.

use std::{
    convert::Infallible,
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
        status,
    },
    error::{NamedLockError, guard::KeepAliveError},
    lock::watch::{Watch, watch_guard},
    name::{LockName, names::Names},
    section::{kill::kill_own, queries::ping},
    session::ConnectionId,
};

/// A guard whose connection is pinged by a thread, so that the lock is kept and its loss is noticed.
///
/// Returned by [`NamedLockGuard::keep_alive`](crate::NamedLockGuard::keep_alive). The connection can't be used until
/// [`into_guard`](Self::into_guard) returns the guard.
///
/// A ping checks whether the session holds its locks, in one round trip. If `KILL QUERY` interrupts it, it is sent
/// again.
///
/// # When the lock is lost
///
/// [`is_lost`](Self::is_lost) is `true` from then on, and the guard is released as [`Lost`](NamedLockError::Lost), even
/// if the session turns out to live. The loss is noticed
///
/// * within one interval, if the session was killed, the server has ended, or the connection was closed;
/// * after the session's `wait_timeout`, in a network partition: from then on, the server may have given the lock to
///   another session. [`NamedLock::idle_limit`](crate::NamedLock::idle_limit) shortens it for the time of the guard.
///
/// # When it is dropped
///
/// The pings stop and the guard is dropped, which releases the lock. In a network partition, this waits only until the
/// lock counts as lost. The thread drops the guard when the network recovers.
///
/// # What it does not promise
///
/// Time is measured by [`Instant`](std::time::Instant). So on Linux, a process that was stopped finds out at once that
/// it was silent for too long. After a whole machine was suspended, only the first ping finds that out.
#[must_use = "the lock is released when the guard is dropped"]
pub struct WatchedGuard<G> {
    watch: Arc<Watch>,
    names: Names,
    connection_id: ConnectionId,
    /// Stops the pings. `None` once they are told to stop.
    stop_sender: Option<Sender<FinalAction<G>>>,
    thread: Option<JoinHandle<()>>,
    /// Called at the end of a drop, after which the thread may still wait for the network, with the guard.
    pub(crate) abandon: Box<dyn Fn() + Send + Sync>,
}

/// What the thread does with the guard after the last ping.
type FinalAction<G> = Box<dyn FnOnce(G) + Send>;

/// Moves the guard into a thread that pings it, by `still_holds`.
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
    let (stop_sender, stop_receiver) = mpsc::channel::<FinalAction<G>>();
    let pings = {
        let watch = watch.clone();
        move || {
            let mut end = watch.ping_while(interval, &stop_receiver, || still_holds(&mut guard));
            if watch.is_lost() {
                status::mark_broken(&mut *guard);
                // If the ping was only interrupted, the release could succeed, although the loss was reported.
                end = end.or_else(|| stop_receiver.recv().ok());
                ready(kill_own::<Blocking, _>(&mut *guard));
            }
            if let Some(end) = end {
                end(guard);
            }
        }
    };
    let thread = thread::Builder::new().name("named-lock-pings".into()).spawn(pings).expect("a thread for the pings");
    let (stop_sender, thread, abandon) = (Some(stop_sender), Some(thread), Box::new(|| ()));
    Ok(WatchedGuard { watch, names, connection_id, stop_sender, thread, abandon })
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

    /// Waits for at most `timeout` until the lock is lost. Returns whether it is lost.
    pub fn lost(&self, timeout: Duration) -> bool {
        self.watch.lost(timeout)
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

    pub(crate) fn time_until_expiry(&self) -> Duration {
        self.watch.time_until_expiry()
    }

    /// Sets a callback for the loss of the lock. It is called once, on the thread that pings; at once if the lock is
    /// already lost. A second callback replaces one that was not called yet.
    ///
    /// It is not called while a ping has no response, as in a network partition. Use [`lost`](Self::lost) there. A
    /// panic of the callback is logged at `warn`. The callback may drop this value, but
    /// [`into_guard`](Self::into_guard) would wait for ever in it. Don't drop this value while you hold a mutex that
    /// the callback locks.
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

    /// Stops the pings and returns the guard, even if its lock is lost: releasing it then returns the error.
    ///
    /// Waits for the response to a ping that is under way. In a network partition, that lasts until the network
    /// recovers, or the operating system closes the connection.
    ///
    /// # Panics
    ///
    /// Panics if a hook of the application (Diesel's `Instrumentation`) panicked in a ping. The guard was dropped at
    /// that moment.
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

    /// Stops the pings, and has the thread `end` the guard. Returns `None` if the lock counts as lost before that is
    /// done, or if a hook of the application panicked in it.
    pub(crate) fn end<T: Send + 'static>(&mut self, end: impl FnOnce(G) -> T + Send + 'static) -> Option<T> {
        let result_receiver = self.stop(end);
        loop {
            match result_receiver.recv_timeout(self.watch.time_until_expiry()) {
                Err(RecvTimeoutError::Timeout) if !self.watch.is_lost() => {}
                result => return result.ok(),
            }
        }
    }

    /// The receiver gets what `end` returns, or nothing if the thread panics, which drops the guard.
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
            // The callback on the loss drops it, on the thread that would be awaited here. That thread drops the guard
            // next.
            self.stop(|_guard| ());
            return;
        }
        let is_panicking = thread::panicking();
        self.end(move |_guard| {
            if is_panicking {
                // Drops the guard as its owner's panic would have done, so that a pool closes the connection.
                panic::resume_unwind(Box::new(()));
            }
        });
        (self.abandon)();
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

/// Lends the connection to a thread that pings it while `compute` runs on this thread.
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
        // Dropped when `compute` has returned or panicked, which wakes the thread.
        let (done_sender, done_receiver) = mpsc::channel::<Infallible>();
        let watch = &watch;
        let pings = scope.spawn(move || {
            watch.ping_while(interval, &done_receiver, || ready(ping::<Blocking, C>(conn)).map(|()| true));
            if watch.is_lost() {
                status::mark_broken(conn);
                // If the ping was only interrupted, the release could succeed, although the loss was reported. And
                // after `compute`, a `KILL` is less likely to fail.
                let _ = done_receiver.recv();
                ready(kill_own::<Blocking, C>(conn));
            }
        });
        let value = compute(watch);
        drop(done_sender);
        pings.join().unwrap_or_else(|panic| panic::resume_unwind(panic));
        value
    })
}
