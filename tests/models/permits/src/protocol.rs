//! The steps that a client takes to acquire and release permits.
//!
//! In the model, a statement handles one lock at a time, and other clients may take steps in between. Any claim that
//! holds under this assumption also holds if statements are atomic.

use crate::{
    scenario::{Flaw, Scenario},
    server::{Client, Lock, TURNSTILE},
    state::{End, Interrupted, Phase, State},
};

impl Scenario {
    /// Takes the client's next step, which either advances its running statement or reacts to a response.
    pub fn step(&self, state: &mut State, client: Client) {
        let phase = state.phases[client];
        if !state.server.is_alive(client) {
            state.phases[client] = self.after_death(phase);
            return;
        }
        state.phases[client] = match phase {
            Phase::Idle => self.first_statement(state, client),
            Phase::Entering | Phase::Polling => self.finish_poll(state, client),
            Phase::Busy => wait_for_turnstile(state, client),
            Phase::Queued if !state.server.holds(client, TURNSTILE) => phase,
            Phase::Queued if self.is_exclusive(client) => Phase::AcquiringSlots,
            Phase::Queued => Phase::Polling,
            Phase::AcquiringSlots => self.acquire_next_slot(state, client),
            Phase::Working if self.holds_all(state, client) => Phase::Releasing,
            Phase::Working => clean(state, client, End::Lost),
            Phase::Reentering => self.reenter(state, client),
            Phase::Releasing => self.release(state, client, End::Ok),
            Phase::Cleaning(end) => self.release(state, client, end),
            Phase::Querying(interrupted) => self.after_query(state, client, interrupted),
            Phase::Ended(End::Ok) if self.endless => Phase::Idle,
            Phase::Ended(_) => phase,
        };
    }

    /// Returns the slots that the client's `Enter` statement or poll could acquire next. That may be any free slot,
    /// because the statement tries each slot at a different moment.
    pub fn free_slots(&self, state: &State, client: Client) -> Vec<Lock> {
        let tries = matches!(state.phases[client], Phase::Entering | Phase::Polling)
            && state.server.is_alive(client)
            && !state.has_all_slots(self, client);
        self.slots(client).filter(|slot| tries && state.server.is_free(*slot)).collect()
    }

    fn first_statement(&self, state: &mut State, client: Client) -> Phase {
        if self.is_exclusive(client) && self.has(Flaw::ExclusiveWithoutTurnstile) {
            return self.acquire_next_slot(state, client);
        }
        if self.is_exclusive(client) {
            return wait_for_turnstile(state, client);
        }
        if self.has(Flaw::SlotsBeforeTurnstile) && self.slots(client).any(|slot| state.server.try_acquire(client, slot))
        {
            return Phase::Entering;
        }
        if state.server.try_acquire(client, TURNSTILE) { Phase::Entering } else { Phase::Busy }
    }

    /// Handles a request for a nested section. Without a flaw, the request is refused at once, because the session
    /// already holds one of the slots.
    fn reenter(&self, state: &mut State, client: Client) -> Phase {
        if !self.has(Flaw::UpgradeWaits) || self.is_exclusive(client) {
            return Phase::Working;
        }
        if state.server.holds(client, TURNSTILE) {
            state.server.release(client, TURNSTILE);
            return Phase::Working;
        }
        if state.server.waits_for(client).is_none() {
            state.server.wait(client, TURNSTILE);
        }
        Phase::Reentering
    }

    /// Takes the step that follows a try of the slots, whether by an `Enter` statement or by a poll. A client that has
    /// enough slots releases the turnstile in one step, and begins its section in the next.
    fn finish_poll(&self, state: &mut State, client: Client) -> Phase {
        let early = usize::from(self.has(Flaw::TurnstileReleasedBeforeLastSlot));
        let may_pass = state.server.slots_held(client) + early >= self.needs(client);
        if may_pass && state.server.holds(client, TURNSTILE) {
            state.server.release(client, TURNSTILE);
            return state.phases[client];
        }
        if state.has_all_slots(self, client) { Phase::Working } else { Phase::Polling }
    }

