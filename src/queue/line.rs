//! A first-come, first-served queue with one line for each key. The parent module defines the terms.
//!
//! This file uses neither SQL nor Diesel, and is model-checked by `tests/models/queue`.

use std::{
    collections::{BTreeMap, HashMap},
    hash::Hash,
};

use super::sync::{Arc, Condvar, Deadline, Mutex, ThreadId, current, has_passed, lock, wait};

/// A queue with one line of waiters for each key of type `K`. When a turn ends, its owner may pass a value of type `H`,
/// the hand-off, to the next waiter. Clones share the same queue.
pub(crate) struct Queue<K, H, W: WaiterKind = Threads>(Arc<Mutex<Lines<K, H, W>>>);

/// The kind of waiter that a queue serves: threads or async tasks.
pub(crate) trait WaiterKind {
    /// Identifies a waiter, for deadlock detection.
    type Id: Copy + Eq;
    /// The primitive on which a waiter sleeps until it gets the turn.
    type Notifier;

    fn wake(notifier: &Self::Notifier);
}

/// The `WaiterKind` for threads. A waiting thread blocks on a condition variable.
pub(crate) struct Threads;

impl WaiterKind for Threads {
    type Id = ThreadId;
    type Notifier = Condvar;

    fn wake(notifier: &Condvar) {
        notifier.notify_one();
    }
}

struct Lines<K, H, W: WaiterKind> {
    /// The lines, by key. A key has a line only while its turn has an owner. Each thread appears in a line at most
    /// once.
    by_key: HashMap<K, Line<H, W>>,
    /// The most recently issued ticket. Tickets increase, so they order the waiters and distinguish a turn from later
    /// turns for the same key.
    last_ticket: u64,
}

/// The current turn for one key, and the waiters that queue for the next turns.
struct Line<H, W: WaiterKind> {
    /// The thread that owns the turn. `None` if the turn was detached, which lets the turn move between threads.
    owner: Option<W::Id>,
    /// The ticket of the current turn.
    ticket: u64,
    /// The time after which the owner is presumed to hang, so that the next waiter may take over the turn.
    expiry: Option<Deadline>,
    /// The id of the session that holds the lock in this turn. `None` until the turn's owner has acquired the lock.
    holder: Option<u64>,
    /// The hand-off from the previous owner, stored here until the new owner wakes up and takes it.
    hand_off: Option<H>,
    /// The waiters, ordered by ticket. The owner of the turn is not among them.
    waiting: BTreeMap<u64, Waiter<W>>,
}

struct Waiter<W: WaiterKind> {
    id: W::Id,
    takes_hand_off: bool,
    notifier: Arc<W::Notifier>,
}

/// The reason why a thread did not get the turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NoTurn {
    /// The turn did not come in time.
    TimedOut,
    /// The calling thread already owns the turn.
    OwnTurn,
    /// The turn's owner is waiting, directly or indirectly, for another turn that the calling thread owns.
    Deadlock,
}

impl<K: Eq + Hash + Clone, H> Queue<K, H> {
    /// Blocks until the calling thread gets the turn for `key`. Returns the turn, together with the hand-off if the
    /// previous owner passed one. The thread receives a hand-off only if `takes_hand_off` is set.
    pub(crate) fn enter(
        &self,
        key: &K,
        deadline: Deadline,
        takes_hand_off: bool,
    ) -> Result<(Turn<K, H>, Option<H>), NoTurn> {
        let me = current().id();
        let mut lines = lock(&self.0);
        lines.end_expired_turn(key);
        let ticket = lines.next_ticket();
        if lines.try_start_turn(key, me, ticket) {
            return Ok((Turn::new(self, key, ticket), None));
        }
        lines.check_for_deadlock(key, me)?;
        let notifier = Arc::new(Condvar::new());
        lines.line(key).waiting.insert(ticket, Waiter { id: me, takes_hand_off, notifier: notifier.clone() });
        loop {
            let (guard, timed_out) = wait(&notifier, lines, deadline);
            lines = guard;
            lines.end_expired_turn(key);
            let line = lines.line(key);
            // Check whether this thread has the turn before checking for a timeout. A thread that was given the turn at
            // the last moment already owns it, and must either use it or pass it on.
            if line.ticket == ticket {
                return Ok((Turn::new(self, key, ticket), line.hand_off.take()));
            }
            if timed_out {
                line.waiting.remove(&ticket);
                return Err(NoTurn::TimedOut);
            }
        }
    }
}

