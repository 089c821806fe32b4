//! Starts a pooled section. The section waits in the queue, checks out a connection, and acquires the lock on the
//! server.

use std::time::{Duration, Instant};

use diesel::r2d2::{ManageConnection, PooledConnection};
use scopeguard::ScopeGuard;

use super::{
    NamedLockPool, NamedLockPoolBuilder,
    hand_off::{ActivePooledSection, HandOff, LockedConnection, PooledLock, Turn},
};
use crate::{
    driver::{blocking::Blocking, connection::AnyConnection},
    error::NamedLockError,
    lock::{NamedLock, blocking::section, owned::Owned},
    name::LockName,
    nesting::Origin,
    pool::protocol::{HandOffCount, WaitTimes, after_checkout, checkout_limit, timed_out_in_queue},
    queue::line::{NoTurn, Queue},
    section::{acquire::Request, outcome::Section, replacement::needs_other_connection},
};

/// How far a checkout or an attempt to acquire the lock may overrun its time limit. A thread that takes even longer is
/// probably hanging on a dead connection, so the thread loses its turn in the queue.
const OVERDUE_AFTER: Duration = Duration::from_secs(2);

/// A section that has not acquired its lock yet, together with the time that it has spent waiting so far.
pub(super) struct PooledSection<'a, M: ManageConnection> {
    queue: &'a Queue<LockName, HandOff<M>>,
    options: &'a NamedLockPoolBuilder<M>,
    lock: &'a NamedLock,
    request: Request,
    wait_times: WaitTimes,
}

