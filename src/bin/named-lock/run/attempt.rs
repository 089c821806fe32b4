//! Makes one attempt on one connection: acquires the locks, runs the command, and releases the locks.
//!
//! A run that may wait first *tries* its locks without waiting. Only if one is busy does the run take a seat (see the
//! module `seats`), and request the locks again. So seats cost a run nothing if its lock is free.

use std::{
    io::{self, IsTerminal},
    mem,
    sync::OnceLock,
    time::Duration,
};

use diesel::QueryResult;
use diesel_async::AsyncMysqlConnection;
use diesel_named_lock::{
    ConnectionId, GuardError, LockName, NamedLockError,
    cli_support::{also_lock, fail_if_busy, next_common_token, shared_turnstile},
    nonblocking::{
        NamedLock,
        fence::{self, FenceError},
        job::{JobError, JobOutcome, SingletonJob},
    },
};
use tokio::{sync::watch, task::JoinSet, time::Instant};

use super::{
    command::{self, Variables},
    heartbeat::{CommandOutcome, Heartbeat},
    job,
    options::RunOptions,
    outcome::{NotRun, RunError, report, report_loss},
    seats::Seat,
    sql, waiting,
    watchdog::{Phase, Watchdog},
};
use crate::{
    exit_status,
    failure::Failure,
    jobs::{EXIT_STATUS_PREFIX, advice::Work},
    output::print_stderr,
    server::{Address, RESPONSE_LIMIT, with_response_limit},
    sql::{disconnect, limit_table_waits},
};

/// The timeout that stands for "wait forever": ten years. We avoid the library's own endless wait, because that wait
/// rejoins the server's queue every 30 seconds, so runs would not get the lock in their order of arrival.
const ENDLESS: Duration = Duration::from_hours(10 * 365 * 24);

/// How much longer than its lock timeout a job may wait. The job may spend this time waiting for its period to begin.
/// With `--lock-per-key`, the time may instead be spent waiting for the job's lock. A run for another key holds that
/// lock while that run is starting.
const JOB_DELAY: Duration = Duration::from_secs(10);

/// A run reports that it has no seat only after this time, because a short queue is no sign that a job hangs.
const BRIEF_WAIT: Duration = Duration::from_secs(1);

/// The shortest time for which a run waits for a locked table, for example with `--no-wait`.
const SHORTEST_TABLE_WAIT: Duration = Duration::from_secs(2);

