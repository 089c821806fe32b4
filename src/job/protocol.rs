//! The steps of a job's run. Blocking and async jobs share this code. The callers in `blocking` and `nonblocking`
//! acquire the locks and run the closure.
//!
//! Every run holds the job's lock while it reads the ledger and records its start. A run with `lock_per_key` acquires
//! its key lock first, and stores the name of the key lock in the key's row. The run releases the job's lock once the
//! start is recorded. Whoever holds the job's lock can therefore find every run in progress, so machines with and
//! without `lock_per_key` never run the same key at once.

use std::time::{Duration, Instant, SystemTime};

use diesel::result::Error;
use log::warn;

use super::{
    due::{RunEnd, Verdict},
    error::JobError,
    ledger,
    outcome::{JobOutcome, JobRun, JobState, NotDueReason},
    period::PERIOD_KEY,
    row::Row,
    singleton::SingletonJob,
    snapshot::Snapshot,
    sql::{self, Rows},
};
use crate::{
    driver::{
        Driver,
        abort::is_abort,
        retry::{Failed, UNKNOWN_COLUMN},
    },
    error::NamedLockError,
    lock::{NamedLock, watch::Watch},
    name::{folded, names::Names},
    nesting::Origin,
    section::{
        acquire::Request,
        log_line::TARGET,
        queries::{describe_session, longest_idle_time},
        refusal::check_without_lock,
    },
    value_types::SessionInfo,
};

const MAX_PING_INTERVAL: Duration = Duration::from_secs(1);

/// How long a job that fails if its lock is busy still waits for other keys to record their starts.
const BRIEF_START_WAIT: Duration = Duration::from_millis(250);

/// The default idle limit of `run_kept_alive`, which is also that of the program `named-lock`.
const KEPT_ALIVE_IDLE_LIMIT: Duration = Duration::from_mins(1);

/// Why the closure does not run.
pub(super) enum Skip {
    Busy(Option<Box<SessionInfo>>),
    NotDue(NotDueReason, Option<SystemTime>),
    Error(JobError),
}

impl Skip {
    pub(super) fn outcome<T, E: From<JobError>>(self) -> Result<JobOutcome<T>, E> {
        match self {
            Self::Busy(holder) => Ok(JobOutcome::Busy(holder.map(|holder| *holder))),
            Self::NotDue(reason, next) => Ok(JobOutcome::NotDue { reason, next }),
            Self::Error(error) => Err(error.into()),
        }
    }
}

impl From<JobError> for Skip {
    fn from(error: JobError) -> Self {
        Self::Error(error)
    }
}

/// The [`JobRun`] that the closure receives if the job has no ledger.
pub(super) const UNRECORDED: JobRun = JobRun { period: None, key: None, attempt: 1 };

impl SingletonJob {
    /// Returns whether the job records its runs in the ledger. A job without a ledger is always due.
    pub(super) fn has_ledger(&self) -> bool {
        self.policy.interval.is_some() || self.policy.period.is_some() || self.key.is_some()
    }

    /// Returns whether `run_transaction` commits the closure's writes together with a record in the ledger. Otherwise
    /// the closure gets an ordinary transaction, or a savepoint inside Diesel's test transaction.
    pub(super) fn shares_transaction<D: Driver<C>, C>(&self, conn: &mut C) -> bool {
        self.is_transactional && self.has_ledger() && !D::is_in_test_transaction(conn)
    }

    /// Returns whether the call concerns the job's periods. A repair or a query need not repeat the job's `once_per`,
    /// so the ledger decides if the job has no period, key or interval.
    pub(super) fn is_for_periods(&self, snapshot: &Snapshot) -> bool {
        self.key.is_none() && (self.policy.period.is_some() || self.policy.interval.is_none() && snapshot.has_periods())
    }

