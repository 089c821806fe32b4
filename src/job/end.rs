//! Records the end of a run, while its lock is still held.

use std::{any::Any, fmt::Display};

use diesel::result::{DatabaseErrorKind, Error};
use log::warn;

use super::{
    error::JobError,
    error_text::{error_text, is_refused_engine, panic_text, storable_error},
    ledger,
    outcome::JobOutcome,
    row::Row,
    singleton::SingletonJob,
    snapshot::Snapshot,
    sql::{self, Rows},
    start::Started,
};
use crate::{
    driver::{Driver, retry::Failed},
    error::NamedLockError,
    guide::Guide,
    section::{
        job_transaction::{Atomicity, rolled_back},
        log_line::TARGET,
        outcome::Section,
        tracker::LockTracker,
    },
};

const NOT_ATOMIC: &str = "has succeeded, but the run was not atomic, because a statement such as `TRUNCATE` or a \
                          procedure has committed; a run that fails after that is not retried; use `run` for such \
                          SQL, or `DELETE FROM` instead of `TRUNCATE`";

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
        // The closure of `run` has done its work, apart from the transaction that it left open. A retry would repeat
        // that work, and would fail in the same way.
        let is_left_open = matches!(section.error, Some(NamedLockError::TransactionLeftOpen { .. }));
        let mut has_committed = is_left_open && section.value.is_ok() && !self.is_transactional;
        if section.value.is_err() || section.error.is_some() {
            has_committed |= tracker.roll_back_transaction::<D, C>(conn, section.error.as_ref()).await;
        }
        let value = match self.closure_result(section) {
            Ok(value) => value,
            Err(error) => {
                let text = error_text(&error);
                let committed_early = self.record_failure::<D, C>(conn, started, &text, has_committed).await;
                return Err(if committed_early && self.is_transactional {
                    self.committed_early_error(&started.run, text).into()
                } else {
                    error
                });
            }
        };
        if tracker.has_transaction() {
            self.commit_with_work::<D, C>(conn, tracker, started).await?;
        } else if let Err(source) = ledger::commit_success::<D, C>(conn, self.ended_rows(started), None).await {
            return Err(self.not_recorded_error(&started.run, source).into());
        }
        self.copy_end_to_job_row::<D, C>(conn, started, None).await;
        Ok(JobOutcome::Ran(value))
    }

    /// Commits the closure's transaction together with the record of its success.
    async fn commit_with_work<D: Driver<C>, C>(
        &self,
        conn: &mut C,
        tracker: &mut LockTracker,
        started: &Started,
    ) -> Result<(), JobError> {
        let rows = self.own_row();
        let atomicity = match tracker.check_transaction::<D, C>(conn).await {
            Ok(atomicity) => atomicity,
            Err(source) => {
                let has_committed = tracker.roll_back_transaction::<D, C>(conn, None).await;
                return Err(self.record_failed_commit::<D, C>(conn, tracker, started, source, has_committed).await);
            }
        };
        if let Err(source) = ledger::commit_success::<D, C>(conn, rows, Some(started.committed_flags)).await {
            let has_committed = tracker.roll_back_transaction::<D, C>(conn, None).await;
            let source = if source == Error::NotFound { rolled_back() } else { source };
            // The commit may have taken effect despite its error. Recording a failure would then make the work run
            // twice, so do that only if the ledger shows that the run has not ended.
            let has_ended =
                if tracker.was_killed() { None } else { ledger::has_own_run_ended::<D, C>(conn, rows).await };
            match has_ended {
                Some(true) => {}
                Some(false) => {
                    return Err(self.record_failed_commit::<D, C>(conn, tracker, started, source, has_committed).await);
                }
                None => return Err(JobError::CommitFailed { job: self.name().clone(), source }),
            }
        } else {
            tracker.end_transaction::<D, C>(conn).await;
        }
        if atomicity == Atomicity::CommittedEarly {
            let (name, guide) = (self.name().escaped(), Guide("jobs.md#a-partly-committed-run"));
            warn!(target: TARGET, "job `{name}` {NOT_ATOMIC}; see {guide}");
        }
        if self.ended_rows(started).with_job_row && !rows.with_job_row {
            let end = sql::end(self.job_row(), None);
            self.log_failed_copy(ledger::update::<D, C>(conn, &end, tracker.began_with_autocommit()).await);
        }
        Ok(())
    }

    /// Records the failure of a run whose closure has succeeded, and returns the error for the caller. The transaction
    /// must have been rolled back.
    async fn record_failed_commit<D: Driver<C>, C>(
        &self,
        conn: &mut C,
        tracker: &LockTracker,
        started: &Started,
        source: Error,
        has_committed: bool,
    ) -> JobError {
        let cause = source.to_string();
        let committed_early =
            !tracker.was_killed() && self.record_failure::<D, C>(conn, started, &cause, has_committed).await;
        if committed_early {
            self.committed_early_error(&started.run, cause)
        } else {
            JobError::CommitFailed { job: self.name().clone(), source }
        }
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
        let has_committed = tracker.roll_back_transaction::<D, C>(conn, closure_end).await;
        let text = panic_text(panic);
        self.record_failure::<D, C>(conn, started, &text, has_committed).await;
    }

    /// Records in the ledger that the run failed. If the write fails, its error is only logged, because the caller is
    /// about to return the run's own error or resume its panic.
    ///
    /// Returns whether the ledger shows that the run has committed a part of its work. Set `has_committed` if some of
    /// the work may be stored, although the run's flag may not have been stored with that work.
    pub(super) async fn record_failure<D: Driver<C>, C>(
        &self,
        conn: &mut C,
        started: &Started,
        text: &str,
        has_committed: bool,
    ) -> bool {
        let (rows, text, name) = (self.ended_rows(started), storable_error(text), self.name().escaped());
        if has_committed {
            // If this write fails, the read below finds no flag.
            let _ = ledger::update::<D, C>(conn, &sql::set_flags(self.own_row(), started.committed_flags), false).await;
        }
        let (committed_early, recorded) = match ledger::read_own_run::<D, C>(conn, rows).await {
            Ok(own) => {
                (own.iter().any(Row::has_committed_early), ledger::commit_failure::<D, C>(conn, rows, &text).await)
            }
            Err(error) => (false, Err(error)),
        };
        match &recorded {
            Ok(()) => self.copy_end_to_job_row::<D, C>(conn, started, Some(&text)).await,
            Err(error) => warn!(target: TARGET, "job `{name}`: could not record the run's result: {error}"),
        }
        let attempt = started.run.attempt;
        if committed_early {
            self.warn_given_up(&started.run, true);
        } else if self.policy.is_last_attempt(attempt) || recorded.is_ok() && self.policy.is_last_if_failed(attempt) {
            self.warn_given_up(&started.run, false);
        }
        committed_early
    }

    /// Returns the rows in which the end of the run is recorded.
    ///
    /// With `lock_per_key`, other keys update the job row concurrently. A conflict on that row could make the server
    /// roll back the closure's transaction, so the job row is left to
    /// [`copy_end_to_job_row`](Self::copy_end_to_job_row).
    fn ended_rows(&self, started: &Started) -> Rows<'_> {
        Rows { with_job_row: started.is_in_job_row && !self.has_key_lock, ..self.rows() }
    }

    fn job_row(&self) -> Rows<'_> {
        Rows { with_job_row: true, key: None, ..self.rows() }
    }

    /// Copies the result of a run with `lock_per_key` to the job row, unless another run's transaction needs that row.
    async fn copy_end_to_job_row<D: Driver<C>, C>(&self, conn: &mut C, started: &Started, error: Option<&str>) {
        let Some(lock) = self.key_lock().filter(|_| started.is_in_job_row) else { return };
        let copied = match ledger::read::<D, C>(conn, &sql::read(self.job_row())).await.map(Snapshot::new) {
            Ok(read) if read.rows().any(Row::may_be_in_transaction) => {
                ledger::end_read::<D, C>(conn, read.autocommits()).await
            }
            Ok(read) => {
                let end = sql::end_in_job_row(self.name().as_str(), &lock, error);
                ledger::update::<D, C>(conn, &end, read.autocommits()).await
            }
            Err(failed) => Err(failed),
        };
        self.log_failed_copy(copied);
    }

    fn log_failed_copy(&self, copied: Result<(), Failed>) {
        if let Err(Failed { error, .. }) = copied {
            warn!(target: TARGET, "job `{}`: could not copy the run's result to the job's status: {error}", self.name().escaped());
        }
    }

    /// Returns the outcome for the caller, after the lock has been released or found to be lost.
    pub(super) fn final_outcome<T, E: From<JobError> + Display>(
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
    fn closure_result<T, E: From<JobError> + Display>(&self, mut section: Section<Result<T, E>>) -> Result<T, E> {
        if self.is_transactional {
            section.value = section.value.map_err(|error| self.advise_run_if_refused(error));
        }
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

    /// Adds the remedy to the closure's error if MySQL has refused a write, as it would in every retry.
    fn advise_run_if_refused<E: From<JobError> + Display>(&self, error: E) -> E {
        let text = error_text(&error);
        if !is_refused_engine(&text) {
            return error;
        }
        let (job, cause) = (self.name().escaped(), text.trim_end_matches('.'));
        let message =
            format!("job `{job}` has failed: {cause}; call `run` instead of `run_transaction`, or use InnoDB");
        JobError::from(Error::DatabaseError(DatabaseErrorKind::Unknown, Box::new(message))).into()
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
