//! One attempt on one connection: acquires the locks, runs the command, and releases them.

use std::{
    io::{self, IsTerminal},
    time::Duration,
};

use diesel_async::AsyncMysqlConnection;
use diesel_named_lock::{
    LockName,
    nonblocking::{
        NamedLock, NamedLockExt,
        fence::{self, FenceError},
        job::{JobOutcome, SingletonJob},
    },
};
use tokio::{
    task::JoinSet,
    time::{Instant, timeout},
};

use super::{
    command::{self, Variables},
    heartbeat::{Heartbeat, Ran},
    job,
    options::Run,
    sql, waiting,
};
use crate::{
    exit_status,
    failure::Failure,
    jobs::EXIT_STATUS,
    output::complain,
    server::{ANSWER_LIMIT, Address},
};

/// Why the command has not run.
pub enum NotRun {
    /// The lock was not free in time, or the job is not due.
    Skipped(String),
    /// The job's key has not succeeded, and nobody runs it. `-E 0` must not make that look like a success.
    KeyNotDone(Failure),
    /// Another attempt may reach the server.
    Disconnected(Failure),
    Refused(Failure),
}

/// Returns the exit status. `start` is when the first attempt began.
pub async fn attempt(
    options: &Run,
    lock: &NamedLock,
    job: Option<&SingletonJob>,
    address: &Address,
    start: Instant,
) -> Result<u8, NotRun> {
    let conn = address.connect().await.map_err(|error| match error.is_transient {
        true => NotRun::Disconnected(error.into()),
        false => NotRun::Refused(error.into()),
    })?;
    let mut attempt = Attempt { options, start, progress: JoinSet::new(), ran: None };
    if options.verbose || (io::stderr().is_terminal() && !options.quiet) {
        attempt.progress.spawn(waiting::report(address.clone(), lock.clone()));
    }
    match job {
        Some(job) => attempt.with_job(conn, job).await,
        None => attempt.with_lock(conn, lock).await,
    }
}

struct Attempt<'a> {
    options: &'a Run,
    start: Instant,
    /// The task that says who holds the lock.
    progress: JoinSet<()>,
    ran: Option<Ran>,
}

