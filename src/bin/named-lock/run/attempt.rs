//! One attempt on one connection: acquires the locks, runs the command, and releases them.

use std::{
    io::{self, IsTerminal},
    time::Duration,
};

use diesel_async::AsyncMysqlConnection;
use diesel_named_lock::{
    LockName,
    nonblocking::{
        NamedLock,
        fence::{self, FenceError},
        job::{JobOutcome, SingletonJob},
    },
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
    failure::Failure,
    jobs::EXIT_STATUS_PREFIX,
    output::print_stderr,
    server::{Address, RESPONSE_LIMIT, with_response_limit},
};

/// Ten years. The library's endless wait queues again every 30 seconds, which would reorder the runs.
const ENDLESS: Duration = Duration::from_secs(10 * 365 * 24 * 60 * 60);

/// Beyond its timeout, a job may wait this long for its period to begin, or for the start of another key.
const JOB_DELAY: Duration = Duration::from_secs(10);

/// Why the command has not run.
pub enum NotRun {
    /// The lock was not free in time, or the job is not due.
    Skipped(String),
    /// The job's period or key has succeeded before.
    Done(String),
    /// The job's key has not succeeded, and nobody runs it. `-E 0` must not make that look like a success.
    KeyNotDone(Failure),
    /// Another attempt may reach the server, or a writable one.
    Disconnected(Failure),
    Refused(Failure),
}

/// The wait for the lock, which may span several attempts.
#[derive(Clone, Copy)]
pub struct Wait {
    pub start: Instant,
    /// Whether the last attempt lost its connection after a long wait.
    pub was_disconnected: bool,
}

/// Returns the exit status.
pub async fn attempt(
    mut conn: AsyncMysqlConnection,
    options: &RunOptions,
    lock: &NamedLock,
    job: Option<&SingletonJob>,
    address: &Address,
    wait: Wait,
) -> Result<u8, NotRun> {
    let (phase, phases) = watch::channel(Phase::Waiting);
    let mut attempt =
        Attempt { options, address, wait, phase: &phase, progress: JoinSet::new(), command_outcome: None };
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
    let stuck = tokio::select! {
        biased;
        result = work => return result,
        stuck = watchdog.expired(phases) => stuck,
    };
    let Phase::Ended(status) = stuck else { return Err(NotRun::Disconnected(Failure::no_response())) };
    let risk = if job.is_some() { "the job may run again" } else { "the lock may have been lost" };
    Ok(report_loss(&format!("the server has not confirmed the end of `{}`: {risk}", options.name()), status))
}

struct Attempt<'a> {
    options: &'a RunOptions,
    address: &'a Address,
    wait: Wait,
    phase: &'a watch::Sender<Phase>,
    /// The task that says who holds the lock.
    progress: JoinSet<()>,
    command_outcome: Option<CommandOutcome>,
}

