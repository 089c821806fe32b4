//! Keeps the state for group confirmation. With group confirmation, a section hands off its lock first, and then waits
//! for proof that the lock was held until the section's end. This file is model-checked by `tests/models/queue`.
//!
//! While a lock is handed off from section to section, the lock stays with one session, and that session has acquired
//! the lock only once. If the server reports that this session holds the lock, the session must therefore have held the
//! lock ever since the grant. So one response proves that all earlier sections held the lock until they ended. We say
//! that the response *confirms* their hand-offs.

use super::sync::{Arc, Condvar, Deadline, Mutex, MutexGuard, lock, wait};

/// The hand-offs of one lock since the server granted it. The group is owned by the section that currently holds the
/// lock. Once the group is dropped, no further hand-off can be confirmed.
///
/// `S` identifies the session that holds the lock.
pub(crate) struct Group<S>(Arc<Shared<S>>);

/// A section's membership in a `Group`. After handing off its lock, the section uses this handle to wait for proof that
/// the lock was held.
pub(crate) struct Member<S> {
    group: Arc<Shared<S>>,
    /// This member's position in the order in which the members joined the group, starting at 1.
    number: u32,
}

struct Shared<S> {
    state: Mutex<State>,
    /// Wakes the members when hand-offs are confirmed or the group ends.
    decided: Condvar,
    holder: S,
}

struct State {
    /// The number of members that have joined the group.
    joined: u32,
    /// The members up to and including this number are proven to have held the lock until their sections ended.
    proven: u32,
    /// Whether the release of the lock has begun. From then on, finding the lock free does not mean that it was lost.
    is_releasing: bool,
    /// Whether the group has ended. From then on, no further hand-off can be confirmed.
    has_ended: bool,
}

impl<S> Group<S> {
    pub(crate) fn new(holder: S) -> Self {
        let state = Mutex::new(State { joined: 0, proven: 0, is_releasing: false, has_ended: false });
        Self(Arc::new(Shared { state, decided: Condvar::new(), holder }))
    }

    /// Adds a member to the group. A section calls this before it hands off the lock without querying the server.
    pub(crate) fn join(&self) -> Member<S> {
        let mut state = lock(&self.0.state);
        state.joined += 1;
        Member { group: self.0.clone(), number: state.joined }
    }

    /// Returns the number of members that are still waiting for a proof.
    pub(crate) fn unproven(&self) -> u32 {
        let state = lock(&self.0.state);
        state.joined - state.proven
    }

    /// Marks all hand-offs so far as confirmed. Call this when the server has confirmed that the session holds the
    /// lock, or that the session held the lock until the release.
    pub(crate) fn prove(&self) {
        let state = lock(&self.0.state);
        let joined = state.joined;
        self.0.prove(state, joined);
    }

    /// Records that the lock is about to be released. From then on, a member that finds the lock free does not report a
    /// loss.
    pub(crate) fn announce_release(&self) {
        lock(&self.0.state).is_releasing = true;
    }

    /// Ends the group after the lock was released. If the server confirmed that the lock `was_held` until the release,
    /// all hand-offs count as confirmed.
    ///
    /// Call this before the session can acquire the lock again. Otherwise a member could mistake the new acquisition
    /// for proof that the lock was held all along.
    pub(crate) fn end(self, was_held: bool) {
        if was_held {
            self.prove();
        }
    }
}

impl<S> Drop for Group<S> {
    fn drop(&mut self) {
        lock(&self.0.state).has_ended = true;
        self.0.decided.notify_all();
    }
}

impl<S> Member<S> {
    pub(crate) fn holder(&self) -> &S {
        &self.group.holder
    }

    /// Waits for proof that the lock was held until the end of this member's section. Returns `Some(true)` if that is
    /// proven, `Some(false)` if it can no longer be proven, and `None` if it is still unknown at the deadline.
    pub(crate) fn wait(&self, deadline: Deadline) -> Option<bool> {
        let mut state = lock(&self.group.state);
        let mut timed_out = false;
        loop {
            if state.proven >= self.number {
                return Some(true);
            }
            if state.has_ended {
                return Some(false);
            }
            if timed_out {
                return None;
            }
            (state, timed_out) = wait(&self.group.decided, state, deadline);
        }
    }

    /// Marks the hand-offs of this member and of all earlier members as confirmed. Call this when a query shows that
    /// the session holds the lock. The query must have been sent after this member's section ended.
    ///
    /// Does nothing once the group has ended, because the session may have acquired the lock again since then.
    pub(crate) fn prove(&self) {
        self.group.prove(lock(&self.group.state), self.number);
    }

    /// Ends the group because the lock is lost. Call this when a query shows that the session does not hold the lock.
    /// The query must have been sent after this member's section ended.
    ///
    /// Does nothing if a release was announced, because the lock may then be free without having been lost.
    pub(crate) fn disprove(&self) {
        let mut state = lock(&self.group.state);
        state.has_ended |= !state.is_releasing;
        drop(state);
        self.group.decided.notify_all();
    }
}

impl<S> Shared<S> {
    fn prove(&self, mut state: MutexGuard<'_, State>, number: u32) {
        if !state.has_ended {
            state.proven = state.proven.max(number);
        }
        drop(state);
        self.decided.notify_all();
    }
}
