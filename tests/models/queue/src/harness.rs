//! The harness for all queue models. It has a queue, simulated server locks, and helpers that run sections.

use std::{
    cell::Cell,
    collections::BTreeSet,
    mem,
    rc::Rc,
    sync::{Arc, Mutex},
};

use loom::{cell::Cell as CheckedCell, model::Builder, thread};

use crate::{
    queue::{NoTurn, Queue, Turn},
    sync::{Condvar, Deadline},
};

/// How a thread got its turn, or why it did not get it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TurnResult {
    Turn,
    TurnWithHandOff,
    TimedOut,
    OwnTurn,
    Deadlock,
}

impl From<NoTurn> for TurnResult {
    fn from(no_turn: NoTurn) -> Self {
        match no_turn {
            NoTurn::TimedOut => Self::TimedOut,
            NoTurn::OwnTurn => Self::OwnTurn,
            NoTurn::Deadlock => Self::Deadlock,
        }
    }
}

/// The state of one run. Loom executes all simulated threads on one OS thread, so data that loom doesn't need to check
/// can safely use `Rc` and `Cell`.
pub(crate) struct Harness {
    pub(crate) queue: Queue<usize, Held>,
    /// For each key, whether the server has granted its lock. Loom's cell panics if the queue fails to order two
    /// threads' accesses, even if those accesses don't overlap in this run.
    granted: [Rc<CheckedCell<bool>>; 4],
    passed: Cell<u32>,
    received: Cell<u32>,
    drops_entries: Cell<bool>,
}

/// The value that is handed off. It represents a granted lock, and releases that lock when dropped.
pub(crate) struct Held(Rc<CheckedCell<bool>>);

impl Drop for Held {
    fn drop(&mut self) {
        self.0.set(false);
    }
}

/// Runs `model` for every interleaving that loom explores, and returns the set of distinct outcomes.
pub(crate) fn explore<O>(model: impl Fn(&Rc<Harness>) -> O + Send + Sync + 'static) -> BTreeSet<O>
where
    O: Ord + Send + 'static,
{
    let outcomes = Arc::new(Mutex::new(BTreeSet::new()));
    let found = outcomes.clone();
    let mut loom = Builder::new();
    loom.preemption_bound.get_or_insert(3);
    loom.check(move || {
        let harness = Rc::new(Harness::new());
        let outcome = model(&harness);
        harness.assert_clean();
        found.lock().unwrap().insert(outcome);
    });
    mem::take(&mut outcomes.lock().unwrap())
}

pub(crate) fn join<T, const N: usize>(threads: [thread::JoinHandle<T>; N]) -> [T; N] {
    threads.map(|thread| thread.join().unwrap())
}

impl Harness {
    fn new() -> Self {
        Self {
            queue: Queue::new(),
            granted: Default::default(),
            passed: Cell::new(0),
            received: Cell::new(0),
            drops_entries: Cell::new(false),
        }
    }

    /// Asserts that the run has left behind no waiter, hand-off or held lock.
    fn assert_clean(&self) {
        let all_received = self.received == self.passed;
        assert!(all_received || self.drops_entries.get(), "every hand-off that was passed was taken up");
        assert_eq!(self.queue.total_waiting(), 0);
        for key in 0..self.granted.len() {
            assert_eq!(
                self.section(key, Deadline::Expires),
                TurnResult::Turn,
                "with nobody in line, the turn comes at once"
            );
        }
    }

    pub(crate) fn spawn<T: 'static>(self: &Rc<Self>, run: impl FnOnce(&Self) -> T + 'static) -> thread::JoinHandle<T> {
        let harness = self.clone();
        thread::spawn(move || run(&harness))
    }

    /// Acquires the simulated server lock, and panics if that lock is already held.
    pub(crate) fn acquire(&self, key: usize) -> Held {
        assert!(!self.granted[key].replace(true), "lock {key} is held by another thread, or left behind");
        Held(self.granted[key].clone())
    }

    /// Runs an empty section that accepts a hand-off, and tries to hand off the lock at its end.
    pub(crate) fn section(&self, key: usize, deadline: Deadline) -> TurnResult {
        self.section_with(key, deadline, true, || ()).0
    }

    pub(crate) fn section_without_hand_off(&self, key: usize, deadline: Deadline) -> TurnResult {
        self.section_with(key, deadline, false, || ()).0
    }

    pub(crate) fn section_with<T>(
        &self,
        key: usize,
        deadline: Deadline,
        takes_hand_off: bool,
        work: impl FnOnce() -> T,
    ) -> (TurnResult, Option<T>) {
        let (turn, hand_off) = match self.queue.enter(&key, deadline, takes_hand_off) {
            Ok(turn) => turn,
            Err(no_turn) => return (no_turn.into(), None),
        };
        let result = if hand_off.is_some() { TurnResult::TurnWithHandOff } else { TurnResult::Turn };
        self.received.set(self.received.get() + u32::from(hand_off.is_some()));
        let held = hand_off.unwrap_or_else(|| self.acquire(key));
        let done = work();
        if takes_hand_off {
            self.hand_off(turn, held);
        } else {
            drop(held);
            drop(turn);
        }
        (result, Some(done))
    }

    /// Simulates a task whose future is dropped, either while it waits or after it was given the turn.
    pub(crate) fn drop_entry(&self, key: usize) {
        self.drops_entries.set(true);
        drop(self.queue.enqueue(&key, thread::current().id(), true, Arc::new(Condvar::new())));
    }

    /// Simulates a task that times out right after joining the line. Returns whether it got the turn anyway.
    pub(crate) fn time_out(&self, key: usize) -> bool {
        let (turn, hand_off) = match self.queue.enqueue(&key, thread::current().id(), true, Arc::new(Condvar::new())) {
            Ok(turn) => (turn, None),
            Err(entry) => match entry.take_turn() {
                Some(result) => result,
                None => return false,
            },
        };
        self.received.set(self.received.get() + u32::from(hand_off.is_some()));
        if let Some(held) = hand_off {
            self.hand_off(turn, held);
        }
        true
    }

    /// Ends a turn, and passes the lock to the next waiter if that waiter accepts a hand-off. Returns the result of
    /// `can_pass`, and whether `pass` succeeded.
    pub(crate) fn hand_off(&self, turn: Turn<usize, Held>, held: Held) -> (bool, bool) {
        let can_pass = turn.can_pass();
        match turn.pass(held) {
            Ok(()) => {
                self.passed.set(self.passed.get() + 1);
                (can_pass, true)
            }
            Err((turn, held)) => {
                drop(held);
                drop(turn);
                (can_pass, false)
            }
        }
    }
}
