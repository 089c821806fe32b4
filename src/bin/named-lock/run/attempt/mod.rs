//! Makes one attempt on one connection: acquires the locks, runs the command, and releases the locks.
//!
//! A run that may wait first *tries* its locks without waiting. Only if one is busy does the run take a seat (see the
//! module `seats`), and request the locks again. So seats cost a run nothing if its lock is free.
//!
//! This module prepares the session, and leads through those steps. The module `seating` takes the seat, `work`
//! acquires the locks and runs the command, and `conclusion` turns the result into an exit status or a reason to retry.
//! The module `unanswered` distinguishes a late response from a broken connection.

mod conclusion;
mod seating;
mod unanswered;
mod work;

use std::{
    io::{self, IsTerminal},
    sync::OnceLock,
    time::Duration,
};

use diesel_async::AsyncMysqlConnection;
use diesel_named_lock::{
    ConnectionId,
    nonblocking::{NamedLock, job::SingletonJob},
};
use tokio::{sync::watch, task::JoinSet, time::Instant};

use self::unanswered::UnansweredQueries;
use super::{
    heartbeat::CommandOutcome,
    options::RunOptions,
    outcome::{NotRun, report_loss},
    seats::Seat,
    sql, waiting,
    watchdog::{Phase, Watchdog},
};
use crate::{
    exit_status,
    failure::Failure,
    jobs::advice::Work,
    server::{Address, RESPONSE_LIMIT, with_response_limit},
    sql::limit_table_waits,
};

/// The timeout that stands for "wait forever": ten years. We avoid the library's own endless wait, because that wait
/// rejoins the server's queue every 30 seconds, so runs would not get the lock in their order of arrival.
const ENDLESS: Duration = Duration::from_hours(10 * 365 * 24);

/// How much longer than its lock timeout a job may wait. The job may spend this time waiting for its period to begin.
/// With `--lock-per-key`, the time may instead be spent waiting for the job's lock. A run for another key holds that
/// lock while that run is starting.
const JOB_DELAY: Duration = Duration::from_secs(10);

/// The shortest time for which a run waits for a locked table, for example with `--no-wait`.
const SHORTEST_TABLE_WAIT: Duration = Duration::from_secs(2);

/// The state of the wait for the lock, which may span several attempts.
pub struct Wait {
    pub start: Instant,
    /// Whether the server has answered the first queries of any attempt.
    pub was_answered: bool,
    /// Whether the previous attempt lost its connection after a long wait (see the module `retries`).
    pub was_disconnected: bool,
    /// Whether an earlier attempt has reported that the run has no seat.
    pub has_named_holder: bool,
    /// The holder that the last try for a busy lock has found.
    pub last_holder: Option<ConnectionId>,
    /// Whether any two tries in a row have found different holders.
    pub was_overtaken: bool,
}

/// Acquires the lock on `conn`, runs the command, and releases the lock. Returns the program's exit status, or the
/// reason why the command did not run.
pub async fn attempt(
    mut conn: AsyncMysqlConnection,
    options: &RunOptions,
    lock: &NamedLock,
    job: Option<&SingletonJob>,
    address: &Address,
    wait: &mut Wait,
) -> Result<u8, NotRun> {
    let (phase, phases) = watch::channel(Phase::Waiting);
    // The server counts the idle limit in whole seconds.
    let idle_limit = Duration::from_secs(options.idle_limit.as_secs());
    let is_trying = options.time_left(wait.start) != Some(Duration::ZERO);
    let job_work = OnceLock::new();
    let mut attempt = Attempt {
        options,
        address,
        wait,
        phase: &phase,
        job_work: &job_work,
        idle_limit,
        is_trying,
        seat: None,
        progress: JoinSet::new(),
        command_outcome: None,
    };
    let prepared = with_response_limit(attempt.prepare(&mut conn, lock, job)).await.map_err(NotRun::Disconnected)?;
    let (session, lock) = match prepared {
        Ok(prepared) => prepared,
        Err(failure) => return attempt.conclude(conn, Err(failure.into())).await,
    };
    attempt.wait.was_answered = true;
    let unanswered = UnansweredQueries::watch(&mut conn);
    let limit_before = attempt.time_left().saturating_add(RESPONSE_LIMIT + job.map_or(Duration::ZERO, |_| JOB_DELAY));
    let watchdog = Watchdog { options, address, lock: &lock, session, limit_before };
    let work = attempt.try_then_wait(conn, &lock, job);
    let stuck = tokio::select! {
        biased;
        result = work => match result {
            Err(NotRun::Disconnected(_)) if unanswered.any() => Phase::Waiting,
            result => return result,
        },
        stuck = watchdog.expired(phases) => stuck,
    };
    let Phase::Ended(status) = stuck else { return Err(NotRun::Disconnected(Failure::no_response())) };
    let risk = match job_work.get() {
        Some(work) if status == exit_status::OK => &work.record_success(),
        Some(_) => "the job may run again",
        None => "the lock may have been lost",
    };
    Ok(report_loss(&format!("the server has not confirmed the end of `{}`: {risk}", options.name()), status))
}

