//! Ends a pooled section, either by releasing the lock or by handing it off to the next task.

use super::{connection_pool::ConnectionPool, kill::KillOnDrop};
use crate::{
    driver::nonblocking::Nonblocking,
    lock::{
        nonblocking::{
            cancel::{AnyOwnedConnection, CloseOnDrop, OwnedConnection, poison},
            section::{ActiveSection, Finished},
        },
        owned::Owned,
    },
    name::LockName,
    pool::protocol::{HandOffCount, HandOffs},
    queue::{line, tasks::Tasks},
    section::{log_line, outcome::Section},
    statement::backend::NamedLockBackend,
};

pub(super) type Turn<P, DB> = line::Turn<LockName, HandOff<P, DB>, Tasks>;

/// A connection in transit from one task to the next. The server has just confirmed that the connection's session holds
/// the lock. If this value is dropped, the connection is closed.
pub(super) struct HandOff<P: ConnectionPool<DB>, DB: NamedLockBackend> {
    pub(super) armed: CloseOnDrop<Owned<P::Connection>>,
    pub(super) count: HandOffCount,
}

/// A pooled section that holds its lock. If this value is dropped, it must first discard the session, and only then end
/// the section's turns in the queue. The fields are declared in that order.
pub(super) struct PooledLock<P: ConnectionPool<DB>, DB: NamedLockBackend> {
    pub(super) active: ActiveSection<Owned<P::Connection>>,
    pub(super) kill_on_drop: KillOnDrop<P, DB>,
    /// The turn in the queue for the first lock. `None` for permits and for shared access, where other tasks may hold
    /// the lock at the same time.
    pub(super) turn: Option<Turn<P, DB>>,
    /// The turns for the remaining locks, if the section has several.
    pub(super) other_turns: Vec<Turn<P, DB>>,
    pub(super) count: HandOffCount,
    /// Whether this kind of section can hand off its lock. See `HandOffs::applies_to`.
    pub(super) supports_hand_off: bool,
}

impl<P: ConnectionPool<DB>, DB: NamedLockBackend> PooledLock<P, DB> {
    /// Ends the section by handing off the lock if possible, and by releasing it otherwise.
    ///
    /// The lock is handed off only after the server has confirmed that it is held. The confirmation can't be deferred,
    /// because the closure may have dropped the future of a statement and left the connection out of sync.
    pub(super) async fn release_or_hand_off<T>(
        mut self,
        hand_offs: &HandOffs,
        names: &[LockName],
        value: T,
    ) -> Section<T> {
        let can_pass = self.turn.as_ref().is_some_and(Turn::<P, DB>::can_pass);
        let can_hand_off = self.supports_hand_off && hand_offs.allows_another(self.count) && can_pass && {
            self.active.has_no_transaction() && self.active.is_confirmed().await
        };
        let (section, handed_off) =
            if can_hand_off { self.hand_off(value).await } else { (self.release(value).await, None) };
        hand_offs.report_end(names, &section, handed_off);
        section
    }

    /// Hands off or releases the lock. Call this when the server has just granted the lock, but the caller that
    /// requested it was cancelled.
    pub(super) async fn pass_on(self) {
        let _ = if self.supports_hand_off { self.hand_off(()).await.0 } else { self.release(()).await };
    }

    /// Ends the section after the closure has panicked. Closes the connection, because the closure may have left a
    /// transaction open with raw SQL.
    pub(super) async fn end_after_panic(self) {
        let close = |mut conn| {
            poison(&mut conn);
            P::Connection::close(conn);
        };
        let _ = self.release_with((), close).await;
    }

    async fn release<T>(self, value: T) -> Section<T> {
        self.release_with(value, drop).await
    }

    /// Releases the lock, passes the connection to `dispose_of_conn`, and then ends the section's turns.
    async fn release_with<T>(self, value: T, dispose_of_conn: fn(P::Connection)) -> Section<T> {
        let Self { active, mut kill_on_drop, turn, other_turns, .. } = self;
        let Finished { conn: Owned(conn), section, was_killed } = active.finish(value).await;
        if !was_killed {
            kill_on_drop.disarm();
        }
        // Dispose of the connection before ending the turn, because the next task may need this connection.
        dispose_of_conn(conn);
        drop(kill_on_drop);
        drop((turn, other_turns));
        section
    }

    /// Hands off the lock to the next task, or releases it if that task has left the queue. If the lock was handed off,
    /// also returns the number of hand-offs since the server granted it.
    async fn hand_off<T>(self, value: T) -> (Section<T>, Option<u32>) {
        let Self { active, mut kill_on_drop, turn, count, .. } = self;
        let (section, armed) = active.keep(value);
        let count = count.incremented();
        match turn.expect(HAS_TURN).pass(HandOff { armed, count }) {
            Ok(()) => {
                kill_on_drop.disarm();
                (section, Some(count.hand_offs))
            }
            Err((turn, hand_off)) => {
                if !release_kept(hand_off.armed).await {
                    kill_on_drop.disarm();
                }
                drop(kill_on_drop);
                drop(turn);
                (section, None)
            }
        }
    }
}

/// Releases a lock whose hand-off failed because the next task has left the queue. Returns whether the session was
/// killed.
async fn release_kept<C: AnyOwnedConnection>(mut armed: CloseOnDrop<Owned<C>>) -> bool {
    let (conn, tracker) = armed.parts();
    let released = tracker.release::<Nonblocking, _>(conn).await;
    log_line::hand_off_unclaimed(tracker, &released);
    let was_killed = tracker.was_killed();
    drop(armed.disarm());
    was_killed
}

const HAS_TURN: &str = "a lock that is handed off is in its turn";
