//! Records the checkouts of a pool, so that a test can see which threads of a quorum contact a node, and when.

use std::{
    sync::{Arc, Mutex},
    thread::{self, Thread},
    time::{Duration, Instant},
};

use diesel::r2d2::{
    HandleEvent,
    event::{CheckoutEvent, TimeoutEvent},
};

/// An event handler for a pool. Its clones share one list of checkouts.
#[derive(Clone, Debug, Default)]
pub struct CheckoutLog(Arc<Mutex<Vec<Checkout>>>);

/// A checkout that has succeeded or timed out.
#[derive(Clone, Debug)]
pub struct Checkout {
    pub thread: Thread,
    pub ended: Instant,
    /// How long the thread waited for a connection.
    pub waited: Duration,
}

impl CheckoutLog {
    /// Returns the checkouts of the background threads that probe a node.
    pub fn by_probes(&self) -> Vec<Checkout> {
        self.0.lock().unwrap().iter().filter(|checkout| checkout.is_by_probe()).cloned().collect()
    }

    /// Returns the checkouts of all threads other than the probes.
    pub fn by_others(&self) -> Vec<Checkout> {
        self.0.lock().unwrap().iter().filter(|checkout| !checkout.is_by_probe()).cloned().collect()
    }

    fn record(&self, waited: Duration) {
        self.0.lock().unwrap().push(Checkout { thread: thread::current(), ended: Instant::now(), waited });
    }
}

impl HandleEvent for CheckoutLog {
    fn handle_checkout(&self, event: CheckoutEvent) {
        self.record(event.duration());
    }

    fn handle_timeout(&self, event: TimeoutEvent) {
        self.record(event.timeout());
    }
}

impl Checkout {
    fn is_by_probe(&self) -> bool {
        self.thread.name() == Some("named-lock-probe")
    }
}
