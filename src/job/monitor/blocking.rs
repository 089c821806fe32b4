//! Reading the ledger on blocking connections.

use std::time::SystemTime;

use diesel::result::QueryResult;

use crate::{
    driver::{
        blocking::{Blocking, ready},
        connection::AnyConnection,
    },
    job::{JobError, JobStatus, LedgerEntry, LedgerError, SingletonJob, ledger, status},
};

impl SingletonJob {
    /// Reads the job's last run from the ledger. Returns `None` if the job has never run.
    ///
    /// The job's options determine which run is returned:
    ///
    /// * With a [key](Self::once_for), it is the last run for that key.
    /// * With [`once_per`](Self::once_per), it is the last run for a period.
    /// * With [`at_most_every`](Self::at_most_every) and no key, it is the run from which the interval counts. That is
    ///   normally the job's last run, whether or not that run had a key.
    /// * With none of these options, it is the last run for a period, if a job of this name has ever run with periods.
    ///   Otherwise it is the last run for any key.
    ///
    /// This method does not acquire or wait for a lock, and changes nothing, so it is suitable for a health check. On a
    /// connection with a warm statement cache, it takes two round trips if the last run has ended, three if that run is
    /// in progress, and six if it is abandoned.
    ///
    /// Call `status` outside a transaction. A transaction may see an outdated ledger, in which a run that has ended
    /// looks abandoned. In a session without autocommit, any read begins a transaction, so commit first.
    ///
    /// Call `status` on the server on which the job runs. A replica has the ledger's rows but not the lock, so a run in
    /// progress looks abandoned there.
    ///
    /// ```no_run
    /// # use diesel::MysqlConnection;
    /// # use diesel_named_lock::job::{JobError, JobState, SingletonJob};
    /// fn health(conn: &mut MysqlConnection) -> Result<String, JobError> {
    ///     let Some(last) = SingletonJob::new("shop:nightly-report")?.status(conn)? else { return Ok("never ran".into()) };
    ///     let by = format!("process {} on {}", last.process_id, last.host);
    ///     Ok(match last.state {
    ///         JobState::Running => format!("running since {:?}, by {by}", last.started),
    ///         JobState::Failed { ended, error, .. } => format!("failed at {ended:?}, by {by}: {error}"),
    ///         state => format!("{state:?}, by {by}"),
    ///     })
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`JobError::NoLedger`] or [`JobError::Ledger`], or the errors of invalid options.
    ///
    /// If the server has [aborted Diesel's open transaction](crate::docs::servers_and_proxies#aborted-transactions),
    /// returns [`JobError::Lock`] with [`Database`](crate::NamedLockError::Database) inside. Retry the whole
    /// transaction then. [`work_ran`](JobError::work_ran) is true for that error, although this method runs no closure.
    pub fn status<C: AnyConnection>(&self, conn: &mut C) -> Result<Option<JobStatus>, JobError> {
        ready(self.last_run::<Blocking, C>(conn))
    }

    /// Returns the job's keys that are [given up](JobStatus::given_up), which means that all allowed attempts for them
    /// have been made without success. The keys are sorted by their bytes.
    ///
    /// The server has to read all keys of the job to find them. In other respects, this method behaves like
    /// [`status`](Self::status). [The guide](crate::docs::jobs#monitoring) has an example.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`status`](Self::status), including [`JobError::Lock`] for an aborted transaction.
    pub fn given_up_keys<C: AnyConnection>(&self, conn: &mut C) -> Result<Vec<String>, JobError> {
        ready(self.find_given_up_keys::<Blocking, C>(conn))
    }
}

/// Returns the last run of every job and every key in the ledger of the connection's database. The entries are sorted
/// by job, and a job's own entry comes before the entries of its keys. To read a single job, use
/// [`SingletonJob::status`].
///
/// This function takes two round trips, plus up to six for each run that has not ended. The result is not a consistent
/// snapshot, because one run may end while another is being looked up.
///
/// Call this function outside a transaction. Inside a transaction, a run that has ended may look abandoned. In a
/// session without autocommit, any read begins a transaction, so commit first.
///
/// ```no_run
/// # use diesel::MysqlConnection;
/// use diesel_named_lock::job::{JobState, LedgerError, read_ledger};
///
/// # fn show(conn: &mut MysqlConnection) -> Result<(), LedgerError> {
/// for entry in read_ledger(conn)? {
///     if let JobState::Failed { error, .. } = &entry.status.state {
///         println!("{} failed: {error}", entry.job);
///     }
/// }
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// Returns [`LedgerError::NoTable`], or [`LedgerError::Database`] if the server does not respond.
pub fn read_ledger<C: AnyConnection>(conn: &mut C) -> Result<Vec<LedgerEntry>, LedgerError> {
    ready(status::read_all::<Blocking, C>(conn))
}

/// Returns the current time of the server's clock, which you can compare with the times in a [`JobStatus`].
///
/// # Errors
///
/// Returns an error if the server does not respond.
pub fn server_time<C: AnyConnection>(conn: &mut C) -> QueryResult<SystemTime> {
    ready(ledger::server_time::<Blocking, C>(conn))
}
