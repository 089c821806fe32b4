//! Acquires the locks of a section. Free locks are acquired in batches, and busy locks are waited for one at a time.

use std::{sync::Arc, time::Duration};

use diesel::result::Error;

use super::{
    idle_limit::limit_idle_time,
    kill::kill_holder,
    log_line,
    queries::{holds_lock, ping, who_holds},
    tracker::LockTracker,
    waiting::{timed_out, wait_for_lock},
};
use crate::{
    driver::{
        Driver,
        abort::is_abort,
        out_of_sync::OutOfSync,
        retry::{DeferAbort, query_with_retry, retry},
    },
    error::NamedLockError,
    name::{
        LockName,
        slots::{Slots, Wanted},
    },
    statement::{
        acquire::Response,
        holder::{WhoHolds, WhoHoldsAtAcquire},
        release::{self, ReleaseLock},
        several::MAX_BATCH,
    },
    time::{Deadline, Timeout},
    value_types::{ConnectionId, IdleLimit},
};

/// The number of free locks that are acquired even if the deadline has passed. Beyond this number the deadline applies,
/// because acquiring thousands of locks takes seconds.
const MAX_NAMES_AFTER_DEADLINE: usize = 100;

/// The options for acquiring the locks of a [`LockTracker`].
#[derive(Debug, Clone)]
pub(crate) struct Request {
    /// The first name of the `NamedLock` or job that makes the request. The locks on the server may have other names.
    pub(crate) name: LockName,
    pub(crate) deadline: Deadline,
    /// How long the server waits for the first lock. Unlike the time that remains until `deadline`, this timeout can
    /// be a whole number of seconds. MySQL supports whole seconds best.
    pub(crate) first_wait: Timeout,
    pub(crate) reentrant: bool,
    pub(crate) allows_read_only: bool,
    /// Whether the section begins a transaction as soon as it has its locks.
    pub(crate) begins_transaction: bool,
    /// Whether a `NamedLockPool` has checked the connection out for this request.
    pub(crate) is_for_pool: bool,
    pub(crate) idle_limit: Option<IdleLimit>,
    /// The slots of permits or of a shared lock. If this is set, the section acquires some or all of these slots
    /// instead of the tracker's names.
    pub(crate) slots: Option<Arc<Slots>>,
}

impl Request {
    /// Returns whether this request must take its turn in a pool's in-process queue.
    ///
    /// A non-waiting request for a permit skips the queue, because one permit may be free even while another caller is
    /// acquiring a permit.
    pub(crate) fn needs_queue(&self) -> bool {
        self.deadline.waits() || self.is_exclusive()
    }

    /// Returns whether the request excludes all other holders of the lock.
    pub(crate) fn is_exclusive(&self) -> bool {
        self.slots.as_ref().is_none_or(|slots| slots.wanted == Wanted::All)
    }
}

/// Returns an error if a section can't begin, because Diesel knows of an open transaction or the connection is marked
/// as broken. Does no I/O.
pub(crate) fn check<D: Driver<C>, C>(conn: &mut C, name: &LockName) -> Result<(), NamedLockError> {
    match D::depth(conn) {
        Ok(0) => Ok(()),
        Ok(depth) => Err(NamedLockError::OpenTransaction { name: name.clone(), depth }),
        Err(source) => Err(NamedLockError::broken(name.clone(), source)),
    }
}

