//! Decides whether a run is due and records its start, while the job's lock is held.

use std::time::{Duration, SystemTime};

use super::{
    error::JobError,
    flags::RunFlags,
    ledger,
    outcome::JobRun,
    period::Periods,
    protocol::Skip,
    row::Row,
    singleton::SingletonJob,
    snapshot::Snapshot,
    sql::{self, Rows, Start, Values},
};
use crate::{
    driver::Driver,
    section::{outcome::Section, tracker::LockTracker},
};

/// The longest pause between two queries while a call waits for its period to begin. It is well below the shortest idle
/// limit, so the server does not close the waiting session.
const MAX_PAUSE: Duration = Duration::from_millis(250);

/// The age up to which a run without a key counts as the run of a period, if the job row has no flags for that run.
///
/// This is only an assumption. A run without a key appears in the job row but in no key row. The run of a key that has
/// since been removed looks the same, so the ledger can't tell the two cases apart.
const MAX_AGE_OF_UNFLAGGED_PERIOD: Duration = Duration::from_hours(32 * 24);

/// A run whose start has been recorded in the ledger.
pub(super) struct Started {
    pub(super) run: JobRun,
    /// Whether the start was also written to the job row.
    pub(super) is_in_job_row: bool,
    /// The encoded [flags](RunFlags::committed) with which the run's own row shows that the run has committed.
    pub(super) committed_flags: u64,
}

impl SingletonJob {
    /// Records the start of a run, if the job is due. The caller must hold the job's lock. `autocommits` is the value
    /// that `precheck` returned.
    pub(super) async fn start<D: Driver<C>, C>(&self, conn: &mut C, autocommits: bool) -> Result<Started, Skip> {
        // For a period, record the time at which we found the job due, not the time of the write. The next period may
        // have begun by the time of the write, and the run would then count for the wrong period.
        let (snapshot, at) = match self.policy.periods() {
            Some(periods) => self
                .wait_for_period::<D, C>(conn, autocommits, periods)
                .await
                .map(|(snapshot, at)| (snapshot, Some(at)))?,
            None => (self.read_if_due::<D, C>(conn, autocommits).await?, None),
        };
        let is_in_job_row = self.key.is_none() || !self.has_period_to_keep::<D, C>(conn, &snapshot).await?;
        let values = self.start_values(&snapshot, self.shares_transaction::<D, C>(conn));
        let period = self.policy.periods().zip(at).map(|(periods, at)| periods.at(at));
        let own = &values[usize::from(self.rows().key.is_some())];
        let run = JobRun { period, key: self.key.clone(), attempt: own.attempt };
        let committed_flags = own.flags.committed().encode(own.runs);
        let rows = Rows { with_job_row: is_in_job_row, ..self.rows() };
        let start = sql::start(rows, &Start { at, host: ledger::host(), values });
        ledger::write::<D, C>(conn, &start, autocommits).await.map_err(|failed| self.write_error(failed))?;
        Ok(Started { run, is_in_job_row, committed_flags })
    }

    /// Unpacks the result of the section that held the [`start_lock`](Self::start_lock). An error of that section is
    /// reported as `JobError::Ledger`, because `Lost` would wrongly tell the user that the closure has run.
    pub(super) fn start_result(&self, section: Section<Result<Started, Skip>>) -> Result<Started, Skip> {
        let started = section.value?;
        section.error.map_or(Ok(started), |error| Err(self.connection_error(error.into()).into()))
    }

    /// Begins the transaction of `run_transaction`, after the start has been committed. The transaction's first write
    /// is the flag [`has_committed`](RunFlags::has_committed).
    pub(super) async fn begin_work<D: Driver<C>, C>(
        &self,
        conn: &mut C,
        tracker: &mut LockTracker,
        started: &Started,
    ) -> Result<(), JobError> {
        if !self.shares_transaction::<D, C>(conn) {
            return Ok(());
        }
        let begun = match tracker.begin_transaction::<D, C>(conn).await {
            Ok(()) => ledger::set_flags::<D, C>(conn, self.own_row(), started.committed_flags).await,
            failed => failed,
        };
        let Err(source) = begun else { return Ok(()) };
        tracker.roll_back_transaction::<D, C>(conn, None).await;
        let error = self.connection_error(source);
        self.record_failure::<D, C>(conn, started, &error.to_string(), false).await;
        Err(error)
    }

    /// Waits until the period that is due has begun, in case the call came slightly early. Returns the job's rows and
    /// the server's time at that point.
    async fn wait_for_period<D: Driver<C>, C>(
        &self,
        conn: &mut C,
        autocommits: bool,
        periods: Periods,
    ) -> Result<(Snapshot, SystemTime), Skip> {
        let mut last = None;
        loop {
            let snapshot = self.read_if_due::<D, C>(conn, autocommits).await?;
            let clock = self.clock::<D, C>(conn, &snapshot).await?;
            // `SET timestamp` freezes a session's clock, which would make us wait forever. If the clock has not moved
            // since the last iteration, add up our own pauses instead.
            let now = last.filter(|&(last_clock, _)| last_clock == clock).map_or(clock, |(_, after_pause)| after_pause);
            let pause = periods.at(clock).start.duration_since(now).unwrap_or_default().min(MAX_PAUSE);
            if pause.is_zero() {
                return Ok((snapshot, now));
            }
            D::pause(pause).await;
            last = Some((clock, now + pause));
        }
    }

