//! Reading the ledger on blocking connections.

use std::time::{Duration, SystemTime};

use diesel::result::QueryResult;

use super::{Alarm, LedgerCursor, pages::PAGE_ROWS};
use crate::{
    driver::{
        blocking::{Blocking, ready},
        connection::AnyConnection,
    },
    job::{JobError, JobStatus, LedgerEntry, LedgerError, SingletonJob, ledger},
};

impl SingletonJob {
    /// Reads the job's last run from the ledger. Returns `None` if the job has never run.
    ///
    /// The job's options determine which run is returned:
    ///
    /// * With a [key](Self::once_for), it is the last run for that key.
    /// * With [`once_per`](Self::once_per), it is the last run for a period.
    /// * With [`at_most_every`](Self::at_most_every), it is the run from which the interval counts. That is normally
    ///   the job's last run, whether or not that run had a key.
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

    /// Returns the reasons why the job needs attention, or an empty list if it is healthy. Call this method from a
    /// health check, with a `limit` that is somewhat longer than the job's period.
    ///
    /// The job itself raises an alarm if it has never run, is [given up](JobStatus::given_up), or has not succeeded
    /// within `limit`. The job's options select the run that is judged, as they do for [`status`](Self::status).
    ///
    /// Each key is judged separately, whatever the other keys do. A key raises an alarm if it is given up, or if it has
    /// failed or was abandoned and has not succeeded within `limit`. After its first failure, a key has until `limit`
    /// after the start of its last run to succeed. A second failure raises the alarm at once, because the ledger does
    /// not show how old the first one is. So does [`make_due`](Self::make_due) after a failure. The alarm ends when the
    /// key succeeds, or when you [mark it as done](Self::mark_done) or [remove](Self::remove_keys_older_than) the key.
    ///
    /// The ledger has no record of a key for which the job was never called, so such a key raises no alarm.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use diesel::MysqlConnection;
    /// # use diesel_named_lock::job::{JobError, SingletonJob};
    /// # fn check(conn: &mut MysqlConnection) -> Result<(), JobError> {
    /// let job = SingletonJob::new("shop:invoices")?;
    /// for alarm in job.alarms(conn, Duration::from_hours(26))? {
    ///     eprintln!("job shop:invoices: {alarm}");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// Like [`status`](Self::status), call this method outside a transaction, on the server on which the job runs.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`status`](Self::status).
    pub fn alarms<C: AnyConnection>(&self, conn: &mut C, limit: Duration) -> Result<Vec<Alarm>, JobError> {
        ready(self.find_health::<Blocking, C>(conn, limit)).map(|health| health.alarms)
    }

    /// Returns the entries of the job's keys whose last run has failed, is abandoned or is in progress. The entries are
    /// sorted by the bytes of their keys.
    ///
    /// The server finds these keys in the ledger's index `unsuccessful_runs`. If the ledger
    /// [lacks that index](crate::docs::jobs#monitoring), the server reads all keys of the job. In other respects, this
    /// method behaves like [`status`](Self::status).
    ///
    /// # Errors
    ///
    /// Returns the errors of [`status`](Self::status).
    pub fn unsuccessful_keys<C: AnyConnection>(&self, conn: &mut C) -> Result<Vec<LedgerEntry>, JobError> {
        ready(self.find_unsuccessful_keys::<Blocking, C>(conn))
    }

    /// Returns the job's keys that are [given up](JobStatus::given_up), which means that all allowed attempts for them
    /// have been made without success. The keys are sorted by their bytes.
    ///
    /// In other respects, this method behaves like [`unsuccessful_keys`](Self::unsuccessful_keys).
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
/// [`SingletonJob::status`]. For a large ledger, use [`read_ledger_page`].
///
/// This function takes two round trips, plus up to six for each job or key whose run has not ended. Abandoned keys are
/// cheaper, because one query checks the locks of 500 keys. The result is not a consistent snapshot, because one run
/// may end while another is being looked up.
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
    ready(LedgerCursor::all_jobs().read::<Blocking, C>(conn, None))
}

/// Returns the next entries of the ledger, and moves `cursor` past them. A page has about 1,000 entries at most, so
/// this function can read a ledger of any size in little memory. In other respects, it behaves like [`read_ledger`].
///
/// A page may be empty, so ask the cursor whether more pages follow:
///
/// ```no_run
/// # use diesel::MysqlConnection;
/// use diesel_named_lock::job::{LedgerCursor, LedgerError, read_ledger_page};
///
/// # fn show(conn: &mut MysqlConnection) -> Result<(), LedgerError> {
/// let mut cursor = LedgerCursor::one_job("shop:invoices");
/// while !cursor.is_finished() {
///     for entry in read_ledger_page(conn, &mut cursor)? {
///         println!("{:?}: {:?}", entry.key, entry.status.state);
///     }
/// }
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// Returns the errors of [`read_ledger`]. The cursor does not move then, so you can repeat the call.
pub fn read_ledger_page<C: AnyConnection>(
    conn: &mut C,
    cursor: &mut LedgerCursor,
) -> Result<Vec<LedgerEntry>, LedgerError> {
    ready(cursor.read::<Blocking, C>(conn, Some(PAGE_ROWS)))
}

/// Returns the current time of the server's clock, which you can compare with the times in a [`JobStatus`].
///
/// # Errors
///
/// Returns an error if the server does not respond.
pub fn server_time<C: AnyConnection>(conn: &mut C) -> QueryResult<SystemTime> {
    ready(ledger::server_time::<Blocking, C>(conn))
}
