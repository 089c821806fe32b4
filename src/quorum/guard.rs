//! The guard of a quorum: a value that holds a lock on a majority of nodes.

use std::{fmt, sync::Arc, time::Duration};

use diesel::r2d2::{ManageConnection, PooledConnection};
use log::warn;
use scopeguard::ScopeGuard;

use super::{
    admission::Admission, attempt::Attempt, error::QuorumError, member_tracker::MemberTracker, message::NodeGuard,
};
use crate::{driver::connection::AnyConnection, name::LockName, section::log_line::TARGET};

/// A guard that holds a lock on a majority of the nodes of a [`Quorum`](super::Quorum).
///
/// Returned by [`Quorum::acquire`](super::Quorum::acquire). A thread for each node keeps its session alive, and checks
/// three times in each [idle limit](crate::NamedLock::idle_limit) whether it still holds the lock. The guard may move
/// between threads.
///
/// # When it is dropped
///
/// The lock is released as by [`release`](Self::release), even if a panic drops the guard. Errors, which nobody can
/// receive then, are logged at `warn`.
#[must_use = "the lock is released when the guard is dropped"]
pub struct QuorumGuard<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection + Send + 'static,
{
    attempt: Attempt<M>,
    /// `None` once it is released.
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

    /// The turn belongs to no thread from now on.
    pub(super) fn detach_turn(&self) {
        self.admission.iter().for_each(|admission| admission.detach_turn());
    }

    /// Runs `work` on the connection of the home, whose session is one of those that hold the lock.
    ///
    /// If another server was promoted since the last call, the home is another one than before, unless a transaction is
    /// open on the connection.
    ///
    /// The session is not kept alive while `work` runs; another connection only checks that it holds the lock. Wrap any
    /// computation that outlasts the [idle limit](crate::NamedLock::idle_limit) in
    /// [`keep_alive_while`](crate::NamedLockExt::keep_alive_while).
    ///
    /// # Errors
    ///
    /// Returns [`QuorumError::Lost`] if the lock is lost. This `work` has not run, but what ran under the guard before
    /// may not have been alone.
    pub fn with_conn<T>(&mut self, work: impl FnOnce(&mut PooledConnection<M>) -> T) -> Result<T, QuorumError> {
        self.with_home(|_, conn| work(conn))
    }

    /// Like [`with_conn`](Self::with_conn), and `work` also gets the name of the node that the connection leads to.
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
    /// Returns the error of [`with_conn`](Self::with_conn).
    pub fn with_home<T>(&mut self, work: impl FnOnce(&str, &mut PooledConnection<M>) -> T) -> Result<T, QuorumError> {
        self.lend_to(|home, guard| work(home, guard)).ok_or_else(|| self.attempt.lost())
    }

    /// `None`: the lock is lost.
    fn lend_to<T>(&mut self, work: impl FnOnce(&str, &mut NodeGuard<M>) -> T) -> Option<T> {
        let Some((node, guard)) = self.attempt.lend() else {
            self.attempt.update_member_states();
            return None;
        };
        let (home, attempt) = (self.attempt.node_name(node), &mut self.attempt);
        // `thread::panicking` can't tell whether `work` has panicked, since a destructor may call this during a panic.
        let mut lent = scopeguard::guard(guard, |guard| attempt.take_back(node, guard, true));
        let value = work(&home, &mut lent);
        let guard = ScopeGuard::into_inner(lent);
        self.attempt.take_back(node, guard, false);
        Some(value)
    }

    /// Runs `work` as the only one, and releases the lock.
    pub(super) fn run<T, E>(mut self, work: impl FnOnce(&mut PooledConnection<M>) -> Result<T, E>) -> Result<T, E>
    where
        E: From<QuorumError>,
    {
        let work = |_: &str, guard: &mut NodeGuard<M>| {
            let result = work(guard);
            guard.active_mut().note_result(&result);
            result
        };
        let Some(value) = self.lend_to(work) else {
            // Nothing has run.
            let error = self.attempt.no_majority();
            let _ = self.finish();
            return Err(error.into());
        };
        match (value, self.release()) {
            (Ok(_), Err(error)) => Err(error.into()),
            (value, Ok(())) => value,
            (Err(error), Err(lost)) => {
                warn!(target: TARGET, "{lost}");
                Err(error)
            }
        }
    }

    /// Returns whether the lock is known to be lost: so many nodes are that the rest is no majority. Once `true`, it
    /// stays `true`, and the release returns [`QuorumError::Lost`].
    ///
    /// Does no I/O. A session that was killed is noticed within a third of the [idle
    /// limit](crate::NamedLock::idle_limit), and a node that is silent within two thirds.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.attempt.members().is_lost()
    }

    /// Returns a handle that says the same, for other threads and for closures.
    #[must_use]
    pub fn watch(&self) -> QuorumWatch {
        QuorumWatch(self.attempt.members().clone())
    }

    /// Returns the names of the nodes that count as held, as far as is known.
    ///
    /// A node that was lost, or could not be used at first, counts again when it has been acquired and a majority of
    /// the others has confirmed since then that they still hold the lock. That takes one or two thirds of the idle
    /// limit.
    #[must_use]
    pub fn nodes(&self) -> Vec<&str> {
        self.attempt.member_names()
    }

    /// Returns the name of the lock.
    #[must_use]
    pub fn name(&self) -> &LockName {
        self.attempt.name()
    }

    /// Rolls back what is open, and releases the lock on all nodes, confirmed by a majority.
    ///
    /// # Errors
    ///
    /// Returns [`QuorumError::Lost`] if fewer nodes confirm that they were held to the end, and
    /// [`TransactionLeftOpen`](crate::NamedLockError::TransactionLeftOpen) if a transaction was open, which was rolled
    /// back.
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

/// A handle that says whether the lock of a [`QuorumGuard`] is lost. Cheap to clone. Once the guard is released or
/// dropped, its lock counts as lost.
#[derive(Clone)]
pub struct QuorumWatch(Arc<MemberTracker>);

impl QuorumWatch {
    /// Returns whether the lock is known to be lost: see [`QuorumGuard::is_lost`].
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.0.is_lost()
    }

    /// Waits for at most `timeout` until the lock is known to be lost. Returns whether it is.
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
