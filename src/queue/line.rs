//! The queue of this process for each key: first come, first served. No SQL, no Diesel. Model-checked by
//! `tests/models/queue`.

use std::{
    collections::{BTreeMap, HashMap},
    hash::Hash,
};

use super::sync::{Arc, Condvar, Deadline, Mutex, ThreadId, current, has_passed, lock, wait};

/// One line for each key. The owner of the turn may pass a hand-off to the next entry. A clone is the same queue.
pub(crate) struct Queue<K, H, W: WaiterKind = Threads>(Arc<Mutex<Lines<K, H, W>>>);

/// An entry of a line, which can be called.
pub(crate) trait WaiterKind {
    type Id: Copy + Eq;
    type Notifier;

    fn wake(notifier: &Self::Notifier);
}

/// A thread in line blocks.
pub(crate) struct Threads;

impl WaiterKind for Threads {
    type Id = ThreadId;
    type Notifier = Condvar;

    fn wake(notifier: &Condvar) {
        notifier.notify_one();
    }
}

struct Lines<K, H, W: WaiterKind> {
    /// Only lines that are not empty. Each thread is in a line at most once.
    by_key: HashMap<K, Line<H, W>>,
    /// The ticket of the newest entry. Tickets order the entries, and tell a turn from a later one.
    last_ticket: u64,
}

struct Line<H, W: WaiterKind> {
    /// The thread whose turn it is. `None` if the turn may move between threads.
    owner: Option<W::Id>,
    ticket: u64,
    /// When the next entry may take the turn away, because its owner seems to hang.
    expiry: Option<Deadline>,
    /// The session that holds the lock in this turn. `None` until it has acquired the lock.
    holder: Option<u64>,
    /// Passed to the new owner of the turn, who has not picked it up yet.
    hand_off: Option<H>,
    waiting: BTreeMap<u64, Waiter<W>>,
}

struct Waiter<W: WaiterKind> {
    id: W::Id,
    takes_hand_off: bool,
    notifier: Arc<W::Notifier>,
}

/// The reason why there is no turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NoTurn {
    /// The turn did not come in time.
    TimedOut,
    /// This same thread already has the turn.
    OwnTurn,
    /// The current owner is waiting, directly or indirectly, for a turn that this thread owns.
    Deadlock,
}

impl<K: Eq + Hash + Clone, H> Queue<K, H> {
    /// Waits for the turn, with which a hand-off may come. `takes_hand_off` says whether this thread can use a
    /// hand-off.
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
            // Checked first: a thread that is called at the last moment has the turn, and must use it or pass it on.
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

    /// Takes the turn if it is free. Otherwise takes a place in line, which is called by `notifier`.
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

    /// Returns the session that holds the lock in the current turn, if there is one.
    pub(crate) fn holder(&self, key: &K) -> Option<u64> {
        lock(&self.0).by_key.get(key)?.holder
    }

    /// The number of entries that wait for the turn.
    pub(crate) fn waiting(&self, key: &K) -> usize {
        lock(&self.0).by_key.get(key).map_or(0, |line| line.waiting.len())
    }

    /// The number of entries that wait, for all keys together.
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
    /// If the line is empty, the turn comes at once.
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

    /// Gives the turn to the next entry, and returns it to be notified. Removes the line if it is empty.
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

    fn check_for_deadlock(&mut self, key: &K, me: W::Id) -> Result<(), NoTurn> {
        let mut blocker = self.line(key).owner;
        if blocker == Some(me) {
            return Err(NoTurn::OwnTurn);
        }
        // Most threads have no turn at all, so no thread waits for them.
        if self.by_key.values().all(|line| line.owner != Some(me)) {
            return Ok(());
        }
        // This ends, because a thread waits in one line at most, and the threads that are already in line are in no
        // deadlock.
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

/// A place in line. If it is dropped, it leaves the line. If its turn had already come, the next entry gets the turn,
/// with the hand-off.
pub(crate) struct Entry<K: Eq + Hash + Clone, H, W: WaiterKind> {
    queue: Queue<K, H, W>,
    key: K,
    ticket: u64,
    has_left: bool,
}

impl<K: Eq + Hash + Clone, H, W: WaiterKind> Entry<K, H, W> {
    /// Returns the turn if it has come, with the hand-off that may come with it. Otherwise leaves the line.
    pub(crate) fn take_turn(mut self) -> Option<(Turn<K, H, W>, Option<H>)> {
        self.take_turn_or_leave()
    }

    /// In one step, so that no hand-off is passed to an entry that gives up.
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
            // The next entry, if any, acquires the lock, so the lock must be free.
            drop(hand_off);
            drop(turn);
        }
    }
}

/// The turn. When it is dropped, also by a panic, the next entry gets it.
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

    /// From now on, the turn belongs to no thread, and may move between threads. No thread is refused because of it.
    pub(crate) fn detach(&self) {
        self.with_line(|line| line.owner = None);
    }

    /// Sets the session that holds the lock, for the errors of those who wait. The turn no longer expires.
    pub(crate) fn set_holder(&self, session: u64) {
        self.with_line(|line| (line.holder, line.expiry) = (Some(session), None));
    }

    /// Returns `None` if the turn has expired and was taken away.
    fn with_line<T>(&self, access: impl FnOnce(&mut Line<H, W>) -> T) -> Option<T> {
        lock(&self.queue.0).line_of_turn(&self.key, self.ticket).map(access)
    }

    /// Whether there is a next entry that can use a hand-off. It may leave at any time.
    pub(crate) fn can_pass(&self) -> bool {
        self.with_line(|line| line.next_takes_hand_off()) == Some(true)
    }

    /// Ends the turn and passes the hand-off to the next entry. If there is none that can use it, returns both.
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
    /// Lets the next thread take the turn away after this time. That is safe, since the server still decides who holds
    /// the lock.
    pub(crate) fn expire_at(&self, expiry: Deadline) {
        self.with_line(|line| line.expiry = Some(expiry));
    }

    /// Whether this thread has no other turn.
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
