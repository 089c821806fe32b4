//! Keeps the names from the first version of this crate available, so that programs written for that version still
//! compile. `docs/upgrading.md` lists the replacements.
//!
//! Items that only moved to another module are re-exported. Their users get no warning, because `#[deprecated]` has no
//! effect on a `use`. We don't use type aliases for these items, because an alias would make glob imports ambiguous.
#![allow(deprecated, missing_docs)]

use std::time::Duration;

use diesel::{
    mysql::Mysql,
    r2d2::{ManageConnection, PooledConnection},
};

#[cfg(feature = "migrations")]
#[deprecated(since = "0.2.0", note = "import it from its module")]
#[doc(hidden)]
pub use crate::migration::{MIGRATIONS, MigrationExt};
use crate::{
    driver::connection::NamedLockConnection,
    error::NamedLockError,
    fence::{FenceError, next_token},
    lock::{NamedLock, blocking::section::enter, watch::Watch},
    name::LockName,
    section::outcome::Section,
    session::{IdleLimit, InvalidIdleLimit, SessionInfo},
    statement::backend::NamedLockBackend,
};
#[deprecated(since = "0.2.0", note = "import it from its module")]
#[doc(hidden)]
pub use crate::{
    fence::FencingToken,
    job::{JobError, JobOutcome, JobState, JobStatus, SingletonJob},
    operator::{
        Finding, LockState, NamedLocks, OperatorError, Product, ServerReport, Severity, Topic, break_lock, named_locks,
        server_report,
    },
    pool::{
        CleanSessions, HandedOffEvent, HandleLockEvent, HeldEvent, LostEvent, NamedLockPool, NamedLockPoolBuilder,
        NopLockEventHandler, TimedOutEvent, WaitedEvent,
    },
};

#[deprecated(since = "0.2.0", note = "use `SessionInfo`")]
#[doc(hidden)]
pub type Holder = SessionInfo;

#[deprecated(since = "0.2.0", note = "use `IdleLimit`")]
#[doc(hidden)]
pub type AbandonAfter = IdleLimit;

#[deprecated(since = "0.2.0", note = "use `InvalidIdleLimit`")]
#[doc(hidden)]
pub type InvalidBound = InvalidIdleLimit;

/// The old name of `NamedLockConnection`. It is a separate trait, because with a re-export the compiler would use the
/// old name in its messages about `NamedLockConnection`.
#[deprecated(since = "0.2.0", note = "use `NamedLockConnection`")]
#[doc(hidden)]
pub trait MysqlSession<DB: NamedLockBackend = Mysql>: NamedLockConnection<DB> {}

impl<DB: NamedLockBackend, C: NamedLockConnection<DB>> MysqlSession<DB> for C {}

#[deprecated(since = "0.2.0", note = "use `fence::next_token`")]
#[doc(hidden)]
pub trait FenceExt: MysqlSession {
    fn with_fenced_lock<N, T, E, F>(&mut self, name: N, timeout: Duration, work: F) -> Result<T, E>
    where
        N: TryInto<LockName>,
        NamedLockError: From<N::Error>,
        E: From<FenceError>,
        F: FnOnce(&mut Self, FencingToken) -> Result<T, E>,
    {
        let lock = NamedLock::new(name).map_err(FenceError::Lock)?.timeout(timeout);
        let fenced = |conn: &mut Self| {
            let token = next_token(conn, lock.names()[0].clone())?;
            work(conn, token)
        };
        let section = enter(self, &lock).map_err(FenceError::Lock)?.run_fallible(fenced);
        match (section.value, section.error) {
            (Ok(_), Some(error)) => Err(FenceError::Lock(error).into()),
            (value, _) => value,
        }
    }
}

impl<C: MysqlSession> FenceExt for C {}

#[doc(hidden)]
impl NamedLock {
    #[deprecated(since = "0.2.0", note = "use `idle_limit`")]
    pub fn abandon_after(self, bound: IdleLimit) -> Self {
        self.idle_limit(Duration::from_secs(bound.seconds()))
    }

    #[deprecated(since = "0.2.0", note = "use `NamedLockPool::run`")]
    pub fn run_pooled<M, T, E, F>(&self, locks: &NamedLockPool<M>, work: F) -> Result<T, E>
    where
        M: ManageConnection,
        PooledConnection<M>: MysqlSession,
        E: From<NamedLockError>,
        F: FnOnce(&mut PooledConnection<M>) -> Result<T, E>,
    {
        locks.run(self, work)
    }

    #[deprecated(since = "0.2.0", note = "use `NamedLockPool::run_transaction`")]
    pub fn run_transaction_pooled<M, T, E, F>(&self, locks: &NamedLockPool<M>, work: F) -> Result<T, E>
    where
        M: ManageConnection,
        PooledConnection<M>: MysqlSession,
        E: From<NamedLockError> + From<diesel::result::Error>,
        F: FnOnce(&mut PooledConnection<M>) -> Result<T, E>,
    {
        locks.run_transaction(self, work)
    }

    #[deprecated(since = "0.2.0", note = "use `NamedLockPool::section`")]
    pub fn section_pooled<M, T, F>(&self, locks: &NamedLockPool<M>, work: F) -> Result<Section<T>, NamedLockError>
    where
        M: ManageConnection,
        PooledConnection<M>: MysqlSession,
        F: FnOnce(&mut PooledConnection<M>) -> T,
    {
        locks.section(self, work)
    }
}

#[doc(hidden)]
impl<M: ManageConnection> NamedLockPool<M> {
    #[deprecated(since = "0.2.0", note = "use `total_waiting`")]
    pub fn waiting_in_all(&self) -> usize {
        self.total_waiting()
    }
}

#[doc(hidden)]
impl<M: ManageConnection> NamedLockPoolBuilder<M> {
    #[deprecated(since = "0.2.0", note = "use `max_hand_off_time`")]
    pub fn hand_off_for(self, time: Duration) -> Self {
        self.max_hand_off_time(time)
    }

    #[deprecated(since = "0.2.0", note = "use `group_confirmation`")]
    pub fn unconfirmed_hand_offs(self) -> Self {
        self.group_confirmation()
    }
}

#[doc(hidden)]
impl SingletonJob {
    #[deprecated(since = "0.2.0", note = "use `no_retry_after_failure`")]
    pub fn failed_keeps_slot(self) -> Self {
        self.no_retry_after_failure()
    }

    #[deprecated(since = "0.2.0", note = "use `retry_abandoned_after`")]
    pub fn abandoned_due_after(self, time: Duration) -> Self {
        self.retry_abandoned_after(time)
    }
}

#[doc(hidden)]
impl Watch {
    #[deprecated(since = "0.2.0", note = "use `silent_for`")]
    pub fn unheard_for(&self) -> Duration {
        self.silent_for()
    }
}

#[doc(hidden)]
impl ServerReport {
    #[deprecated(since = "0.2.0", note = "use `max_severity`")]
    pub fn worst(&self) -> Severity {
        self.max_severity()
    }
}

#[doc(hidden)]
impl Topic {
    #[deprecated(since = "0.2.0", note = "use `Topic::Compatibility`")]
    #[allow(non_upper_case_globals)]
    pub const Relative: Self = Self::Compatibility;
}