impl<K: Eq + Hash + Clone, H, W: WaiterKind> Queue<K, H, W> {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Mutex::new(Lines { by_key: HashMap::new(), last_ticket: 0 })))
    }

    /// Returns the turn if it is free. Otherwise joins the line without blocking, and returns the [`Entry`] as the
    /// error. `notifier` is then woken when the entry gets the turn.
    pub(crate) fn enqueue(
        &self,
        key: &K,
        id: W::Id,
        takes_hand_off: bool,
        notifier: Arc<W::Notifier>,
    ) -> Result<Turn<K, H, W>, Entry<K, H, W>> {
        let mut lines = lock(&self.0);
        let ticket = lines.next_ticket();
        if lines.try_start_turn(key, id, ticket) {
            return Ok(Turn::new(self, key, ticket));
        }
        lines.line(key).waiting.insert(ticket, Waiter { id, takes_hand_off, notifier });
        Err(Entry { queue: self.clone(), key: key.clone(), ticket, has_left: false })
    }

    /// Returns the id of the session that holds the lock for `key`, if the owner of the current turn has recorded that
    /// id.
    pub(crate) fn holder(&self, key: &K) -> Option<u64> {
        lock(&self.0).by_key.get(key)?.holder
    }

    /// Returns the number of waiters for `key`, not counting the owner of the turn.
    pub(crate) fn waiting(&self, key: &K) -> usize {
        lock(&self.0).by_key.get(key).map_or(0, |line| line.waiting.len())
    }

    /// Returns the number of waiters for all keys together.
    pub(crate) fn total_waiting(&self) -> usize {
        lock(&self.0).by_key.values().map(|line| line.waiting.len()).sum()
    }
}

impl<K, H, W: WaiterKind> Clone for Queue<K, H, W> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<K: Eq + Hash + Clone, H, W: WaiterKind> Lines<K, H, W> {
    /// Gives the turn for `key` to `owner` if nobody has it. Returns whether `owner` got the turn.
    fn try_start_turn(&mut self, key: &K, owner: W::Id, ticket: u64) -> bool {
        let free = !self.by_key.contains_key(key);
        if free {
            let line = Line {
                owner: Some(owner),
                ticket,
                expiry: None,
                holder: None,
                hand_off: None,
                waiting: BTreeMap::new(),
            };
            self.by_key.insert(key.clone(), line);
        }
        free
    }

    fn next_ticket(&mut self) -> u64 {
        self.last_ticket += 1;
        self.last_ticket
    }

    /// Returns the line for `key`, provided that its current turn is still the one with this `ticket`.
    fn line_of_turn(&mut self, key: &K, ticket: u64) -> Option<&mut Line<H, W>> {
        self.by_key.get_mut(key).filter(|line| line.ticket == ticket)
    }

    fn end_expired_turn(&mut self, key: &K) {
        if self.by_key.get(key).and_then(|line| line.expiry).is_some_and(has_passed) {
            self.advance_turn(key, None).iter().for_each(|next| W::wake(next));
        }
    }

    fn line(&mut self, key: &K) -> &mut Line<H, W> {
        self.by_key.get_mut(key).expect("a line stays while it has an entry")
    }

    /// Gives the turn to the next waiter, and returns that waiter's notifier for the caller to wake. If there is no
    /// waiter, removes the line.
    fn advance_turn(&mut self, key: &K, hand_off: Option<H>) -> Option<Arc<W::Notifier>> {
        let line = self.line(key);
        let Some((ticket, next)) = line.waiting.pop_first() else {
            self.by_key.remove(key);
            return None;
        };
        line.owner = Some(next.id);
        line.ticket = ticket;
        line.expiry = None;
        line.holder = None;
        line.hand_off = hand_off;
        Some(next.notifier)
    }

    /// Returns an error if joining the line for `key` would make the thread `me` wait for itself, directly or through
    /// other threads.
    fn check_for_deadlock(&mut self, key: &K, me: W::Id) -> Result<(), NoTurn> {
        let mut blocker = self.line(key).owner;
        if blocker == Some(me) {
            return Err(NoTurn::OwnTurn);
        }
        // A thread that owns no turn can't be part of a deadlock, because no other thread waits for it. This is the
        // common case.
        if self.by_key.values().all(|line| line.owner != Some(me)) {
            return Ok(());
        }
        // Follow the chain from each turn's owner to the line in which that owner waits. The loop terminates because a
        // thread waits in at most one line, and the threads that are already waiting form no cycle.
        while let Some(line) = blocker.and_then(|id| self.by_key.values().find(|line| line.has_waiter(id))) {
            blocker = line.owner;
            if blocker == Some(me) {
                return Err(NoTurn::Deadlock);
            }
        }
        Ok(())
    }
}

impl<H, W: WaiterKind> Line<H, W> {
    fn next_takes_hand_off(&self) -> bool {
        self.waiting.values().next().is_some_and(|next| next.takes_hand_off)
    }

    fn has_waiter(&self, id: W::Id) -> bool {
        self.waiting.values().any(|waiter| waiter.id == id)
    }
}

/// A waiter's position in a line, returned by [`Queue::enqueue`].
///
/// Dropping the entry removes the waiter from the line. If the waiter had already been given the turn, the turn goes to
/// the next waiter, together with any hand-off that the next waiter accepts.
pub(crate) struct Entry<K: Eq + Hash + Clone, H, W: WaiterKind> {
    queue: Queue<K, H, W>,
    key: K,
    ticket: u64,
    has_left: bool,
}