impl Attempt<'_> {
    async fn with_lock(mut self, conn: AsyncMysqlConnection, lock: &NamedLock) -> Result<u8, NotRun> {
        let acquire = self.timed(lock.clone()).idle_limit(self.options.idle_limit).acquire(conn);
        let acquired = match self.options.time_left(self.start) {
            Some(left) => timeout(left.saturating_add(ANSWER_LIMIT), acquire).await,
            None => Ok(acquire.await),
        };
        let mut guard = match acquired {
            Ok(Ok(guard)) => guard,
            Ok(Err(failed)) => return self.conclude(failed.conn, Err(failed.error.into())).await,
            Err(_) => return Err(NotRun::Disconnected(Failure::unavailable("the server does not answer"))),
        };
        let held = guard.names()[0].clone();
        let result = self.without_sharers(&mut guard, held, job::variables(None)).await;
        match guard.release().await {
            Ok(conn) => self.conclude(conn, result).await,
            Err(failed) => self.conclude(failed.conn, Err(failed.error.into())).await,
        }
    }

    async fn with_job(mut self, mut conn: AsyncMysqlConnection, job: &SingletonJob) -> Result<u8, NotRun> {
        let wait = self.options.time_left(self.start).unwrap_or(Duration::MAX);
        let job = job.clone().wait_for_lock(wait).idle_limit(self.options.idle_limit);
        let mut has_command_failed = false;
        let outcome = job.run_with(&mut conn, async |conn, run| {
            self.without_sharers(conn, job.lock_name(), job::variables(Some(&run))).await?;
            let status = self.ran.as_ref().ok_or_else(|| Failure::disconnected(job.name()))?.exit_status();
            has_command_failed = status != exit_status::OK;
            if has_command_failed { Err(Failure { status, text: format!("{EXIT_STATUS}{status}") }) } else { Ok(()) }
        });
        let result = match outcome.await {
            Ok(JobOutcome::Ran(())) => Ok(()),
            Err(_) if has_command_failed => Ok(()),
            Err(failure) => Err(failure),
            Ok(outcome) => {
                let is_key_not_due =
                    matches!(outcome, JobOutcome::NotDue { .. }) && self.options.job.once_for.is_some();
                match if is_key_not_due { job::check_key_succeeded(&mut conn, &job).await } else { Ok(()) } {
                    Ok(()) => return Err(NotRun::Skipped(format!("job `{}` has {outcome}", job.name()))),
                    failed => failed,
                }
            }
        };
        self.conclude(conn, result).await
    }

    /// Excludes runs with `--shared`, which hold other locks on the server than the one that is `held`.
    async fn without_sharers(
        &mut self,
        conn: &mut AsyncMysqlConnection,
        held: LockName,
        variables: Variables,
    ) -> Result<(), Failure> {
        match self.options.lock_against_sharers() {
            Some(lock) => self.timed(lock).run(conn, async move |conn| self.run(conn, held, variables).await).await,
            None => self.run(conn, held, variables).await,
        }
    }

    async fn run(
        &mut self,
        conn: &mut AsyncMysqlConnection,
        held: LockName,
        mut variables: Variables,
    ) -> Result<(), Failure> {
        self.progress.shutdown().await;
        if self.options.verbose {
            complain(format!("getting lock took {:.6} seconds", self.start.elapsed().as_secs_f64()));
            complain(format!("executing {}", command::name(&self.options.command())));
        }
        let token = if self.options.fenced { Some(self.token(conn, &held).await?) } else { None };
        variables.push(("NAMED_LOCK_TOKEN", token));
        let idle_limit = timeout(ANSWER_LIMIT, sql::wait_timeout(conn)).await.map_err(Failure::unavailable)?;
        let heartbeat = Heartbeat { name: held, idle_limit: idle_limit.map_err(Failure::unavailable)? };
        self.ran = heartbeat.run(conn, self.options, &variables).await;
        Ok(())
    }

    async fn token(&self, conn: &mut AsyncMysqlConnection, held: &LockName) -> Result<String, Failure> {
        // Released versions count the tokens of `--exclusive` under this name, and tokens must never start again.
        let turnstile = LockName::new(format!("{held}:shared#wait")).ok().filter(|_| self.options.exclusive);
        match fence::next_token(conn, turnstile.as_ref().unwrap_or(held)).await {
            Ok(token) => Ok(token.to_string()),
            Err(error @ FenceError::NoTable { .. }) => {
                Err(Failure::unavailable(format!("{error} (`named-lock init --fence` prints it)")))
            }
            Err(error) => Err(Failure::unavailable(error)),
        }
    }

    /// `result` is that of acquiring and releasing.
    async fn conclude(self, mut conn: AsyncMysqlConnection, result: Result<(), Failure>) -> Result<u8, NotRun> {
        let name = self.options.name();
        if let Some(ran) = self.ran {
            return Ok(report(ran, result, name));
        }
        Err(match result {
            Err(failure) if failure.status == exit_status::NOT_ACQUIRED => match self.options.job.once_for {
                Some(_) => NotRun::KeyNotDone(failure),
                None => NotRun::Skipped(failure.text),
            },
            // A server that shuts down fails a query with any of several errors. So the connection is tested instead.
            Err(failure) if conn.still_holds(name).await.is_ok() => NotRun::Refused(failure),
            _ => NotRun::Disconnected(Failure::disconnected(name)),
        })
    }

    fn timed(&self, lock: NamedLock) -> NamedLock {
        match self.options.time_left(self.start) {
            Some(left) => lock.timeout(left),
            None => lock.wait_forever(),
        }
    }
}

/// Reports whatever went wrong after the command was started, and returns the exit status.
fn report(ran: Ran, released: Result<(), Failure>, name: &LockName) -> u8 {
    let status = ran.status.unwrap_or_else(Failure::report);
    let loss = match released {
        Err(failure) => failure.text,
        Ok(()) if ran.is_lost => format!("named lock `{name}` was lost: the command ran, but perhaps not alone"),
        Ok(()) => return status,
    };
    complain(format!("{loss} (it ended with status {status})"));
    exit_status::LOST
}
