//! Reading the ledger on async connections.

use std::time::{Duration, SystemTime};

use diesel::result::QueryResult;

use super::{Alarm, LedgerCursor, alarm::Health, pages::PAGE_ROWS};
use crate::{
    driver::{connection::nonblocking::AnyConnection, nonblocking::Nonblocking},
    job::{JobError, JobStatus, LedgerEntry, LedgerError, ledger, nonblocking::SingletonJob},
    lock::nonblocking::cancel::{disarm_poison, poison_on_drop},
};

impl SingletonJob {
    /// Reads the job's last run from the ledger. Returns `None` if the job has never run. See the blocking
    /// [`SingletonJob::status`](crate::job::SingletonJob::status) for details.
    ///
    /// If the future is dropped before it completes, the connection is closed.
    ///
    /// # Errors
    ///
    /// Returns the same errors as the blocking version, including [`JobError::Lock`] for an aborted transaction.
    #[expect(clippy::manual_async_fn, reason = "`Send` is part of the signature, also for generic callers")]
    pub fn status<C: AnyConnection>(
        &self,
        conn: &mut C,
    ) -> impl Future<Output = Result<Option<JobStatus>, JobError>> + Send {
        async move {
            let mut conn = poison_on_drop(conn);
            let last_run = self.0.last_run::<Nonblocking, C>(&mut conn).await;
            disarm_poison(conn, last_run)
        }
    }

    /// Returns the reasons why the job needs attention, or an empty list if it is healthy. See the blocking
    /// [`SingletonJob::alarms`](crate::job::SingletonJob::alarms) for details.
    ///
    /// If the future is dropped before it completes, the connection is closed.
    ///
    /// # Errors
    ///
    /// Returns the same errors as the blocking version.
    #[expect(clippy::manual_async_fn, reason = "`Send` is part of the signature, also for generic callers")]
    pub fn alarms<C: AnyConnection>(
        &self,
        conn: &mut C,
        limit: Duration,
    ) -> impl Future<Output = Result<Vec<Alarm>, JobError>> + Send {
        async move { Ok(self.health(conn, limit).await?.alarms) }
    }

    /// Returns the [`alarms`](Self::alarms) together with the job's status and the server's time.
    pub(crate) async fn health<C: AnyConnection>(&self, conn: &mut C, limit: Duration) -> Result<Health, JobError> {
        let mut conn = poison_on_drop(conn);
        let result = self.0.find_health::<Nonblocking, C>(&mut conn, limit).await;
        disarm_poison(conn, result)
    }

    /// Returns the entries of the job's keys whose last run has failed, is abandoned or is in progress. See the
    /// blocking [`SingletonJob::unsuccessful_keys`](crate::job::SingletonJob::unsuccessful_keys) for details.
    ///
    /// If the future is dropped before it completes, the connection is closed.
    ///
    /// # Errors
    ///
    /// Returns the same errors as the blocking version.
    #[expect(clippy::manual_async_fn, reason = "`Send` is part of the signature, also for generic callers")]
    pub fn unsuccessful_keys<C: AnyConnection>(
        &self,
        conn: &mut C,
    ) -> impl Future<Output = Result<Vec<LedgerEntry>, JobError>> + Send {
        async move {
            let mut conn = poison_on_drop(conn);
            let result = self.0.find_unsuccessful_keys::<Nonblocking, C>(&mut conn).await;
            disarm_poison(conn, result)
        }
    }

    /// Returns the job's keys that are [given up](JobStatus::given_up), which means that all allowed attempts for them
    /// have been made without success. See the blocking
    /// [`SingletonJob::given_up_keys`](crate::job::SingletonJob::given_up_keys) for details.
    ///
    /// If the future is dropped before it completes, the connection is closed.
    ///
    /// # Errors
    ///
    /// Returns the same errors as the blocking version.
    #[expect(clippy::manual_async_fn, reason = "`Send` is part of the signature, also for generic callers")]
    pub fn given_up_keys<C: AnyConnection>(
        &self,
        conn: &mut C,
    ) -> impl Future<Output = Result<Vec<String>, JobError>> + Send {
        async move {
            let mut conn = poison_on_drop(conn);
            let result = self.0.find_given_up_keys::<Nonblocking, C>(&mut conn).await;
            disarm_poison(conn, result)
        }
    }
}

/// Returns the last run of every job and every key in the ledger of the connection's database. See the blocking
/// [`read_ledger`](fn@crate::job::read_ledger) for details.
///
/// If the future is dropped before it completes, the connection is closed.
///
/// # Errors
///
/// Returns [`LedgerError::NoTable`], or [`LedgerError::Database`] if the server does not respond.
#[expect(clippy::manual_async_fn, reason = "`Send` is part of the signature, also for generic callers")]
pub fn read_ledger<C: AnyConnection>(
    conn: &mut C,
) -> impl Future<Output = Result<Vec<LedgerEntry>, LedgerError>> + Send {
    async move {
        let mut conn = poison_on_drop(conn);
        let entries = LedgerCursor::all_jobs().read::<Nonblocking, C>(&mut conn, None).await;
        disarm_poison(conn, entries)
    }
}

/// Returns the next entries of the ledger, and moves `cursor` past them. See the blocking
/// [`read_ledger_page`](fn@crate::job::read_ledger_page) for details.
///
/// If the future is dropped before it completes, the connection is closed.
///
/// # Errors
///
/// Returns the same errors as the blocking version.
#[expect(clippy::manual_async_fn, reason = "`Send` is part of the signature, also for generic callers")]
pub fn read_ledger_page<C: AnyConnection>(
    conn: &mut C,
    cursor: &mut LedgerCursor,
) -> impl Future<Output = Result<Vec<LedgerEntry>, LedgerError>> + Send {
    async move {
        let mut conn = poison_on_drop(conn);
        let result = cursor.read::<Nonblocking, C>(&mut conn, Some(PAGE_ROWS)).await;
        disarm_poison(conn, result)
    }
}

/// Returns the current time of the server's clock. See the blocking [`server_time`](fn@crate::job::server_time) for
/// details.
///
/// If the future is dropped before it completes, the connection is closed.
///
/// # Errors
///
/// Returns the same errors as the blocking version.
#[expect(clippy::manual_async_fn, reason = "`Send` is part of the signature, also for generic callers")]
pub fn server_time<C: AnyConnection>(conn: &mut C) -> impl Future<Output = QueryResult<SystemTime>> + Send {
    async move {
        let mut conn = poison_on_drop(conn);
        let result = ledger::server_time::<Nonblocking, C>(&mut conn).await;
        disarm_poison(conn, result)
    }
}
