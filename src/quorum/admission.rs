//! Limits the number of concurrent sections in a process to what the quorum's pools can serve.
//!
//! A section checks out a connection from every pool at the same time. Without a limit, many sections could each get
//! some of their connections, and then wait for connections that the other sections have.

use std::{
    sync::{Arc, Condvar, Mutex, PoisonError},
    time::Duration,
};

use super::Turn;

/// How long a section waits for a regular share of the [`Capacity`] before it may take the spare share.
const SPARE_AFTER: Duration = Duration::from_secs(30);

/// A semaphore that limits how many sections use the pools at once. Each section takes one *share*, which stands for
/// one connection from every pool.
pub(super) struct Capacity {
    /// The number of shares that are not in use, including the spare share.
    free: Mutex<u32>,
    /// The number of shares to keep free, so that a connection is available for checking that a home node is
    /// reachable. This is 1, or 0 if there are fewer than four shares.
    spare: u32,
    freed: Condvar,
}

/// A section's permission to contact the nodes. It consists of the section's turn in this process's queue for the lock,
/// and one share of the [`Capacity`]. Any thread may end the admission.
pub(super) struct Admission {
    capacity: Arc<Capacity>,
    /// The turn, or `None` once the admission has ended.
    turn: Mutex<Option<Turn>>,
}

impl Capacity {
    /// Creates the semaphore. The number of shares is the largest `n` for which a majority of the pools allow at least
    /// `n` connections.
    pub(super) fn new(mut pool_sizes: Vec<u32>, majority: usize) -> Arc<Self> {
        pool_sizes.sort_unstable();
        let size = pool_sizes[pool_sizes.len() - majority];
        Arc::new(Self { free: Mutex::new(size), spare: u32::from(size >= 4), freed: Condvar::new() })
    }

    /// Waits up to `timeout` for a share, and returns `None` if there is still none free.
    ///
    /// The spare share is used only after waiting for [`SPARE_AFTER`] or `timeout`, whichever is shorter. It can't be
    /// reserved forever, because the application may need all connections at once.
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
    /// Stops associating the turn with the current thread, so that the guard can move between threads.
    pub(super) fn detach_turn(&self) {
        self.turn.lock().unwrap_or_else(PoisonError::into_inner).iter().for_each(Turn::detach);
    }

    /// Passes the turn to the next waiting thread and frees the share. Later calls do nothing.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_shares_is_what_a_majority_of_the_pools_allow_in_any_order() {
        let shares = |pool_sizes: &[u32], majority| *Capacity::new(pool_sizes.to_vec(), majority).free.lock().unwrap();
        for pool_sizes in [[2, 5, 9], [2, 9, 5], [5, 2, 9], [5, 9, 2], [9, 2, 5], [9, 5, 2]] {
            assert_eq!(shares(&pool_sizes, 2), 5, "{pool_sizes:?}");
        }
        assert_eq!(shares(&[5, 9, 2, 7], 3), 5);
    }
}
