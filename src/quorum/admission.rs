//! Limits the sections of a process to what its pools can serve.
//!
//! A section checks out from all pools at once. Without a limit, many sections would each get some connections and wait
//! for the others.

use std::{
    sync::{Arc, Condvar, Mutex, PoisonError},
    time::Duration,
};

use super::Turn;

const SPARE_AFTER: Duration = Duration::from_secs(30);

/// A semaphore over the sections that may use the pools.
pub(super) struct Capacity {
    free: Mutex<u32>,
    /// One connection stays free to check that a home is reachable, unless the pools are very small.
    spare: u32,
    freed: Condvar,
}

/// A section's turn for its lock, and its share of the [`Capacity`]. Any thread may end both.
pub(super) struct Admission {
    capacity: Arc<Capacity>,
    turn: Mutex<Option<Turn>>,
}

impl Capacity {
    /// Admits as many sections as a majority of the pools have connections.
    pub(super) fn new(mut pool_sizes: Vec<u32>, majority: usize) -> Arc<Self> {
        pool_sizes.sort_unstable();
        let size = pool_sizes[pool_sizes.len() - majority];
        Arc::new(Self { free: Mutex::new(size), spare: u32::from(size >= 4), freed: Condvar::new() })
    }

    /// Takes the spare share only if no other becomes free for long, since the application may need all connections at
    /// once.
    pub(super) fn admit(self: &Arc<Self>, turn: Turn, timeout: Duration) -> Option<Arc<Admission>> {
        let mut free = self.free.lock().unwrap_or_else(PoisonError::into_inner);
        for (reserved, time) in [(self.spare, timeout.min(SPARE_AFTER)), (0, timeout.saturating_sub(SPARE_AFTER))] {
            (free, _) = self
                .freed
                .wait_timeout_while(free, time, |free| *free <= reserved)
                .unwrap_or_else(PoisonError::into_inner);
        }
        *free = free.checked_sub(1)?;
        Some(Arc::new(Admission { capacity: self.clone(), turn: Mutex::new(Some(turn)) }))
    }
}

impl Admission {
    /// The turn belongs to no thread from now on.
    pub(super) fn detach_turn(&self) {
        self.turn.lock().unwrap_or_else(PoisonError::into_inner).iter().for_each(Turn::detach);
    }

    pub(super) fn end(&self) {
        if self.turn.lock().unwrap_or_else(PoisonError::into_inner).take().is_some() {
            *self.capacity.free.lock().unwrap_or_else(PoisonError::into_inner) += 1;
            self.capacity.freed.notify_all();
        }
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        self.end();
    }
}
