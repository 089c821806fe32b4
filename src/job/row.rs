//! Interprets one row of the ledger.
//!
//! The columns in [`Tracked`] describe the row's last run only if `tracked_run` equals `runs`. A run that did not
//! update those columns is called *untracked*. For example, all runs that a ledger recorded before its upgrade are
//! untracked.

use std::{ops::Range, time::SystemTime};

use diesel::{
    Queryable,
    sql_types::{BigInt, Binary, Bool, Integer, Nullable, Unsigned},
};

use super::{
    due::{PastRun, RunEnd},
    flags::RunFlags,
    outcome::{JobState, JobStatus},
    period::{PERIOD_KEY, Periods},
    server_time::{Micros, ServerTime},
};
use crate::{name::LockName, value_types::ConnectionId};

type Count = Unsigned<BigInt>;

pub(super) type RowSqlType = (
    Binary,
    Binary,
    Count,
    Micros,
    Micros,
    Nullable<Micros>,
    Nullable<Binary>,
    Binary,
    Unsigned<Integer>,
    Count,
    (Nullable<Count>, Nullable<Count>, Nullable<Micros>, Nullable<Count>, Nullable<Binary>, Nullable<Count>),
    (Micros, Count, Bool, Bool),
    Nullable<Count>,
);

#[derive(Debug, Queryable)]
pub(super) struct Row {
    job: Vec<u8>,
    key: Vec<u8>,
    pub(super) runs: u64,
    pub(super) started: ServerTime,
    counts_from: ServerTime,
    ended: Option<ServerTime>,
    error: Option<Vec<u8>>,
    host: Vec<u8>,
    process_id: u32,
    pub(super) connection_id: u64,
    tracked: Tracked,
    pub(super) reader: Reader,
    /// The sum of `runs` over all key rows without flags whose last run started since the run in the period row. This
    /// field is set only in a job row that the run of one of those keys has overwritten.
    pub(super) unflagged_key_runs: Option<u64>,
}

/// The primary key of a row.
#[derive(Debug, Clone, Queryable)]
pub(super) struct RowId {
    pub(super) job: Vec<u8>,
    pub(super) key: Vec<u8>,
}

/// The columns that the ledger's upgrade adds. All fields are `None` if the table is not upgraded.
#[derive(Debug, Queryable)]
pub(super) struct Tracked {
    run: Option<u64>,
    attempt: Option<u64>,
    succeeded: Option<ServerTime>,
    failures: Option<u64>,
    key_lock: Option<Vec<u8>>,
    waived_run: Option<u64>,
}

/// The state of the session that read the row, at the time of the query.
#[derive(Debug, Queryable)]
pub(super) struct Reader {
    pub(super) now: ServerTime,
    connection_id: u64,
    pub(super) autocommits: bool,
    /// Whether the isolation level is stricter than `READ UNCOMMITTED`.
    pub(super) reads_committed: bool,
}

impl Row {
    pub(super) fn job(&self) -> String {
        text(&self.job)
    }

    pub(super) fn is_for_key(&self) -> bool {
        !self.key.is_empty() && !self.is_period_row()
    }

    pub(super) fn is_period_row(&self) -> bool {
        self.key == PERIOD_KEY.as_bytes()
    }

    pub(super) fn is_same_run(&self, other: &Self) -> bool {
        (self.runs, self.started) == (other.runs, other.started)
    }

    pub(super) fn flags(&self) -> Option<RunFlags> {
        RunFlags::decode(self.tracked.waived_run?, self.runs)
    }

    /// Marks this period row as waived if the job row `job` has a waiver for its run or a later one, because the waiver
    /// may be recorded only there.
    pub(super) fn inherit_waiver(&mut self, job: &Self) {
        if job.tracked.waived_run.is_some_and(|run| (self.runs..=job.runs).contains(&run)) {
            self.tracked.waived_run = Some(self.runs);
        }
    }

    pub(super) fn key(&self) -> Option<String> {
        self.is_for_key().then(|| text(&self.key))
    }

    /// Returns whether the row's run was started by the same session that read the row.
    pub(super) fn is_from_this_session(&self) -> bool {
        ConnectionId::from(self.reader.connection_id) == self.connection_id
    }

    pub(super) fn has_ended(&self) -> bool {
        self.ended.is_some()
    }

    /// Returns when the run ended, if it succeeded.
    pub(super) fn succeeded_at(&self) -> Option<SystemTime> {
        self.ended.filter(|_| self.error.is_none()).map(|ended| ended.0)
    }

    /// Returns whether the run has committed a part of its work, and has not succeeded so far.
    pub(super) fn has_committed_early(&self) -> bool {
        self.succeeded_at().is_none() && self.flags().is_some_and(|flags| flags.has_committed)
    }

    /// Returns whether the row belongs to the transaction of a `run_transaction`, provided that the run is still in
    /// progress. A write to the row would then wait for the run, or make it fail.
    pub(super) fn may_be_in_transaction(&self) -> bool {
        !self.has_ended() && self.flags().is_some_and(|flags| flags.is_in_transaction)
    }

    /// Returns whether the run seems to start in the future, which means that the server's clock was set back.
    pub(super) fn is_in_future(&self) -> bool {
        self.counts_from > self.reader.now
    }

    pub(super) fn is_upgraded(&self) -> bool {
        self.tracked.run.is_some()
    }