    /// Returns the rows that a run writes.
    pub(super) fn rows(&self) -> Rows<'_> {
        let key = self.key.as_deref().or(self.policy.period.map(|_| PERIOD_KEY));
        Rows { job: self.name().as_str(), with_job_row: true, key }
    }

    /// Returns the run's *own row*: the row of its key or period, or else the job row.
    ///
    /// The transaction of `run_transaction` writes no other row. Other keys may update the job row during the run, and
    /// under snapshot isolation, such a conflict would roll the transaction back.
    pub(super) fn own_row(&self) -> Rows<'_> {
        Rows { with_job_row: self.rows().key.is_none(), ..self.rows() }
    }

    /// Returns the row with the last run for this job's key, periods or interval, which decides whether the job is due.
    /// For a job with none of these options, returns the row that represents the job as a whole.
    pub(super) fn relevant_row<'a>(&self, snapshot: &'a Snapshot) -> Option<&'a Row> {
        match self.key {
            Some(_) => snapshot.key.as_ref(),
            None if self.is_for_periods(snapshot) => snapshot.last_period(),
            None => snapshot.job.as_ref(),
        }
    }

    /// Returns a copy of the job that has the right lock names for `conn`. With `per_database`, the lock names depend
    /// on the connection's current database, so this method queries the name of that database.
    pub(super) async fn resolve_database<D: Driver<C>, C>(&self, conn: &mut C) -> Result<Self, JobError> {
        if !self.is_per_database {
            return Ok(self.clone());
        }
        let database = ledger::database::<D, C>(conn).await;
        let database = database.map_err(|Failed { error: source, .. }| match is_abort::<D, C>(conn, &source) {
            true => NamedLockError::Database(source),
            false => NamedLockError::broken(self.name().clone(), source),
        })?;
        let database =
            database.ok_or_else(|| JobError::NoLedger { job: self.name().clone(), source: Error::NotFound })?;
        // Ignore letter case, because some systems treat names that differ only in case as the same database.
        Ok(Self { database: Some(folded(&database)), ..self.clone() })
    }

    /// Returns the lock that is held throughout the run.
    pub(super) fn run_lock(&self) -> Result<(Names, Request), JobError> {
        Ok((Names::One(self.lock_name()), self.lock.clone().timeout(self.wait.unwrap_or_default()).request()?))
    }

    /// Returns the job's lock, which a run with `lock_per_key` holds while it records its start. The request waits even
    /// without `wait_for_lock`, because other keys hold the job's lock only briefly.
    pub(super) fn start_lock(&self) -> Result<(Names, Request), JobError> {
        let shortest = if self.fails_if_busy { BRIEF_START_WAIT } else { NamedLock::DEFAULT_TIMEOUT };
        let lock = self.lock.clone().timeout(self.wait.unwrap_or_default().max(shortest));
        Ok((Names::One(self.job_lock()), Request { idle_limit: None, ..lock.request()? }))
    }

    /// Performs the steps of a run that come before the lock is acquired. Returns the job from
    /// [`resolve_database`](Self::resolve_database), and whether [`precheck`](Self::precheck) found that the session
    /// autocommits.
    pub(super) async fn prepare<D: Driver<C>, C>(&self, conn: &mut C) -> Result<(Self, bool), Skip> {
        let autocommits = self.precheck::<D, C>(conn).await?;
        Ok((self.resolve_database::<D, C>(conn).await?, autocommits))
    }

    /// Reads the ledger without acquiring the lock, and returns a [`Skip`] if the job is certainly not due or the
    /// ledger is not upgraded. Otherwise returns whether the session is known to have autocommit on and no open
    /// transaction.
    ///
    /// The read must not see stale or uncommitted rows, so a transaction that raw SQL has begun is refused. In a
    /// session that began without autocommit, the open transaction is committed instead.
    async fn precheck<D: Driver<C>, C>(&self, conn: &mut C) -> Result<bool, Skip> {
        self.check()?;
        if !self.has_ledger() || !matches!(D::depth(conn), Ok(0)) {
            return Ok(false);
        }
        let autocommits = match check_without_lock::<D, C>(conn, self.name()).await {
            // The server may have rolled back the application's transaction instead of committing it. Report the error
            // now, because the next commit would succeed and hide the loss.
            Err(failed) if failed.number.is_some() => return Err(self.ledger_error(failed).into()),
            // A failure without an error number will occur again when we go on to use the lock, and is reported then.
            Err(_) => return Ok(false),
            Ok(checked) => checked.map_err(JobError::from)?.autocommit,
        };
        let Ok(snapshot) = self.snapshot::<D, C>(conn).await else { return Ok(false) };
        if ledger::end_read::<D, C>(conn, autocommits).await.is_err() {
            return Ok(false);
        }
        self.check_format(&snapshot)?;
        self.skip_if_certainly_not_due(&snapshot)?;
        // The key may be running on a machine that holds the job's lock for the whole run. Check for that now, so that
        // we can report `Busy` without first waiting for the job's lock.
        if self.has_key_lock && self.wait.is_none() && snapshot.key.as_ref().is_some_and(|row| !row.has_ended()) {
            self.skip_if_running::<D, C>(conn).await?;
        }
        Ok(autocommits)
    }

    /// Returns a [`Skip`] if `snapshot`, which was read without holding the lock, proves that the job is not due.
    pub(super) fn skip_if_certainly_not_due(&self, snapshot: &Snapshot) -> Result<(), Skip> {
        let is_final = |row: &Row| row.reader.reads_committed && row.has_ended() && !row.is_in_future();
        if self.relevant_row(snapshot).is_some_and(is_final) { self.skip_if_not_due(snapshot) } else { Ok(()) }
    }

    pub(super) async fn snapshot<D: Driver<C>, C>(&self, conn: &mut C) -> Result<Snapshot, JobError> {
        let query = sql::snapshot(self.name().as_str(), self.key.as_deref(), &self.policy);
        ledger::read::<D, C>(conn, &query)
            .await
            .map(Snapshot::new)
            .map_err(|failed| self.read_error::<D, C>(conn, failed))
    }

    /// Returns `OutdatedLedger` if `snapshot` comes from a ledger that is not upgraded. A job that has no rows yet
    /// passes this check, and gets the same error when it tries to record its start.
    pub(super) fn check_format(&self, snapshot: &Snapshot) -> Result<(), JobError> {
        snapshot.rows().all(Row::is_upgraded).ok_or_else(|| JobError::OutdatedLedger { job: self.name().clone() })
    }

    /// Returns a [`Skip`] if the job is not due. The caller must have ruled out that the last run is still running.
    pub(super) fn skip_if_not_due(&self, snapshot: &Snapshot) -> Result<(), Skip> {
        let Some((row, past)) = self.relevant_row(snapshot).and_then(|row| Some((row, row.past_run()?))) else {
            return Ok(());
        };
        match self.policy.verdict(row.reader.now.0, past) {
            Verdict::Due => Ok(()),
            Verdict::NotDue(next) => Err(self.not_due(snapshot, row, next)),
        }
    }

    /// Returns the [`Skip`] for a job that is not due because of the run in `row`. If the job is given up (its last
    /// allowed attempt did not succeed), this method also logs the error `GivenUp`. It returns that error instead if
    /// the job has `fail_if_given_up`, or if the run has committed a part of its work, because no option has asked
    /// for that case.
    fn not_due(&self, snapshot: &Snapshot, row: &Row, next: Option<SystemTime>) -> Skip {
        if let Some(other) = self.shorter_schedule(snapshot) {
            return JobError::TwoSchedules { job: self.name().clone(), other }.into();
        }
        let past = row.run();
        if past.end == RunEnd::Succeeded {
            return Skip::NotDue(NotDueReason::Succeeded, next);
        }
        if !self.policy.gives_up(past) {
            return Skip::NotDue(NotDueReason::AwaitingRetry, next);
        }
        let (job, key, committed_early) = (self.name().clone(), self.key.clone(), past.committed_early);
        // An abandoned run could not check whether it had written to a table that can't roll back.
        let was_in_transaction = row.flags().is_some_and(|flags| flags.is_in_transaction);
        let rolled_back = was_in_transaction && past.end == RunEnd::Failed && !committed_early;
        let (period, attempts) = (row.period(), past.attempt);
        let error = JobError::GivenUp { job, key, period, attempts, next, committed_early, rolled_back };
        if self.fails_if_given_up || committed_early {
            return error.into();
        }
        warn!(target: TARGET, "{error}");
        Skip::NotDue(NotDueReason::GivenUp, next)
    }

    /// Returns the length of the periods of another schedule, if its runs keep this job from becoming due.
    fn shorter_schedule(&self, snapshot: &Snapshot) -> Option<Duration> {
        let row = snapshot.last_period().filter(|_| self.key.is_none())?;
        self.policy.shorter_schedule(row.reader.now.0, row.past_run()?)
    }

    /// Returns the server's time, which needs a query only if `snapshot` has no rows.
    pub(super) async fn clock<D: Driver<C>, C>(
        &self,
        conn: &mut C,
        snapshot: &Snapshot,
    ) -> Result<SystemTime, JobError> {
        match snapshot.reader() {
            Some(reader) => Ok(reader.now.0),
            None => ledger::server_time::<D, C>(conn).await.map_err(|error| self.connection_error(error)),
        }
    }

    /// Returns [`Skip::Busy`] if the job's last run is still running.
    pub(super) async fn skip_if_running<D: Driver<C>, C>(&self, conn: &mut C) -> Result<(), Skip> {
        self.running_session::<D, C>(conn).await?.map_or(Ok(()), |holder| Err(Skip::Busy(Some(holder))))
    }

    /// Returns the session of the job's last run, if that run is still in progress.
    pub(super) async fn running_session<D: Driver<C>, C>(
        &self,
        conn: &mut C,
    ) -> Result<Option<Box<SessionInfo>>, JobError> {
        let holder = match self.last_run::<D, C>(conn).await? {
            Some(run) if run.state == JobState::Running => {
                Some(describe_session::<D, C>(conn, run.connection_id).await?)
            }
            _ => None,
        };
        ledger::end_read::<D, C>(conn, false).await.map_err(|failed| self.ledger_error(failed))?;
        Ok(holder.map(SessionInfo::for_error))
    }

    /// Returns the copy of the job that `run_kept_alive` runs. Its pings keep the session from being idle, so an idle
    /// limit can only affect a host that has frozen or vanished.
    pub(super) fn kept_alive(&self) -> Self {
        let limit = self.lock.idle_limit.unwrap_or(KEPT_ALIVE_IDLE_LIMIT);
        Self { is_kept_alive: true, ..self.clone().idle_limit(limit) }
    }

    /// Creates the [`Watch`] for `run_kept_alive`, and returns it together with the time between two pings.
    pub(super) async fn create_watch<D: Driver<C>, C>(&self, conn: &mut C) -> Result<(Watch, Duration), JobError> {
        let start = Instant::now();
        let broken = |source| NamedLockError::broken(self.lock_name(), source);
        let limit = longest_idle_time::<D, C>(conn).await.map_err(broken)?;
        let watch = Watch::new(start, limit, format!("job `{}`", self.name().escaped()));
        Ok((watch.requiring_writable(!self.lock.allows_read_only), MAX_PING_INTERVAL.min(limit / 3)))
    }

    pub(super) fn read_error<D: Driver<C>, C>(&self, conn: &mut C, failed: Failed) -> JobError {
        if is_abort::<D, C>(conn, &failed.error) {
            // `Ledger` would count as transient, but repeating only the read would commit half of the transaction.
            failed.error.into()
        } else if failed.is_missing_table() {
            JobError::NoLedger { job: self.name().clone(), source: failed.error }
        } else {
            self.ledger_error(failed)
        }
    }

    pub(super) fn write_error(&self, failed: Failed) -> JobError {
        match failed.number {
            Some(UNKNOWN_COLUMN) => JobError::OutdatedLedger { job: self.name().clone() },
            _ => self.ledger_error(failed),
        }
    }

    pub(super) fn ledger_error(&self, failed: Failed) -> JobError {
        JobError::Ledger {
            job: self.name().clone(),
            is_transient: failed.is_transient(),
            source: failed.error,
            origin: Origin::here(),
        }
    }

    /// Converts the error of a statement that uses no table. Such a statement fails only if its connection does, so the
    /// error counts as transient.
    pub(super) fn connection_error(&self, error: Error) -> JobError {
        self.ledger_error(Failed { number: None, error })
    }
}
