//! The implementation of `make_due` and `remove_keys_older_than`.
//!
//! `blocking` and `nonblocking` contain those public methods, and `mark_done`. `results` has what they return.

#[cfg(feature = "blocking")]
mod blocking;
#[cfg(feature = "async")]
mod nonblocking;
mod results;

use std::time::{Duration, UNIX_EPOCH};

use diesel::result::{DatabaseErrorKind, Error};

pub use self::results::{MadeDue, MarkedDone};
use super::{
    error::JobError,
    ledger::{self, server_time},
    named_period::NamedPeriod,
    outcome::JobState,
    period::PERIOD_KEY,
    row::{self, Row},
    singleton::SingletonJob,
    snapshot::Snapshot,
    sql::{self, Rows},
};
use crate::{
    driver::{
        Driver,
        retry::{Failed, RetryOn, pauses, retry},
        transaction::commit_with_retry,
    },
    nesting::Origin,
    section::{acquire, refusal::check_without_lock},
};

const NOT_WRITTEN: &str = "it has not been made due, because each write was interrupted; call `make_due` again";

impl SingletonJob {
    /// Makes the job due by marking its last run as waived. A waived run does not delay the next run.
    pub(super) async fn waive_last_run<D: Driver<C>, C>(&self, conn: &mut C) -> Result<MadeDue, JobError> {
        self.begin_maintenance::<D, C>(conn).await?;
        for pause in pauses() {
            if let Some(made_due) = self.try_to_waive::<D, C>(conn).await? {
                return Ok(made_due);
            }
            D::pause(pause).await;
        }
        let error = Error::DatabaseError(DatabaseErrorKind::Unknown, Box::new(NOT_WRITTEN.to_owned()));
        Err(self.ledger_error(Failed { number: None, error }))
    }

    /// Returns `None` if the write has missed the run that it was meant for. That happens if the statement was
    /// interrupted, or if the caller has named a period and another run has started, perhaps for the next period.
    async fn try_to_waive<D: Driver<C>, C>(&self, conn: &mut C) -> Result<Option<MadeDue>, JobError> {
        let snapshot = self.committed_snapshot::<D, C>(conn).await?;
        let last = if self.named_period.is_some() { snapshot.last_period() } else { self.relevant_row(&snapshot) };
        let periods = self.periods_to_repair(last);
        let now = self.clock::<D, C>(conn, &snapshot).await?;
        let made_due = |changed| MadeDue {
            changed,
            has_run: last.is_some(),
            key: self.key.clone(),
            period: periods.map(|periods| periods.at(now)),
            call_before: periods.map(|periods| periods.at(now).end - periods.tolerance()),
        };
        let named_run = match self.named_period {
            Some(start) => match self.find_period(start, last, now)? {
                NamedPeriod::Due => return Ok(Some(made_due(false))),
                NamedPeriod::Recorded { is_over: true, .. } => return Err(self.period_over(start)),
                NamedPeriod::Recorded { row, .. } => Some(row.runs),
            },
            None => None,
        };
        // Write even if the ledger has no run, because only the write detects an outdated table without rows.
        let rows = self.rows_to_waive::<D, C>(conn, &snapshot).await?;
        let waiver = named_run.map_or_else(|| sql::make_due(rows), |run| sql::make_due_up_to(rows, run));
        let written = ledger::write::<D, C>(conn, &waiver, snapshot.autocommits()).await;
        let is_written = written.map_err(|failed| self.write_error(failed))? > 0;
        Ok((is_written || last.is_none()).then(|| made_due(last.is_some_and(|row| !row.is_waived()))))
    }

