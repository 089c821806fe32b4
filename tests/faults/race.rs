//! Makes actions on two threads happen at almost the same instant.

use std::{
    sync::Barrier,
    thread,
    time::{Duration, Instant},
};

/// Starts two threads together, and delays one of them. The caller adjusts the delay after each round, so that the two
/// threads' actions come ever closer to coinciding.
pub struct Race {
    start: Barrier,
    /// How long `start_later` waits after both threads have reached the barrier.
    delay: Duration,
}

impl Race {
    const STEP: Duration = Duration::from_micros(20);

    pub fn after(delay: Duration) -> Self {
        Self { start: Barrier::new(2), delay }
    }

    /// Blocks until the other thread calls `start_later`.
    pub fn start(&self) {
        self.start.wait();
    }

    /// Blocks until the other thread calls `start`, and then for the current delay.
    pub fn start_later(&self) {
        self.start.wait();
        let start = Instant::now();
        // Sleeping is imprecise, so spin for the last millisecond.
        thread::sleep(self.delay.saturating_sub(Duration::from_millis(1)));
        while start.elapsed() < self.delay {
            std::hint::spin_loop();
        }
    }

    pub fn was_too_late(&mut self) {
        self.delay = self.delay.saturating_sub(Self::STEP);
    }

    pub fn was_too_early(&mut self) {
        self.delay += Self::STEP;
    }
}