struct Attempt<'a> {
    options: &'a RunOptions,
    address: &'a Address,
    wait: &'a mut Wait,
    phase: &'a watch::Sender<Phase>,
    /// The key or period that a job's command was started for.
    job_work: &'a OnceLock<Work>,
    /// The session's idle limit under the lock, which is `--idle-limit` unless the server has a shorter
    /// `wait_timeout`.
    idle_limit: Duration,
    /// Whether the run may wait, but has no seat yet, and so must not wait for a lock or for long for a table.
    is_trying: bool,
    seat: Option<Seat>,
    /// The background task that prints who holds the lock while we wait. Dropping the set aborts the task.
    progress: JoinSet<()>,
    /// How the command ended, or `None` if we have not tried to start it.
    command_outcome: Option<CommandOutcome>,
}

impl Attempt<'_> {
    /// Checks and configures the session before the wait. Returns the session's connection id, and the lock that the
    /// session will wait for.
    async fn prepare(
        &mut self,
        conn: &mut AsyncMysqlConnection,
        lock: &NamedLock,
        job: Option<&SingletonJob>,
    ) -> Result<(u64, NamedLock), Failure> {
        let session = sql::session(conn).await.map_err(Failure::unavailable)?;
        // The library refuses a read-only server only after the wait, and a run should not queue on such a server.
        self.check_writable(&session)?;
        self.idle_limit = self.idle_limit.min(session.wait_timeout);
        if session.limits_statements {
            sql::lift_statement_limit(conn).await.map_err(Failure::unavailable)?;
        }
        if job.is_some() || self.options.fenced {
            let limit = if self.is_trying && job.is_some() { Duration::ZERO } else { self.table_wait() };
            limit_table_waits(conn, limit).await.map_err(Failure::unavailable)?;
        }
        match job {
            Some(job) => Ok((session.id, NamedLock::new(job.lock_name_on(conn).await?)?)),
            None => Ok((session.id, lock.clone())),
        }
    }

    /// Performs the attempt after [`Self::prepare`].
    async fn try_then_wait(
        mut self,
        mut conn: AsyncMysqlConnection,
        lock: &NamedLock,
        job: Option<&SingletonJob>,
    ) -> Result<u8, NotRun> {
        loop {
            let options = self.options;
            if !self.is_trying && (options.verbose || (io::stderr().is_terminal() && !options.quiet)) {
                self.progress.spawn(waiting::report(self.address.clone(), lock.clone()));
            }
            let result;
            (conn, result) = match job {
                Some(job) => {
                    let result = self.with_job(&mut conn, job, lock).await?;
                    (conn, result)
                }
                None => self.with_lock(conn, lock).await,
            };
            let busy = match result {
                Err(error) if self.is_trying && error.is_cured_by_waiting() => error,
                result => return self.conclude(conn, result).await,
            };
            match self.take_seat(&mut conn, &busy, job.is_some()).await {
                Ok(true) => {}
                Ok(false) => return Err(self.leave_without_seat(conn, lock, busy).await),
                Err(error) => return self.conclude(conn, Err(Failure::unavailable(error).into())).await,
            }
        }
    }

    /// Returns how long the run may wait for a locked table before its command starts.
    fn table_wait(&self) -> Duration {
        self.options.time_left(self.wait.start).unwrap_or(self.options.idle_limit).max(SHORTEST_TABLE_WAIT)
    }

    fn time_left(&self) -> Duration {
        // If the previous connection broke during a long wait, it may have been closed for being idle. So switch to the
        // library's endless wait (`Duration::MAX`), which keeps the connection busy with periodic queries.
        let endless = if self.wait.was_disconnected { Duration::MAX } else { ENDLESS };
        self.options.time_left(self.wait.start).map_or(endless, |left| left.min(ENDLESS))
    }
}
