//! Ends a pooled section, either by releasing the lock or by handing it off to the next thread.

use std::{
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    time::{Duration, Instant},
};

use diesel::r2d2::{ManageConnection, Pool, PooledConnection};
use log::warn;
use scopeguard::ScopeGuard;

use super::NamedLockPoolBuilder;
use crate::{
    driver::{RESPONSE_LIMIT, connection::AnyConnection},
    error::NamedLockError,
    lock::{
        blocking::section::{ActiveSection, is_held_by, release_kept, was_held},
        owned::Owned,
    },
    name::LockName,
    pool::protocol::{HandOffCount, HandOffs},
    queue::{
        group::{Group, Member},
        line,
    },
    section::{log_line::TARGET, outcome::Section, tracker::LockTracker},
    statement::holder::ServerIncarnation,
    value_types::ConnectionId,
};

pub(super) type Turn<M> = line::Turn<LockName, HandOff<M>>;
pub(super) type ActivePooledSection<M> = ActiveSection<Owned<PooledConnection<M>>>;

/// A pooled section that holds its lock. If this value is dropped, it first releases the lock, and then ends the
/// section's turns in the queue.
pub(super) struct PooledLock<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    pub(super) active: ActivePooledSection<M>,
    /// The turn in the queue for the first lock. `None` for permits and for shared access, where other threads may
    /// hold the lock at the same time. Also `None` after `PooledGuard::keep_alive` has taken the turn.
    pub(super) turn: Option<Turn<M>>,
    /// The turns for the remaining locks, if the section has several.
    pub(super) other_turns: Vec<Turn<M>>,
    pub(super) count: HandOffCount,
    /// Tracks which hand-offs of this lock are still unconfirmed. Used only with group confirmation.
    pub(super) confirmations: Option<PendingConfirmations>,
    /// Whether this kind of section can hand off its lock. See `HandOffs::applies_to`.
    pub(super) supports_hand_off: bool,
}

impl<M> PooledLock<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    /// Detaches the section's turns from the current thread, so that the section may move to another thread.
    pub(super) fn detach(&self) {
        self.turn.iter().chain(&self.other_turns).for_each(Turn::<M>::detach);
    }

    /// Runs `work`, which calls application code. If `work` panics, ends the section and then resumes the panic.
    pub(super) fn run<T>(mut self, work: impl FnOnce(&mut ActivePooledSection<M>) -> T) -> (Self, T) {
        match catch_unwind(AssertUnwindSafe(|| work(&mut self.active))) {
            Ok(value) => (self, value),
            Err(panic) => {
                self.end_after_panic();
                resume_unwind(panic)
            }
        }
    }

    /// Ends the section by handing off the lock if possible, and by releasing it otherwise.
    ///
    /// `may_defer_proof` matters only with group confirmation. It allows a hand-off before the server has confirmed
    /// that the lock is still held.
    pub(super) fn release_or_hand_off<T>(
        mut self,
        options: &NamedLockPoolBuilder<M>,
        names: &[LockName],
        value: T,
        may_defer_proof: bool,
    ) -> Section<T> {
        self.limit_release_time();
        let hand_offs = &options.hand_offs;
        let can_hand_off = self.can_hand_off(hand_offs);
        if can_hand_off {
            // Clear the statement cache before asking the server to confirm the lock. The confirmation then also shows
            // that the session is still alive after the cache was cleared.
            self.active.clear_cache_if_failed();
        }
        let may_defer_proof = may_defer_proof && can_hand_off && self.active.rules_out_raw_transaction();
        let (section, handed_off) = if !can_hand_off {
            (self.release(value), None)
        } else if let Some(member) = self.join_group(may_defer_proof) {
            let (mut section, handed_off) = self.hand_off(value);
            section.error = wait_for_confirmation(&member, &names[0], &options.pool);
            (section, handed_off)
        } else if self.confirm_held(hand_offs.group_confirmation) {
            self.hand_off(value)
        } else {
            (self.release(value), None)
        };
        hand_offs.report_end(names, &section, handed_off);
        section
    }

    /// Makes the section's turns expire after `RESPONSE_LIMIT`, so that the next thread can proceed if the release
    /// hangs on a dead connection.
    fn limit_release_time(&self) {
        let expiry = Some(Instant::now() + RESPONSE_LIMIT);
        self.turn.iter().chain(&self.other_turns).for_each(|turn| turn.expire_at(expiry));
    }

    fn can_hand_off(&mut self, hand_offs: &HandOffs) -> bool {
        let can_pass = || self.turn.as_ref().is_some_and(Turn::<M>::can_pass);
        self.supports_hand_off && hand_offs.allows_another(self.count) && can_pass() && self.active.has_no_transaction()
    }

    /// Joins the group of unconfirmed hand-offs, if this section may hand off its lock without a confirmation.
    ///
    /// A thread that also has the turn for another lock never joins, because it could deadlock. The next section might
    /// wait for that other lock, while this thread waits for the next section to deliver the proof.
    fn join_group(&self, may_defer_proof: bool) -> Option<Member<HolderSession>> {
        let confirmations = self
            .confirmations
            .as_ref()
            .filter(|confirmations| may_defer_proof && may_join(confirmations, self.active.held()))?;
        self.turn.as_ref()?.is_only_turn_of_thread().then(|| confirmations.join())
    }

    /// Queries the server, and returns whether the session still holds the lock.
    ///
    /// With group confirmation (`is_grouped`), the first confirmation starts a group. Each later confirmation proves
    /// that the lock was held throughout every section that has joined the group so far.
    fn confirm_held(&mut self, is_grouped: bool) -> bool {
        match &self.confirmations {
            None if is_grouped => {
                let session = self.active.session();
                self.confirmations = self
                    .active
                    .confirmed_on()
                    .map(|server| PendingConfirmations::new(HolderSession { session, server }));
                self.confirmations.is_some()
            }
            confirmations => {
                let is_confirmed = self.active.is_confirmed();
                confirmations.iter().filter(|_| is_confirmed).for_each(PendingConfirmations::prove);
                is_confirmed
            }
        }
    }

    fn release<T>(self, value: T) -> Section<T> {
        let Self { active, turn, other_turns, confirmations, .. } = self;
        confirmations.iter().for_each(PendingConfirmations::announce_release);
        let (conn, section) = active.finish(value);
        confirmations.into_iter().for_each(|confirmations| confirmations.end(was_held(section.error.as_ref())));
        // Put the connection back into the pool before ending the turn, because the next thread may need this
        // connection.
        drop(conn);
        drop((turn, other_turns));
        section
    }

    /// Ends the section after the closure has panicked. This method does not panic itself.
    pub(super) fn end_after_panic(self) {
        self.limit_release_time();
        let Self { active, turn, other_turns, confirmations, .. } = self;
        confirmations.iter().for_each(PendingConfirmations::announce_release);
        let (conn, was_held) = active.end_after_panic();
        confirmations.into_iter().for_each(|confirmations| confirmations.end(was_held));
        drop(conn);
        drop((turn, other_turns));
    }

    /// Hands off the lock to the next thread, or releases it if that thread has left the queue. If the lock was handed
    /// off, also returns the number of hand-offs since the server granted it.
    fn hand_off<T>(self, value: T) -> (Section<T>, Option<u32>) {
        let Self { active, turn, count, confirmations, .. } = self;
        let (Owned(conn), section, tracker) = active.keep(value);
        let count = count.incremented();
        match turn.expect(HAS_TURN).pass(LockedConnection { conn, tracker, count, confirmations }.into_hand_off()) {
            Ok(()) => (section, Some(count.hand_offs)),
            Err((turn, hand_off)) => {
                drop(hand_off);
                drop(turn);
                (section, None)
            }
        }
    }
}

