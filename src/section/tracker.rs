//! Tracks which locks a session holds for a section, and therefore must release.

use std::{panic::AssertUnwindSafe, sync::Arc, time::Duration};

use diesel::result::{Error, QueryResult};

use super::{kill::kill_own, queries::holds_all, registry::Registered};
#[cfg(feature = "blocking")]
use crate::statement::holder::{HeldOn, ServerIncarnation};
use crate::{
    driver::{Driver, open_transaction, retry::query_with_retry, state_query::with_state},
    error::NamedLockError,
    name::{LockName, names::Names, slots::Slots},
    statement::{
        holder::{LockOwnership, WhoHolds},
        state::SessionState,
        timeouts::Timeouts,
    },
    value_types::ConnectionId,
};

/// The locks that a session holds, or may hold, for one section.
///
/// The tracker is created before the first statement is sent and is updated after each statement, so it always knows
/// what remains to be released.
#[derive(Debug)]
pub(crate) struct LockTracker {
    pub(super) names: Names,
    /// The id of the session that holds the locks, or 0 until the server has reported it.
    pub(super) session: ConnectionId,
    /// The number of locks that are held. These are the first `held` entries of `names`.
    pub(super) held: usize,
    /// Whether the session may also hold `names[held]`. That is possible if the request for that lock is still in
    /// flight or got no clear response.
    pub(super) in_doubt: bool,
    /// Set if a check right before the current request showed that the session did not hold the requested lock. In
    /// that case, a lock that is in doubt can't belong to an outer section.
    pub(super) was_not_held: bool,
    /// The slots to choose from, while the section is still acquiring permits. During that time, any of these slots
    /// may be in doubt.
    pub(super) slots: Option<Arc<Slots>>,
    /// The indexes in `names` of the locks that an outer section holds. This section must not release those locks.
    pub(super) borrowed: Vec<usize>,
    /// What the section has [recorded](super::registry) in the connection's history.
    pub(super) registered: Registered,
    /// How many transactions and savepoints were open when the section began. They belong to an outer section.
    pub(super) outer_depth: u32,
    /// The timeouts of the session before an idle limit shortened them.
    pub(super) timeouts: Option<Timeouts>,
    /// The session's `wait_timeout` under an idle limit.
    pub(crate) idle_limit: Option<Duration>,
    /// Whether the session was told to kill itself. If so, the connection was also marked as broken.
    pub(super) killed: bool,
    /// The session's state, as the last request for a lock has returned it.
    pub(super) state: Option<SessionState>,
    /// The state in which the section began. This is `None` if the session is not checked for a
    /// [raw transaction](super::raw_transaction).
    pub(super) checked_start: Option<SessionState>,
    /// Whether the release has already asked for a transaction, and has rolled back any that it found.
    pub(super) is_transaction_resolved: bool,
    /// Whether a release statement has found a raw transaction, which was then rolled back.
    pub(super) found_raw_transaction: bool,
    /// Whether the release asks for a raw transaction and rolls it back, even in a session that is not checked.
    pub(super) rolls_back_raw: bool,
    /// Whether the application's closure has returned an error or has panicked.
    pub(super) has_failed: bool,
    /// Whether the release restores autocommit even if no failure is known. That is so if a pool gets the connection
    /// back, if the connection is dropped, or if the closure's value does not show a failure.
    pub(super) always_restores_autocommit: bool,
    /// The transaction that a job has begun for its closure, until the job ends it.
    #[cfg(feature = "job")]
    pub(super) transaction: Option<super::job_transaction::JobTransaction>,
    /// The server's abort of the outer transaction, if a statement of the release or of the clean-up has received it.
    /// The methods in `abort` report it. Diesel's error is not `UnwindSafe`, and without the wrapper, the public
    /// guards would not be either.
    pub(super) abort: AssertUnwindSafe<Option<Error>>,
    /// Whether the locks count as lost if the server is read-only.
    pub(super) needs_writable: bool,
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
            registered: Registered::default(),
            outer_depth: 0,
            timeouts: None,
            idle_limit: None,
            killed: false,
            state: None,
            checked_start: None,
            is_transaction_resolved: false,
            found_raw_transaction: false,
            rolls_back_raw: false,
            has_failed: false,
            always_restores_autocommit: false,
            #[cfg(feature = "job")]
            transaction: None,
            abort: AssertUnwindSafe(None),
            needs_writable: false,
        }
    }

    /// Returns a tracker for a re-entrant inner section, which borrows all of this tracker's locks.
    #[cfg(feature = "job")]
    pub(crate) fn inside(&self) -> Self {
        let held = self.names.as_slice().len();
        // Without autocommit, a job commits the closure's writes together with its record.
        let checked_start = self.checked_start.filter(|start| start.autocommit && !self.has_transaction());
        Self {
            session: self.session,
            held,
            borrowed: (0..held).collect(),
            outer_depth: self.has_transaction().into(),
            checked_start,
            ..Self::new(self.names.clone())
        }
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

    /// Makes [`still_holds`](Self::still_holds) report a loss on a read-only server, although the acquire allowed one.
    pub(crate) fn watch_for_demotion(&mut self) {
        self.needs_writable = true;
    }

    /// Returns whether the session may be waiting for a lock on the server.
    pub(crate) fn may_be_waiting(&self) -> bool {
        self.in_doubt
    }

    pub(crate) fn was_killed(&self) -> bool {
        self.killed
    }

    pub(crate) fn set_killed(&mut self) {
        self.killed = true;
    }

    /// Records whether a closure has returned an error or has panicked. A later success does not undo that.
    pub(crate) fn note_failure(&mut self, has_failed: bool) {
        self.has_failed |= has_failed;
    }

    /// Makes the release restore autocommit even if no failure is known.
    pub(crate) fn always_restore_autocommit(&mut self) {
        self.always_restores_autocommit = true;
    }

    /// Sets whether the release asks for a raw transaction and rolls it back, even in a session that is not checked.
    #[cfg(feature = "job")]
    pub(crate) fn set_rolls_back_raw(&mut self, rolls_back: bool) {
        self.rolls_back_raw = rolls_back;
    }

    /// Records the session's original timeouts, so that they are restored after the release.
    #[cfg(feature = "quorum")]
    pub(crate) fn set_timeouts_to_restore(&mut self, before: Timeouts) {
        self.timeouts = Some(before);
    }

    pub(crate) fn has_shortened_timeouts(&self) -> bool {
        self.timeouts.is_some()
    }

    /// Returns whether the server confirms that the section's only lock can be handed off: this session holds the lock,
    /// the server is writable, and the closure has left no transaction open. If the result is `false`, call
    /// [`release`](Self::release) to find out the reason.
    pub(crate) async fn is_confirmed<D: Driver<C>, C>(&self, conn: &mut C) -> bool {
        match query_with_retry::<D, C, _>(conn, &with_state::<D, C, _>(&WhoHolds { name: self.names.first() })).await {
            Ok((ownership, state)) => self.is_confirmed_by::<D, C>(conn, ownership, state).await,
            Err(_) => false,
        }
    }

    /// Checks the lock as [`is_confirmed`](Self::is_confirmed) does. If the lock is confirmed, returns the identity of
    /// the server on which it is held.
    #[cfg(feature = "blocking")]
    pub(crate) async fn confirmed_on<D: Driver<C>, C>(&self, conn: &mut C) -> Option<ServerIncarnation> {
        let found = query_with_retry::<D, C, _>(conn, &with_state::<D, C, _>(&HeldOn::new(self.names.first()))).await;
        let ((ownership, server), state) = found.ok()?;
        self.is_confirmed_by::<D, C>(conn, ownership, state).await.then_some(server)
    }

    async fn is_confirmed_by<D: Driver<C>, C>(
        &self,
        conn: &mut C,
        ownership: LockOwnership,
        state: SessionState,
    ) -> bool {
        let is_held = ownership.own_session == self.session && ownership.is_own_session();
        if !is_held || state.is_read_only || ownership.in_transaction == Some(true) {
            return false;
        }
        let Some(start) = self.checked_start else { return true };
        let is_clean = (state.autocommit, state.chains_commits) == (start.autocommit, false)
            && open_transaction::is_open::<D, C>(conn, state).await == Ok(false);
        if is_clean {
            // With group confirmation, the next hand-offs rely on the hook, also on MariaDB.
            open_transaction::remember::<D, C>(conn, state, false);
        }
        is_clean
    }

    /// Returns whether this session holds every lock, whatever its `pseudo_thread_id`.
    pub(crate) async fn still_holds<D: Driver<C>, C>(&self, conn: &mut C) -> QueryResult<bool> {
        holds_all::<D, C>(conn, self.names.as_slice(), self.needs_writable).await
    }

    /// Kills the session to free its locks, and marks the connection as broken so that a pool closes it. This is the
    /// fallback when a release can't be confirmed.
    pub(super) async fn kill<D: Driver<C>, C>(&mut self, conn: &mut C) {
        kill_own::<D, C>(conn).await;
        // Set the flag last. If an instrumentation hook panics during the kill, the session may still be alive.
        self.killed = true;
    }

    pub(super) fn lost(&self, index: usize, source: Option<Error>) -> NamedLockError {
        NamedLockError::Lost { name: self.name(index).clone(), connection_id: self.session, source, idle_limit: None }
    }
}
