//! The locks that a session holds, and so what must be released.

use std::{
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use diesel::result::QueryResult;

#[cfg(feature = "blocking")]
use super::queries::held_on;
use super::{
    kill::kill_own,
    queries::{holds_lock, is_writable, who_holds},
};
#[cfg(feature = "blocking")]
use crate::statement::holder::ServerIncarnation;
use crate::{
    driver::{Driver, retry::query_with_retry},
    error::NamedLockError,
    name::{LockName, names::Names, slots::Slots},
    session::ConnectionId,
    statement::{holder::LockOwnership, session::Timeouts, slots::CountHeld},
};

/// The locks of one section that a session holds, or may hold.
///
/// It exists before the first statement is sent and is updated after each one, so it always says what is left to be
/// released.
#[derive(Debug)]
pub(crate) struct LockTracker {
    pub(super) names: Names,
    /// The session that holds the locks, once there is one.
    pub(super) session: ConnectionId,
    /// How many of the names are held: a prefix.
    pub(super) held: usize,
    /// The next name may be held, too: the request had no clear response, or none yet.
    pub(super) in_doubt: bool,
    /// The session did not hold this name right before it was requested: the server confirmed that.
    pub(super) was_not_held: bool,
    /// Slots of which some are to be held, until they are: any of them may be in doubt.
    pub(super) slots: Option<Arc<Slots>>,
    /// Which of the names an outer section holds. They must not be released here.
    pub(super) borrowed: Vec<usize>,
    /// How many transactions and savepoints were open when the section began. They belong to an outer section.
    pub(super) outer_depth: u32,
    /// The timeouts of the session before an idle limit shortened them.
    pub(super) timeouts: Option<Timeouts>,
    /// The session's `wait_timeout` under an idle limit.
    pub(crate) idle_limit: Option<Duration>,
    /// The session was killed from within, and the connection marked.
    pub(super) killed: bool,
    /// Whether the release also rolls back a transaction that raw SQL has begun.
    pub(super) rolls_back_raw: bool,
    /// For a leader: whether the locks count as lost if the server is read-only.
    needs_writable: Option<Arc<AtomicBool>>,
}

impl LockTracker {
    pub(crate) fn new(names: Names) -> Self {
        Self {
            names,
            session: ConnectionId::from(0),
            held: 0,
            in_doubt: false,
            was_not_held: false,
            slots: None,
            borrowed: Vec::new(),
            outer_depth: 0,
            timeouts: None,
            idle_limit: None,
            killed: false,
            rolls_back_raw: false,
            needs_writable: None,
        }
    }

    /// Returns the hold of a re-entrant section inside the one that holds these locks.
    #[cfg(feature = "job")]
    pub(crate) fn inside(&self) -> Self {
        let held = self.names.as_slice().len();
        Self { session: self.session, held, borrowed: (0..held).collect(), ..Self::new(self.names.clone()) }
    }

    pub(crate) fn names(&self) -> &Names {
        &self.names
    }

    pub(crate) fn session(&self) -> ConnectionId {
        self.session
    }

    pub(super) fn name(&self, index: usize) -> &LockName {
        &self.names.as_slice()[index]
    }

    pub(crate) fn watch_for_demotion(&mut self, needs_writable: Arc<AtomicBool>) {
        self.needs_writable = Some(needs_writable);
    }

    /// Whether the session may be waiting for a lock on the server.
    pub(crate) fn may_be_waiting(&self) -> bool {
        self.in_doubt
    }

    pub(crate) fn was_killed(&self) -> bool {
        self.killed
    }

    pub(crate) fn set_killed(&mut self) {
        self.killed = true;
    }

    /// Whether the release also rolls back a transaction that raw SQL has begun.
    #[cfg(feature = "job")]
    pub(crate) fn roll_back_raw(&mut self, rolls_back: bool) {
        self.rolls_back_raw = rolls_back;
    }

    /// The session had these timeouts before. They are restored after the release.
    #[cfg(feature = "quorum")]
    pub(crate) fn restore_later(&mut self, before: Timeouts) {
        self.timeouts = Some(before);
    }

    pub(crate) fn has_shortened_timeouts(&self) -> bool {
        self.timeouts.is_some()
    }

    /// Returns whether the server says that this session holds every lock and, on MariaDB, is in no transaction. If
    /// not, [`release`](Self::release) finds out why.
    pub(crate) async fn is_confirmed<D: Driver<C>, C>(&self, conn: &mut C) -> bool {
        for name in self.names.as_slice() {
            match who_holds::<D, C>(conn, name).await {
                Ok(ownership) if self.is_confirmed_by(ownership) => {}
                _ => return false,
            }
        }
        true
    }

    /// Confirms only the first lock, and returns the server that it is held on.
    #[cfg(feature = "blocking")]
    pub(crate) async fn confirmed_on<D: Driver<C>, C>(&self, conn: &mut C) -> Option<ServerIncarnation> {
        let (ownership, server) = held_on::<D, C>(conn, self.names.first()).await.ok()?;
        self.is_confirmed_by(ownership).then_some(server)
    }

    fn is_confirmed_by(&self, ownership: LockOwnership) -> bool {
        ownership.own_session == self.session && ownership.is_own_session() && ownership.in_transaction != Some(true)
    }

    /// Returns whether this session holds every lock, whatever its `pseudo_thread_id`.
    pub(crate) async fn still_holds<D: Driver<C>, C>(&self, conn: &mut C) -> QueryResult<bool> {
        if let Some(is_required) = &self.needs_writable {
            is_writable::<D, C>(conn, is_required, true).await?;
        }
        let names = self.names.as_slice();
        if names.len() > 1 && query_with_retry::<D, C, _>(conn, &CountHeld { names }).await?.0 == names.len() {
            return Ok(true);
        }
        for name in names {
            if !holds_lock::<D, C>(conn, name).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Kills the session, which frees its locks, and makes the pool close the connection. For a release that can't be
    /// confirmed.
    pub(super) async fn kill<D: Driver<C>, C>(&mut self, conn: &mut C) {
        kill_own::<D, C>(conn).await;
        // Only now, because a hook of the application may have panicked during the kill.
        self.killed = true;
    }

    pub(super) fn lost(&self, index: usize, source: Option<diesel::result::Error>) -> NamedLockError {
        NamedLockError::Lost { name: self.name(index).clone(), connection_id: self.session, source, idle_limit: None }
    }
}
