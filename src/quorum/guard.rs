//! The guard that holds a quorum's lock, and the handle that watches for the loss of that lock.

use std::{fmt, sync::Arc, time::Duration};

use diesel::r2d2::{ManageConnection, PooledConnection};
use log::warn;
use scopeguard::ScopeGuard;

use super::{
    admission::Admission,
    attempt::{Attempt, Lent},
    error::QuorumError,
    member_tracker::MemberTracker,
    message::NodeGuard,
};
use crate::{driver::connection::AnyConnection, name::LockName, nesting, section::log_line::TARGET};

/// A guard that holds a lock on a majority of the nodes of a [`Quorum`](super::Quorum).
///
/// [`Quorum::acquire`](super::Quorum::acquire) returns this guard. For each node, a background thread keeps the session
/// alive, and checks three times per [idle limit](crate::NamedLock::idle_limit) that the session still holds the lock.
/// You can move the guard to another thread.
///
/// # When it is dropped
///
/// Dropping the guard releases the lock as [`release`](Self::release) does, even during a panic. Errors can't be
/// returned from `drop`, so they are logged at `warn`.
#[must_use = "the lock is released when the guard is dropped"]
pub struct QuorumGuard<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection + Send + 'static,
{
    attempt: Attempt<M>,
    /// The section's turn in the queue and its share of the pools, or `None` once the lock is released.
    admission: Option<Arc<Admission>>,
}

impl<M> QuorumGuard<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection + Send + 'static,
{
    pub(super) fn new(attempt: Attempt<M>, admission: Arc<Admission>) -> Self {
        Self { attempt, admission: Some(admission) }
    }

    /// Stops associating the section's turn in the queue with the current thread, so that the guard can move between
    /// threads.
    pub(super) fn detach_turn(&self) {
        self.admission.iter().for_each(|admission| admission.detach_turn());
    }

    /// Runs `work` on the connection to the [home node](super::Quorum#the-connection). The session of that connection
    /// is one of the sessions that hold the lock.
    ///
    /// Each call chooses the home anew, so the guard follows a promotion. That takes a round trip, unless you have
    /// named the home. On a cluster, a new home first has to catch up, for which each call waits up to the lock's
    /// timeout.
    ///
    /// If `work` leaves a transaction open, the following calls use the same session until that transaction ends. The
    /// guard can't see a transaction in a session without autocommit or with `completion_type = CHAIN`, or one that raw
    /// SQL begins in a call during which the session fails.
    ///
    /// To find a transaction that raw SQL has begun, the guard queries the server after SQL that may begin or end one.
    /// Inside such a transaction, each call also sends a ping.
    ///
    /// If `work` panics, a transaction that it has begun is rolled back before the next call or the release.
    ///
    /// If a query fails in `work` and you keep the guard, [clear the statement
    /// cache](crate::docs::transactions#after-a-failed-statement) before `work` returns. Otherwise that query can hang
    /// when it next runs on the same connection.
    ///
    /// The guard can't keep the home's session alive while `work` runs. It only checks from another connection that the
    /// session still holds the lock. Wrap any computation that outlasts the [idle limit](crate::NamedLock::idle_limit)
    /// in [`keep_alive_while`](crate::NamedLockExt::keep_alive_while).
    ///
    /// # Errors
    ///
    /// Returns [`QuorumError::Lost`] without running `work` if the lock is lost. In that case, code that ran earlier
    /// under this guard may have overlapped with another holder.
    ///
    /// Returns [`QuorumError::TransactionLost`] without running `work` if an earlier call has left a transaction open,
    /// and that transaction or its session is gone.
    ///
    /// Returns [`QuorumError::NoHome`] without running `work` if the guard holds no writable node, or if none has
    /// caught up in time. The guard keeps its lock, so you can call this method again later. If the error lasts,
    /// release the guard, because another client may be able to reach the primary.
    pub fn with_conn<T>(&mut self, work: impl FnOnce(&mut PooledConnection<M>) -> T) -> Result<T, QuorumError> {
        self.with_home(|_, conn| work(conn))
    }

    /// Runs `work` as [`with_conn`](Self::with_conn) does, and also passes it the name of the node that the connection
    /// belongs to.
    ///
    /// ```no_run
    /// # use diesel::{MysqlConnection, r2d2::ConnectionManager};
    /// # use diesel_named_lock::quorum::{QuorumError, QuorumGuard};
    /// # fn run(mut guard: QuorumGuard<ConnectionManager<MysqlConnection>>) -> Result<(), QuorumError> {
    /// guard.with_home(|node, conn| println!("writing on {node}"))
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails in the same way as [`with_conn`](Self::with_conn).
    pub fn with_home<T>(&mut self, work: impl FnOnce(&str, &mut PooledConnection<M>) -> T) -> Result<T, QuorumError> {
        let lent = self.attempt.lend_to_guard()?;
        Ok(self.lend_to(lent, Attempt::take_back_from_guard, |home, guard| work(home, guard)))
    }