impl LockTracker {
    /// Acquires every lock, or none.
    ///
    /// # Errors
    ///
    /// Returns an error if any lock was not acquired. In that case no lock is held, and the connection is still usable
    /// unless the error is [`Broken`](NamedLockError::Broken), or a pooled connection was refused for its state.
    pub(crate) async fn acquire<D: Driver<C>, C>(
        &mut self,
        conn: &mut C,
        request: &Request,
    ) -> Result<(), NamedLockError> {
        match check::<D, C>(conn, self.names.first()) {
            Err(NamedLockError::OpenTransaction { depth, .. }) if request.reentrant => self.outer_depth = depth,
            checked => checked?,
        }
        D::clear_cache_if_failed(conn);
        let is_first = D::start_watching(conn);
        let acquired = self.acquire_all::<D, C>(conn, request).await;
        if is_first {
            D::after_first_query(conn);
        }
        let acquired = match acquired {
            // A busy lock means nothing on the wrong server, so a refusal replaces the timeout.
            Ok(()) | Err(NamedLockError::Timeout { .. }) => self.check_state::<D, C>(conn, request).await.and(acquired),
            failed => failed,
        };
        let Err(error) = acquired else {
            self.register::<D, C>(conn, request);
            return Ok(());
        };
        // The closure has not run, so the release must not look for a transaction.
        self.checked_start = None;
        if !self.killed && matches!(&error, NamedLockError::Broken { source, .. } if OutOfSync::is(source)) {
            // The connection is out of sync, so every further query would only run into its time limit.
            self.kill::<D, C>(conn).await;
            self.in_doubt = false;
        }
        // Release the locks that were acquired so far. The closure has not run, so it does not matter whether the locks
        // were lost. All that matters is whether the connection is still usable.
        let was_in_doubt = self.in_doubt;
        let released = self.release::<D, C>(conn).await;
        // Behind a proxy, the locks may have been granted to another session, which may still hold them.
        let may_still_be_held = match released {
            Err(NamedLockError::ConnectionSwapped { source, .. }) => was_in_doubt || source.is_some(),
            _ => false,
        };
        let is_broken = D::depth(conn).is_err();
        if (may_still_be_held || is_broken) && !self.killed {
            self.kill::<D, C>(conn).await;
        }
        if !self.killed {
            self.discard_if_refused::<D, C>(conn, &error).await;
            return Err(error);
        }
        let error = into_broken(error);
        log_line::killed_session(&self.names, &error);
        Err(error)
    }

    async fn acquire_all<D: Driver<C>, C>(&mut self, conn: &mut C, request: &Request) -> Result<(), NamedLockError> {
        if let Some(limit) = request.idle_limit {
            self.shorten_timeouts::<D, C>(conn, limit, request.deadline).await?;
        }
        if self.outer_depth > 0 {
            return self.reenter::<D, C>(conn, request).await;
        }
        if let Some(slots) = &request.slots {
            match slots.wanted {
                Wanted::Some(wanted) => return self.acquire_slots::<D, C>(conn, slots, wanted, request).await,
                Wanted::All if request.reentrant && self.borrow_turnstile::<D, C>(conn, slots).await? => return Ok(()),
                Wanted::All => self.names = slots.all_names(),
            }
        }
        let is_reentrant = request.reentrant && request.slots.is_none();
        let mut may_upgrade = request.slots.as_deref();
        let count = self.names.as_slice().len();
        // Whether the last batch stopped at a lock that was not free. That lock is then requested on its own.
        let mut next_is_busy = false;
        while self.held < count {
            if self.held >= MAX_NAMES_AFTER_DEADLINE && request.deadline.has_timed_out_waiting() {
                return Err(timed_out(self.name(self.held).clone(), request.deadline));
            }
            let batch_size = (count - self.held).min(MAX_BATCH);
            // A re-entrant section uses no batches, because it must know for each lock whether an outer section holds
            // it.
            if batch_size > 1 && !next_is_busy && !is_reentrant {
                let acquired = self.acquire_free_locks::<D, C>(conn, batch_size, request.deadline).await?;
                self.held += acquired;
                next_is_busy = acquired < batch_size;
            } else {
                if let Some(slots) = may_upgrade.take() {
                    self.refuse_upgrade::<D, C>(conn, slots).await?;
                }
                self.acquire_one::<D, C>(conn, request, is_reentrant).await?;
                self.held += 1;
                next_is_busy = false;
            }
            (self.in_doubt, self.was_not_held) = (false, false);
        }
        Ok(())
    }

    async fn acquire_one<D: Driver<C>, C>(
        &mut self,
        conn: &mut C,
        request: &Request,
        is_reentrant: bool,
    ) -> Result<(), NamedLockError> {
        let index = self.held;
        if is_reentrant && self.is_already_held::<D, C>(conn, index).await? {
            self.borrowed.push(index);
            return Ok(());
        }
        let wait = if index == 0 { request.first_wait } else { request.deadline.remaining() };
        self.get_lock::<D, C>(conn, request.deadline, wait).await
    }

