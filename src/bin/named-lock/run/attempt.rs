//! Makes one attempt on one connection: acquires the locks, runs the command, and releases the locks.

use std::{
    io::{self, IsTerminal},
    time::Duration,
};

use diesel_async::AsyncMysqlConnection;
use diesel_named_lock::{
    GuardError, LockName, NamedLockError,
    nonblocking::{
        NamedLock,
        fence::{self, FenceError},
        job::{JobError, JobOutcome, SingletonJob},
    },
    program::next_common_token,
};
use tokio::{sync::watch, task::JoinSet, time::Instant};

use super::{
    command::{self, Variables},
    heartbeat::{CommandOutcome, Heartbeat},
    job,
    options::RunOptions,
    sql, waiting,
    watchdog::{Phase, Watchdog},
};
use crate::{
    exit_status,
    failure::{Failure, RECORD_SUCCESS},
    jobs::EXIT_STATUS_PREFIX,
    output::print_stderr,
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

/// The reason why an attempt ended without running the command.
pub enum NotRun {
    /// The lock was not free in time, or the job is not due.
    Skipped(String),
    /// The job has already succeeded for this period or key.
    Done(String),
    /// The job was skipped, although its work is not done and no other process is doing that work. This variant is
    /// separate from `Skipped`, so that `--conflict-exit-code 0` can't make this outcome look like a success.
    NotDone(Failure),
    /// The server is unreachable or read-only. Another attempt may succeed.
    Disconnected(Failure),
    /// Any other error. The run ends without another attempt.
    Refused(Failure),
}

/// The error of a section or of a job's run. It keeps the library's error intact, so that the caller can check the
/// variant.
#[derive(Debug, thiserror::Error)]
enum RunError {
    #[error(transparent)]
    Lock(#[from] NamedLockError),
    #[error(transparent)]
    Job(#[from] JobError),
    #[error(transparent)]
    Work(#[from] Failure),
}

/// The state of the wait for the lock, which may span several attempts.
#[derive(Clone, Copy)]
pub struct Wait {
    pub start: Instant,
    /// Whether the previous attempt lost its connection after a long wait (see `LONG_WAIT`).
    pub was_disconnected: bool,
}

/// Acquires the lock on `conn`, runs the command, and releases the lock. Returns the program's exit status, or the
/// reason why the command did not run.
pub async fn attempt(
    mut conn: AsyncMysqlConnection,
    options: &RunOptions,
    lock: &NamedLock,
    job: Option<&SingletonJob>,
    address: &Address,
    wait: Wait,
) -> Result<u8, NotRun> {
    let (phase, phases) = watch::channel(Phase::Waiting);
    // The server counts the idle limit in whole seconds.
    let idle_limit = Duration::from_secs(options.idle_limit.as_secs());
    let mut attempt =
        Attempt { options, address, wait, phase: &phase, idle_limit, progress: JoinSet::new(), command_outcome: None };
    let prepared = with_response_limit(attempt.prepare(&mut conn, lock, job)).await.map_err(NotRun::Disconnected)?;
    let (session, lock) = match prepared {
        Ok(prepared) => prepared,
        Err(failure) => return attempt.conclude(conn, Err(failure)).await,
    };
    if options.verbose || (io::stderr().is_terminal() && !options.quiet) {
        attempt.progress.spawn(waiting::report(address.clone(), lock.clone()));
    }
    let limit_before = attempt.time_left().saturating_add(RESPONSE_LIMIT + job.map_or(Duration::ZERO, |_| JOB_DELAY));
    let watchdog =
        Watchdog { address, lock: &lock, session, limit_before, limit_after: options.idle_limit.max(RESPONSE_LIMIT) };
    let work = async {
        match job {
            Some(job) => attempt.with_job(conn, job, &lock).await,
            None => attempt.with_lock(conn, &lock).await,
        }
    };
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
    let risk = match job {
        Some(_) if status == exit_status::OK => RECORD_SUCCESS,
        Some(_) => "the job may run again",
        None => "the lock may have been lost",
    };
    Ok(report_loss(&format!("the server has not confirmed the end of `{}`: {risk}", options.name()), status))
}

struct Attempt<'a> {
    options: &'a RunOptions,
    address: &'a Address,
    wait: Wait,
    phase: &'a watch::Sender<Phase>,
    /// The session's idle limit under the lock, which is `--idle-limit` unless the server has a shorter
    /// `wait_timeout`.
    idle_limit: Duration,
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
            let limit = self.options.time_left(self.wait.start).unwrap_or(self.options.idle_limit);
            limit_table_waits(conn, limit).await.map_err(Failure::unavailable)?;
        }
        match job {
            Some(job) => Ok((session.id, NamedLock::new(job.lock_name_on(conn).await?)?)),
            None => Ok((session.id, lock.clone())),
        }
    }

    /// Runs the command under `lock`, for a run that is not a job.
    async fn with_lock(mut self, conn: AsyncMysqlConnection, lock: &NamedLock) -> Result<u8, NotRun> {
        let mut guard = match self.with_time_limits(lock.clone()).acquire(conn).await.map_err(GuardError::into_parts) {
            Ok(guard) => guard,
            Err((conn, error)) => {
                let failure = self.lock_failure(error);
                return self.conclude(conn, Err(failure)).await;
            }
        };
        let held = guard.names()[0].clone();
        let result = self.run_excluding_shared(&mut guard, held).await;
        match guard.release().await.map_err(GuardError::into_parts) {
            Ok(conn) => self.conclude(conn, result).await,
            Err((conn, error)) => self.conclude(conn, Err(error.into())).await,
        }
    }

    /// Runs the command as a singleton job. The job acquires the locks itself, and records the result.
    async fn with_job(
        mut self,
        mut conn: AsyncMysqlConnection,
        job: &SingletonJob,
        lock: &NamedLock,
    ) -> Result<u8, NotRun> {
        let mut job = job.clone().wait_for_lock(self.time_left()).idle_limit(self.options.idle_limit);
        if let Some(lock) = self.options.lock_against_shared_runs() {
            job = job.also_lock(lock);
        }
        let mut has_command_failed = false;
        let outcome = job.run_with(&mut conn, async |conn, run| {
            self.run(conn, lock.names()[0].clone(), job::variables(Some(&run))).await?;
            let status = self.command_outcome.as_ref().ok_or_else(|| Failure::disconnected(job.name()))?.exit_status();
            has_command_failed = status != exit_status::OK;
            if has_command_failed {
                Err(RunError::Work(Failure { status, text: format!("{EXIT_STATUS_PREFIX}{status}") }))
            } else {
                Ok(())
            }
        });
        let result = match outcome.await {
            Ok(JobOutcome::Ran(())) => Ok(()),
            Err(_) if has_command_failed => Ok(()),
            Err(RunError::Work(failure)) => Err(failure),
            Err(RunError::Lock(error) | RunError::Job(JobError::Lock(error))) => Err(self.lock_failure(error)),
            // A period that is given up counts as not due, because the next period has new attempts.
            Err(RunError::Job(error @ JobError::GivenUp { key: None, committed_early: false, .. })) => {
                return Err(NotRun::Skipped(Failure::from(error).text));
            }
            Err(RunError::Job(error)) => Err(error.into()),
            Ok(outcome) => {
                let text = format!("job `{}` has {outcome}", job.name());
                let JobOutcome::NotDue { .. } = outcome else { return Err(NotRun::Skipped(text)) };
                match self.options.job.not_due(&mut conn, &job, text).await {
                    Ok(not_run) => return Err(not_run),
                    Err(failure) => Err(failure),
                }
            }
        };
        self.conclude(conn, result).await
    }

    /// Runs the command while the session holds the lock `held`. An exclusive run first acquires a second lock, because
    /// runs with `--shared` use different locks on the server and are not excluded by `held`.
    async fn run_excluding_shared(&mut self, conn: &mut AsyncMysqlConnection, held: LockName) -> Result<(), Failure> {
        // A run that needs no second lock re-enters `held`, so that the command still runs inside a section. The
        // heartbeat's queries may need to wait for as long as the idle limit allows, and the library permits that only
        // inside a section.
        let lock = self.options.lock_against_shared_runs().unwrap_or(NamedLock::new(&held)?.reentrant());
        let lock = self.with_time_limits(lock);
        let ran = lock.run(conn, async |conn| Ok::<_, RunError>(self.run(conn, held, job::variables(None)).await?));
        ran.await.map_err(|error| match error {
            RunError::Lock(error) => self.lock_failure(error),
            RunError::Job(error) => error.into(),
            RunError::Work(failure) => failure,
        })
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
        if self.options.verbose {
            print_stderr(format!("getting lock took {:.6} seconds", self.wait.start.elapsed().as_secs_f64()));
            print_stderr(format!("executing {}", command::name(&self.options.command())));
        }
        let token = if self.options.fenced { Some(self.token(conn, &held).await?) } else { None };
        variables.push(("NAMED_LOCK_TOKEN", token));
        if self.options.job.is_given() {
            // From now on, wait up to `--idle-limit` for a locked table, even with `--no-wait`. The wait is worthwhile,
            // because the job would run again if we failed to record its success.
            limit_table_waits(conn, self.options.idle_limit).await.map_err(Failure::unavailable)?;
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
            Some(_) => {
                let turnstile = LockName::new(format!("{held}:shared#wait")).map_err(Failure::usage)?;
                next_common_token(conn, [held, &turnstile]).await
            }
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
    async fn conclude(self, mut conn: AsyncMysqlConnection, result: Result<(), Failure>) -> Result<u8, NotRun> {
        let name = self.options.name();
        if let Some(command_outcome) = self.command_outcome {
            return Ok(report(command_outcome, result, self.options));
        }
        Err(match result {
            Err(failure) if failure.status == exit_status::NOT_ACQUIRED => match self.options.job.is_given() {
                true => NotRun::NotDone(failure),
                false => NotRun::Skipped(failure.text),
            },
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

    fn lock_failure(&self, error: NamedLockError) -> Failure {
        if matches!(error, NamedLockError::ReadOnly { .. }) { self.read_only() } else { error.into() }
    }

    fn read_only(&self) -> Failure {
        let (server, name) = (&self.address.display_name, self.options.name());
        Failure::unavailable(format!(
            "the server at {server} is read-only, so its lock `{name}` excludes no run on the primary: use \
             the primary's address, or add --allow-read-only to lock on this server"
        ))
    }

    fn with_time_limits(&self, lock: NamedLock) -> NamedLock {
        lock.timeout(self.time_left()).idle_limit(self.options.idle_limit)
    }

    fn time_left(&self) -> Duration {
        // If the previous connection broke during a long wait, it may have been closed for being idle. So switch to the
        // library's endless wait (`Duration::MAX`), which keeps the connection busy with periodic queries.
        let endless = if self.wait.was_disconnected { Duration::MAX } else { ENDLESS };
        self.options.time_left(self.wait.start).map_or(endless, |left| left.min(ENDLESS))
    }
}

/// Prints any error that occurred while running the command or releasing the lock, and returns the program's exit
/// status.
fn report(command_outcome: CommandOutcome, released: Result<(), Failure>, options: &RunOptions) -> u8 {
    let status = command_outcome.status.unwrap_or_else(Failure::report);
    match released {
        Ok(()) if !command_outcome.is_lost => status,
        Err(failure) if !command_outcome.is_lost && failure.status != exit_status::LOST => {
            report_loss(&failure.text, status)
        }
        // The lock was lost. Use our own message, because the library's message may contain an internal lock name, such
        // as a slot of the shared lock or a hash.
        _ => {
            let name = options.name();
            let retry = if status == 0 && options.job.is_given() { &format!("; {RECORD_SUCCESS}") } else { "" };
            let overlap = "the command has run, but another one may have overlapped with it";
            report_loss(&format!("named lock `{name}` was lost: {overlap}{retry}"), status)
        }
    }
}

fn report_loss(text: &str, status: u8) -> u8 {
    print_stderr(format!("{text} (the command ended with status {status})"));
    exit_status::LOST
}
