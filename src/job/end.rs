//! Records the end of a run, while its lock is still held.

use std::{any::Any, fmt::Display};

use diesel::result::Error;
use log::warn;

use super::{
    error::{COMMITTED_EARLY, JobError, given_up},
    error_text::{error_text, panic_text, storable_error},
    ledger,
    outcome::JobOutcome,
    singleton::SingletonJob,
    sql::{self, Rows},
    start::Started,
};
use crate::{
    driver::Driver,
    error::NamedLockError,
    section::{log_line::TARGET, outcome::Section, tracker::LockTracker},
};

impl SingletonJob {
    /// Records the closure's success or failure in the ledger, and returns the outcome of the run. Also ends the
    /// transaction of `run_transaction`.
    ///
    /// `section` is the result of the nested section in which the closure ran. That section has already rolled back any
    /// Diesel transaction that the closure left open, and has an error if the lock was lost.
    pub(super) async fn finish_run<D, C, T, E>(
        &self,
        conn: &mut C,
        tracker: &mut LockTracker,
        started: &Started,
        section: Section<Result<T, E>>,
    ) -> Result<JobOutcome<T>, E>
    where
        D: Driver<C>,
        E: From<JobError> + Display,
    {
        let has_committed_early = tracker.has_committed_early::<D, C>(conn);
        if section.value.is_err() || section.error.is_some() {
            if has_committed_early {
                warn!(target: TARGET, "job `{}` has failed, and {COMMITTED_EARLY}", self.name().escaped());
            }
            tracker.roll_back_transaction::<D, C>(conn, section.error.as_ref()).await;
        }
        let value = match self.closure_result(section) {
            Ok(value) => value,
            Err(error) => {
                self.record_failure::<D, C>(conn, started, error_text(&error)).await;
                return Err(error);
            }
        };
        if tracker.has_transaction() {
            self.commit_with_work::<D, C>(conn, tracker, started).await?;
        } else if let Err(source) = ledger::commit_success::<D, C>(conn, self.ended_rows(started)).await {
            return Err(JobError::NotRecorded { job: self.name().clone(), source }.into());
        }
        self.copy_end_to_job_row::<D, C>(conn, started, None).await;
        if has_committed_early {
            return Err(JobError::CommittedEarly { job: self.name().clone() }.into());
        }
        Ok(JobOutcome::Ran(value))
    }

    /// Commits the closure's transaction together with the record of its success.
    async fn commit_with_work<D: Driver<C>, C>(
        &self,
        conn: &mut C,
        tracker: &mut LockTracker,
        started: &Started,
    ) -> Result<(), JobError> {
        let rows = self.ended_rows(started);
        let committed = match tracker.check_transaction::<D, C>(conn).await {
            Ok(()) => ledger::commit_success::<D, C>(conn, rows).await,
            refused => refused,
        };
        let Err(source) = committed else {
            tracker.end_transaction::<D, C>(conn).await;
            return Ok(());
        };
        tracker.roll_back_transaction::<D, C>(conn, None).await;
        let error = JobError::CommitFailed { job: self.name().clone(), source };
        if tracker.was_killed() {
            return Err(error);
        }
        // The commit may have taken effect despite its error. Recording a failure would then make the work run twice,
        // so do that only if the ledger shows that the run has not ended.
        match ledger::has_own_run_ended::<D, C>(conn, rows).await {
            Some(true) => return Ok(()),
            Some(false) => self.record_failure::<D, C>(conn, started, error.to_string()).await,
            None => {}
        }
        Err(error)
    }

    /// Rolls back the transaction of `run_transaction`, and records that the closure has panicked. `closure_end` is the
    /// error of the nested section in which the closure ran.
    pub(super) async fn record_panic<D: Driver<C>, C>(
        &self,
        conn: &mut C,
        tracker: &mut LockTracker,
        started: &Started,
        panic: &mut (dyn Any + Send),
        closure_end: Option<&NamedLockError>,
    ) {
        tracker.roll_back_transaction::<D, C>(conn, closure_end).await;
        let text = panic_text(panic);
        self.record_failure::<D, C>(conn, started, text).await;
    }