impl<'a, M> PooledSection<'a, M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    pub(super) fn new(locks: &'a NamedLockPool<M>, lock: &'a NamedLock) -> Result<Self, NamedLockError> {
        let (queue, options) = (&locks.0.queue, &locks.0.options);
        Ok(Self { queue, options, lock, request: lock.request()?, wait_times: WaitTimes::default() })
    }

    /// Waits for the lock, runs `work`, and then releases the lock or hands it off.
    pub(super) fn run<T, E>(
        self,
        work: impl FnOnce(&mut PooledConnection<M>) -> Result<T, E>,
    ) -> Result<Section<Result<T, E>>, NamedLockError> {
        let (options, names) = (self.options, self.lock.names());
        let (mut pooled, result) = self.enter(true)?.run(|active| active.call(work));
        pooled.active.note_result(&result);
        let may_defer_proof = result.is_ok();
        Ok(pooled.release_or_hand_off(options, names, result, may_defer_proof))
    }

    /// Runs a closure that may return any type. The return value does not show whether the closure succeeded, so the
    /// lock is never handed off without a confirmation from the server.
    pub(super) fn section<T>(
        self,
        work: impl FnOnce(&mut PooledConnection<M>) -> T,
    ) -> Result<Section<T>, NamedLockError> {
        let (options, names) = (self.options, self.lock.names());
        let (pooled, value) = self.enter(true)?.run(|active| active.call(work));
        Ok(pooled.release_or_hand_off(options, names, value, false))
    }

    /// Waits until this section has its turn in the queue and holds the lock.
    ///
    /// With group confirmation, a lock may be handed off before the server has confirmed that it is still held. If
    /// group confirmation is on and `accepts_unproven` is `false`, this section therefore accepts no hand-off at all.
    pub(super) fn enter(mut self, accepts_unproven: bool) -> Result<PooledLock<M>, NamedLockError> {
        let (hand_offs, names) = (&self.options.hand_offs, self.lock.names());
        let pooled =
            self.wait_and_begin(accepts_unproven).inspect_err(|error| hand_offs.report_failure(names, error))?;
        let (pooled, ()) = pooled.run(|active| hand_offs.report_waited(names, active.waited(), self.wait_times));
        Ok(pooled)
    }

    fn wait_and_begin(&mut self, accepts_unproven: bool) -> Result<PooledLock<M>, NamedLockError> {
        let (first, others) = self.lock.names().split_first().expect("a lock has a name");
        let supports_hand_off = self.options.hand_offs.applies_to(self.lock, &self.request);
        let takes_hand_off = supports_hand_off && (accepts_unproven || !self.options.hand_offs.group_confirmation);
        let (turn, hand_off) = match self.request.needs_queue() {
            true => self.wait_for_turn(first, takes_hand_off).map(|(turn, hand_off)| (Some(turn), hand_off))?,
            false => (None, None),
        };
        let turn_of = |name| self.wait_for_turn(name, false).map(|(turn, _)| turn);
        let other_turns = others.iter().map(turn_of).collect::<Result<Vec<_>, _>>()?;
        self.wait_times.in_queue = self.request.deadline.elapsed();
        let (active, count, confirmations) = match hand_off.map(ScopeGuard::into_inner) {
            Some(LockedConnection { conn, tracker, count, confirmations }) => {
                (section::resume(Owned(conn), tracker, self.wait_times.in_queue), count, confirmations)
            }
            None => (self.begin(turn.iter().chain(&other_turns))?, HandOffCount::new(), None),
        };
        turn.iter().chain(&other_turns).for_each(|turn| turn.set_holder(active.session().get()));
        // Several sections can hold permits at the same time. So a section that has acquired a permit ends its turn in
        // the queue here, which lets the next section acquire another permit.
        let turn = turn.filter(|_| self.request.is_exclusive());
        Ok(PooledLock { active, turn, other_turns, count, confirmations, supports_hand_off })
    }

    fn wait_for_turn(
        &self,
        name: &LockName,
        takes_hand_off: bool,
    ) -> Result<(Turn<M>, Option<HandOff<M>>), NamedLockError> {
        let deadline = self.request.deadline;
        self.queue.enter(name, deadline.instant(), takes_hand_off).map_err(|no_turn| match no_turn {
            NoTurn::OwnTurn => NamedLockError::AlreadyHeld { name: name.clone(), connection_id: None },
            NoTurn::Deadlock if deadline.waits() => {
                NamedLockError::Deadlock { name: name.clone(), source: None, origin: Origin::here() }
            }
            // A section with a timeout of zero never waits, so it can't deadlock. Report `NoTurn::Deadlock` as a
            // timeout for such a section.
            NoTurn::Deadlock | NoTurn::TimedOut => timed_out_in_queue(name, deadline, self.queue.holder(name)),
        })
    }

    fn checkout_limit(&self) -> Duration {
        checkout_limit(self.request.deadline, self.options.pool.connection_timeout())
    }

    fn check_out(&mut self) -> Result<PooledConnection<M>, NamedLockError> {
        let (pool, deadline) = (&self.options.pool, self.request.deadline);
        let (limit, start) = (self.checkout_limit(), Instant::now());
        let conn = match pool.get_timeout(limit) {
            // r2d2's timeout does not cover its test of a connection, and that test hangs if the connection is dead. So
            // a checkout can succeed long after the limit.
            Ok(_) if start.elapsed().saturating_sub(limit) > OVERDUE_AFTER => {
                Err("the pool's test of a connection took too long".into())
            }
            conn => conn.map_err(Box::from),
        };
        self.wait_times.in_checkout += start.elapsed();
        conn.map_err(|source| self.wait_times.no_connection(&self.lock.names()[0], deadline, source))
    }

    /// Checks out a connection and acquires the locks on it. If the connection turns out to be broken, for example
    /// because the server was restarted, retries on another connection.
    fn begin<'t>(
        &mut self,
        turns: impl Iterator<Item = &'t Turn<M>> + Clone,
    ) -> Result<ActivePooledSection<M>, NamedLockError> {
        let deadline = self.request.deadline;
        let mut retries_left = self.options.pool.max_size();
        let expire_turns_after = |time: Duration| {
            let expiry = Instant::now().checked_add(time.saturating_add(OVERDUE_AFTER));
            turns.clone().for_each(|turn| turn.expire_at(expiry));
        };
        loop {
            expire_turns_after(self.checkout_limit());
            let conn = Owned(self.check_out()?);
            expire_turns_after(deadline.at_most(Duration::MAX));
            let (mut conn, error) = match section::begin(conn, self.lock.locks().clone(), after_checkout(&self.request))
            {
                Ok(active) => return Ok(active),
                Err(failed) => failed,
            };
            let may_retry = retries_left > 0 && !deadline.has_timed_out_waiting();
            if !may_retry || !needs_other_connection::<Blocking, _>(&mut *conn, &error) {
                return Err(self.wait_times.add_to(section::with_holder(error, &mut *conn)));
            }
            retries_left -= 1;
        }
    }
}