impl Attempt<'_> {
    /// Returns the connection id, and the lock for which the session will wait.
    async fn prepare(
        &self,
        conn: &mut AsyncMysqlConnection,
        lock: &NamedLock,
        job: Option<&SingletonJob>,
    ) -> Result<(u64, NamedLock), Failure> {
        let session = sql::session(conn).await.map_err(Failure::unavailable)?;
        self.check_writable(&session)?;
        if session.limits_statements {
            sql::lift_statement_limit(conn).await.map_err(Failure::unavailable)?;
        }
        if job.is_some() || self.options.fenced {
            let limit = self.options.time_left(self.wait.start).unwrap_or(self.options.idle_limit);
            sql::limit_table_waits(conn, limit).await.map_err(Failure::unavailable)?;
        }
        match job {
            Some(job) => Ok((session.id, NamedLock::new(job.lock_name_on(conn).await?)?)),
            None => Ok((session.id, lock.clone())),
        }
    }

    async fn with_lock(mut self, conn: AsyncMysqlConnection, lock: &NamedLock) -> Result<u8, NotRun> {
        let mut guard = match self.with_time_limits(lock.clone()).acquire(conn).await {
            Ok(guard) => guard,
            Err(failed) => return self.conclude(failed.conn, Err(failed.error.into())).await,
        };
        let held = guard.names()[0].clone();
        let result = self.run_excluding_shared(&mut guard, held).await;
        match guard.release().await {
            Ok(conn) => self.conclude(conn, result).await,
            Err(failed) => self.conclude(failed.conn, Err(failed.error.into())).await,
        }
    }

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
                Err(Failure { status, text: format!("{EXIT_STATUS_PREFIX}{status}") })
            } else {
                Ok(())
            }
        });
        let result = match outcome.await {
            Ok(JobOutcome::Ran(())) => Ok(()),
            Err(_) if has_command_failed => Ok(()),
            Err(failure) => Err(failure),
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

    /// Excludes runs with `--shared`, which hold other locks on the server than the one that is `held`.
    async fn run_excluding_shared(&mut self, conn: &mut AsyncMysqlConnection, held: LockName) -> Result<(), Failure> {
        // Other runs need a section too: only within one does the library let the heartbeat wait as long as the idle
        // limit allows.
        let lock = self.options.lock_against_shared_runs().unwrap_or(NamedLock::new(&held)?.reentrant());
        self.with_time_limits(lock).run(conn, async move |conn| self.run(conn, held, job::variables(None)).await).await
    }

    async fn run(
        &mut self,
        conn: &mut AsyncMysqlConnection,
        held: LockName,
        mut variables: Variables,
    ) -> Result<(), Failure> {
        self.progress.shutdown().await;
        let session = sql::session(conn).await.map_err(Failure::unavailable)?;
        self.check_writable(&session)?;
        if session.is_read_only {
            print_stderr(format!("warning: {}; --require-writable refuses such a server", self.read_only()));
        }
        if self.options.verbose {
            print_stderr(format!("getting lock took {:.6} seconds", self.wait.start.elapsed().as_secs_f64()));
            print_stderr(format!("executing {}", command::name(&self.options.command())));
        }
        let token = if self.options.fenced { Some(self.token(conn, &held).await?) } else { None };
        variables.push(("NAMED_LOCK_TOKEN", token));
        if self.options.job.is_given() {
            // Even with `-n`, the record of a success is worth a wait, because the job would run again without it.
            sql::limit_table_waits(conn, self.options.idle_limit).await.map_err(Failure::unavailable)?;
        }
        let heartbeat =
            Heartbeat { options: self.options, phase: self.phase, name: held, idle_limit: session.idle_limit };
        self.command_outcome = heartbeat.run(conn, &variables).await;
        Ok(())
    }

    async fn token(&self, conn: &mut AsyncMysqlConnection, held: &LockName) -> Result<String, Failure> {
        // Released versions count the tokens of `--exclusive` under this name, and tokens must never start again.
        let turnstile = LockName::new(format!("{held}:shared#wait")).ok().filter(|_| self.options.exclusive);
        match fence::next_token(conn, turnstile.as_ref().unwrap_or(held)).await {
            Ok(token) => Ok(token.to_string()),
            Err(FenceError::NoTable { .. }) => Err(Failure::no_table("--fenced", "named_lock_fences")),
            Err(error) => Err(Failure::unavailable(error)),
        }
    }

    /// `result` is that of acquiring and releasing.
    async fn conclude(self, mut conn: AsyncMysqlConnection, result: Result<(), Failure>) -> Result<u8, NotRun> {
        let name = self.options.name();
        if let Some(command_outcome) = self.command_outcome {
            return Ok(report(command_outcome, result, name));
        }
        Err(match result {
            Err(failure) if failure.status == exit_status::NOT_ACQUIRED => match self.options.job.once_for {
                Some(_) => NotRun::KeyNotDone(failure),
                None => NotRun::Skipped(failure.text),
            },
            // These are worth another attempt, even if the server has recovered by now.
            Err(failure) if failure == self.read_only() || failure == Failure::disconnected(name) => {
                NotRun::Disconnected(failure)
            }
            // A server that shuts down fails a query with any of several errors. So the connection is tested instead.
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
        if session.is_read_only && self.options.require_writable { Err(self.read_only()) } else { Ok(()) }
    }

    fn read_only(&self) -> Failure {
        let (server, name) = (&self.address.display_name, self.options.name());
        Failure::unavailable(format!(
            "the server at {server} is read-only, so its lock `{name}` excludes no run on the primary"
        ))
    }

    fn with_time_limits(&self, lock: NamedLock) -> NamedLock {
        lock.timeout(self.time_left()).idle_limit(self.options.idle_limit)
    }

    fn time_left(&self) -> Duration {
        // After a cut, the library's endless wait is better, because it keeps the connection from being idle.
        let endless = if self.wait.was_disconnected { Duration::MAX } else { ENDLESS };
        self.options.time_left(self.wait.start).map_or(endless, |left| left.min(ENDLESS))
    }
}

/// Reports whatever went wrong after the command was started, and returns the exit status.
fn report(command_outcome: CommandOutcome, released: Result<(), Failure>, name: &LockName) -> u8 {
    let status = command_outcome.status.unwrap_or_else(Failure::report);
    match released {
        Ok(()) if !command_outcome.is_lost => status,
        Err(failure) if !command_outcome.is_lost && failure.status != exit_status::LOST => {
            report_loss(&failure.text, status)
        }
        // The library's text may name a slot of the shared lock, or a hash.
        _ => report_loss(
            &format!("named lock `{name}` was lost: the command has run, but another one may have overlapped with it"),
            status,
        ),
    }
}

fn report_loss(text: &str, status: u8) -> u8 {
    print_stderr(format!("{text} (it ended with status {status})"));
    exit_status::LOST
}
