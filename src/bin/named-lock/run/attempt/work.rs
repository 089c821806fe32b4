//! Acquires the locks of a run, either directly or through a singleton job, and runs the command under them.

use std::{mem, time::Duration};

use diesel_async::AsyncMysqlConnection;
use diesel_named_lock::{
    GuardError, LockName,
    cli_support::{also_lock, fail_if_busy},
    nonblocking::{
        NamedLock,
        job::{JobError, JobOutcome, SingletonJob},
    },
};

use super::Attempt;
use crate::{
    exit_status,
    failure::Failure,
    jobs::{EXIT_STATUS_PREFIX, advice::Work},
    output::print_stderr,
    run::{
        command::{self, Variables},
        heartbeat::Heartbeat,
        job,
        outcome::{NotRun, RunError},
        token,
    },
    sql::limit_table_waits,
};

impl Attempt<'_> {
    /// Runs the command under `lock`, for a run that is not a job.
    pub(super) async fn with_lock(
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
    pub(super) async fn with_job(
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
            self.job_work.get_or_init(|| Work::new(job.name(), run.key.clone(), run.period.clone()));
            self.run(conn, lock.names()[0].clone(), job::variables(Some(&run))).await?;
            let status = self.command_outcome.as_ref().ok_or_else(|| Failure::disconnected(job.name()))?.exit_status();
            has_command_failed = status != exit_status::OK;
            if has_command_failed {
                Err(RunError::Work(Failure::new(status, format!("{EXIT_STATUS_PREFIX}{status}"))))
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
                let JobOutcome::NotDue { reason, .. } = outcome else { return Err(NotRun::Skipped(text)) };
                return Err(self.options.job.not_due(reason, text));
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
        let token = if self.options.fenced { Some(token::issue(conn, self.options, &held).await?) } else { None };
        variables.push(("NAMED_LOCK_TOKEN", token));
        if self.options.job.is_given() {
            // From now on, the watchdog decides how long to wait for a locked table, even with `--no-wait`.
            limit_table_waits(conn, Duration::MAX).await.map_err(Failure::unavailable)?;
        }
        let heartbeat = Heartbeat { options: self.options, phase: self.phase, name: held, idle_limit: self.idle_limit };
        self.command_outcome = heartbeat.run(conn, &variables).await;
        Ok(())
    }

    fn with_time_limits(&self, lock: NamedLock) -> NamedLock {
        lock.timeout(if self.is_trying { Duration::ZERO } else { self.time_left() }).idle_limit(self.options.idle_limit)
    }
}
