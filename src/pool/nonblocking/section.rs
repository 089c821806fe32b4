//! Starts a pooled section. The section waits in the queue, checks out a connection, and acquires the lock on the
//! server.

use std::{
    any::Any,
    io,
    panic::resume_unwind,
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use scopeguard::ScopeGuard;
use tokio::time::timeout;

use super::{
    NamedLockPool, Shared,
    acquire::{Turns, acquire},
    connection_pool::ConnectionPool,
    hand_off::{HandOff, PooledLock, Turn},
    kill::KillOnDrop,
};
use crate::{
    error::NamedLockError,
    lock::{
        NamedLock,
        nonblocking::{
            section::ActiveSection,
            transaction::transaction,
            work::{AsyncWork, catch_panic},
        },
        owned::Owned,
    },
    name::LockName,
    pool::protocol::{HandOffCount, HandOffs, WaitTimes, after_checkout, checkout_limit, timed_out_in_queue},
    queue::tasks,
    section::{acquire::Request, outcome::Section},
    statement::backend::NamedLockBackend,
};

/// A section that has not acquired its lock yet, together with the time that it has spent waiting so far.
pub(super) struct PooledSection<P: ConnectionPool<DB>, DB: NamedLockBackend> {
    shared: Arc<Shared<P, DB>>,
    lock: NamedLock,
    request: Request,
    wait_times: WaitTimes,
}

impl<P: ConnectionPool<DB>, DB: NamedLockBackend> PooledSection<P, DB> {
    pub(super) fn new(locks: &NamedLockPool<P, DB>, lock: NamedLock) -> Result<Self, NamedLockError> {
        let request = lock.request()?;
        Ok(Self { shared: locks.0.clone(), lock, request, wait_times: WaitTimes::default() })
    }

    /// Waits for the lock, runs `work`, and then releases the lock or hands it off. Given the value of `work`,
    /// `has_failed` tells whether that is an error.
    pub(super) async fn run<T, F>(self, work: F, has_failed: fn(&T) -> bool) -> Result<Section<T>, NamedLockError>
    where
        T: Send,
        for<'r> F: AsyncFnOnce(&'r mut P::Connection) -> T + AsyncWork<&'r mut P::Connection, T, Future: Send> + Send,
    {
        let (shared, lock) = (self.shared.clone(), self.lock.clone());
        let mut pooled = self.enter().await?;
        let scope = pooled.active.idle_scope();
        let outcome = scope.run(pin!(pooled.active.call(work))).await;
        pooled.active.tracker().note_failure(outcome.as_ref().is_ok_and(has_failed));
        Ok(release_or_hand_off(&shared.hand_offs, lock.names(), pooled, outcome).await)
    }

    /// Runs `work` inside a transaction, once the lock is held.
    pub(super) async fn run_transaction<T, E, F>(self, work: F) -> Result<T, E>
    where
        T: Send,
        E: From<NamedLockError> + From<diesel::result::Error> + Send,
        for<'r> F: AsyncFnOnce(&'r mut P::Connection) -> Result<T, E>
            + AsyncWork<&'r mut P::Connection, Result<T, E>, Future: Send>
            + Send,
    {
        let (shared, lock) = (self.shared.clone(), self.lock.clone());
        let mut pooled = self.enter().await?;
        let scope = pooled.active.idle_scope();
        let outcome = scope.run(pin!(catch_panic(transaction(pooled.active.conn(), &lock.names()[0], work)))).await;
        pooled.active.tracker().note_failure(matches!(outcome, Ok(Err(_))));
        release_or_hand_off(&shared.hand_offs, lock.names(), pooled, outcome).await.into_result()
    }

    /// Waits until this section has its turn in the queue and holds the lock.
    pub(super) async fn enter(mut self) -> Result<PooledLock<P, DB>, NamedLockError> {
        // Restart the timeout, because the future may have been created long before this first poll.
        self.request.deadline = self.lock.timeout.start();
        let pooled = self.wait_and_begin().await;
        let (hand_offs, names) = (&self.shared.hand_offs, self.lock.names());
        let pooled = pooled.inspect_err(|error| hand_offs.report_failure(names, error))?;
        hand_offs.report_waited(names, pooled.active.waited(), self.wait_times);
        Ok(pooled)
    }

    async fn wait_and_begin(&mut self) -> Result<PooledLock<P, DB>, NamedLockError> {
        let supports_hand_off = self.shared.hand_offs.applies_to(&self.lock, &self.request);
        let (turn, hand_off) = match self.request.needs_queue() {
            true => self.wait_for_turn(0, supports_hand_off).await.map(|(turn, hand_off)| (Some(turn), hand_off))?,
            false => (None, None),
        };
        let mut other_turns = Vec::new();
        for index in 1..self.lock.names().len() {
            other_turns.push(self.wait_for_turn(index, false).await?.0);
        }
        self.wait_times.in_queue = self.request.deadline.elapsed();
        let mut turns = (turn, other_turns);
        let (active, count) = match hand_off {
            Some(HandOff { armed, count }) => (ActiveSection::resume(armed, self.wait_times.in_queue), count),
            None => (self.begin(&mut turns).await?, HandOffCount::new()),
        };
        let (turn, other_turns) = turns;
        turn.iter().chain(&other_turns).for_each(|turn| turn.set_holder(active.session().get()));
        // Several sections can hold permits at the same time. So a section that has acquired a permit ends its turn in
        // the queue here, which lets the next section acquire another permit.
        let turn = turn.filter(|_| self.request.is_exclusive());
        let kill_on_drop = KillOnDrop::new(&self.shared, active.session(), active.locks());
        Ok(PooledLock { active, kill_on_drop, turn, other_turns, count, supports_hand_off })
    }

    async fn wait_for_turn(
        &self,
        index: usize,
        takes_hand_off: bool,
    ) -> Result<(Turn<P, DB>, Option<HandOff<P, DB>>), NamedLockError> {
        let (name, deadline) = (&self.lock.names()[index], self.request.deadline);
        // If this caller times out or is cancelled, an inherited wait for the lock may no longer be needed.
        let on_leave = scopeguard::guard((), |()| self.shared.end_unwanted_wait(name));
        let turn = tasks::enter(&self.shared.queue, name, deadline, takes_hand_off).await;
        if turn.is_some() {
            ScopeGuard::into_inner(on_leave);
        }
        // If the turn comes after the deadline, there is no time left to acquire the lock. Keep such a turn only if the
        // lock was handed off with it.
        let turn = turn.filter(|(_, hand_off)| hand_off.is_some() || !deadline.has_timed_out_waiting());
        turn.ok_or_else(|| timed_out_in_queue(name, deadline, self.shared.queue.holder(name)))
    }

    async fn check_out(&mut self) -> Result<P::Connection, NamedLockError> {
        let deadline = self.request.deadline;
        let start = Instant::now();
        let conn = timeout(checkout_limit(deadline, Duration::MAX), self.shared.check_out()).await;
        self.wait_times.in_checkout += start.elapsed();
        let conn = conn.unwrap_or_else(|_| Err(io::Error::from(io::ErrorKind::TimedOut).into()));
        conn.map_err(|source| self.wait_times.no_connection(&self.lock.names()[0], deadline, source))
    }

    /// Checks out a connection and acquires the locks on it. If the connection turns out to be broken, for example
    /// because the server was restarted, retries on another connection.
    async fn begin(&mut self, turns: &mut Turns<P, DB>) -> Result<ActiveSection<Owned<P::Connection>>, NamedLockError> {
        let deadline = self.request.deadline;
        let mut retries_left = self.shared.pool.size();
        loop {
            let conn = self.check_out().await?;
            let request = after_checkout(&self.request);
            let failure = match acquire(&self.shared, conn, &self.lock, request, turns).await {
                Ok(active) => return Ok(active),
                Err(failure) => failure,
            };
            if failure.is_broken() && retries_left > 0 && !deadline.has_timed_out_waiting() {
                retries_left -= 1;
                drop(failure.into_parts());
            } else {
                return Err(self.wait_times.add_to(failure.with_holder().await.into_parts().1));
            }
        }
    }
}

/// Ends a section whose closure has returned or panicked.
async fn release_or_hand_off<P: ConnectionPool<DB>, DB: NamedLockBackend, T>(
    hand_offs: &HandOffs,
    names: &[LockName],
    pooled: PooledLock<P, DB>,
    outcome: Result<T, Box<dyn Any + Send>>,
) -> Section<T> {
    match outcome {
        Ok(value) => pooled.release_or_hand_off(hand_offs, names, value).await,
        Err(panic) => {
            pooled.end_after_panic().await;
            resume_unwind(panic)
        }
    }
}