impl<K: Eq + Hash + Clone, H, W: WaiterKind> Entry<K, H, W> {
    /// Returns the turn and any hand-off if this waiter has been given the turn. Otherwise leaves the line and returns
    /// `None`.
    pub(crate) fn take_turn(mut self) -> Option<(Turn<K, H, W>, Option<H>)> {
        self.take_turn_or_leave()
    }

    /// Takes the turn if this waiter has been given it, and otherwise leaves the line. The mutex stays locked between
    /// the check and the removal, so that no hand-off can be passed to a waiter that has decided to leave.
    fn take_turn_or_leave(&mut self) -> Option<(Turn<K, H, W>, Option<H>)> {
        self.has_left = true;
        let mut lines = lock(&self.queue.0);
        let line = lines.line(&self.key);
        if line.ticket != self.ticket {
            line.waiting.remove(&self.ticket);
            return None;
        }
        Some((Turn::new(&self.queue, &self.key, self.ticket), line.hand_off.take()))
    }
}

impl<K: Eq + Hash + Clone, H, W: WaiterKind> Drop for Entry<K, H, W> {
    fn drop(&mut self) {
        if self.has_left {
            return;
        }
        let Some((turn, Some(hand_off))) = self.take_turn_or_leave() else { return };
        if let Err((turn, hand_off)) = turn.pass(hand_off) {
            // The next waiter, if there is one, will acquire the lock from the server. So drop the hand-off, which
            // frees the lock, before ending the turn.
            drop(hand_off);
            drop(turn);
        }
    }
}

/// The right to acquire and hold the lock for one key. When this value is dropped, even during a panic, the next waiter
/// gets the turn.
#[must_use = "a turn that is dropped has ended"]
pub(crate) struct Turn<K: Eq + Hash + Clone, H, W: WaiterKind = Threads> {
    queue: Queue<K, H, W>,
    key: K,
    ticket: u64,
    ended: bool,
}

impl<K: Eq + Hash + Clone, H, W: WaiterKind> Turn<K, H, W> {
    fn new(queue: &Queue<K, H, W>, key: &K, ticket: u64) -> Self {
        Self { queue: queue.clone(), key: key.clone(), ticket, ended: false }
    }

    /// Detaches the turn from its thread, so that the turn may move between threads. Deadlock detection ignores a
    /// detached turn.
    pub(crate) fn detach(&self) {
        self.with_line(|line| line.owner = None);
    }

    /// Records the session that now holds the lock, so that waiters can name it in their timeout errors. Also clears
    /// the turn's expiry.
    pub(crate) fn set_holder(&self, session: u64) {
        self.with_line(|line| (line.holder, line.expiry) = (Some(session), None));
    }

    /// Calls `access` with this turn's line. Returns `None` instead if this turn has expired and was taken away.
    fn with_line<T>(&self, access: impl FnOnce(&mut Line<H, W>) -> T) -> Option<T> {
        lock(&self.queue.0).line_of_turn(&self.key, self.ticket).map(access)
    }

    /// Returns whether there is a next waiter that accepts a hand-off. That waiter may leave at any time, so
    /// [`pass`](Self::pass) can still fail.
    pub(crate) fn can_pass(&self) -> bool {
        self.with_line(|line| line.next_takes_hand_off()) == Some(true)
    }

    /// Ends the turn and passes `hand_off` to the next waiter. Gives back the turn and the hand-off if there is no next
    /// waiter, if that waiter accepts no hand-off, or if this turn was taken away.
    pub(crate) fn pass(mut self, hand_off: H) -> Result<(), (Self, H)> {
        let mut lines = lock(&self.queue.0);
        if !lines.line_of_turn(&self.key, self.ticket).is_some_and(|line| line.next_takes_hand_off()) {
            drop(lines);
            return Err((self, hand_off));
        }
        let notifier = lines.advance_turn(&self.key, Some(hand_off));
        drop(lines);
        self.ended = true;
        notifier.iter().for_each(|next| W::wake(next));
        Ok(())
    }
}

impl<K: Eq + Hash + Clone, H> Turn<K, H> {
    /// Allows the next thread to take over the turn once `expiry` has passed. Mutual exclusion is not at risk, because
    /// the server still decides who holds the lock.
    pub(crate) fn expire_at(&self, expiry: Deadline) {
        self.with_line(|line| line.expiry = Some(expiry));
    }

    /// Returns whether the calling thread owns no turn other than this one.
    pub(crate) fn is_only_turn_of_thread(&self) -> bool {
        let me = Some(current().id());
        lock(&self.queue.0).by_key.iter().all(|(key, line)| line.owner != me || *key == self.key)
    }
}

impl<K: Eq + Hash + Clone, H, W: WaiterKind> Drop for Turn<K, H, W> {
    fn drop(&mut self) {
        if self.ended {
            return;
        }
        let mut lines = lock(&self.queue.0);
        if lines.line_of_turn(&self.key, self.ticket).is_none() {
            return;
        }
        let notifier = lines.advance_turn(&self.key, None);
        drop(lines);
        notifier.iter().for_each(|next| W::wake(next));
    }
}
