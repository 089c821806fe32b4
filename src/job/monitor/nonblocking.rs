//! Reading the ledger on async connections.

use std::time::SystemTime;

use diesel::result::QueryResult;

use crate::{
    driver::{connection::nonblocking::AnyConnection, nonblocking::Nonblocking},
    job::{JobError, JobStatus, LedgerEntry, LedgerError, ledger, nonblocking::SingletonJob, status},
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
        let entries = status::read_all::<Nonblocking, C>(&mut conn).await;
        disarm_poison(conn, entries)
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
