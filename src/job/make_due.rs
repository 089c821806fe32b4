//! The implementation of `make_due` and `allow_repeat`, which mark the job's last run as waived. A waived run does not
//! delay the next run.
//!
//! Neither method holds the job's lock, so runs may start and end at any moment. `make_due` must never waive a success.
//! It therefore first makes sure that the last run has failed or is abandoned, which can no longer change, and then
//! sends a write that matches only that run. If another run has started in between, it begins again.

use std::time::SystemTime;

use diesel::result::{DatabaseErrorKind, Error};

use super::{
    due::Verdict,
    error::JobError,
    ledger,
    maintenance::MadeDue,
    named_period::NamedPeriod,
    period::{PERIOD_KEY, Periods},
    row::Row,
    singleton::SingletonJob,
    snapshot::Snapshot,
    sql::{self, Rows},
};
use crate::driver::{
    Driver,
    retry::{Failed, pauses},
};

const NOT_WRITTEN: &str = "it has not been made due, because each write was interrupted or came after the start of \
                           another run; try again";

/// Why the caller wants the job to be due.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Purpose {
    /// `make_due`, which is only for work that has not succeeded.
    Retry,
    /// `allow_repeat`, which waives any run.
    Repeat,
}

impl SingletonJob {
    pub(super) async fn waive_last_run<D: Driver<C>, C>(
        &self,
        conn: &mut C,
        purpose: Purpose,
    ) -> Result<MadeDue, JobError> {
        self.begin_maintenance::<D, C>(conn).await?;
        for pause in pauses() {
            if let Some(made_due) = self.try_to_waive::<D, C>(conn, purpose).await? {
                return Ok(made_due);
            }
            D::pause(pause).await;
        }
        let error = Error::DatabaseError(DatabaseErrorKind::Unknown, Box::new(NOT_WRITTEN.to_owned()));
        Err(self.ledger_error(Failed { number: None, error }))
    }

    /// Returns `None` if the write was interrupted, or if the run that it was meant for is no longer as it was read.
    async fn try_to_waive<D: Driver<C>, C>(&self, conn: &mut C, purpose: Purpose) -> Result<Option<MadeDue>, JobError> {
        let snapshot = self.committed_snapshot::<D, C>(conn).await?;
        self.check_format(&snapshot)?;
        let last = self.relevant_row(&snapshot);
        let periods = self.periods_to_repair(last);
        let now = self.clock::<D, C>(conn, &snapshot).await?;
        let made_due = |changed| MadeDue {
            changed,
            has_run: last.is_some(),
            key: self.key.clone(),
            period: periods.map(|periods| periods.at(now)),
            call_before: periods.map(|periods| periods.at(now).end - periods.tolerance()),
        };
        if let Some(start) = self.named_period {
            match self.find_period(start, last, now)? {
                NamedPeriod::Due => return Ok(Some(made_due(false))),
                // Report the success even if its period is over, because `PeriodOver` suggests a backfill.
                NamedPeriod::Recorded { row, .. } if purpose == Purpose::Retry && row.succeeded_at().is_some() => {
                    return Err(self.already_succeeded(row, periods));
                }
                NamedPeriod::Recorded { is_over: true, .. } => return Err(self.period_over(start)),
                NamedPeriod::Recorded { .. } => {}
            }
        }
        self.refuse_if_key_is_missing::<D, C>(conn, &snapshot, purpose).await?;
        let waiver = match (last, purpose) {
            // Write even if the ledger has no run, because only the write detects an outdated table without rows.
            (None, _) => sql::waive_nothing(self.rows()),
            (Some(row), Purpose::Retry) => {
                if !row.has_ended() && !self.is_abandoned::<D, C>(conn, row).await? {
                    return Ok(None);
                }
                self.refuse_second_success(&snapshot, row, now)?;
                // After a success that no longer counts, the job is due without a waiver.
                if row.succeeded_at().is_some() || row.is_waived() {
                    return Ok(Some(made_due(false)));
                }
                sql::waive_run(self.rows_to_waive(&snapshot), row)
            }
            (Some(row), Purpose::Repeat) => {
                let rows = self.unlocked_rows_to_waive::<D, C>(conn, &snapshot).await?;
                // A later run may be for the next period, which the caller has not named.
                if self.named_period.is_some() { sql::waive_up_to(rows, row.runs) } else { sql::waive(rows) }
            }
        };
        let written = ledger::write::<D, C>(conn, &waiver, snapshot.autocommits()).await;
        let is_written = written.map_err(|failed| self.write_error(failed))? > 0;
        // A connection without `CLIENT_FOUND_ROWS` does not count a row that already has the waiver.
        let needs_waiver = last.is_some_and(|row| !row.is_waived());
        Ok((is_written || !needs_waiver).then(|| made_due(needs_waiver)))
    }