const HAS_TURN: &str = "a lock that is handed off is in its turn";

/// A [`LockedConnection`] in transit to the next thread. If this value is dropped before the next thread takes over the
/// connection, the lock is released.
pub(super) type HandOff<M> = ScopeGuard<LockedConnection<M>, fn(LockedConnection<M>)>;

/// A connection whose session holds the lock. Either the server has just confirmed that the lock is held, or a group
/// confirmation is still pending.
pub(super) struct LockedConnection<M: ManageConnection> {
    pub(super) conn: PooledConnection<M>,
    pub(super) tracker: LockTracker,
    pub(super) count: HandOffCount,
    pub(super) confirmations: Option<PendingConfirmations>,
}

impl<M> LockedConnection<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    pub(super) fn into_hand_off(self) -> HandOff<M> {
        scopeguard::guard(self, |locked| {
            let Self { mut conn, tracker, confirmations, .. } = locked;
            confirmations.iter().for_each(PendingConfirmations::announce_release);
            let was_held = release_kept(&mut conn, tracker);
            confirmations.into_iter().for_each(|confirmations| confirmations.end(was_held));
        })
    }
}

/// Identifies the session that holds the lock, and that session's server. With this information, another connection can
/// check whether the session still holds the lock.
pub(super) struct HolderSession {
    pub(super) session: ConnectionId,
    pub(super) server: ServerIncarnation,
}

pub(super) type PendingConfirmations = Group<HolderSession>;

/// With group confirmation, a section may hand off its lock without a proof only if it ran for less than this time.
/// This is also how long the section then waits for a proof before it queries the server itself.
const MAX_UNCONFIRMED_TIME: Duration = Duration::from_millis(5);
/// The longest pause between a section's own attempts to get a proof. The section retries if the pool had no idle
/// connection, or if the response was inconclusive.
const MAX_BACKOFF: Duration = Duration::from_millis(100);
/// The largest number of consecutive hand-offs without a proof. Confirming every eighth hand-off already gives most of
/// the possible speedup, and limits the damage of a lost session to eight sections.
const MAX_UNCONFIRMED: u32 = 7;

/// Returns whether a section may hand off its lock without a proof. `held` is how long the section has held the lock.
pub(super) fn may_join(confirmations: &PendingConfirmations, held: Duration) -> bool {
    held < MAX_UNCONFIRMED_TIME && confirmations.unproven() < MAX_UNCONFIRMED
}

/// Waits for proof that the lock was held until the end of `member`'s section. Returns a `Lost` error if that can't be
/// proven.
///
/// The proof usually comes from a later section, but that section may run for a long time. Any session can query who
/// holds a lock, so this function also sends the query itself if the pool has an idle connection.
pub(super) fn wait_for_confirmation<M>(
    member: &Member<HolderSession>,
    name: &LockName,
    pool: &Pool<M>,
) -> Option<NamedLockError>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    let HolderSession { session, server } = member.holder();
    let mut pause = MAX_UNCONFIRMED_TIME;
    loop {
        match member.wait(Some(Instant::now() + pause)) {
            Some(true) => return None,
            Some(false) => {
                let lost = NamedLockError::Lost {
                    name: name.clone(),
                    connection_id: *session,
                    source: None,
                    idle_limit: None,
                };
                warn!(target: TARGET, connection = session.get(); "{lost}");
                return Some(lost);
            }
            None => {}
        }
        match pool.try_get().and_then(|mut conn| is_held_by(&mut conn, name, *session, server)) {
            Some(true) => member.prove(),
            Some(false) => member.disprove(),
            None => {}
        }
        pause = MAX_BACKOFF.min(pause * 2);
    }
}