    /// Returns how many runs have started since the last run that updated the [`Tracked`] columns.
    fn untracked_runs(&self) -> u64 {
        self.runs.saturating_sub(self.tracked.run.unwrap_or(0))
    }

    /// Returns the lock that the row stores for its unfinished run. `None` means that the run's lock has the job's
    /// name.
    pub(super) fn lock(&self) -> Option<LockName> {
        let name = self.tracked.key_lock.as_ref().filter(|_| self.untracked_runs() == 0)?;
        LockName::new(text(name)).ok()
    }

    /// Returns the schedule of the row's run, which only the period row stores.
    pub(super) fn periods(&self) -> Option<Periods> {
        Periods::decode(&text(self.tracked.key_lock.as_ref()?))
    }

    /// Returns the period that the row's run was started for, which only the period row shows.
    pub(super) fn period(&self) -> Option<Range<SystemTime>> {
        self.periods().map(|periods| periods.at(self.started.0))
    }

    /// Returns whether the row's run was started for a period that is over.
    pub(super) fn is_period_over(&self) -> bool {
        self.periods().is_some_and(|periods| periods.at(self.started.0).end <= periods.at(self.reader.now.0).start)
    }

    /// Returns whether `make_due` or `allow_repeat` was called after the row's run started.
    pub(super) fn is_waived(&self) -> bool {
        self.tracked.waived_run == Some(self.runs)
    }

    /// Returns corrected values for the columns `succeeded_at` and `failures`. The stored values don't include the
    /// result of an untracked run, or the given number of `abandoned` runs. `None` means that the column needs no
    /// correction.
    pub(super) fn corrections(&self, abandoned: u64) -> (Option<SystemTime>, Option<u64>) {
        let untracked_end = self.ended.filter(|_| self.untracked_runs() > 0);
        if let (Some(ended), None) = (untracked_end, &self.error) {
            return (Some(ended.0), Some(abandoned));
        }
        let missed = abandoned + u64::from(untracked_end.is_some());
        (None, (missed > 0).then(|| self.tracked.failures.unwrap_or(0).saturating_add(missed)))
    }

    /// Returns the row's [`run`](Self::run) unless it is waived. The result is used to decide whether the job is due.
    pub(super) fn past_run(&self) -> Option<PastRun> {
        (!self.is_waived()).then(|| self.run())
    }

    /// Returns the row's run as a [`PastRun`]. A run without an end is treated as abandoned, so the caller must rule
    /// out that the run is still in progress.
    pub(super) fn run(&self) -> PastRun {
        let end = match (self.ended, &self.error) {
            (None, _) => RunEnd::Abandoned,
            (Some(_), None) => RunEnd::Succeeded,
            (Some(_), Some(_)) => RunEnd::Failed,
        };
        let attempt = match self.untracked_runs() {
            // The ledger doesn't show how many of the untracked runs belong to the current period or interval, so count
            // only the last one.
            1.. if !self.is_for_key() => 1,
            untracked => self.tracked.attempt.unwrap_or(0).saturating_add(untracked),
        };
        let took = self.ended.and_then(|ended| ended.0.duration_since(self.started.0).ok()).unwrap_or_default();
        let (started, counts_from, committed_early) = (self.started.0, self.counts_from.0, self.has_committed_early());
        PastRun { started, counts_from, took, end, committed_early, attempt, periods: self.periods() }
    }

    /// Converts the row to a [`JobStatus`]. `holds_lock` is whether the run's session still holds its lock, which
    /// distinguishes a running job from an abandoned one.
    pub(super) fn status(&self, holds_lock: bool) -> JobStatus {
        let state = match (self.ended, &self.error) {
            (Some(ended), None) => JobState::Succeeded { ended: ended.0 },
            (Some(ended), Some(error)) => JobState::Failed { ended: ended.0, error: text(error) },
            (None, _) if holds_lock => JobState::Running,
            (None, _) => JobState::Abandoned,
        };
        let (succeeded, failures) = self.corrections((state == JobState::Abandoned).into());
        let given_up = self.flags().is_some_and(|flags| match state {
            JobState::Failed { .. } => flags.is_last_if_failed,
            JobState::Abandoned => flags.is_last_if_abandoned,
            JobState::Running | JobState::Succeeded { .. } => false,
        });
        let failures = failures.or(self.tracked.failures).unwrap_or(0);
        // A waiver starts the count of attempts again, but not the count of failures.
        let failed_attempts =
            self.past_run().map_or(0, |past| past.attempt.saturating_sub((state == JobState::Running).into()));
        let may_succeed = matches!(state, JobState::Running | JobState::Succeeded { .. });
        JobStatus {
            runs: self.runs,
            period: self.period(),
            started: self.started.0,
            state,
            host: text(&self.host),
            process_id: self.process_id,
            connection_id: self.connection_id.into(),
            last_success: succeeded.or(self.tracked.succeeded.map(|time| time.0)),
            failures,
            has_waived_failure: self.is_for_key() && failures > failed_attempts,
            given_up,
            committed_early: given_up && self.has_committed_early(),
            repeat_pending: may_succeed && self.is_waived() && !self.is_period_over(),
        }
    }
}

/// Decodes text from the ledger. The conversion is lossy, because a row that was written by hand may not be valid
/// UTF-8.
pub(super) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