    async fn rows_to_waive<D: Driver<C>, C>(&self, conn: &mut C, snapshot: &Snapshot) -> Result<Rows<'_>, JobError> {
        // A waiver in the job row would make all of the job's work due, so a key gets none there. It would also erase
        // the flag that shows a key's run in that row, and the run would then pass for the job's last period.
        let is_for_period = self.policy.interval.is_none() && (self.policy.period.is_some() || snapshot.has_periods());
        let shows_key = snapshot.job.as_ref().and_then(Row::flags).is_some_and(|flags| flags.is_for_key);
        let with_job_row = self.key.is_none() && !(is_for_period && shows_key);
        let waived = if with_job_row { &snapshot.job } else { &snapshot.key };
        if waived.as_ref().is_some_and(Row::may_be_in_transaction) {
            self.refuse_if_running::<D, C>(conn).await?;
        }
        // The period row inherits the waiver from the job row, until a key with an interval overwrites that row. So
        // write to both rows, except during a run, whose transaction may have locked the period row.
        let is_in_use = with_job_row
            && snapshot.last_period().is_some_and(|row| !row.has_ended())
            && self.running_session::<D, C>(conn).await?.is_some();
        let key = self.key.as_deref().or((is_for_period && !is_in_use).then_some(PERIOD_KEY));
        Ok(Rows { with_job_row, key, ..self.rows() })
    }

    pub(super) async fn refuse_if_running<D: Driver<C>, C>(&self, conn: &mut C) -> Result<(), JobError> {
        let Some(session) = self.running_session::<D, C>(conn).await? else { return Ok(()) };
        Err(JobError::RunInProgress {
            job: self.name().clone(),
            key: self.key.clone(),
            session,
            origin: Origin::here(),
        })
    }

    pub(super) async fn remove_keys<D: Driver<C>, C>(&self, conn: &mut C, age: Duration) -> Result<u64, JobError> {
        self.begin_maintenance::<D, C>(conn).await?;
        let ledger_error = |failed: Failed| self.ledger_error(failed);
        let before = server_time::<D, C>(conn).await.map_err(|error| self.connection_error(error))?;
        let before = before.checked_sub(age).unwrap_or(UNIX_EPOCH);
        let (job, mut after, mut removed) = (self.name().as_str(), None, 0);
        loop {
            let query = sql::old_keys(job, before, after.as_deref());
            let old = retry!(D, conn, RetryOn::UnknownError, D::rows(conn, query.clone()).await);
            let old: Vec<(Vec<u8>, bool)> = old.map_err(|failed| self.read_error::<D, C>(conn, failed))?;
            after = old.last().map(|(key, _)| key.clone());
            let keys = self.keys_not_running::<D, C>(conn, old).await?;
            commit_with_retry::<D, C>(conn).await.map_err(ledger_error)?;
            if !keys.is_empty() {
                let remove = sql::remove_keys(job, before, &keys);
                removed += ledger::write::<D, C>(conn, &remove, false).await.map_err(ledger_error)? as u64;
            }
            if after.is_none() {
                return Ok(removed);
            }
        }
    }

    /// Returns the keys in `old` that are not running. Each key in `old` is paired with whether its last run has ended.
    async fn keys_not_running<D: Driver<C>, C>(
        &self,
        conn: &mut C,
        old: Vec<(Vec<u8>, bool)>,
    ) -> Result<Vec<Vec<u8>>, JobError> {
        let mut keys = Vec::new();
        for (key, has_ended) in old {
            let last_run = match has_ended {
                true => None,
                false => self.clone().once_for(row::text(&key)).last_run::<D, C>(conn).await?,
            };
            if last_run.is_none_or(|run| run.state != JobState::Running) {
                keys.push(key);
            }
        }
        Ok(keys)
    }

    /// Validates the options and prepares the session for a write to the ledger. The write will be committed, so this
    /// method refuses an open transaction, or commits it in a session without autocommit. A run does the same.
    pub(super) async fn begin_maintenance<D: Driver<C>, C>(&self, conn: &mut C) -> Result<(), JobError> {
        self.check_values()?;
        acquire::check::<D, C>(conn, self.name())?;
        check_without_lock::<D, C>(conn, self.name()).await.map_err(|failed| self.ledger_error(failed))??;
        Ok(())
    }
}