    async fn shorten_timeouts<D: Driver<C>, C>(
        &mut self,
        conn: &mut C,
        limit: IdleLimit,
        deadline: Deadline,
    ) -> Result<(), NamedLockError> {
        let Err(source) = limit_idle_time::<D, C>(conn, limit, &mut self.timeouts).await else {
            self.record_idle_limit(limit);
            return Ok(());
        };
        if is_abort::<D, C>(conn, &source) {
            return Err(NamedLockError::Database(source));
        }
        let name = self.names.first().clone();
        // Don't discard a session that still responds, because it may hold the lock of an outer section.
        if !OutOfSync::is(&source) && retry!(D, conn, DeferAbort(&mut self.abort), ping::<D, C>(conn).await).is_ok() {
            return Err(NamedLockError::interrupted(name, deadline, Some(source)));
        }
        D::mark_broken(conn);
        Err(NamedLockError::broken(name, source))
    }

    /// Raises the section's idle limit to `limit`, but never beyond the session's original timeouts. Sends nothing if
    /// the section has no idle limit.
    #[cfg(feature = "migrations")]
    pub(crate) async fn raise_idle_limit<D: Driver<C>, C>(
        &mut self,
        conn: &mut C,
        limit: IdleLimit,
    ) -> Result<(), Error> {
        let Some(before) = self.timeouts else { return Ok(()) };
        super::idle_limit::shorten_timeouts::<D, C>(conn, before, limit).await?;
        self.record_idle_limit(limit);
        Ok(())
    }

    fn record_idle_limit(&mut self, limit: IdleLimit) {
        self.idle_limit = self.timeouts.map(|before| Duration::from_secs(before.wait.min(limit.seconds())));
    }

    /// Returns whether this session already holds the lock at `index`.
    ///
    /// Call this before requesting the lock. If the request is then interrupted and the session holds the lock, we know
    /// that the lock does not belong to an outer section.
    pub(super) async fn is_already_held<D: Driver<C>, C>(
        &mut self,
        conn: &mut C,
        index: usize,
    ) -> Result<bool, NamedLockError> {
        match query_with_retry::<D, C, _>(conn, &WhoHoldsAtAcquire(WhoHolds { name: self.name(index) })).await {
            Ok(ownership) => {
                self.was_not_held = !ownership.is_own_session();
                self.check_session::<D, C>(conn, index, ownership.own_session).map(|()| ownership.is_own_session())
            }
            Err(source) if is_abort::<D, C>(conn, &source) => Err(NamedLockError::Database(source)),
            Err(source) => {
                // No lock was requested yet, but the query failed despite retries, so the connection can't be trusted.
                self.kill::<D, C>(conn).await;
                Err(NamedLockError::broken(self.name(index).clone(), source))
            }
        }
    }

    /// Requests the next lock, and waits for it on the server.
    pub(super) async fn get_lock<D: Driver<C>, C>(
        &mut self,
        conn: &mut C,
        deadline: Deadline,
        wait: Timeout,
    ) -> Result<(), NamedLockError> {
        self.in_doubt = true;
        let response =
            wait_for_lock::<D, C>(conn, &self.names.as_slice()[self.held], deadline, wait, &mut self.state).await?;
        self.check_response::<D, C>(conn, response, deadline).await
    }

    /// Returns `Ok` if `response` grants the requested locks to the expected session. The requested locks are the next
    /// lock and any others in the same batch. Converts every other response to an error.
    pub(super) async fn check_response<D: Driver<C>, C>(
        &mut self,
        conn: &mut C,
        response: Response,
        deadline: Deadline,
    ) -> Result<(), NamedLockError> {
        let name = self.name(self.held).clone();
        match response {
            Response::Granted(session) => {
                let checked = self.check_session::<D, C>(conn, self.held, session);
                if checked.is_err() {
                    // A proxy has sent the request to another session, which acquired the lock, so kill that session.
                    // If the kill fails, that session may still end when this connection is closed. `check_session` has
                    // already marked this connection as broken.
                    let _ = kill_holder::<D, C>(conn, session, &name).await;
                }
                checked
            }
            Response::Unclear => Err(NamedLockError::interrupted(name, deadline, None)),
            Response::GrantedUnderPseudoId => Err(self.refuse_pseudo_id::<D, C>(conn, name, deadline).await),
            Response::HeldBefore(session) => {
                self.in_doubt = false;
                Err(NamedLockError::AlreadyHeld { name, connection_id: Some(session) })
            }
            Response::Busy => {
                self.in_doubt = false;
                Err(timed_out(name, deadline))
            }
        }
    }

