//! The protocol of a run, written once over any driver. The caller acquires the locks and runs the closure.
//!
//! Every run, of any release, reads the ledger and writes its start under the job's lock. A run with a lock per key
//! acquires that lock first, names it in the key's row, and releases the job's lock after the start. So whoever holds
//! the job's lock sees each run in progress, and machines with and without a lock per key exclude each other. For older
//! releases, a constraint of the table does that.

use std::{
    any::Any,
    fmt::{Display, Write},
    panic::{AssertUnwindSafe, catch_unwind},
    time::{Duration, Instant, SystemTime},
};

use diesel::result::{Error, QueryResult};
use log::warn;

use super::{
    due::Verdict,
    error::{JobError, given_up},
    ledger,
    outcome::{JobOutcome, JobRun, JobState},
    period::PERIOD_KEY,
    row::Row,
    singleton::SingletonJob,
    snapshot::Snapshot,
    sql::{self, Rows},
    start::Started,
};
use crate::{
    driver::{
        Driver,
        retry::{Failed, UNKNOWN_COLUMN},
        transaction::commit_first,
    },
    error::NamedLockError,
    lock::{NamedLock, watch::Watch},
    name::{folded, names::Names},
    section::{
        acquire::Request,
        log_line::TARGET,
        outcome::Section,
        queries::{describe_session, longest_idle_time},
    },
    session::SessionInfo,
};

const MAX_PING_INTERVAL: Duration = Duration::from_secs(1);

/// Why the closure does not run.
pub(super) enum Skip {
    Busy(Option<Box<SessionInfo>>),
    NotDue(Option<SystemTime>),
    Error(JobError),
}

impl Skip {
    pub(super) fn outcome<T, E: From<JobError>>(self) -> Result<JobOutcome<T>, E> {
        match self {
            Self::Busy(holder) => Ok(JobOutcome::Busy(holder.map(|holder| *holder))),
            Self::NotDue(next) => Ok(JobOutcome::NotDue { next }),
            Self::Error(error) => Err(error.into()),
        }
    }
}

impl From<JobError> for Skip {
    fn from(error: JobError) -> Self {
        Self::Error(error)
    }
}

/// The run of a job without a ledger.
pub(super) const UNRECORDED: JobRun = JobRun { period: None, key: None, attempt: 1 };

impl SingletonJob {
    /// Without a ledger, a job is always due.
    pub(super) fn has_ledger(&self) -> bool {
        self.policy.interval.is_some() || self.policy.period.is_some() || self.key.is_some()
    }

    pub(super) fn needs_upgrade(&self) -> bool {
        self.policy.period.is_some() || self.policy.limits_retries() || self.has_key_lock || self.is_per_database
    }

    pub(super) fn depends_on_job_row(&self) -> bool {
        self.key.is_none() || self.policy.interval.is_some()
    }