    fn acquire_next_slot(&self, state: &mut State, client: Client) -> Phase {
        let next = self.locking_order(client).into_iter().find(|slot| !state.server.holds(client, *slot));
        match next {
            None => return Phase::Working,
            Some(slot) if state.server.waits_for(client).is_none() => state.server.wait(client, slot),
            Some(_) => {}
        }
        Phase::AcquiringSlots
    }

    /// Releases one lock, in the reverse of the locking order. If the session holds no more locks, the client finishes
    /// with the result `end`.
    fn release(&self, state: &mut State, client: Client, end: End) -> Phase {
        let mut locks = self.locking_order(client).into_iter().rev().chain([TURNSTILE]);
        let Some(lock) = locks.find(|lock| state.server.holds(client, *lock)) else { return Phase::Ended(end) };
        state.server.release(client, lock);
        state.phases[client]
    }

    /// Returns the slots in the order of acquisition. An exclusive client takes the last slot first, as in the crate's
    /// `Slots::all_names`.
    fn locking_order(&self, client: Client) -> Vec<Lock> {
        let mut slots: Vec<_> = self.slots(client).collect();
        slots.rotate_right(usize::from(self.is_exclusive(client)));
        slots
    }

    fn holds_all(&self, state: &State, client: Client) -> bool {
        let turnstile = self.is_exclusive(client) && !self.has(Flaw::ExclusiveWithoutTurnstile);
        state.has_all_slots(self, client) && (!turnstile || state.server.holds(client, TURNSTILE))
    }

    /// After a statement was interrupted, decides what to do about the locks that the session holds.
    fn after_query(&self, state: &mut State, client: Client, interrupted: Interrupted) -> Phase {
        let holds_any = state.server.last_held(client).is_some();
        match interrupted {
            Interrupted::First | Interrupted::Later if self.has(Flaw::InterruptedMeansNotHeld) => {
                Phase::Ended(End::Interrupted)
            }
            Interrupted::First if holds_any => {
                state.server.kill(client);
                Phase::Ended(End::InDoubt)
            }
            Interrupted::First | Interrupted::Later => clean(state, client, End::Interrupted),
            Interrupted::Reentry if self.has(Flaw::InterruptedReentryReleases) => {
                while let Some(lock) = state.server.last_held(client) {
                    state.server.release(client, lock);
                }
                Phase::Working
            }
            Interrupted::Reentry => {
                state.server.kill(client);
                Phase::Working
            }
            Interrupted::Release if self.holds_all(state, client) => Phase::Releasing,
            Interrupted::Release => clean(state, client, End::Lost),
            Interrupted::Cleaning(end) => clean(state, client, end),
        }
    }

    /// Returns the next phase of a client whose session was killed. The client finds out with its next statement.
    fn after_death(&self, phase: Phase) -> Phase {
        match phase {
            Phase::Reentering | Phase::Querying(Interrupted::Reentry) => Phase::Working,
            Phase::Working if self.has(Flaw::DeadSessionEndsOk) => Phase::Ended(End::Ok),
            Phase::Working | Phase::Releasing | Phase::Cleaning(End::Lost) => Phase::Ended(End::Lost),
            Phase::Querying(Interrupted::Release | Interrupted::Cleaning(End::Lost)) => Phase::Ended(End::Lost),
            Phase::Ended(_) => phase,
            _ => Phase::Ended(End::Failed),
        }
    }
}

fn wait_for_turnstile(state: &mut State, client: Client) -> Phase {
    state.server.wait(client, TURNSTILE);
    Phase::Queued
}

pub fn clean(state: &State, client: Client, end: End) -> Phase {
    if state.server.last_held(client).is_some() { Phase::Cleaning(end) } else { Phase::Ended(end) }
}
