//! The implementation of `mark_done`, which records a success without running anything.
//!
//! The success is recorded as a run that starts and ends in one statement. If it settles an earlier run, it gets the
//! start time and the schedule of that run, and therefore counts for the same period or interval.

use std::time::{Duration, SystemTime};

use super::{
    error::JobError,
    ledger,
    maintenance::MarkedDone,
    named_period::NamedPeriod,
    period::Periods,
    row::Row,
    singleton::SingletonJob,
    snapshot::Snapshot,
    sql::{self, Rows, Start},
};
use crate::{driver::Driver, lock::NamedLock};

/// How long to wait for the job's lock, which other keys hold briefly while they record their start.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);

impl SingletonJob {
    /// Returns the locks under which [`record_done`](Self::record_done) must be called, unless a run is in progress.
    ///
    /// A run holds the job's lock from the moment at which it finds the job due until it has recorded its start. The
    /// caller need not know whether the job uses `per_database`, so the result has both names of that lock.
    pub(super) async fn prepare_mark<D: Driver<C>, C>(&self, conn: &mut C) -> Result<NamedLock, JobError> {
        self.begin_maintenance::<D, C>(conn).await?;
        self.refuse_if_running::<D, C>(conn).await?;
        let per_database = self.clone().per_database().resolve_database::<D, C>(conn).await?;
        let timeout = self.wait.unwrap_or_default().max(LOCK_TIMEOUT);
        Ok(NamedLock::all_of([self.name(), &per_database.job_lock()])?.timeout(timeout))
    }

    /// Records the success, unless the work is already done. The session must hold `locks`.
    pub(super) async fn record_done<D: Driver<C>, C>(
        &self,
        conn: &mut C,
        locks: &NamedLock,
    ) -> Result<MarkedDone, JobError> {
        let mut snapshot = self.committed_snapshot::<D, C>(conn).await?;
        // A run may have started while we waited. Under its own key lock, it is still in progress. Don't look up the
        // holder of one of our own locks, because we would find ourselves, and may have the id of the abandoned run.
        let unfinished = self.relevant_row(&snapshot).filter(|row| !row.has_ended());
        if unfinished.is_some_and(|row| !locks.names().contains(&snapshot.lock_of(row, self.name()))) {
            self.refuse_if_running::<D, C>(conn).await?;
            // The run may have ended since the first read, so read its result.
            snapshot = self.committed_snapshot::<D, C>(conn).await?;
        }
        self.check_format(&snapshot)?;
        self.check_schedule::<D, C>(conn, &snapshot).await?;
        let now = self.clock::<D, C>(conn, &snapshot).await?;
        let (job, marked) = self.work_to_mark(&snapshot, now)?;
        if marked.changed {
            // For a key, change the job row only if it shows the run that is being settled.
            let shows_key =
                snapshot.job.as_ref().zip(snapshot.key.as_ref()).is_some_and(|(job, key)| job.started == key.started);
            let rows = Rows { with_job_row: self.key.is_none() || shows_key, ..job.rows() };
            let values = job.start_values(&snapshot, false);
            let run = sql::succeeded_run(rows, &Start { at: Some(marked.started), host: ledger::host(), values });
            ledger::write::<D, C>(conn, &run, snapshot.autocommits())
                .await
                .map_err(|failed| self.write_error(failed))?;
        }
        Ok(marked)
    }

    /// Refuses a job without options, unless its last run shows that it has periods or an interval. If the success of a
    /// period were recorded without its schedule, the next run for a key would overwrite it.
    async fn check_schedule<D: Driver<C>, C>(&self, conn: &mut C, snapshot: &Snapshot) -> Result<(), JobError> {
        let is_known = match snapshot.last_period().map(|row| (row, row.flags())) {
            _ if self.has_ledger() => true,
            Some((row, _)) if row.periods().is_some() => true,
            Some((_, Some(flags))) => !flags.is_for_key && !flags.is_for_period,
            // The waiver has replaced the run's flags.
            Some((row, None)) if row.is_waived() => self.had_no_key::<D, C>(conn, row).await?,
            _ => false,
        };
        is_known.ok_or_else(|| self.no_schedule())
    }

    /// Decides which work the caller means. Returns the job with the schedule to record, and the result of the call.
    fn work_to_mark(&self, snapshot: &Snapshot, now: SystemTime) -> Result<(Self, MarkedDone), JobError> {
        let last = self.relevant_row(snapshot);
        let recorded = last.and_then(Row::periods);
        let periods = self.periods_to_repair(last);
        let named = self.named_period.map(|start| self.find_period(start, last, now)).transpose()?;
        // With another schedule, the call can choose a period that the job has yet to run, whose run is then skipped. A
        // caller who names the period of the last run leaves no choice.
        if let Some(Periods { length, offset }) = recorded.filter(|_| recorded != periods)
            && !matches!(named, Some(NamedPeriod::Recorded { .. }))
        {
            return Err(JobError::OtherSchedule { job: self.name().clone(), period: length, offset });
        }
        // `run` is the stored run that the caller means, if any. Otherwise a new run is recorded, which starts `at`.
        let (run, at) = match named {
            Some(NamedPeriod::Recorded { row, .. }) => (Some(row), now),
            Some(NamedPeriod::Due) => (None, now),
            None => {
                // A run that starts just before the end of a period counts for the next one, so choose an earlier time.
                let ending = periods.filter(|periods| now < periods.at(now).start);
                let at = now - ending.map_or(Duration::ZERO, Periods::tolerance);
                (last.filter(|row| self.is_meant(row, periods, at)), at)
            }
        };
        let started = run.map_or(at, |row| row.started.0);
        let schedule = run.and(recorded).or(periods);
        // The next run for a key would overwrite a success that was stored without its periods, so record it again.
        let lacks_periods = recorded.is_none() && periods.is_some();
        let marked = MarkedDone {
            changed: lacks_periods || run.is_none_or(|row| row.succeeded_at().is_none() || row.is_waived()),
            key: self.key.clone(),
            period: schedule.map(|schedule| schedule.at(started)),
            started,
            still_due: periods
                .filter(|periods| periods.of_run(started, schedule).end <= periods.at(now).start)
                .map(|periods| periods.at(now)),
        };
        Ok((self.with_periods(schedule), marked))
    }

    /// Returns whether a caller who names no period means the last run, which is in `row`, and not the work that is due
    /// at the time `at`.
    fn is_meant(&self, row: &Row, periods: Option<Periods>, at: SystemTime) -> bool {
        let Some(succeeded_at) = row.succeeded_at() else { return true };
        // A success that has ended in the current period is the one that the caller means, even if its run began in an
        // earlier period. So a repeated call does not use up another period.
        !row.is_waived()
            && match (&self.key, periods, self.policy.interval) {
                (None, Some(periods), _) => succeeded_at >= periods.at(at).start,
                (None, None, Some(interval)) => succeeded_at + interval > at,
                _ => true,
            }
    }
}
