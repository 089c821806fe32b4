//! Acquires a lock in a way that lets the wait continue even if the caller is cancelled.
//!
//! Cancelling a wait on the server means closing its connection, and the session keeps waiting on the server for a
//! while afterwards. So if the caller's future is dropped while another caller is queued, a background task takes over
//! the cancelled caller's turn. That task finishes acquiring the lock, and passes it on to the next caller.

use std::{mem, pin::Pin, sync::Arc, time::Duration};

use scopeguard::ScopeGuard;
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    time::{Instant, timeout},
};

use super::{
    Shared,
    connection_pool::ConnectionPool,
    hand_off::{PooledLock, Turn},
    kill::KillOnDrop,
};
use crate::{
    driver::{RESPONSE_LIMIT, close::Closable},
    lock::{
        NamedLock,
        nonblocking::{
            cancel::CloseOnDrop,
            section::{AcquireFailure, ActiveSection, begin_on},
        },
        owned::Owned,
    },
    name::{LockName, slots::Wanted},
    pool::protocol::HandOffCount,
    section::{acquire::Request, tracker::LockTracker},
    statement::backend::NamedLockBackend,
};

/// When a background task continues a cancelled caller's wait, it checks at this interval whether another caller still
/// wants the lock. A wait for several locks or for several permits always ends after the first interval, because
/// the wait could block a caller that needs only some of those locks or permits.
const INHERITED_WAIT_INTERVAL: Duration = Duration::from_millis(500);

type Acquired<C> = Result<ActiveSection<Owned<C>>, AcquireFailure<Owned<C>>>;

/// A section's turns in the queue. The first element is the turn for the first lock, if the section needs that turn.
/// The second element contains the turns for the remaining locks.
pub(super) type Turns<P, DB> = (Option<Turn<P, DB>>, Vec<Turn<P, DB>>);

/// Acquires the locks on `conn`. If this future is dropped, a background task may take over `turns` and continue the
/// wait.
#[allow(clippy::result_large_err, reason = "`Ok` holds the connection too, so a box would save little")]
pub(super) async fn acquire<P: ConnectionPool<DB>, DB: NamedLockBackend>(
    shared: &Arc<Shared<P, DB>>,
    conn: P::Connection,
    lock: &NamedLock,
    request: Request,
    turns: &mut Turns<P, DB>,
) -> Acquired<P::Connection> {
    let supports_hand_off = shared.hand_offs.applies_to(lock, &request);
    let armed = CloseOnDrop::new(Closable::new(Owned(conn)), LockTracker::new(lock.locks().clone()))
        .counted_in(shared.closing.clone());
    // If this function's future is dropped, this guard can move the pending acquire to a background task. The guard
    // does not run during a panic, because a future that has panicked must not be polled again.
    let mut pending = scopeguard::guard_on_success(Box::pin(begin_on(armed, request)), |pending| {
        let name = &lock.names()[0];
        if turns.0.is_some()
            && shared.should_keep_wait(name)
            && let Ok(runtime) = Handle::try_current()
        {
            let wait =
                finish_inherited_wait(shared.clone(), lock.clone(), mem::take(turns), supports_hand_off, pending);
            shared.inherited.spawn(&runtime, name, wait);
            // The last queued caller may have left between the check above and the spawn. That caller found no
            // inherited wait to end, so check again here.
            shared.end_unwanted_wait(name);
        }
    });
    let acquired = pending.as_mut().await;
    drop(ScopeGuard::into_inner(pending));
    acquired
}

impl<P: ConnectionPool<DB>, DB: NamedLockBackend> Shared<P, DB> {
    /// Ends the inherited wait for `name` if it is no longer needed. Call this after a caller has left the queue
    /// without getting its turn.
    pub(super) fn end_unwanted_wait(&self, name: &LockName) {
        if !self.should_keep_wait(name) {
            self.inherited.end(name);
        }
    }

    /// Returns whether a cancelled caller's wait on the server should continue. The wait continues if another caller is
    /// queued.
    ///
    /// The wait also continues if the pool has reached the limit of `ClosingSessions`, so that a later caller can take
    /// the wait over. At that limit, closing one more connection would temporarily reduce the pool's capacity. This
    /// second case applies only on a multi-threaded runtime. A current-thread runtime may stop polling the wait, and
    /// the session could then acquire the lock and keep it.
    fn should_keep_wait(&self, name: &LockName) -> bool {
        let is_multi_threaded = |runtime: Handle| runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
        self.queue.waiting(name) > 0 || self.closing.is_full() && Handle::try_current().is_ok_and(is_multi_threaded)
    }
}

/// Continues the wait of a cancelled caller. Once the server grants the lock, this function hands the lock off to the
/// next caller or releases it.
async fn finish_inherited_wait<P: ConnectionPool<DB>, DB: NamedLockBackend>(
    shared: Arc<Shared<P, DB>>,
    lock: NamedLock,
    (turn, other_turns): Turns<P, DB>,
    supports_hand_off: bool,
    mut pending: Pin<Box<impl Future<Output = Acquired<P::Connection>>>>,
) {
    let is_single = lock.names().len() == 1 && lock.slots().is_none_or(|slots| slots.wanted == Wanted::Some(1));
    // Even a wait for a single lock needs a time limit, because its connection may be dead.
    let deadline = Instant::now() + RESPONSE_LIMIT;
    let active = loop {
        match timeout(INHERITED_WAIT_INTERVAL, &mut pending).await {
            Ok(Ok(active)) => break active,
            Ok(Err(failure)) => return drop(failure.into_parts()),
            Err(_) if is_single && shared.queue.waiting(&lock.names()[0]) > 0 && Instant::now() < deadline => {}
            Err(_) => return,
        }
    };
    let kill_on_drop = KillOnDrop::new(&shared, active.session(), active.locks());
    PooledLock { active, kill_on_drop, turn, other_turns, count: HandOffCount::new(), supports_hand_off }
        .pass_on()
        .await;
}
