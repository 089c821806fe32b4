//! Decides what a call returns if another session holds the job's lock.
//!
//! `Busy` tells the caller that it need not care about the work, so the holder must be doing the same work: the same
//! key, period or interval, in the same database. Only the ledger shows that. But a run records its start after it has
//! acquired the lock, so a holder that the ledger does not show yet gets some time to appear there.

use std::time::{Duration, Instant};

use super::{
    error::JobError, ledger, protocol::Skip, row::Row, singleton::SingletonJob, snapshot::Snapshot,
    sql::listing::unsuccessful_keys,
};
use crate::{
    driver::Driver,
    error::NamedLockError,
    name::LockName,
    nesting::Origin,
    section::{
        acquire::Request,
        queries::{describe_session, who_holds},
    },
    value_types::{ConnectionId, SessionInfo},
};

/// How long a holder may take to record its start, unless there are signs that it is delayed.
const START_TIME: Duration = Duration::from_secs(2);

/// The limit for a whole call, however often the holder changes. A holder may first wait for 10 seconds, either until
/// its period begins or for the job's lock.
const LONGEST_WAIT: Duration = Duration::from_secs(12);

/// The pause between two polls grows with the time that the call has waited, within these bounds.
const SHORTEST_PAUSE: Duration = Duration::from_millis(25);
const LONGEST_PAUSE: Duration = Duration::from_millis(250);

/// What a call has seen since its first request for a lock timed out.
pub(super) struct Contention {
    began: Instant,
    /// The session that held the lock at the last poll.
    holder: Option<ConnectionId>,
    /// Since when `holder` has been free to record its start.
    could_start_since: Instant,
    /// How many runs had ended in the work's row at the first poll.
    ended_runs: Option<u64>,
}

impl SingletonJob {
    /// Handles a failed request for a lock. Returns another request, which does not wait, if the lock has become free
    /// and nobody has attempted the work in the meantime. `contention` must be `None` after a call's first request.
    pub(super) async fn not_acquired<D: Driver<C>, C>(
        &self,
        conn: &mut C,
        error: NamedLockError,
        request: Request,
        contention: &mut Option<Contention>,
    ) -> Result<Request, Skip> {
        if self.fails_if_busy {
            return Err(JobError::from(error).into());
        }
        let NamedLockError::Timeout { name, holder, .. } = error else { return Err(JobError::from(error).into()) };
        if !self.has_ledger() {
            return Err(Skip::Busy(holder));
        }
        let now = Instant::now();
        let seen =
            contention.get_or_insert(Contention { began: now, holder: None, could_start_since: now, ended_runs: None });
        while self.poll::<D, C>(conn, &name, holder.as_deref(), seen).await? {
            D::pause((seen.began.elapsed() / 8).clamp(SHORTEST_PAUSE, LONGEST_PAUSE)).await;
        }
        let at_once = self.lock.clone().no_wait().request().map_err(JobError::from)?;
        Ok(Request { idle_limit: request.idle_limit, ..at_once })
    }

    /// Reads the holder of `lock` and the ledger once. Returns whether the lock is still held, unless the call has its
    /// result. `first_holder` is the session that held the lock when the request failed.
    async fn poll<D: Driver<C>, C>(
        &self,
        conn: &mut C,
        lock: &LockName,
        first_holder: Option<&SessionInfo>,
        seen: &mut Contention,
    ) -> Result<bool, Skip> {
        // Take the time before the reads, so that the last read is recent even if this process stalls.
        let polled = Instant::now();
        let holder = self.holder_of::<D, C>(conn, lock).await?;
        let snapshot = self.read_unless_running::<D, C>(conn, lock, holder, first_holder).await?;
        // Under `READ UNCOMMITTED`, the holder's run may show an end that has yet to be committed.
        let may_be_ending = |row: &Row| !row.reader.reads_committed && holder == Some(row.connection_id.into());
        if self.row_of_same_work(&snapshot).is_some_and(may_be_ending) {
            return Err(busy(first_holder));
        }
        self.skip_if_certainly_not_due(&snapshot)?;
        if self.was_attempted_meanwhile(&snapshot, seen) {
            // The holder has attempted this work and failed. If we went on to acquire the lock, hosts that call in the
            // same instant would use up one attempt each.
            return Err(busy(first_holder));
        }
        if holder != seen.holder || self.may_delay_start::<D, C>(conn, lock, &snapshot).await? {
            (seen.holder, seen.could_start_since) = (holder, Instant::now());
        }
        let may_wait = polled < seen.began + LONGEST_WAIT;
        if may_wait && polled < seen.could_start_since + START_TIME {
            return Ok(holder.is_some());
        }
        self.skip_unless_starting::<D, C>(conn, holder, &snapshot, may_wait).await?;
        seen.could_start_since = Instant::now();
        Ok(true)
    }

