//! Checks out a connection from deadpool, with time limits, and without abandoning a handshake.
//!
//! deadpool connects inside the future of a checkout, so dropping that future abandons the handshake. A server blocks a
//! host that leaves too many handshakes unfinished (error 1129), and at a frozen server, each request that times out
//! would leave one. A dropped checkout therefore continues in a background task, and is then called *detached*.

use std::{
    pin::pin,
    ptr,
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use deadpool::managed::{Manager, Object, Pool, PoolError};
use scopeguard::ScopeGuard;
use tokio::{runtime::Handle, task::AbortHandle, time::timeout};

use crate::driver::RESPONSE_LIMIT;

/// How long a detached checkout may take. It needs a limit, because it occupies a place in the pool, and its connection
/// may be dead.
const DETACHED_LIMIT: Duration = Duration::from_mins(2);

/// Checks out a connection, with a time limit for deadpool's test of the connection. By default, that test waits
/// forever if the connection is dead.
pub(super) async fn check_out<M: Manager + 'static>(pool: &Pool<M>) -> Result<Object<M>, PoolError<M::Error>> {
    let mut timeouts = pool.timeouts();
    let get = |timeouts| {
        let pool = pool.clone();
        async move { pool.timeout_get(&timeouts).await }
    };
    if timeouts.wait.filter(|wait| !wait.is_zero()).or(timeouts.create).or(timeouts.recycle).is_some() {
        timeouts.recycle.get_or_insert(RESPONSE_LIMIT);
        return detach_on_drop(pool, get(timeouts)).await;
    }
    // deadpool needs a runtime to enforce timeouts, and a pool that has no timeouts may not have been given one. So use
    // tokio's timeout instead.
    let mut limit = RESPONSE_LIMIT;
    loop {
        if pool.status().available > 0 {
            // If this timeout expires while deadpool is testing the idle connection, that connection is dropped.
            if let Ok(conn) = detach_on_drop(pool, timeout(RESPONSE_LIMIT, get(timeouts))).await {
                return conn;
            }
            continue;
        }
        // A slow checkout may now mean that the pool is exhausted or the server is slow, so double the limit each time,
        // to let the checkout succeed eventually. Start another checkout only if this one may be testing a connection
        // that has since come back to the pool.
        let mut checkout = pin!(detach_on_drop(pool, get(timeouts)));
        loop {
            limit *= 2;
            match timeout(limit, &mut checkout).await {
                Ok(conn) => return conn,
                Err(_) if pool.status().size > 0 => break,
                Err(_) => {}
            }
        }
    }
}

/// Awaits `checkout`, and detaches it if this future is dropped.
async fn detach_on_drop<M: Manager, F: Future + Send + 'static>(pool: &Pool<M>, checkout: F) -> F::Output {
    let started = Instant::now();
    // The guard does not run during a panic, because a future that has panicked must not be polled again.
    let mut checkout = scopeguard::guard_on_success(Box::pin(checkout), |checkout| {
        if let Ok(runtime) = Handle::try_current() {
            let task = runtime.spawn(async move { drop(timeout(DETACHED_LIMIT, checkout).await) }).abort_handle();
            Detached { pool: ptr::from_ref(pool.manager()).addr(), started, task }.register(pool.status().max_size);
        }
    });
    let output = checkout.as_mut().await;
    drop(ScopeGuard::into_inner(checkout));
    output
}

struct Detached {
    /// The address of the pool's manager, which identifies the pool for as long as the task keeps the pool alive.
    pool: usize,
    started: Instant,
    task: AbortHandle,
}

impl Detached {
    /// Records this checkout, and aborts the pool's newest detached checkout if the pool now has more than `max_size`.
    ///
    /// deadpool does not reveal whether a checkout is connecting or only queued. But it serves checkouts in order, and
    /// at most `max_size` at a time, so a checkout with that many unfinished predecessors is still queued.
    fn register(self, max_size: usize) {
        // The list is global because a deadpool has no place for our state, and may serve several `NamedLockPool`s.
        static ALL: Mutex<Vec<Detached>> = Mutex::new(Vec::new());
        let (pool, mut all) = (self.pool, ALL.lock().unwrap_or_else(PoisonError::into_inner));
        all.retain(|other| !other.task.is_finished());
        let position = all.partition_point(|other| other.started <= self.started);
        all.insert(position, self);
        if let Some(excess) = (0..all.len()).filter(|&index| all[index].pool == pool).nth(max_size) {
            all.remove(excess).task.abort();
        }
    }
}
