//! Acquires the slots of permits and shared locks. `tests/models/permits` model-checks this protocol.
//!
//! Each *slot* is a named lock that stands for one permit. The *turnstile* is one more named lock, which a session must
//! hold while it tries the slots. A session can wait for only one lock at a time, so the turnstile's holder polls the
//! slots, while all other sessions wait for the turnstile in the server's queue. A session releases the turnstile as
//! soon as it has all the slots that it wants.
//!
//! An exclusive section keeps the turnstile and acquires every slot. It does so through the ordinary path for several
//! locks.

use std::{sync::Arc, time::Duration};

use diesel::result::QueryResult;
use log::warn;

use super::{
    acquire::Request,
    log_line::TARGET,
    queries::who_am_i,
    refusal::request_locks,
    tracker::LockTracker,
    waiting::{classify_failure, timed_out},
};
use crate::{
    driver::{
        Driver,
        abort::is_abort,
        retry::{Failed, query_with_retry},
    },
    error::NamedLockError,
    name::{LockName, names::Names, slots::Slots},
    statement::{
        acquire,
        slots::{CountHeld, Enter, Entered, FirstHeld, IsAnyFree, Response, TakeSlot},
        state::SessionState,
    },
    time::Deadline,
    value_types::ConnectionId,
};

/// The shortest and the longest pause that the turnstile's holder makes between two polls of the slots.
const FIRST_PAUSE: Duration = Duration::from_millis(1);
const LONGEST_PAUSE: Duration = Duration::from_millis(50);

/// The longest pause, in milliseconds, between two attempts of a non-waiting request to acquire a busy turnstile. The
/// pauses grow in steps of 1 ms and add up to one second, but the turnstile is usually free again after the first
/// pause.
const LONGEST_TURNSTILE_PAUSE: u64 = 44;

impl LockTracker {
    /// Acquires `wanted` slots. It does not matter which ones.
    pub(super) async fn acquire_slots<D: Driver<C>, C>(
        &mut self,
        conn: &mut C,
        slots: &Arc<Slots>,
        wanted: usize,
        request: &Request,
    ) -> Result<(), NamedLockError> {
        let pause = match self.enter::<D, C>(conn, slots, wanted, request.deadline).await? {
            Response::Slot(_) => Duration::ZERO,
            Response::Full => FIRST_PAUSE,
            Response::Busy => {
                self.get_lock::<D, C>(conn, request.deadline, request.first_wait).await?;
                self.held = 1;
                Duration::ZERO
            }
            Response::HeldBefore if request.reentrant && wanted == 1 => {
                let is_borrowed = self.borrow_slot::<D, C>(conn, slots).await?;
                return if is_borrowed { Ok(()) } else { Err(already_held(slots, self.session)) };
            }
            Response::HeldBefore => return Err(already_held(slots, self.session)),
            Response::UnderPseudoId => {
                return Err(self.refuse_pseudo_id::<D, C>(conn, slots.turnstile().clone(), request.deadline).await);
            }
            Response::SlotWithoutTurnstile(_) | Response::Unclear => {
                return Err(NamedLockError::interrupted(slots.turnstile().clone(), request.deadline, None));
            }
        };
        self.take_slots::<D, C>(conn, slots, wanted, request.deadline, pause).await?;
        (self.in_doubt, self.was_not_held) = (false, false);
        Ok(())
    }

    /// Tries to acquire the turnstile and one slot without waiting on the server, and records what was acquired.
    async fn enter<D: Driver<C>, C>(
        &mut self,
        conn: &mut C,
        slots: &Arc<Slots>,
        wanted: usize,
        deadline: Deadline,
    ) -> Result<Response, NamedLockError> {
        self.names = Names::One(slots.turnstile().clone());
        self.slots = Some(slots.clone());
        let is_last = wanted == 1;
        let mut pauses = (1..=LONGEST_TURNSTILE_PAUSE).map(Duration::from_millis);
        let Entered { response, session, beyond } = loop {
            self.in_doubt = true;
            let entered = try_to_enter::<D, C>(conn, slots, is_last, &mut self.state).await;
            let entered = entered.map_err(|failed| classify_failure(slots.turnstile(), deadline, failed))?;
            if entered.response != Response::Busy {
                break entered;
            }
            // `Busy` also shows that the session holds neither the turnstile nor a slot. So if the session holds any of
            // these locks later, this section has acquired them.
            (self.was_not_held, self.session) = (true, entered.session);
            // The turnstile may be busy just for a moment, while another session passes through it. A non-waiting
            // request would then fail although a slot is free, so retry briefly while there is a free slot.
            let Some(pause) = pauses.next().filter(|_| !deadline.waits()) else { break entered };
            match query_with_retry::<D, C, _>(conn, &IsAnyFree(slots)).await {
                Ok(true) => D::pause(pause).await,
                Ok(false) => break entered,
                Err(error) => {
                    return Err(classify_failure(slots.turnstile(), deadline, Failed { number: None, error }));
                }
            }
        };
        if let Some(other) = beyond {
            warn_of_extra_slot(slots, other);
        }
        self.session = session;
        match response {
            Response::Slot(slot) => {
                self.held = usize::from(!is_last);
                self.set_next_name(slots.slots()[slot].clone());
                self.record_slot(slots, is_last);
            }
            Response::Full => self.held = 1,
            Response::Busy | Response::HeldBefore => {}
            Response::UnderPseudoId | Response::SlotWithoutTurnstile(_) | Response::Unclear => return Ok(response),
        }
        self.in_doubt = false;
        Ok(response)
    }