/// The state of the wait for the lock, which may span several attempts.
pub struct Wait {
    pub start: Instant,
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
    let limit_before = attempt.time_left().saturating_add(RESPONSE_LIMIT + job.map_or(Duration::ZERO, |_| JOB_DELAY));
    let watchdog =
        Watchdog { address, lock: &lock, session, limit_before, limit_after: options.idle_limit.max(RESPONSE_LIMIT) };
    let work = attempt.try_then_wait(conn, &lock, job);
    let started = Instant::now();
    let stuck = tokio::select! {
        biased;
        result = work => match result {
            // The library's own time limit expires just after ours, so a busy process finds that both have expired.
            Err(NotRun::Disconnected(_)) if started.elapsed() >= limit_before => Phase::Waiting,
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

    /// Takes a seat after a try has failed with `busy`, and prepares the session for waiting. Returns `false` if no
    /// seat is free.
    async fn take_seat(&mut self, conn: &mut AsyncMysqlConnection, busy: &RunError, is_job: bool) -> QueryResult<bool> {
        let holder = busy.holder();
        self.wait.was_overtaken |=
            mem::replace(&mut self.wait.last_holder, holder).is_some_and(|last| Some(last) != holder);
        self.seat = Seat::take(conn, self.options.name(), self.wait.was_overtaken).await?;
        self.is_trying = self.seat.is_none();
        if self.seat.is_some() && is_job {
            limit_table_waits(conn, self.table_wait()).await?;
        }
        Ok(self.seat.is_some())
    }

    /// Ends the attempt of a run that may not wait on the server. `busy` is the error of its try for `lock`.
    async fn leave_without_seat(self, mut conn: AsyncMysqlConnection, lock: &NamedLock, busy: RunError) -> NotRun {
        // If a shared run hangs, the holder of `lock` is only the first exclusive run that waits, so look there later.
        let mut locks = Vec::from_iter(self.options.lock_against_shared_runs());
        locks.push(lock.clone());
        if let RunError::Lock(NamedLockError::Timeout { name, .. }) = &busy {
            locks.extend(NamedLock::new(name));
        }
        let busy = self.failure(busy);
        if !self.wait.has_named_holder && !self.options.quiet && self.wait.start.elapsed() >= BRIEF_WAIT {
            self.wait.has_named_holder = true;
            waiting::report_no_seat(&mut conn, self.options.name(), &locks, &busy).await;
        }
        disconnect(conn).await;
        NotRun::NoSeat(busy)
    }

    /// Runs the command under `lock`, for a run that is not a job.
    async fn with_lock(
        &mut self,
        conn: AsyncMysqlConnection,
        lock: &NamedLock,
    ) -> (AsyncMysqlConnection, Result<(), RunError>) {
        let mut guard = match self.with_time_limits(lock.clone()).acquire(conn).await.map_err(GuardError::into_parts) {
            Ok(guard) => guard,
            Err((conn, error)) => return (conn, Err(error.into())),
        };
        let held = guard.names()[0].clone();
        let result = self.run_excluding_shared(&mut guard, held).await;
        match guard.release().await.map_err(GuardError::into_parts) {
            Ok(conn) => (conn, result),
            Err((conn, error)) => (conn, Err(error.into())),
        }
    }

    /// Runs the command as a singleton job. The job acquires the locks itself, and records the result. The outer error
    /// means that the job has skipped the command.
    async fn with_job(
        &mut self,
        conn: &mut AsyncMysqlConnection,
        job: &SingletonJob,
        lock: &NamedLock,
    ) -> Result<Result<(), RunError>, NotRun> {
        let job = job.clone().idle_limit(self.options.idle_limit);
        let mut job = if self.is_trying { fail_if_busy(job) } else { job.wait_for_lock(self.time_left()) };
        if let Some(lock) = self.options.lock_against_shared_runs() {
            job = also_lock(job, lock);
        }
        let mut has_command_failed = false;
        let outcome = job.run_with(conn, async |conn, run| {
            self.job_work.get_or_init(|| Work::new(run.key.clone(), run.period.clone()));
            self.run(conn, lock.names()[0].clone(), job::variables(Some(&run))).await?;
            let status = self.command_outcome.as_ref().ok_or_else(|| Failure::disconnected(job.name()))?.exit_status();
            has_command_failed = status != exit_status::OK;
            if has_command_failed {
                Err(RunError::Work(Failure { status, text: format!("{EXIT_STATUS_PREFIX}{status}") }))
            } else {
                Ok(())
            }
        });
        Ok(match outcome.await {
            Ok(JobOutcome::Ran(())) => Ok(()),
            Err(_) if has_command_failed => Ok(()),
            Err(RunError::Job(JobError::Lock(error))) => Err(error.into()),
            // A period that is given up counts as not due, because the next period has new attempts.
            Err(RunError::Job(error @ JobError::GivenUp { key: None, committed_early: false, .. })) => {
                return Err(NotRun::Skipped(Failure::from(error).text));
            }
            Err(error) => Err(error),
            Ok(outcome) => {
                let text = format!("job `{}` has {outcome}", job.name());
                let JobOutcome::NotDue { .. } = outcome else { return Err(NotRun::Skipped(text)) };
                match self.options.job.not_due(conn, &job, text).await {
                    Ok(not_run) => return Err(not_run),
                    Err(failure) => Err(failure.into()),
                }
            }
        })
    }

    /// Runs the command while the session holds the lock `held`. An exclusive run first acquires a second lock, because
    /// runs with `--shared` use different locks on the server and are not excluded by `held`.
    async fn run_excluding_shared(&mut self, conn: &mut AsyncMysqlConnection, held: LockName) -> Result<(), RunError> {
        // A run that needs no second lock re-enters `held`, so that the command still runs inside a section. The
        // heartbeat's queries may need to wait for as long as the idle limit allows, and the library permits that only
        // inside a section.
        let lock = self.options.lock_against_shared_runs().unwrap_or(NamedLock::new(&held)?.reentrant());
        let lock = self.with_time_limits(lock);
        lock.run(conn, async |conn| Ok(self.run(conn, held, job::variables(None)).await?)).await
    }

    /// Runs the command once all locks are held, and stores the result in `self.command_outcome`. That field stays
    /// `None` if the lock turns out to be lost before the command starts.
    async fn run(
        &mut self,
        conn: &mut AsyncMysqlConnection,
        held: LockName,
        mut variables: Variables,
    ) -> Result<(), Failure> {
        self.progress.shutdown().await;
        let was_trying = mem::take(&mut self.is_trying);
        if was_trying && self.options.fenced && self.options.job.is_given() {
            // The job has recorded its start, so a failure to get the token would use up an attempt.
            limit_table_waits(conn, self.table_wait()).await.map_err(Failure::unavailable)?;
        }
        if let Some(seat) = self.seat.take() {
            seat.release(conn).await;
        }
        if self.options.verbose {
            print_stderr(format!("getting lock took {:.6} seconds", self.wait.start.elapsed().as_secs_f64()));
            print_stderr(format!("executing {}", command::name(&self.options.command())));
        }
        let token = if self.options.fenced { Some(self.token(conn, &held).await?) } else { None };
        variables.push(("NAMED_LOCK_TOKEN", token));
        if self.options.job.is_given() {
            // From now on, wait up to `--idle-limit` for a locked table, even with `--no-wait`. The wait is worthwhile,
            // because the job would run again if we failed to record its success.
            limit_table_waits(conn, self.options.idle_limit.max(SHORTEST_TABLE_WAIT))
                .await
                .map_err(Failure::unavailable)?;
        }
        let heartbeat = Heartbeat { options: self.options, phase: self.phase, name: held, idle_limit: self.idle_limit };
        self.command_outcome = heartbeat.run(conn, &variables).await;
        Ok(())
    }

    async fn token(&self, conn: &mut AsyncMysqlConnection, held: &LockName) -> Result<String, Failure> {
        // The table of tokens may have a second counter for this name, under the turnstile of its shared lock. Stored
        // tokens, applications that check them, and other releases of this program may use either counter. So a token
        // must exceed both counters, and must raise both.
        let token = match self.options.lock_against_shared_runs() {
            Some(_) => next_common_token(conn, [held, &shared_turnstile(held)]).await,
            None => fence::next_token(conn, held).await,
        };
        match token {
            Ok(token) => Ok(token.to_string()),
            Err(FenceError::NoTable { source, .. }) => Err(Failure::no_fences(self.options.name(), source)),
            Err(error) => Err(Failure::unavailable(error)),
        }
    }

    /// Ends the attempt. If we tried to start the command, returns the exit status. Otherwise returns the reason why
    /// the command was not started. `result` is the result of acquiring and releasing the locks, not the result of the
    /// command.
    async fn conclude(self, mut conn: AsyncMysqlConnection, result: Result<(), RunError>) -> Result<u8, NotRun> {
        let (name, result) = (self.options.name(), result.map_err(|error| self.failure(error)));
        if let Some(command_outcome) = self.command_outcome {
            return Ok(report(command_outcome, result, name, self.job_work.get()));
        }
        Err(match result {
            Err(failure) if failure.status == exit_status::NOT_ACQUIRED => NotRun::timed_out(failure, self.options),
            // A read-only server or a broken connection justifies another attempt, even if the server has recovered by
            // now.
            Err(failure) if failure == self.read_only() || failure == Failure::disconnected(name) => {
                NotRun::Disconnected(failure)
            }
            // A server that is shutting down can fail a query with many different errors. So instead of inspecting the
            // error, send another query to find out whether the connection still works.
            Err(failure) => match with_response_limit(sql::session(&mut conn)).await.map_err(NotRun::Disconnected)? {
                Ok(session) => {
                    self.check_writable(&session).map_or_else(NotRun::Disconnected, |()| NotRun::Refused(failure))
                }
                Err(_) => NotRun::Disconnected(Failure::disconnected(name)),
            },
            Ok(()) => NotRun::Disconnected(Failure::disconnected(name)),
        })
    }

    fn check_writable(&self, session: &sql::Session) -> Result<(), Failure> {
        if session.is_read_only && !self.options.allow_read_only { Err(self.read_only()) } else { Ok(()) }
    }

    fn failure(&self, mut error: RunError) -> Failure {
        // The library knows only the last part of the wait.
        if let RunError::Lock(NamedLockError::Timeout { waited, .. }) = &mut error {
            *waited = self.wait.start.elapsed();
        }
        match error {
            RunError::Lock(NamedLockError::ReadOnly { .. }) => self.read_only(),
            RunError::Lock(error) => error.into(),
            RunError::Job(error) => error.into(),
            RunError::Work(failure) => failure,
        }
    }

    fn read_only(&self) -> Failure {
        let (server, name) = (&self.address.display_name, self.options.name());
        Failure::unavailable(format!(
            "the server at {server} is read-only, so its lock `{name}` excludes no run on the primary: use \
             the primary's address, or add --allow-read-only to lock on this server"
        ))
    }

    fn with_time_limits(&self, lock: NamedLock) -> NamedLock {
        lock.timeout(if self.is_trying { Duration::ZERO } else { self.time_left() }).idle_limit(self.options.idle_limit)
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