    /// Records the session that holds the lock at `index`, and fails if the earlier locks are held by a different
    /// session. The sessions can differ because a proxy may send each statement to a different session.
    fn check_session<D: Driver<C>, C>(
        &mut self,
        conn: &mut C,
        index: usize,
        session: ConnectionId,
    ) -> Result<(), NamedLockError> {
        if index > 0 && session != self.session {
            D::mark_broken(conn);
            let text = format!(
                "the session of this connection changed from {} to {session}, probably because of a proxy",
                self.session
            );
            let source = Error::QueryBuilderError(text.into());
            return Err(NamedLockError::broken(self.name(index).clone(), source));
        }
        self.session = session;
        Ok(())
    }

    /// Undoes a grant to a session that has set `pseudo_thread_id`, and returns the error to report.
    ///
    /// The lock is released only once, so a session that held it before the grant still holds it afterwards.
    pub(super) async fn refuse_pseudo_id<D: Driver<C>, C>(
        &mut self,
        conn: &mut C,
        name: LockName,
        deadline: Deadline,
    ) -> NamedLockError {
        let ownership = match who_holds::<D, C>(conn, &name).await {
            Ok(ownership) => ownership,
            Err(source) => {
                return NamedLockError::interrupted(name, deadline, Some(source));
            }
        };
        let seen_as = ownership.holder.unwrap_or(ownership.own_session);
        let release = ReleaseLock { name: &name, session: ownership.own_session.get(), seen_as };
        let source = match D::query(conn, &release).await {
            Ok(release::Response::Released | release::Response::HeldAgain) => {
                self.in_doubt = false;
                let (connection_id, pseudo_thread_id) = (seen_as, ownership.own_session);
                return NamedLockError::PseudoThreadId { name, connection_id, pseudo_thread_id };
            }
            Ok(release::Response::NotHeld | release::Response::OtherSession) => None,
            Err(source) => Some(source),
        };
        NamedLockError::interrupted(name, deadline, source)
    }

    async fn is_holder<D: Driver<C>, C>(&self, conn: &mut C, name: &LockName) -> bool {
        who_holds::<D, C>(conn, name).await.is_ok_and(|ownership| ownership.holder == Some(self.session))
    }

    /// Finds out whether the session holds a lock whose request got no clear response.
    ///
    /// If the session holds the lock and is known not to have held it before, the lock is recorded for release.
    ///
    /// If the session holds the lock and may have held it before, the lock may belong to an outer section. Releasing
    /// the lock would let that section continue unprotected. The session is therefore killed, which is safe for both
    /// sections.
    pub(super) async fn resolve_doubt<D: Driver<C>, C>(&mut self, conn: &mut C) {
        match self.slots.clone() {
            Some(slots) => self.resolve_slots::<D, C>(conn, &slots).await,
            None => self.resolve_next_lock::<D, C>(conn).await,
        }
        // Clear the flag last, so that the lock stays in doubt if an instrumentation hook panics above.
        self.in_doubt = false;
    }

    async fn resolve_next_lock<D: Driver<C>, C>(&mut self, conn: &mut C) {
        let name = self.name(self.held);
        match holds_lock::<D, C>(conn, name).await {
            Ok(false) => {}
            Ok(true) if self.was_not_held && self.is_holder::<D, C>(conn, name).await => self.held += 1,
            _ => self.kill::<D, C>(conn).await,
        }
    }
}

/// Converts the error of a failed lock request to `Broken`. Use this function if the connection did not survive the
/// error.
fn into_broken(error: NamedLockError) -> NamedLockError {
    let (name, source) = match error {
        NamedLockError::Deadlock { name, source, .. } | NamedLockError::Interrupted { name, source, .. } => {
            (name, source)
        }
        NamedLockError::Refused { name, source } => (name, Some(source)),
        NamedLockError::Timeout { name, .. }
        | NamedLockError::AlreadyHeld { name, .. }
        | NamedLockError::PseudoThreadId { name, .. }
        | NamedLockError::OpenTransaction { name, depth: 0 } => (name, None),
        other => return other,
    };
    NamedLockError::broken(name, source.unwrap_or(Error::BrokenTransactionManager))
}