    /// Polls the slots until the session holds `wanted` of them. The session must hold the turnstile, which is released
    /// when the last slot is acquired.
    async fn take_slots<D: Driver<C>, C>(
        &mut self,
        conn: &mut C,
        slots: &Slots,
        wanted: usize,
        deadline: Deadline,
        mut pause: Duration,
    ) -> Result<(), NamedLockError> {
        let mut round = 0;
        while self.slots.is_some() {
            // `self.held` includes the turnstile, so it equals `wanted` when exactly one slot is missing.
            let is_last = self.held == wanted;
            let mut candidates: Vec<_> =
                (0..slots.slots().len()).filter(|&slot| !self.is_recorded_as_held(&slots.slots()[slot])).collect();
            // The statement waits only for the first candidate, so put a different slot first in each round.
            let first = round % candidates.len();
            candidates.rotate_left(first);
            let awaited = &slots.slots()[candidates[0]];
            if !pause.is_zero() && deadline.has_passed() {
                return Err(timed_out(awaited.clone(), deadline));
            }
            (self.in_doubt, self.was_not_held) = (true, true);
            let pause_now = deadline.at_most(pause).as_secs_f64();
            let query = TakeSlot { slots, candidates: &candidates, pause: pause_now, is_last };
            let (response, session) = request_locks::<D, C, _>(conn, &query, &mut self.state)
                .await
                .map_err(|failed| classify_failure(awaited, deadline, failed))?;
            match response {
                Response::Slot(slot) => {
                    self.check_slot::<D, C>(conn, &slots.slots()[slot], session, deadline).await?;
                    self.record_slot(slots, is_last);
                    pause = Duration::ZERO;
                }
                Response::SlotWithoutTurnstile(slot) => {
                    // The session that got the slot did not hold the turnstile. A proxy may have sent the statement to
                    // another session, which must not keep the slot.
                    self.check_slot::<D, C>(conn, &slots.slots()[slot], session, deadline).await?;
                    return Err(NamedLockError::interrupted(awaited.clone(), deadline, None));
                }
                Response::Full => pause = (pause * 3 / 2).clamp(FIRST_PAUSE, LONGEST_PAUSE),
                _ => return Err(NamedLockError::interrupted(awaited.clone(), deadline, None)),
            }
            self.in_doubt = false;
            round += 1;
        }
        Ok(())
    }

    fn is_recorded_as_held(&self, name: &LockName) -> bool {
        self.names.as_slice()[..self.held].contains(name)
    }

    /// Checks that `slot` was granted to the session that holds the turnstile. A proxy may have sent the two requests
    /// to different sessions.
    async fn check_slot<D: Driver<C>, C>(
        &mut self,
        conn: &mut C,
        slot: &LockName,
        session: ConnectionId,
        deadline: Deadline,
    ) -> Result<(), NamedLockError> {
        self.set_next_name(slot.clone());
        self.check_response::<D, C>(conn, acquire::Response::Granted(session), deadline).await
    }

    /// Replaces the tracker's names with the names that are held, followed by `name`.
    fn set_next_name(&mut self, name: LockName) {
        let held = &self.names.as_slice()[..self.held];
        self.names = held.iter().cloned().chain([name]).collect::<Vec<_>>().into();
    }

    /// Records that the next name, which is a slot, is now held. If `is_last` is set, the turnstile has been released,
    /// so this method also removes the turnstile from the names.
    fn record_slot(&mut self, slots: &Slots, is_last: bool) {
        self.held += 1;
        if is_last {
            let without = self.names.as_slice().iter().filter(|name| *name != slots.turnstile());
            self.names = without.cloned().collect::<Vec<_>>().into();
            (self.held, self.slots) = (self.names.as_slice().len(), None);
        }
    }

