//! The end of a section: a release, or a hand-off to the next task.

use std::{sync::Arc, time::Duration};

use tokio::{runtime::Handle, time::timeout};

use super::{Shared, connection_pool::ConnectionPool};
use crate::{
    driver::{close::Closable, nonblocking::Nonblocking},
    lock::{
        nonblocking::{
            cancel::{AnyOwnedConnection, CloseOnDrop, OwnedConnection, kill_on_drop},
            section::{ActiveSection, Finished},
        },
        owned::Owned,
    },
    name::{LockName, names::Names},
    pool::protocol::{HandOffCount, HandOffs},
    queue::{line, tasks::Tasks},
    section::{kill::kill_holder, log_line, outcome::Section, tracker::LockTracker},
    session::ConnectionId,
    statement::backend::NamedLockBackend,
};

pub(super) type Turn<P, DB> = line::Turn<LockName, HandOff<P, DB>, Tasks>;

/// The connection that is handed off from one task to the next. Its session was just seen to hold the lock. If it is
/// dropped, the connection is closed.
pub(super) struct HandOff<P: ConnectionPool<DB>, DB: NamedLockBackend> {
    pub(super) armed: CloseOnDrop<Owned<P::Connection>>,
    pub(super) count: HandOffCount,
}

/// A section that holds its lock. If it is dropped, its session is discarded before its turns end: in the order of
/// these fields.
pub(super) struct PooledLock<P: ConnectionPool<DB>, DB: NamedLockBackend> {
    pub(super) active: ActiveSection<Owned<P::Connection>>,
    pub(super) kill_on_drop: KillOnDrop<P, DB>,
    /// `None` if another task may acquire such a lock, too.
    pub(super) turn: Option<Turn<P, DB>>,
    pub(super) other_turns: Vec<Turn<P, DB>>,
    pub(super) count: HandOffCount,
    /// Whether the lock can be handed off at all.
    pub(super) supports_hand_off: bool,
}

impl<P: ConnectionPool<DB>, DB: NamedLockBackend> PooledLock<P, DB> {
    /// Ends the section. The lock is handed off only if the server says that it is held: a statement that the closure
    /// has dropped may have left the connection out of sync.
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

    /// Hands off or releases a lock that was just granted to a caller who has gone.
    pub(super) async fn pass_on(self) {
        let _ = if self.supports_hand_off { self.hand_off(()).await.0 } else { self.release(()).await };
    }

    /// Ends the section after a panic of the closure, whose raw SQL may have left a transaction in the session.
    pub(super) async fn end_after_panic(self) {
        let close = |mut conn| {
            drop(kill_on_drop(&mut conn));
            P::Connection::close(conn);
        };
        let _ = self.release_with((), close).await;
    }

    async fn release<T>(self, value: T) -> Section<T> {
        self.release_with(value, drop).await
    }

    async fn release_with<T>(self, value: T, dispose_of_conn: fn(P::Connection)) -> Section<T> {
        let Self { active, mut kill_on_drop, turn, other_turns, .. } = self;
        let Finished { conn: Owned(conn), section, was_killed } = active.finish(value).await;
        if !was_killed {
            kill_on_drop.disarm();
        }
        // Before the turn ends, because the next task may need this connection.
        dispose_of_conn(conn);
        drop(kill_on_drop);
        drop((turn, other_turns));
        section
    }

    /// Hands off the lock to the next task, or releases it if that task has left. Returns the number of the hand-off.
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

/// Releases locks that were kept for a section that did not come. Returns whether the session was killed.
async fn release_kept<C: AnyOwnedConnection>(mut armed: CloseOnDrop<Owned<C>>) -> bool {
    let (conn, tracker) = armed.parts();
    let released = tracker.release::<Nonblocking, _>(conn).await;
    log_line::hand_off_unclaimed(tracker, &released);
    let was_killed = tracker.was_killed();
    drop(armed.disarm());
    was_killed
}

const HAS_TURN: &str = "a lock that is handed off is in its turn";

/// If this value is dropped, the session is killed if it still holds its lock. Otherwise, the server would finish the
/// running statement before it notices that the connection is closed.
///
/// The id comes from the server itself, which also confirms that this session holds the lock. So it can't be another
/// session behind a proxy. It may be another one after a restart of the server, if that one has the same id and the
/// same lock: its section is then `Lost`.
pub(super) struct KillOnDrop<P: ConnectionPool<DB>, DB: NamedLockBackend> {
    /// `None` once it is disarmed.
    shared: Option<Arc<Shared<P, DB>>>,
    session: ConnectionId,
    names: Names,
}

impl<P: ConnectionPool<DB>, DB: NamedLockBackend> KillOnDrop<P, DB> {
    pub(super) fn new(shared: &Arc<Shared<P, DB>>, session: ConnectionId, names: &Names) -> Self {
        Self { shared: Some(shared.clone()), session, names: names.clone() }
    }

    pub(super) fn disarm(&mut self) {
        self.shared = None;
    }
}

impl<P: ConnectionPool<DB>, DB: NamedLockBackend> Drop for KillOnDrop<P, DB> {
    fn drop(&mut self) {
        if let (Some(shared), Ok(runtime)) = (self.shared.take(), Handle::try_current()) {
            let (session, names) = (self.session, self.names.clone());
            runtime.spawn(async move { kill(&shared.pool, session, names).await });
        }
    }
}

/// How long to wait for a connection.
const CHECKOUT_TIMEOUT: Duration = Duration::from_secs(30);

async fn kill<P: ConnectionPool<DB>, DB: NamedLockBackend>(pool: &P, session: ConnectionId, names: Names) {
    // A statement that outlasts this ends by itself.
    let Ok(Ok(conn)) = timeout(CHECKOUT_TIMEOUT, pool.get()).await else { return };
    let mut armed = CloseOnDrop::new(Closable::new(Owned(conn)), LockTracker::new(names.clone()));
    // All of them were acquired by that session.
    let _ = kill_holder::<Nonblocking, _>(armed.parts().0, session, names.first()).await;
    drop(armed.disarm());
}
