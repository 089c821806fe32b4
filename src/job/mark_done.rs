//! The implementation of `mark_done`, which records a success without running anything.
//!
//! The success is recorded as a run that starts and ends in one statement. If it settles an earlier run, it gets the
//! start time and the schedule of that run, and therefore counts for the same period or interval.

use std::time::{Duration, SystemTime};

use super::{
    due::Policy,
    error::JobError,
    ledger,
    period::{MAX_TOLERANCE, Periods},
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

    pub(super) async fn record_done<D: Driver<C>, C>(&self, conn: &mut C) -> Result<(), JobError> {
        // A run may have started while we waited. Under its own key lock, it is still in progress.
        self.refuse_if_running::<D, C>(conn).await?;
        let snapshot = self.committed_snapshot::<D, C>(conn).await?;
        self.check_format(&snapshot)?;
        let now = self.clock::<D, C>(conn, &snapshot).await?;
        let Some((job, at)) = self.work_to_mark(&snapshot, now) else { return Ok(()) };
        // For a key, change the job row only if it shows the run that is being settled.
        let shows_key =
            snapshot.job.as_ref().zip(snapshot.key.as_ref()).is_some_and(|(job, key)| job.started == key.started);
        let rows = Rows { with_job_row: self.key.is_none() || shows_key, ..job.rows() };
        let start = Start { at: Some(at), host: ledger::host(), values: job.start_values(&snapshot, false) };
        let written = ledger::write::<D, C>(conn, &sql::succeeded_run(rows, &start), snapshot.autocommits()).await;
        written.map(drop).map_err(|failed| self.write_error(failed))
    }

    /// Returns the job with the schedule to record, and the start time of the run to record. Returns `None` if the work
    /// is already done.
    fn work_to_mark(&self, snapshot: &Snapshot, now: SystemTime) -> Option<(Self, SystemTime)> {
        let may_have_periods = self.key.is_none() && self.policy.interval.is_none();
        let last = if may_have_periods { snapshot.last_period() } else { self.relevant_row(snapshot) };
        let own = self.policy.periods().filter(|_| may_have_periods);
        let recorded = last.and_then(Row::periods).filter(|_| may_have_periods);
        if let Some(unsettled) = last.filter(|row| row.succeeded_at().is_none()) {
            return Some((self.with_periods(recorded.or(own)), unsettled.started.0));
        }
        // A run that starts just before the end of a period counts for the next one, so choose an earlier time.
        let periods = own.or(recorded);
        let at = if may_have_periods { now - periods.map_or(MAX_TOLERANCE, Periods::tolerance) } else { now };
        // A success that has ended in the current period is the one that the caller means, even if its run began in an
        // earlier period. So a repeated call does not use up another period.
        let is_current = |succeeded_at: SystemTime| match (&self.key, periods, self.policy.interval) {
            (None, Some(periods), _) => succeeded_at >= periods.at(at).start,
            (None, None, Some(interval)) => succeeded_at + interval > now,
            _ => true,
        };
        let is_done = last.filter(|row| row.past_run().is_some()).and_then(Row::succeeded_at).is_some_and(is_current);
        (!is_done).then(|| (self.with_periods(periods), at))
    }

    fn with_periods(&self, periods: Option<Periods>) -> Self {
        let (period, offset) = periods.map(|periods| (periods.length, periods.offset)).unzip();
        Self { policy: Policy { period, offset, ..self.policy.clone() }, ..self.clone() }
    }
}