    /// Runs `work` with the home node's name and connection. Afterwards, `take_back` gets the connection, and
    /// whether `work` has panicked.
    fn lend_to<T>(
        &mut self,
        lent: Lent<M>,
        take_back: fn(&mut Attempt<M>, Lent<M>, bool),
        work: impl FnOnce(&str, &mut NodeGuard<M>) -> T,
    ) -> T {
        let (home, attempt) = (self.attempt.node_name(lent.0), &mut self.attempt);
        // Use a scope guard to detect a panic in `work`. `thread::panicking` would not do, because it is also true if a
        // destructor calls this method during an earlier panic.
        let mut lent = scopeguard::guard(lent, |lent| take_back(attempt, lent, true));
        let value = nesting::call(|| work(&home, &mut lent.1));
        let lent = ScopeGuard::into_inner(lent);
        take_back(&mut self.attempt, lent, false);
        value
    }

    /// Runs `work` as the entire section, and then releases the lock.
    pub(super) fn run<T, E>(
        mut self,
        lent: Lent<M>,
        work: impl FnOnce(&mut PooledConnection<M>) -> Result<T, E>,
    ) -> Result<T, E>
    where
        E: From<QuorumError>,
    {
        let work = |_: &str, guard: &mut NodeGuard<M>| {
            let result = work(guard);
            guard.active_mut().note_result(&result);
            result
        };
        let value = self.lend_to(lent, Attempt::take_back, work);
        match (value, self.release()) {
            (Ok(_), Err(error)) => Err(error.into()),
            (value, Ok(())) => value,
            (Err(error), Err(lost)) => {
                warn!(target: TARGET, "{lost}");
                Err(error)
            }
        }
    }

    /// Returns whether the lock is known to be lost. A node stops counting when it loses the lock or stops responding.
    /// The lock is lost when the remaining nodes are not a majority, or when the required home stops counting. Once
    /// this method has returned `true`, it always returns `true`, and [`release`](Self::release) returns
    /// [`QuorumError::Lost`].
    ///
    /// This method does no I/O. The background threads notice a killed session within a third of the [idle
    /// limit](crate::NamedLock::idle_limit), and an unresponsive node within two thirds of it.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.attempt.members().is_lost()
    }

    /// Returns a handle with which other threads and closures can check whether the lock is lost.
    #[must_use]
    pub fn watch(&self) -> QuorumWatch {
        QuorumWatch(self.attempt.members().clone())
    }

    /// Returns the names of the nodes that currently count as holding the lock, according to the latest checks.
    ///
    /// The guard keeps trying to acquire the lock on nodes that lost it or were unusable at the start. When such a node
    /// grants the lock, it does not count immediately. A majority of the nodes must first confirm that they still hold
    /// the lock, which normally takes at most a third of the idle limit after the grant.
    #[must_use]
    pub fn nodes(&self) -> Vec<&str> {
        self.attempt.member_names()
    }

    /// Returns the name of the lock.
    #[must_use]
    pub fn name(&self) -> &LockName {
        self.attempt.name()
    }

    /// Rolls back any open transaction, releases the lock on all nodes, and waits until a majority has confirmed the
    /// release.
    ///
    /// # Errors
    ///
    /// Returns [`QuorumError::Lost`] if too few nodes confirm that they held the lock until now. Returns
    /// [`TransactionLeftOpen`](crate::NamedLockError::TransactionLeftOpen) if a transaction was still open and had to
    /// be rolled back.
    pub fn release(mut self) -> Result<(), QuorumError> {
        self.finish()
    }

    fn finish(&mut self) -> Result<(), QuorumError> {
        let admission = self.admission.take();
        let released = self.attempt.finish();
        self.attempt.members().mark_released();
        drop(admission);
        released
    }
}

/// A handle that reports whether the lock of a [`QuorumGuard`] is lost. The handle is cheap to clone. Once the guard is
/// released or dropped, the handle reports the lock as lost.
#[derive(Clone)]
pub struct QuorumWatch(Arc<MemberTracker>);

impl QuorumWatch {
    /// Returns whether the lock is known to be lost. See [`QuorumGuard::is_lost`].
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.0.is_lost()
    }

    /// Blocks until the lock is known to be lost, or until `timeout` has passed. Returns `true` if the lock is lost.
    pub fn lost(&self, timeout: Duration) -> bool {
        self.0.wait_until_lost(timeout)
    }
}

impl fmt::Debug for QuorumWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QuorumWatch").field("is_lost", &self.is_lost()).finish_non_exhaustive()
    }
}

impl<M> Drop for QuorumGuard<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection + Send + 'static,
{
    fn drop(&mut self) {
        if self.admission.is_none() {
            return;
        }
        if let Err(error) = self.finish() {
            warn!(target: TARGET, "{error}");
        }
    }
}

impl<M> fmt::Debug for QuorumGuard<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection + Send + 'static,
{
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QuorumGuard").field("name", &self.name()).field("nodes", &self.nodes()).finish_non_exhaustive()
    }
}
