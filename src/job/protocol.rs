//! The protocol of a run, written once over any driver. The caller acquires the locks and runs the closure.
//!
//! Every run, of any release, reads the ledger and writes its start under the job's lock. A run with a lock per key acquires that lock
//! first, names it in the key's row, and releases the job's lock after the start. So whoever holds the job's lock sees each run in
//! progress, and machines with and without a lock per key exclude each other. For older releases, a constraint of the table does that.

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
    error::JobError,
    ledger,
    outcome::{JobOutcome, JobRun, JobState},
    row::{Row, find},
    singleton::SingletonJob,
    sql::{self, Counts, Rows, Start},
};
use crate::{
    driver::{
        Driver,
        retry::{Failed, UNKNOWN_COLUMN},
        transaction::commit_first,
    },
    error::NamedLockError,
    lock::{NamedLock, watch::Watch},
    name::names::Names,
    section::{
        acquire::Request,
        ask::{describe_session, longest_idle_time},
        log_line::TARGET,
        outcome::Section,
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

/// A run whose start is in the ledger.
pub(super) struct Started {
    pub(super) run: JobRun,
    is_upgraded: bool,
}

/// The run of a job without a ledger.
pub(super) const UNRECORDED: JobRun = JobRun { period: None, key: None, attempt: 1 };

impl SingletonJob {
    /// Without a ledger, a job is always due.
    pub(super) fn has_ledger(&self) -> bool {
        self.policy.interval.is_some() || self.policy.period.is_some() || self.key.is_some()
    }

    fn needs_upgrade(&self) -> bool {
        self.policy.period.is_some() || self.policy.limits_retries() || self.has_key_lock
    }

    pub(super) fn depends_on_job_row(&self) -> bool {
        self.key.is_none() || self.policy.interval.is_some()
    }

    pub(super) fn rows(&self) -> Rows<'_> {
        Rows { job: self.name().as_str(), with_job_row: true, key: self.key.as_deref() }
    }

    /// Returns the lock that is held throughout the run.
    pub(super) fn run_lock(&self) -> Result<(Names, Request), JobError> {
        Ok((Names::One(self.lock_name()), self.lock.clone().timeout(self.wait.unwrap_or_default()).request()?))
    }

    /// Returns the job's lock, for the start of a run with a lock per key. It always waits, because other keys hold it only briefly.
    pub(super) fn start_lock(&self) -> Result<(Names, Request), JobError> {
        let lock = self.lock.clone().timeout(self.wait.unwrap_or_default().max(NamedLock::DEFAULT_TIMEOUT));
        Ok((lock.locks().clone(), Request { idle_limit: None, ..lock.request()? }))
    }

    /// Skips the run without a lock, if the ledger is certain that it is not due. Otherwise returns whether the session is known to have
    /// autocommit and no transaction.
    ///
    /// Nothing may be read that is stale or not committed. So a transaction that raw SQL has begun is committed first. MySQL has no
    /// variable that says whether there is one.
    pub(super) async fn precheck<D: Driver<C>, C>(&self, conn: &mut C) -> Result<bool, Skip> {
        self.check()?;
        if !self.has_ledger() || !matches!(D::depth(conn), Ok(0)) {
            return Ok(false);
        }
        match commit_first::<D, C>(conn).await {
            // The server may have rolled back instead, and the next commit would succeed.
            Err(failed) if failed.number.is_some() => return Err(self.unusable(failed.error).into()),
            // Any other failure comes again under the lock, and is reported then.
            Err(_) => return Ok(false),
            Ok(()) => {}
        }
        let Ok(rows) = self.read::<D, C>(conn).await else { return Ok(false) };
        if ledger::end_read::<D, C>(conn, ledger::autocommits(&rows)).await.is_err() {
            return Ok(false);
        }
        if let Verdict::NotDue(next) = self.verdict(&rows)
            && rows.iter().all(|row| self.is_certain(row))
        {
            return Err(Skip::NotDue(next));
        }
        // This saves the wait for the job's lock, under which the key may be running.
        if self.has_key_lock && self.wait.is_none() && find(&rows, true).is_some_and(|row| !row.has_ended()) {
            self.skip_if_running::<D, C>(conn).await?;
        }
        Ok(ledger::autocommits(&rows))
    }

    fn is_certain(&self, row: &Row) -> bool {
        let is_final = row.reader.reads_committed && row.has_ended() && !row.is_in_future();
        if self.needs_upgrade() || self.wait.is_some() {
            is_final || !row.is_for_key() && !self.depends_on_job_row()
        } else {
            // With only the options of the first releases, a job is `Busy` whenever its lock is held.
            is_final && row.reader.saw_lock_free
        }
    }

    async fn read<D: Driver<C>, C>(&self, conn: &mut C) -> Result<Vec<Row>, JobError> {
        let rows = ledger::read::<D, C>(conn, self.rows()).await.map_err(|failed| self.unreadable(failed))?;
        if self.needs_upgrade() && !rows.iter().all(Row::is_upgraded) {
            return Err(JobError::OutdatedLedger { job: self.name().clone() });
        }
        Ok(rows)
    }

    fn verdict(&self, rows: &[Row]) -> Verdict {
        let past = |for_key| find(rows, for_key).and_then(Row::past);
        rows.first().map_or(Verdict::Due, |row| self.policy.verdict(row.reader.now.0, past(false), past(true)))
    }

    async fn skip_if_running<D: Driver<C>, C>(&self, conn: &mut C) -> Result<(), Skip> {
        let holder = match self.last_run::<D, C>(conn).await? {
            Some(run) if run.state == JobState::Running => {
                Some(describe_session::<D, C>(conn, run.connection_id).await)
            }
            _ => None,
        };
        ledger::end_read::<D, C>(conn, false).await.map_err(|failed| self.unusable(failed.error))?;
        holder.map_or(Ok(()), |holder| Err(Skip::Busy(Some(holder.into()))))
    }

    /// Explains a lock that was not acquired.
    pub(super) async fn not_acquired<D: Driver<C>, C>(&self, conn: &mut C, error: NamedLockError) -> Skip {
        let NamedLockError::Timeout { name, holder, .. } = error else { return JobError::from(error).into() };
        let tells_keys_apart = name == *self.name() && (self.wait.is_some() || self.has_key_lock);
        let Some(key) = self.key.clone().filter(|_| tells_keys_apart) else { return Skip::Busy(holder) };
        if let Err(skip) = self.skip_if_running::<D, C>(conn).await {
            return skip;
        }
        self.precheck::<D, C>(conn).await.err().unwrap_or(JobError::OtherKeyRunning { job: name, key, holder }.into())
    }

    /// Records the start of a run, if one is due. Call it under the job's lock, with the result of the precheck.
    pub(super) async fn start<D: Driver<C>, C>(&self, conn: &mut C, autocommits: bool) -> Result<Started, Skip> {
        let rows = self.read_if_due::<D, C>(conn, autocommits).await?;
        // The start is dated to the decision, because the next period may have begun by the time it is written.
        let at = match (self.policy.period, rows.first()) {
            (None, _) => None,
            (Some(_), Some(row)) => Some(row.reader.now.0),
            (Some(_), None) => Some(ledger::server_time::<D, C>(conn).await.map_err(|error| self.unusable(error))?),
        };
        let counts = [false, true].map(|for_key| self.counts(&rows, for_key));
        let period = self.policy.periods().zip(at).map(|(periods, at)| periods.at(at));
        let run = JobRun { period, key: self.key.clone(), attempt: counts[usize::from(self.key.is_some())].attempt };
        // Without a row, the format of the table is unknown. The old columns are enough unless an option needs more.
        let is_upgraded = rows.first().map_or(self.needs_upgrade(), Row::is_upgraded);
        let start = Start { at, host: ledger::host(), key_lock: self.key_lock(), is_upgraded, counts };
        let written = ledger::write::<D, C>(conn, &sql::start(self.rows(), &start), ledger::autocommits(&rows)).await;
        written.map_err(|failed| self.unwritable(failed))?;
        Ok(Started { run, is_upgraded })
    }

    async fn read_if_due<D: Driver<C>, C>(&self, conn: &mut C, autocommits: bool) -> Result<Vec<Row>, Skip> {
        ledger::end_read::<D, C>(conn, autocommits).await.map_err(|failed| self.unusable(failed.error))?;
        let mut rows = self.read::<D, C>(conn).await?;
        if !self.has_key_lock && find(&rows, true).and_then(Row::key_lock).is_some() {
            self.skip_if_running::<D, C>(conn).await?;
            // That run may have ended since the first read. No other one can have started.
            rows = self.read::<D, C>(conn).await?;
        }
        let Verdict::NotDue(next) = self.verdict(&rows) else { return Ok(rows) };
        let ended = match rows.iter().any(Row::is_in_future) {
            true => ledger::write::<D, C>(conn, &sql::count_from_now(self.rows()), false).await.map(drop),
            false => ledger::end_read::<D, C>(conn, ledger::autocommits(&rows)).await,
        };
        ended.map_err(|failed| self.unusable(failed.error))?;
        Err(Skip::NotDue(next))
    }

    fn counts(&self, rows: &[Row], for_key: bool) -> Counts {
        let Some(row) = find(rows, for_key) else {
            return Counts { runs: 1, attempt: 1, succeeded: None, failures: None };
        };
        // The job's row may show another key that is still running under its own lock. Such a run counts as abandoned only when its
        // key is started again.
        let abandoned = u64::from(!row.has_ended() && row.key_lock().is_none())
            + u64::from(find(rows, true).and_then(Row::key_lock).is_some());
        let (succeeded, failures) = row.corrections(abandoned);
        let attempt = row.past().map_or(1, |past| self.policy.next_attempt(row.reader.now.0, past));
        Counts { runs: row.runs.saturating_add(1), attempt, succeeded, failures }
    }

    /// Returns the result of the section over the [`start_lock`](Self::start_lock). `Lost` would claim that the closure has run.
    pub(super) fn started(&self, section: Section<Result<Started, Skip>>) -> Result<Started, Skip> {
        let started = section.value?;
        section.error.map_or(Ok(started), |error| Err(self.unusable(error.into()).into()))
    }

    /// Returns the watch of a run that is kept alive, and the time between its pings.
    pub(super) async fn watch<D: Driver<C>, C>(&self, conn: &mut C) -> Result<(Watch, Duration), JobError> {
        let start = Instant::now();
        let broken = |source| NamedLockError::Broken { name: self.lock_name(), source };
        let limit = longest_idle_time::<D, C>(conn).await.map_err(broken)?;
        Ok((Watch::new(start, limit, format!("job `{}`", self.name())), MAX_PING_INTERVAL.min(limit / 3)))
    }

    /// Records how the closure ended. It ran in a section of its own, which has rolled back what it left open, and knows of a `lost` lock.
    pub(super) async fn end<D, C, T, E>(
        &self,
        conn: &mut C,
        started: &Started,
        result: Result<T, E>,
        lost: Option<NamedLockError>,
    ) -> Result<JobOutcome<T>, E>
    where
        D: Driver<C>,
        E: From<JobError> + Display,
    {
        let result = match (result, lost) {
            (Ok(_), Some(error)) => Err(JobError::from(error).into()),
            (result, _) => result,
        };
        match result {
            Ok(value) => match self.record_end::<D, C>(conn, started, None).await {
                Ok(()) => Ok(JobOutcome::Ran(value)),
                Err(source) => Err(JobError::NotRecorded { job: self.name().clone(), source }.into()),
            },
            Err(error) => {
                self.fail::<D, C>(conn, started, text(&error)).await;
                Err(error)
            }
        }
    }

    /// Records a failure, while an error or a panic is on its way to the caller.
    pub(super) async fn fail<D: Driver<C>, C>(&self, conn: &mut C, started: &Started, text: String) {
        if let Err(error) = self.record_end::<D, C>(conn, started, Some(ledger::storable_error(&text))).await {
            warn!(target: TARGET, "job `{}`: its end is not in the ledger: {error}", self.name());
        }
    }

    async fn record_end<D: Driver<C>, C>(
        &self,
        conn: &mut C,
        started: &Started,
        error: Option<&str>,
    ) -> QueryResult<()> {
        // Other keys change the job's row meanwhile. Writing it in the closure's transaction could make the server roll that back.
        let rows = Rows { with_job_row: !self.has_key_lock, ..self.rows() };
        let end = sql::end(rows, error, started.is_upgraded);
        match error {
            None => ledger::succeed::<D, C>(conn, rows, &end).await?,
            Some(_) => ledger::fail::<D, C>(conn, rows, &end).await?,
        }
        if let Some(lock) = self.key_lock()
            && let Err(failed) = ledger::update::<D, C>(conn, &sql::end_in_job_row(rows.job, &lock, error)).await
        {
            warn!(target: TARGET, "job `{}`: the end of a key is missing from the job's status: {}", rows.job, failed.error);
        }
        Ok(())
    }

    /// Returns the outcome for the caller, once the lock is released, or is known to be lost.
    pub(super) fn released<T, E: From<JobError>>(
        &self,
        ran: Result<JobOutcome<T>, E>,
        lost: Option<NamedLockError>,
    ) -> Result<JobOutcome<T>, E> {
        match (ran, lost) {
            // With a ledger, the lock was still held when the closure had ended. A later loss can't matter to it.
            (Ok(_), Some(error)) if !self.has_ledger() => Err(JobError::from(error).into()),
            (ran, _) => ran,
        }
    }

    pub(super) fn unreadable(&self, failed: Failed) -> JobError {
        match failed.is_no_table() {
            true => JobError::NoLedger { job: self.name().clone(), source: failed.error },
            false => self.unusable(failed.error),
        }
    }

    pub(super) fn unwritable(&self, failed: Failed) -> JobError {
        match failed.number {
            Some(UNKNOWN_COLUMN) => JobError::OutdatedLedger { job: self.name().clone() },
            _ => self.unusable(failed.error),
        }
    }

    pub(super) fn unusable(&self, source: Error) -> JobError {
        JobError::Ledger { job: self.name().clone(), source }
    }
}

/// Returns the error's text. In the alternate form, `anyhow` and similar crates include the causes.
///
/// An error whose text can't be formatted is still a failure.
fn text(error: &impl Display) -> String {
    let mut text = String::new();
    match catch_unwind(AssertUnwindSafe(|| write!(text, "{error:#}"))) {
        Ok(Ok(())) => {}
        Ok(Err(_)) => text.push_str(" (its text could not be formatted)"),
        Err(panic) => text.push_str(&format!(" (its text {})", text_of_panic(&*panic))),
    }
    text
}

pub(super) fn text_of_panic(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().copied();
    let text = text.or_else(|| panic.downcast_ref().map(String::as_str));
    format!("panicked: {}", text.unwrap_or("with a value that is no text"))
}