    /// Reads the job's rows, and returns them if the job is due. Otherwise returns the reason to skip the run.
    async fn read_if_due<D: Driver<C>, C>(&self, conn: &mut C, autocommits: bool) -> Result<Snapshot, Skip> {
        ledger::end_read::<D, C>(conn, autocommits).await.map_err(|failed| self.ledger_error(failed))?;
        let mut snapshot = self.snapshot::<D, C>(conn).await?;
        self.check_format(&snapshot)?;
        if self.may_run_under_other_lock(&snapshot) {
            self.skip_if_running::<D, C>(conn).await?;
            // The run under the other lock may have ended since the first read, so read its result.
            snapshot = self.snapshot::<D, C>(conn).await?;
        }
        let Err(skip) = self.skip_if_not_due(&snapshot) else { return Ok(snapshot) };
        let ended = match snapshot.rows().any(Row::is_in_future) {
            true => ledger::write::<D, C>(conn, &sql::count_from_now(self.rows()), false).await.map(drop),
            false => ledger::end_read::<D, C>(conn, snapshot.autocommits()).await,
        };
        ended.map_err(|failed| self.ledger_error(failed))?;
        Err(skip)
    }

    /// Returns whether this key or period has an unfinished run under a lock that we don't hold. That happens if the
    /// run was started by a machine with a different setting of `lock_per_key` or `per_database`.
    fn may_run_under_other_lock(&self, snapshot: &Snapshot) -> bool {
        let unfinished = self.relevant_row(snapshot).filter(|row| self.rows().key.is_some() && !row.has_ended());
        unfinished.is_some_and(|row| ![self.lock_name(), self.job_lock()].contains(&snapshot.lock_of(row, self.name())))
    }

    /// Returns whether the job row may hold the run of a period, which the run of a key must not overwrite. Unlike
    /// [`Snapshot::has_periods`], this also covers a run without flags.
    async fn has_period_to_keep<D: Driver<C>, C>(&self, conn: &mut C, snapshot: &Snapshot) -> Result<bool, JobError> {
        let is_recent = |row: &Row| row.reader.now.0 < row.started.0 + MAX_AGE_OF_UNFLAGGED_PERIOD;
        match &snapshot.job {
            _ if snapshot.has_periods() => Ok(true),
            Some(row) if row.flags().is_none() && is_recent(row) => {
                ledger::has_no_key::<D, C>(conn, row).await.map_err(|failed| self.ledger_error(failed))
            }
            _ => Ok(false),
        }
    }

    /// Returns the values that the start of a run writes: first for the job row, then for the key row or period row.
    pub(super) fn start_values(&self, snapshot: &Snapshot, shares_transaction: bool) -> [Values; 2] {
        // A NULL in `key_lock` stands for the lock that has the job's name.
        let lock = Some(self.lock_name()).filter(|lock| lock != self.name());
        let next_run = |row: Option<&Row>| row.map_or(1, |row| row.runs.saturating_add(1));
        // The job row shows a key's run only as a summary, so there the run is neither given up nor in a transaction.
        let values_after = |row: Option<&Row>, is_own: bool| {
            let attempt =
                row.and_then(|row| Some(self.policy.next_attempt(row.reader.now.0, row.past_run()?))).unwrap_or(1);
            let (succeeded, failures) =
                row.map(|row| row.corrections(self.count_abandoned(snapshot, row))).unwrap_or_default();
            let flags = RunFlags {
                is_for_key: self.key.is_some(),
                is_for_period: self.policy.period.is_some(),
                is_last_if_failed: is_own && self.policy.is_last_if_failed(attempt),
                is_last_if_abandoned: is_own && self.policy.is_last_attempt(attempt),
                is_in_transaction: is_own && shares_transaction,
                has_committed: false,
            };
            Values {
                runs: next_run(row),
                attempt,
                succeeded,
                failures,
                key_lock: lock.as_ref().map(ToString::to_string),
                flags,
            }
        };
        let Some(periods) = self.policy.periods() else {
            return [
                values_after(snapshot.job.as_ref(), self.key.is_none()),
                values_after(snapshot.key.as_ref(), true),
            ];
        };
        // Either the job row or the period row may be outdated, so write all values to both instead of keeping any
        // stored value.
        let last = snapshot.last_period().map(|row| row.status(false));
        let values = Values {
            runs: next_run(snapshot.job.as_ref()),
            succeeded: last.as_ref().and_then(|last| last.last_success),
            failures: Some(last.map_or(0, |last| last.failures)),
            ..values_after(snapshot.last_period(), true)
        };
        let flags = RunFlags { is_in_transaction: false, ..values.flags };
        [Values { flags, ..values.clone() }, Values { key_lock: Some(periods.encode()), ..values }]
    }

    /// Returns the number of abandoned runs that this start adds to the failures in `row`.
    ///
    /// An unfinished run in the job row may belong to another key, and may still be in progress under that key's lock.
    /// Such a run is not counted here. It counts as abandoned only when the next run for the same key starts.
    fn count_abandoned(&self, snapshot: &Snapshot, row: &Row) -> u64 {
        let has_key_lock = |row: &Row| row.lock().is_some_and(|lock| lock != self.job_lock());
        u64::from(!row.has_ended() && !has_key_lock(row)) + u64::from(snapshot.key.as_ref().is_some_and(has_key_lock))
    }
}