    /// Borrows the slot that an outer section holds. Returns `false` if the session holds no slot.
    pub(super) async fn borrow_slot<D: Driver<C>, C>(
        &mut self,
        conn: &mut C,
        slots: &Slots,
    ) -> Result<bool, NamedLockError> {
        let held = self.first_held::<D, C>(conn, slots.slots(), self.session).await;
        match held {
            Ok(Some(slot)) => {
                self.set_next_name(slots.slots()[slot].clone());
                self.record_slot(slots, true);
                self.borrowed.push(0);
                Ok(true)
            }
            Ok(None) => Ok(false),
            Err(source) if is_abort::<D, C>(conn, &source) => Err(NamedLockError::Database(source)),
            Err(source) => {
                // No lock is in doubt, but the query failed despite retries, so the connection can't be trusted.
                self.kill::<D, C>(conn).await;
                Err(NamedLockError::broken(slots.turnstile().clone(), source))
            }
        }
    }

    /// Borrows the turnstile from an exclusive outer section, which also holds all slots. Returns `false` if the
    /// session does not hold the turnstile.
    pub(super) async fn borrow_turnstile<D: Driver<C>, C>(
        &mut self,
        conn: &mut C,
        slots: &Slots,
    ) -> Result<bool, NamedLockError> {
        self.names = Names::One(slots.turnstile().clone());
        let is_outer = self.is_already_held::<D, C>(conn, 0).await?;
        if is_outer {
            self.borrowed.push(0);
            self.held = 1;
        }
        // The query above checked only the turnstile, but the next request also includes slots.
        self.was_not_held = false;
        Ok(is_outer)
    }

    /// Returns `AlreadyHeld` if an exclusive section would have to wait while an outer section of the same session
    /// holds a slot. Two sessions that both tried such an upgrade would wait for each other.
    pub(super) async fn refuse_upgrade<D: Driver<C>, C>(
        &mut self,
        conn: &mut C,
        slots: &Slots,
    ) -> Result<(), NamedLockError> {
        match query_with_retry::<D, C, _>(conn, &CountHeld { names: slots.all() }).await {
            Ok((count, _)) if count <= self.held => Ok(()),
            Ok((_, session)) => Err(already_held(slots, session)),
            Err(source) => {
                self.kill::<D, C>(conn).await;
                Err(NamedLockError::broken(self.name(self.held).clone(), source))
            }
        }
    }

    async fn first_held<D: Driver<C>, C>(
        &self,
        conn: &mut C,
        names: &[LockName],
        session: ConnectionId,
    ) -> QueryResult<Option<usize>> {
        query_with_retry::<D, C, _>(conn, &FirstHeld { names, session: session.get() }).await
    }

    /// Finds out whether the session holds the turnstile or any slots. Call this after a statement got no clear
    /// response.
    ///
    /// If the session is known to have held none of these locks before, the locks that it holds now are recorded for
    /// release. Otherwise a lock that it holds may belong to an outer section. A session that holds any of the locks is
    /// then killed, as in [`resolve_doubt`](Self::resolve_doubt).
    pub(super) async fn resolve_slots<D: Driver<C>, C>(&mut self, conn: &mut C, slots: &Slots) {
        let Ok(session) = who_am_i::<D, C>(conn).await else { return self.kill::<D, C>(conn).await };
        while !self.killed {
            let in_doubt: Vec<_> = slots.all().iter().filter(|name| !self.is_recorded_as_held(name)).cloned().collect();
            match self.first_held::<D, C>(conn, &in_doubt, session).await {
                Ok(None) => break,
                Ok(Some(index)) if self.was_not_held && session == self.session => {
                    self.set_next_name(in_doubt[index].clone());
                    self.held += 1;
                }
                _ => self.kill::<D, C>(conn).await,
            }
        }
    }
}

/// Sends the smallest variant of [`Enter`] that has an attempt for every slot.
async fn try_to_enter<D: Driver<C>, C>(
    conn: &mut C,
    slots: &Slots,
    is_last: bool,
    state: &mut Option<SessionState>,
) -> Result<Entered, Failed> {
    match (slots.slots().len(), is_last) {
        (..=4, true) => request_locks::<D, C, _>(conn, &Enter::<4, true>(slots), state).await,
        (..=4, false) => request_locks::<D, C, _>(conn, &Enter::<4, false>(slots), state).await,
        (..=16, true) => request_locks::<D, C, _>(conn, &Enter::<16, true>(slots), state).await,
        (..=16, false) => request_locks::<D, C, _>(conn, &Enter::<16, false>(slots), state).await,
        (_, true) => request_locks::<D, C, _>(conn, &Enter::<64, true>(slots), state).await,
        (_, false) => request_locks::<D, C, _>(conn, &Enter::<64, false>(slots), state).await,
    }
}

fn already_held(slots: &Slots, session: ConnectionId) -> NamedLockError {
    NamedLockError::AlreadyHeld { name: slots.family.clone(), connection_id: Some(session) }
}

fn warn_of_extra_slot(slots: &Slots, session: ConnectionId) {
    let (beyond, count, connection) = (slots.beyond.escaped(), slots.slots().len(), session.get());
    warn!(
        target: TARGET, connection;
        "`{beyond}` is held by connection {connection}, although there are {count} permits: another program uses a larger number, so more sections than that may run at once"
    );
}