    /// Records in the ledger that the run failed. If the write fails, its error is only logged, because the caller is
    /// about to return the run's own error or resume its panic.
    pub(super) async fn record_failure<D: Driver<C>, C>(&self, conn: &mut C, started: &Started, text: String) {
        let text = storable_error(&text);
        let recorded = ledger::commit_failure::<D, C>(conn, self.ended_rows(started), &text).await;
        match &recorded {
            Ok(()) => self.copy_end_to_job_row::<D, C>(conn, started, Some(&text)).await,
            Err(error) => {
                warn!(target: TARGET, "job `{}`: could not record the run's result: {error}", self.name().escaped());
            }
        }
        let (key, attempt) = (&started.run.key, started.run.attempt);
        if self.policy.is_last_attempt(attempt) || recorded.is_ok() && self.policy.is_last_if_failed(attempt) {
            warn!(target: TARGET, "job `{}`: {}", self.name().escaped(), given_up(key, attempt));
        }
    }

    /// Returns the rows in which the end of the run is recorded.
    ///
    /// With `lock_per_key`, other keys update the job row concurrently. A conflict on that row could make the server
    /// roll back the closure's transaction, so the job row is left to
    /// [`copy_end_to_job_row`](Self::copy_end_to_job_row).
    fn ended_rows(&self, started: &Started) -> Rows<'_> {
        Rows { with_job_row: started.is_in_job_row && !self.has_key_lock, ..self.rows() }
    }

    async fn copy_end_to_job_row<D: Driver<C>, C>(&self, conn: &mut C, started: &Started, error: Option<&str>) {
        if let Some(lock) = self.key_lock().filter(|_| started.is_in_job_row)
            && let Err(failed) =
                ledger::update::<D, C>(conn, &sql::end_in_job_row(self.name().as_str(), &lock, error)).await
        {
            warn!(target: TARGET, "job `{}`: could not copy the key's result to the job's status: {}", self.name().escaped(), failed.error);
        }
    }

    /// Returns the outcome for the caller, after the lock has been released or found to be lost.
    pub(super) fn final_outcome<T, E: From<JobError>>(
        &self,
        section: Section<Result<JobOutcome<T>, E>>,
    ) -> Result<JobOutcome<T>, E> {
        // A job with a ledger has already checked its lock when the closure ended. A loss after that point can't have
        // affected the closure, so it is ignored.
        if self.has_ledger() { section.value } else { self.closure_result(section) }
    }

    /// Returns the closure's result. But if the closure succeeded and the section has an error, such as `Lost`, returns
    /// the section's error. If the idle limit may have caused the loss of the lock, the limit is added to the `Lost`
    /// error.
    fn closure_result<T, E: From<JobError>>(&self, section: Section<Result<T, E>>) -> Result<T, E> {
        let Some(mut error) = section.error else { return section.value };
        // The server measures idle time from the last statement, which may have been sent before the closure started.
        // The session can therefore time out although the closure ran for less than the limit, so compare with half of
        // the limit.
        if let NamedLockError::Lost { idle_limit, source: Some(_), .. } = &mut error
            && !self.is_kept_alive
            && self.lock.idle_limit.is_some_and(|limit| section.held >= limit / 2)
        {
            *idle_limit = self.lock.idle_limit;
            // The caller gets the closure's own error, which only shows that the connection is gone. Log the loss, so
            // that the idle limit is reported as a possible cause.
            if section.value.is_err() {
                warn!(target: TARGET, "job `{}`: {error}", self.name().escaped());
            }
        }
        section.value.and_then(|_| Err(JobError::from(error).into()))
    }
}

/// The error of a closure that runs in an ordinary transaction, which needs a type that can hold Diesel's errors.
pub(super) enum TransactionError<E> {
    Work(E),
    Diesel(Error),
}

impl<E> From<Error> for TransactionError<E> {
    fn from(error: Error) -> Self {
        Self::Diesel(error)
    }
}

impl<E: From<JobError>> TransactionError<E> {
    pub(super) fn into_callers(self) -> E {
        match self {
            Self::Work(error) => error,
            Self::Diesel(error) => JobError::from(error).into(),
        }
    }
}