    /// Reads the job's rows. Returns [`Skip::Busy`] instead if a run of the same work is in progress. `holder` is the
    /// session that held `lock` just before this read.
    async fn read_unless_running<D: Driver<C>, C>(
        &self,
        conn: &mut C,
        lock: &LockName,
        holder: Option<ConnectionId>,
        first_holder: Option<&SessionInfo>,
    ) -> Result<Snapshot, Skip> {
        let snapshot = self.committed_snapshot::<D, C>(conn).await?;
        let Some(row) = self.row_of_same_work(&snapshot).filter(|row| !row.has_ended()) else { return Ok(snapshot) };
        // Usually the run belongs to the holder that we already know, and no further query is needed.
        let session = Some(row.connection_id.into());
        if holder == session
            && first_holder.map(|first| first.connection_id) == session
            && snapshot.lock_of(row, self.name()) == *lock
            && !snapshot.is_superseded(row, self.name())
        {
            return Err(busy(first_holder));
        }
        self.skip_if_running::<D, C>(conn).await?;
        // The run may have ended since the first read, so read its result.
        Ok(self.committed_snapshot::<D, C>(conn).await?)
    }

    /// Returns whether a run of the same work has ended since the first poll. At the first poll, this stores the number
    /// of ended runs in `seen`.
    fn was_attempted_meanwhile(&self, snapshot: &Snapshot, seen: &mut Contention) -> bool {
        let ended_runs =
            self.relevant_row(snapshot).map_or(0, |row| row.runs.saturating_sub((!row.has_ended()).into()));
        ended_runs > *seen.ended_runs.get_or_insert(ended_runs) && self.row_of_same_work(snapshot).is_some()
    }

    /// Returns the result of a call whose `holder` has not recorded a start in time. Returns `Ok` instead if the call
    /// `may_wait` longer, and the holder seems to be merely slow.
    async fn skip_unless_starting<D: Driver<C>, C>(
        &self,
        conn: &mut C,
        holder: Option<ConnectionId>,
        snapshot: &Snapshot,
        may_wait: bool,
    ) -> Result<(), Skip> {
        self.skip_if_not_due(snapshot)?;
        let holder = match holder {
            Some(holder) => Some(describe_session::<D, C>(conn, holder).await.map_err(JobError::from)?.for_error()),
            None => None,
        };
        if let Some(holder) = holder.as_deref().filter(|_| may_wait)
            && self.may_be_starting::<D, C>(conn, holder, snapshot).await?
        {
            return Ok(());
        }
        let is_scheduled_run =
            snapshot.job.as_ref().zip(holder.as_deref()).is_some_and(|(row, holder)| {
                is_run_of(row, holder) && row.flags().is_none_or(|flags| !flags.is_for_key)
            });
        let is_in_ledger = holder.as_deref().is_some_and(|holder| snapshot.rows().any(|row| is_run_of(row, holder)));
        let may_be_other_database = !self.is_per_database && !is_in_ledger;
        let (job, origin) = (self.name().clone(), Origin::here());
        Err(Skip::Error(match self.key.clone() {
            Some(key) => {
                JobError::OtherKeyRunning { job, key, holder, is_scheduled_run, may_be_other_database, origin }
            }
            None => JobError::OtherWorkRunning { job, holder, may_be_other_database, origin },
        }))
    }

