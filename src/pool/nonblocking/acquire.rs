//! An acquire that outlives its caller.
//!
//! Cancelling I/O costs a connection, and leaves its session waiting on the server for a while. So if the caller is
//! dropped while another one is queued, a task continues the acquire in the caller's turn, and passes the lock on to
//! the next caller.

use std::{mem, pin::Pin, sync::Arc, time::Duration};

use scopeguard::ScopeGuard;
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    time::{Instant, timeout},
};

use super::{
    Shared,
    connection_pool::ConnectionPool,
    hand_off::{KillOnDrop, PooledLock, Turn},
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

/// How long a wait continues without a caller. One for several locks or permits never continues longer, since it could
/// block a caller who needs only some of them.
const INHERITED_WAIT_INTERVAL: Duration = Duration::from_millis(500);

type Acquired<C> = Result<ActiveSection<Owned<C>>, AcquireFailure<Owned<C>>>;

/// The turn for the first name, if the section needs one, and those for the other names.
pub(super) type Turns<P, DB> = (Option<Turn<P, DB>>, Vec<Turn<P, DB>>);

/// Acquires the locks. If this future is dropped, a task may take `turns` and continue.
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
    // A future that has panicked must not be polled again.
    let mut pending = scopeguard::guard_on_success(Box::pin(begin_on(armed, request)), |pending| {
        let name = &lock.names()[0];
        if turns.0.is_some()
            && shared.should_keep_wait(name)
            && let Ok(runtime) = Handle::try_current()
        {
            let wait =
                finish_inherited_wait(shared.clone(), lock.clone(), mem::take(turns), supports_hand_off, pending);
            shared.inherited.spawn(&runtime, name, wait);
            // The last caller may have left in the meantime.
            shared.end_unwanted_wait(name);
        }
    });
    let acquired = pending.as_mut().await;
    drop(ScopeGuard::into_inner(pending));
    acquired
}

impl<P: ConnectionPool<DB>, DB: NamedLockBackend> Shared<P, DB> {
    /// Call it after a caller has left the queue without its turn.
    pub(super) fn end_unwanted_wait(&self, name: &LockName) {
        if !self.should_keep_wait(name) {
            self.inherited.end(name);
        }
    }

    /// If closing would block a slot of the pool, the wait is also kept for a caller who has yet to come. That needs a
    /// runtime that never idles, or the session could take the lock and keep it.
    fn should_keep_wait(&self, name: &LockName) -> bool {
        let is_multi_threaded = |runtime: Handle| runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
        self.queue.waiting(name) > 0 || self.closing.is_full() && Handle::try_current().is_ok_and(is_multi_threaded)
    }
}

async fn finish_inherited_wait<P: ConnectionPool<DB>, DB: NamedLockBackend>(
    shared: Arc<Shared<P, DB>>,
    lock: NamedLock,
    (turn, other_turns): Turns<P, DB>,
    supports_hand_off: bool,
    mut pending: Pin<Box<impl Future<Output = Acquired<P::Connection>>>>,
) {
    let is_single = lock.names().len() == 1 && lock.slots().is_none_or(|slots| slots.wanted == Wanted::Some(1));
    // Even a wait for one lock has a limit, because its connection may be dead.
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