    /// Returns the rows that a run writes.
    pub(super) fn rows(&self) -> Rows<'_> {
        let key = self.key.as_deref().or(self.policy.period.map(|_| PERIOD_KEY));
        Rows { job: self.name().as_str(), with_job_row: true, key }
    }

    /// Returns the last run for this job's key, periods or interval.
    pub(super) fn relevant_row<'a>(&self, snapshot: &'a Snapshot) -> Option<&'a Row> {
        match (&self.key, self.policy.period, self.policy.interval) {
            (Some(_), ..) => snapshot.key.as_ref(),
            (_, Some(_), _) => snapshot.last_period(),
            (.., Some(_)) => snapshot.job.as_ref(),
            _ => snapshot.summary(),
        }
    }

    /// Returns the job with the locks that it has on this connection.
    pub(super) async fn resolve_database<D: Driver<C>, C>(&self, conn: &mut C) -> Result<Self, JobError> {
        if !self.is_per_database {
            return Ok(self.clone());
        }
        let database = ledger::database::<D, C>(conn).await;
        let database =
            database.map_err(|failed| NamedLockError::Broken { name: self.name().clone(), source: failed.error })?;
        let database =
            database.ok_or_else(|| JobError::NoLedger { job: self.name().clone(), source: Error::NotFound })?;
        // Names that differ in letter case are one database on some systems.
        Ok(Self { database: Some(folded(&database)), ..self.clone() })
    }

    /// Returns the lock that is held throughout the run.
    pub(super) fn run_lock(&self) -> Result<(Names, Request), JobError> {
        Ok((Names::One(self.lock_name()), self.lock.clone().timeout(self.wait.unwrap_or_default()).request()?))
    }

    /// Returns the job's lock, for the start of a run with a lock per key. It always waits, because other keys hold it
    /// only briefly.
    pub(super) fn start_lock(&self) -> Result<(Names, Request), JobError> {
        let lock = self.lock.clone().timeout(self.wait.unwrap_or_default().max(NamedLock::DEFAULT_TIMEOUT));
        Ok((Names::One(self.job_lock()), Request { idle_limit: None, ..lock.request()? }))
    }

    /// Does all that comes before the lock. Returns the results of [`resolve_database`](Self::resolve_database) and
    /// [`precheck`](Self::precheck).
    pub(super) async fn prepare<D: Driver<C>, C>(&self, conn: &mut C) -> Result<(Self, bool), Skip> {
        let autocommits = self.precheck::<D, C>(conn).await?;
        Ok((self.resolve_database::<D, C>(conn).await?, autocommits))
    }

    /// Skips the run without a lock, if the ledger is certain that it is not due. Otherwise returns whether the session
    /// is known to have autocommit and no transaction.
    ///
    /// Nothing may be read that is stale or not committed. So a transaction that raw SQL has begun is committed first.
    /// MySQL has no variable that says whether there is one.
    async fn precheck<D: Driver<C>, C>(&self, conn: &mut C) -> Result<bool, Skip> {
        self.check()?;
        if !self.has_ledger() || !matches!(D::depth(conn), Ok(0)) {
            return Ok(false);
        }
        match commit_first::<D, C>(conn).await {
            // The server may have rolled back instead, and the next commit would succeed.
            Err(failed) if failed.number.is_some() => return Err(self.ledger_error(failed).into()),
            // Any other failure comes again under the lock, and is reported then.
            Err(_) => return Ok(false),
            Ok(()) => {}
        }
        let Ok(snapshot) = self.snapshot_for_run::<D, C>(conn).await else { return Ok(false) };
        if ledger::end_read::<D, C>(conn, snapshot.autocommits()).await.is_err() {
            return Ok(false);
        }
        if let Verdict::NotDue(next) = self.verdict(&snapshot)
            && self.deciding_rows(&snapshot).into_iter().flatten().all(|row| self.is_conclusive(row))
        {
            return Err(self.not_due(&snapshot, next));
        }
        // This saves the wait for the job's lock, under which the key may be running.
        if self.has_key_lock && self.wait.is_none() && snapshot.key.as_ref().is_some_and(|row| !row.has_ended()) {
            self.skip_if_running::<D, C>(conn).await?;
        }
        Ok(snapshot.autocommits())
    }

    fn is_conclusive(&self, row: &Row) -> bool {
        let is_final = row.reader.reads_committed && row.has_ended() && !row.is_in_future();
        if self.needs_upgrade() || self.wait.is_some() {
            is_final || !row.is_for_key() && !self.depends_on_job_row()
        } else {
            // With only the options of the first releases, a job is `Busy` whenever its lock is held.
            is_final && row.reader.saw_lock_free
        }
    }

    pub(super) async fn snapshot<D: Driver<C>, C>(&self, conn: &mut C) -> Result<Snapshot, JobError> {
        let query = sql::snapshot(self.name().as_str(), self.key.as_deref(), &self.policy);
        ledger::read::<D, C>(conn, &query).await.map(Snapshot::new).map_err(|failed| self.read_error(failed))
    }

    /// Reads the rows for a run, which may need the upgraded table.
    pub(super) async fn snapshot_for_run<D: Driver<C>, C>(&self, conn: &mut C) -> Result<Snapshot, JobError> {
        let snapshot = self.snapshot::<D, C>(conn).await?;
        if self.needs_upgrade() && !snapshot.rows().all(Row::is_upgraded) {
            return Err(JobError::OutdatedLedger { job: self.name().clone() });
        }
        Ok(snapshot)
    }

    fn deciding_rows<'a>(&self, snapshot: &'a Snapshot) -> [Option<&'a Row>; 2] {
        let last = if self.policy.period.is_some() { snapshot.last_period() } else { snapshot.job.as_ref() };
        [last, snapshot.key.as_ref()]
    }

    pub(super) fn verdict(&self, snapshot: &Snapshot) -> Verdict {
        let [last, last_for_key] = self.deciding_rows(snapshot).map(|row| row?.past_run());
        snapshot.reader().map_or(Verdict::Due, |reader| self.policy.verdict(reader.now.0, last, last_for_key))
    }

    /// Explains a job that is not due. Its last run must not be running.
    pub(super) fn not_due(&self, snapshot: &Snapshot, next: Option<SystemTime>) -> Skip {
        if let Some(past) =
            self.relevant_row(snapshot).and_then(Row::past_run).filter(|&past| self.policy.gives_up(past))
        {
            let error =
                JobError::GivenUp { job: self.name().clone(), key: self.key.clone(), attempts: past.attempt, next };
            if self.fails_if_given_up {
                return error.into();
            }
            warn!(target: TARGET, "{error}");
        }
        Skip::NotDue(next)
    }

    pub(super) async fn skip_if_running<D: Driver<C>, C>(&self, conn: &mut C) -> Result<(), Skip> {
        let holder = match self.last_run::<D, C>(conn).await? {
            Some(run) if run.state == JobState::Running => {
                Some(describe_session::<D, C>(conn, run.connection_id).await)
            }
            _ => None,
        };
        ledger::end_read::<D, C>(conn, false).await.map_err(|failed| self.ledger_error(failed))?;
        holder.map_or(Ok(()), |holder| Err(Skip::Busy(Some(holder.into()))))
    }

    /// Explains a lock that was not acquired.
    pub(super) async fn not_acquired<D: Driver<C>, C>(&self, conn: &mut C, error: NamedLockError) -> Skip {
        let NamedLockError::Timeout { name, holder, .. } = error else { return JobError::from(error).into() };
        let distinguishes_keys = name == self.job_lock() && (self.wait.is_some() || self.has_key_lock);
        let Some(key) = self.key.clone().filter(|_| distinguishes_keys) else { return Skip::Busy(holder) };
        if let Err(skip) = self.skip_if_running::<D, C>(conn).await {
            return skip;
        }
        self.precheck::<D, C>(conn)
            .await
            .err()
            .unwrap_or(JobError::OtherKeyRunning { job: self.name().clone(), key, holder }.into())
    }

    /// Returns the watch of a run that is kept alive, and the time between its pings.
    pub(super) async fn create_watch<D: Driver<C>, C>(&self, conn: &mut C) -> Result<(Watch, Duration), JobError> {
        let start = Instant::now();
        let broken = |source| NamedLockError::Broken { name: self.lock_name(), source };
        let limit = longest_idle_time::<D, C>(conn).await.map_err(broken)?;
        Ok((Watch::new(start, limit, format!("job `{}`", self.name())), MAX_PING_INTERVAL.min(limit / 3)))
    }

    /// Records how the closure ended. It ran in a section of its own, which has rolled back what it left open, and
    /// knows of a lost lock.
    pub(super) async fn finish_run<D, C, T, E>(
        &self,
        conn: &mut C,
        started: &Started,
        section: Section<Result<T, E>>,
    ) -> Result<JobOutcome<T>, E>
    where
        D: Driver<C>,
        E: From<JobError> + Display,
    {
        match self.closure_result(section) {
            Ok(value) => match self.record_end::<D, C>(conn, started, None).await {
                Ok(()) => Ok(JobOutcome::Ran(value)),
                Err(source) => Err(JobError::NotRecorded { job: self.name().clone(), source }.into()),
            },
            Err(error) => {
                self.record_failure::<D, C>(conn, started, error_text(&error)).await;
                Err(error)
            }
        }
    }

    /// Records a failure, while an error or a panic is on its way to the caller.
    pub(super) async fn record_failure<D: Driver<C>, C>(&self, conn: &mut C, started: &Started, text: String) {
        let recorded = self.record_end::<D, C>(conn, started, Some(ledger::storable_error(&text))).await;
        if let Err(error) = &recorded {
            warn!(target: TARGET, "job `{}`: could not record the run's result: {error}", self.name());
        }
        let JobRun { key, attempt, .. } = &started.run;
        if self.policy.is_last_attempt(*attempt) || recorded.is_ok() && self.policy.is_last_if_failed(*attempt) {
            warn!(target: TARGET, "job `{}`: {}", self.name(), given_up(key, *attempt));
        }
    }

    async fn record_end<D: Driver<C>, C>(
        &self,
        conn: &mut C,
        started: &Started,
        error: Option<&str>,
    ) -> QueryResult<()> {
        // Other keys change the job's row meanwhile. Writing it in the closure's transaction could make the server roll
        // that back.
        let rows = Rows { with_job_row: started.is_in_job_row && !self.has_key_lock, ..self.rows() };
        let end = sql::end(rows, error, started.is_upgraded);
        match error {
            None => ledger::commit_success::<D, C>(conn, rows, &end).await?,
            Some(_) => ledger::commit_failure::<D, C>(conn, rows, &end).await?,
        }
        if let Some(lock) = self.key_lock().filter(|_| started.is_in_job_row)
            && let Err(failed) = ledger::update::<D, C>(conn, &sql::end_in_job_row(rows.job, &lock, error)).await
        {
            warn!(target: TARGET, "job `{}`: could not copy the key's result to the job's status: {}", rows.job, failed.error);
        }
        Ok(())
    }

    /// Returns the outcome for the caller, once the lock is released, or is known to be lost.
    pub(super) fn final_outcome<T, E: From<JobError>>(
        &self,
        section: Section<Result<JobOutcome<T>, E>>,
    ) -> Result<JobOutcome<T>, E> {
        // With a ledger, the lock was still held when the closure had ended. A later loss can't matter to it.
        if self.has_ledger() { section.value } else { self.closure_result(section) }
    }

    /// Returns the result of the closure, or the loss of its lock. A loss names the idle limit if that may have caused
    /// it.
    fn closure_result<T, E: From<JobError>>(&self, section: Section<Result<T, E>>) -> Result<T, E> {
        let Some(mut error) = section.error else { return section.value };
        // The server counts from the last statement, which came before the closure. So the limit is not compared
        // exactly.
        if let NamedLockError::Lost { idle_limit, source: Some(_), .. } = &mut error
            && !self.is_kept_alive
            && self.lock.idle_limit.is_some_and(|limit| section.held >= limit / 2)
        {
            *idle_limit = self.lock.idle_limit;
            // The closure's own error takes precedence, and only says that the connection is gone.
            if section.value.is_err() {
                warn!(target: TARGET, "job `{}`: {error}", self.name());
            }
        }
        section.value.and_then(|_| Err(JobError::from(error).into()))
    }

    pub(super) fn read_error(&self, failed: Failed) -> JobError {
        match failed.is_no_table() {
            true => JobError::NoLedger { job: self.name().clone(), source: failed.error },
            false => self.ledger_error(failed),
        }
    }

    pub(super) fn write_error(&self, failed: Failed) -> JobError {
        match failed.number {
            Some(UNKNOWN_COLUMN) => JobError::OutdatedLedger { job: self.name().clone() },
            _ => self.ledger_error(failed),
        }
    }

    pub(super) fn ledger_error(&self, failed: Failed) -> JobError {
        JobError::Ledger { job: self.name().clone(), is_transient: failed.is_transient(), source: failed.error }
    }

    /// For a statement that needs no table, and so fails only with its connection.
    pub(super) fn connection_error(&self, error: Error) -> JobError {
        self.ledger_error(Failed { number: None, error })
    }
}

/// Returns the error's text. In the alternate form, `anyhow` and similar crates include the causes.
///
/// An error whose text can't be formatted is still a failure.
fn error_text(error: &impl Display) -> String {
    let mut text = String::new();
    match catch_unwind(AssertUnwindSafe(|| write!(text, "{error:#}"))) {
        Ok(Ok(())) => {}
        Ok(Err(_)) => text.push_str(" (its text could not be formatted)"),
        Err(panic) => text.push_str(&format!(" (its text {})", panic_text(&*panic))),
    }
    text
}

pub(super) fn panic_text(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().copied();
    let text = text.or_else(|| panic.downcast_ref().map(String::as_str));
    format!("panicked: {}", text.unwrap_or("with a payload that is not a string"))
}