    /// Returns the row of this job's key, periods or interval, if its last run was for the work that is asked for now.
    fn row_of_same_work<'a>(&self, snapshot: &'a Snapshot) -> Option<&'a Row> {
        self.relevant_row(snapshot).filter(|row| match (&self.key, self.policy.periods()) {
            (Some(_), _) => true,
            (None, Some(periods)) => {
                row.periods().is_none_or(|recorded| recorded.length == periods.length)
                    && periods.of_run(row.started.0, row.periods()).end > periods.at(row.reader.now.0).start
            }
            (None, None) => row.flags().is_none_or(|flags| !flags.is_for_key && !flags.is_for_period),
        })
    }

    /// Returns whether a holder of `lock` that is about to do the same work would have to wait before it records its
    /// start: for its period to begin, or for the job's lock.
    async fn may_delay_start<D: Driver<C>, C>(
        &self,
        conn: &mut C,
        lock: &LockName,
        snapshot: &Snapshot,
    ) -> Result<bool, JobError> {
        if let Some(periods) = self.policy.periods() {
            let now = self.clock::<D, C>(conn, snapshot).await?;
            return Ok(now < periods.at(now).start);
        }
        Ok(*lock != self.job_lock() && self.holder_of::<D, C>(conn, &self.job_lock()).await?.is_some())
    }

    /// Returns whether `holder` looks like a call that is slow to record its start, for example because of its network
    /// or because a backup has locked the ledger. Such a holder uses our database, is active, and has no run in the
    /// ledger.
    async fn may_be_starting<D: Driver<C>, C>(
        &self,
        conn: &mut C,
        holder: &SessionInfo,
        snapshot: &Snapshot,
    ) -> Result<bool, JobError> {
        let is_active = holder.state_for.is_some_and(|time| time < START_TIME)
            || holder.statement.as_ref().is_some_and(|statement| statement.contains("named_lock_ledger"));
        let is_holders_run = |row: &Row| is_run_of(row, holder);
        if !is_active || snapshot.rows().any(is_holders_run) {
            return Ok(false);
        }
        let ledger_error = |failed| self.ledger_error(failed);
        if ledger::database::<D, C>(conn).await.map_err(ledger_error)? != holder.database {
            return Ok(false);
        }
        // The run of another key may be only in that key's row.
        let keys = ledger::read::<D, C>(conn, &unsuccessful_keys(self.name().as_str())).await.map_err(ledger_error)?;
        ledger::end_read::<D, C>(conn, snapshot.autocommits()).await.map_err(ledger_error)?;
        Ok(!keys.iter().any(is_holders_run))
    }

    async fn holder_of<D: Driver<C>, C>(
        &self,
        conn: &mut C,
        lock: &LockName,
    ) -> Result<Option<ConnectionId>, JobError> {
        Ok(who_holds::<D, C>(conn, lock).await.map_err(|error| self.connection_error(error))?.holder)
    }

    /// Reads the job's rows, and ends the transaction that the read may have begun, so that the next read is not stale.
    pub(super) async fn committed_snapshot<D: Driver<C>, C>(&self, conn: &mut C) -> Result<Snapshot, JobError> {
        let snapshot = self.snapshot::<D, C>(conn).await?;
        ledger::end_read::<D, C>(conn, snapshot.autocommits()).await.map_err(|failed| self.ledger_error(failed))?;
        Ok(snapshot)
    }
}

fn is_run_of(row: &Row, session: &SessionInfo) -> bool {
    !row.has_ended() && session.connection_id == row.connection_id
}

fn busy(holder: Option<&SessionInfo>) -> Skip {
    Skip::Busy(holder.cloned().map(Box::new))
}