    /// Refuses a call without a key if the run that it would waive was for a key. The waiver would not make that key
    /// due.
    async fn refuse_if_key_is_missing<D: Driver<C>, C>(
        &self,
        conn: &mut C,
        snapshot: &Snapshot,
        purpose: Purpose,
    ) -> Result<(), JobError> {
        // A key's run delays an interval of the same name, and `allow_repeat` ends that interval early. But if the job
        // has periods, its last period would inherit the waiver.
        let ends_interval = purpose == Purpose::Repeat && self.policy.interval.is_some() && !snapshot.has_periods();
        if self.key.is_some() || self.is_for_periods(snapshot) || ends_interval {
            return Ok(());
        }
        let Some(row) = &snapshot.job else { return Ok(()) };
        self.had_no_key::<D, C>(conn, row).await?.ok_or_else(|| JobError::NoKey { job: self.name().clone() })
    }

    /// Returns whether the run in `row`, which had no end when it was read, is abandoned and still the last run. Fails
    /// if a run is in progress.
    async fn is_abandoned<D: Driver<C>, C>(&self, conn: &mut C, row: &Row) -> Result<bool, JobError> {
        self.refuse_if_running::<D, C>(conn).await?;
        // The run has no lock, but it may have ended since the first read.
        let snapshot = self.committed_snapshot::<D, C>(conn).await?;
        Ok(self.relevant_row(&snapshot).is_some_and(|last| last.is_same_run(row) && !last.has_ended()))
    }

    /// Fails if a waiver of the run in `last` could let a key, period or interval succeed for the second time.
    fn refuse_second_success(&self, snapshot: &Snapshot, last: &Row, now: SystemTime) -> Result<(), JobError> {
        let periods = self.periods_to_repair(Some(last));
        if last.succeeded_at().is_some() {
            // The ledger does not know the length of an interval, so a success counts unless a schedule ends it.
            let job = self.with_periods(periods);
            let has_schedule = self.key.is_none() && job.has_ledger();
            let is_over = has_schedule && job.policy.verdict(now, last.run()) == Verdict::Due;
            return is_over.ok_or_else(|| self.already_succeeded(last, periods));
        }
        // After a change of the clock or the offset, the failed run may count for a period that has not begun. The next
        // run would then be for the current period, whose result the ledger has overwritten.
        if let Some(periods) = periods
            && periods.at(now).start < periods.of_run(last.started.0, last.periods()).start
        {
            return Err(self.period_over(periods.at(now).start));
        }
        // If the failed run was for an interval, the job's last period would inherit its waiver.
        match snapshot.last_period().filter(|_| self.key.is_none()) {
            Some(row) if row.succeeded_at().is_some() && !row.is_period_over() => {
                Err(self.already_succeeded(row, row.periods()))
            }
            _ => Ok(()),
        }
    }

    fn already_succeeded(&self, row: &Row, periods: Option<Periods>) -> JobError {
        JobError::AlreadySucceeded {
            job: self.name().clone(),
            key: self.key.clone(),
            period: periods.map(|periods| periods.of_run(row.started.0, row.periods())),
            repeat_pending: row.status(false).repeat_pending,
        }
    }

    fn rows_to_waive(&self, snapshot: &Snapshot) -> Rows<'_> {
        if !self.is_for_periods(snapshot) {
            return self.own_row();
        }
        // A waiver would erase the flag that shows a key's run in the job row, and that run would then pass for the
        // job's last period.
        let shows_key = snapshot.job.as_ref().and_then(Row::flags).is_some_and(|flags| flags.is_for_key);
        Rows { with_job_row: !shows_key, key: Some(PERIOD_KEY), ..self.rows() }
    }

    /// Like [`rows_to_waive`](Self::rows_to_waive), but avoids a row that the transaction of a run may have locked.
    /// Only the period row can be left out, so this method fails if any other row is locked.
    async fn unlocked_rows_to_waive<D: Driver<C>, C>(
        &self,
        conn: &mut C,
        snapshot: &Snapshot,
    ) -> Result<Rows<'_>, JobError> {
        let rows = self.rows_to_waive(snapshot);
        let waived = if rows.with_job_row { &snapshot.job } else { &snapshot.key };
        if waived.as_ref().is_some_and(Row::may_be_in_transaction) {
            self.refuse_if_running::<D, C>(conn).await?;
        }
        let is_period_running = rows.with_job_row
            && snapshot.last_period().is_some_and(|row| !row.has_ended())
            && self.running_session::<D, C>(conn).await?.is_some();
        Ok(Rows { key: rows.key.filter(|_| !is_period_running), ..rows })
    }
}
