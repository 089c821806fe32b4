//! The end of a section: a release, or a hand-off to the next thread.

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
    session::ConnectionId,
    statement::holder::ServerIncarnation,
};

pub(super) type Turn<M> = line::Turn<LockName, HandOff<M>>;
pub(super) type ActivePooledSection<M> = ActiveSection<Owned<PooledConnection<M>>>;

/// A section that holds its lock. If it is dropped, the lock is released before the turns end.
pub(super) struct PooledLock<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    pub(super) active: ActivePooledSection<M>,
    /// `None` if another thread may acquire such a lock, too.
    pub(super) turn: Option<Turn<M>>,
    pub(super) other_turns: Vec<Turn<M>>,
    pub(super) count: HandOffCount,
    /// The hand-offs so far, if the pool confirms in groups.
    pub(super) confirmations: Option<PendingConfirmations>,
    /// Whether the lock can be handed off at all.
    pub(super) supports_hand_off: bool,
}

impl<M> PooledLock<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    /// From now on, its turns may move between threads.
    pub(super) fn detach(&self) {
        self.turn.iter().chain(&self.other_turns).for_each(Turn::<M>::detach);
    }

    /// Runs the caller's code. If it panics, the section ends first.
    pub(super) fn run<T>(mut self, work: impl FnOnce(&mut ActivePooledSection<M>) -> T) -> (Self, T) {
        match catch_unwind(AssertUnwindSafe(|| work(&mut self.active))) {
            Ok(value) => (self, value),
            Err(panic) => {
                self.end_after_panic();
                resume_unwind(panic)
            }
        }
    }

    /// Ends the section. `may_defer_proof` says whether the lock may be handed off before it is proven to be held, if
    /// the pool confirms in groups.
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
            // This comes first, so that the confirmation also shows that the session has survived it.
            self.active.clear_cache_if_failed();
        }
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

    /// If the release hangs on a dead connection, the next thread gets the turn.
    fn limit_release_time(&self) {
        let expiry = Some(Instant::now() + RESPONSE_LIMIT);
        self.turn.iter().chain(&self.other_turns).for_each(|turn| turn.expire_at(expiry));
    }

    fn can_hand_off(&mut self, hand_offs: &HandOffs) -> bool {
        let can_pass = || self.turn.as_ref().is_some_and(Turn::<M>::can_pass);
        self.supports_hand_off && hand_offs.allows_another(self.count) && can_pass() && self.active.has_no_transaction()
    }

    /// A thread with another turn does not join: another thread may wait for that turn, and this one then for a proof
    /// by the other.
    fn join_group(&self, may_defer_proof: bool) -> Option<Member<HolderSession>> {
        let confirmations = self
            .confirmations
            .as_ref()
            .filter(|confirmations| may_defer_proof && may_join(confirmations, self.active.held()))?;
        self.turn.as_ref()?.is_only_turn_of_thread().then(|| confirmations.join())
    }

    /// Whether the server says that the lock is held. The first response starts a group, and each later response proves
    /// the group so far.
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
        // Before the turn ends, because the next thread may need this connection.
        drop(conn);
        drop((turn, other_turns));
        section
    }

    /// Ends the section after a panic of the closure. Nothing panics here again.
    pub(super) fn end_after_panic(self) {
        self.limit_release_time();
        let Self { active, turn, other_turns, confirmations, .. } = self;
        confirmations.iter().for_each(PendingConfirmations::announce_release);
        let (conn, was_held) = active.end_after_panic();
        confirmations.into_iter().for_each(|confirmations| confirmations.end(was_held));
        drop(conn);
        drop((turn, other_turns));
    }

    /// Hands off the lock to the next thread, or releases it if that thread has left. Returns the number of the
    /// hand-off.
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

/// Releases the lock when it is dropped anywhere on its way.
pub(super) type HandOff<M> = ScopeGuard<LockedConnection<M>, fn(LockedConnection<M>)>;

/// A connection whose session holds the lock: the server has just confirmed that, or it is still to be proven.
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

/// The session that holds the lock, as other sessions of the same server see it.
pub(super) struct HolderSession {
    pub(super) session: ConnectionId,
    pub(super) server: ServerIncarnation,
}

pub(super) type PendingConfirmations = Group<HolderSession>;

/// The longest section that is handed off before its proof, and the longest wait for the sections behind it before it
/// queries the server itself.
const MAX_UNCONFIRMED_TIME: Duration = Duration::from_millis(5);
/// After this, it retries, if no connection was idle, or the response decided nothing.
const MAX_BACKOFF: Duration = Duration::from_millis(100);
/// One response for eight hand-offs gains most of what can be gained. And if the session is lost, only eight sections
/// are lost.
const MAX_UNCONFIRMED: u32 = 7;

/// Whether a section that took this long can be handed off before its proof.
pub(super) fn may_join(confirmations: &PendingConfirmations, held: Duration) -> bool {
    held < MAX_UNCONFIRMED_TIME && confirmations.unproven() < MAX_UNCONFIRMED
}

/// Waits for the proof. As long as the pool has an idle connection, a section does not wait for a long section behind
/// it, because any session can query the holder of a lock.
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
