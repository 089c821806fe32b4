//! Runs a planned section on an async connection, and reports the result to the parent process, even if the future was
//! dropped.

use std::{
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::OnceLock,
    time::{Duration, Instant},
};

use diesel::{Connection as _, MysqlConnection, result::Error, sql_query, sql_types::Text};
use diesel_async::{RunQueryDsl, TransactionManager};
use diesel_named_lock::{
    NamedLockError,
    nonblocking::{
        NamedLock, NamedLockConnection, NamedLockGuard, OwnedConnection,
        pool::{ConnectionPool, NamedLockPool},
    },
};
use tokio::{runtime::Runtime, time::sleep};

use super::{
    dropping::{self, Section},
    pools::retry_on_error,
};
use crate::{
    held_locks,
    history::{GivenUp, Outcome, Report},
    locking::{LockRequest, SectionResult, WorkError, result_of_error, result_of_section, result_of_transaction},
    message::Message,
    runner::{PlannedPanic, SectionRunner},
    subject::all_locks,
    tables::{READ_COUNTER, Value, event, update},
    violation::{Kind, Violation},
    workload::{End, Plan, TaskPlan},
};

/// A session must release its locks within this time after its future is dropped. The limit allows for a paused server
/// and a busy machine.
const FREE_WITHIN: Duration = Duration::from_secs(30);

#[derive(Clone, Copy)]
pub struct TaskRunner<'t> {
    pub runner: SectionRunner<'t>,
    pub runtime: &'t Runtime,
    /// The URL for a separate connection, which checks whether the session of a dropped future still holds a lock.
    pub url: &'t str,
    pub plan: &'t Plan,
    pub task_plan: TaskPlan,
}

/// Facts that are recorded while a section runs. They are kept outside the future, so that they survive if it is
/// dropped.
struct Progress {
    begun: Instant,
    waited: OnceLock<Duration>,
    connection: OnceLock<u64>,
}

type TaskResult = Result<SectionResult, NamedLockError>;

impl TaskRunner<'_> {
    pub fn run_plan<P: ConnectionPool>(self, locks: &NamedLockPool<P>) {
        let Self { runner, plan, task_plan, .. } = self;
        let request = LockRequest {
            subject: plan.subject.clone(),
            timeout: plan.timeout,
            reentrant: plan.reentrant,
            transaction: plan.transaction,
        };
        let lock = NamedLock::from(request.lock().expect("valid names"));
        let mut conn = (!task_plan.via_lock_pool).then(|| self.check_out(locks.pool()));
        let known = conn.as_mut().and_then(|conn| self.runtime.block_on(self.check_held_locks(conn, &[])));
        let progress = Progress { begun: Instant::now(), waited: OnceLock::new(), connection: OnceLock::new() };
        known.into_iter().for_each(|id| progress.connection.set(id).expect("it is new"));
        let section: Section<'_, TaskResult> = match (conn.as_mut(), task_plan.guard) {
            (None, false) => Box::pin(self.via_lock_pool(locks, &lock, &progress)),
            (None, true) => Box::pin(self.by_guard_via_lock_pool(locks, &lock, &progress)),
            (Some(conn), false) => Box::pin(self.on_borrowed(conn, &lock, &progress)),
            (Some(_), true) => Box::pin(self.by_guard(conn.take().expect("it is there"), &lock, &progress)),
        };
        let ended = catch_unwind(AssertUnwindSafe(|| {
            dropping::run(self.runtime, section, task_plan.dropped, task_plan.drop_outside_runtime)
        }));
        let waited = progress.waited.get().copied().unwrap_or_else(|| progress.begun.elapsed());
        let SectionResult { outcome, alone } = match &ended {
            Err(_) => SectionResult { outcome: Outcome::Panicked, alone: false },
            Ok(None) => SectionResult { outcome: Outcome::Dropped, alone: false },
            Ok(Some(result)) => result.as_ref().copied().unwrap_or_else(result_of_error),
        };
        let (section, connection) = (runner.section_id(plan.number), progress.connection.get());
        Message::Section(Report {
            section,
            connection: connection.copied(),
            via_lock_pool: task_plan.via_lock_pool,
            by_guard: task_plan.guard,
            updates: plan.subject.counters().len(),
            timeout: plan.timeout,
            waited,
            outcome,
            alone,
            nested_in_same_lock: false,
        })
        .send();
        // Return the connection to its pool. deadpool keeps it there until the next checkout.
        self.runtime.block_on(async { drop(conn) });
        if let Err(panic) = ended {
            runner.report_unplanned_panic(plan, &*panic);
        }
        dropping::take_given_up().into_iter().for_each(|session| self.report_when_free(session));
    }

    fn check_out<P: ConnectionPool>(self, pool: &P) -> P::Connection {
        self.runtime.block_on(pool.get()).unwrap_or_else(|error| panic!("no connection: {error}"))
    }

    async fn check_held_locks<C: NamedLockConnection>(self, conn: &mut C, kinds: &[&str]) -> Option<u64> {
        held_locks::report_leak(
            retry_on_error!(sql_query(held_locks::query()).get_result(conn).await),
            kinds,
            self.runner,
        )
    }

    async fn on_borrowed<C: NamedLockConnection>(
        self,
        conn: &mut C,
        lock: &NamedLock,
        progress: &Progress,
    ) -> TaskResult {
        if self.plan.transaction {
            return Ok(result_of_transaction(
                &lock.run_transaction(conn, async |conn| self.work(conn, progress).await).await,
            ));
        }
        let section = lock.section(conn, async |conn| self.work(conn, progress).await).await?;
        Ok(result_of_section(&section.value, section.error.as_ref()))
    }

    async fn via_lock_pool<P: ConnectionPool>(
        self,
        locks: &NamedLockPool<P>,
        lock: &NamedLock,
        progress: &Progress,
    ) -> TaskResult {
        if self.plan.transaction {
            return Ok(result_of_transaction(
                &locks.run_transaction(lock, async |conn| self.work(conn, progress).await).await,
            ));
        }
        let section = locks.section(lock, async |conn| self.work(conn, progress).await).await?;
        Ok(result_of_section(&section.value, section.error.as_ref()))
    }

    async fn by_guard<C: OwnedConnection>(self, conn: C, lock: &NamedLock, progress: &Progress) -> TaskResult {
        let mut guard: NamedLockGuard<C> = lock.acquire(conn).await.map_err(|failed| failed.error)?;
        let value = if self.plan.transaction {
            guard.transaction(async |conn| self.work(conn, progress).await).await
        } else {
            self.work(&mut *guard, progress).await
        };
        Ok(result_of_section(&value, guard.release().await.err().map(|failed| failed.error).as_ref()))
    }

    async fn by_guard_via_lock_pool<P: ConnectionPool>(
        self,
        locks: &NamedLockPool<P>,
        lock: &NamedLock,
        progress: &Progress,
    ) -> TaskResult {
        let mut guard = locks.acquire(lock).await?;
        let value = if self.plan.transaction {
            guard.transaction(async |conn| self.work(conn, progress).await).await
        } else {
            self.work(&mut *guard, progress).await
        };
        Ok(result_of_section(&value, guard.release().await.err().as_ref()))
    }

    /// Reads and then increments the counter of each lock that the section holds exclusively. Only the locks protect
    /// these updates.
    async fn work<C: NamedLockConnection>(self, conn: &mut C, progress: &Progress) -> Result<(), WorkError> {
        let plan = self.plan;
        let (shares, counters) = (plan.subject.shares(), plan.subject.counters());
        progress.waited.get_or_init(|| progress.begun.elapsed());
        if self.task_plan.via_lock_pool {
            let connection = self.check_held_locks(conn, &plan.subject.kinds()).await;
            connection.into_iter().for_each(|id| progress.connection.set(id).expect("it is new"));
        }
        let section = self.runner.section_id(plan.number).0;
        for share in &shares {
            conn.execute_returning_count(event(section, *share, "enter")).await?;
        }
        if plan.leaves_open {
            C::TransactionManager::begin_transaction(conn).await?;
        }
        let mut read = Vec::new();
        for name in &counters {
            read.push(sql_query(READ_COUNTER).bind::<Text, _>(name).get_result::<Value>(conn).await?.value);
        }
        if let Some(time) = plan.delay {
            sleep(time).await;
        }
        for (name, value) in counters.iter().zip(read) {
            if conn.execute_returning_count(update(name, section, value + 1)).await? != 1 {
                return Err(Error::NotFound.into());
            }
        }
        for share in &shares {
            conn.execute_returning_count(event(section, *share, "leave")).await?;
        }
        match plan.end {
            End::Ok => Ok(()),
            End::Err => Err(WorkError::Planned),
            End::Panic => resume_unwind(Box::new(PlannedPanic)),
        }
    }

    /// Waits until the session of a dropped future holds no lock, and reports how long that took. Reports a leak if it
    /// takes longer than [`FREE_WITHIN`].
    fn report_when_free(self, connection: u64) {
        let dropped = Instant::now();
        let mut monitor = None;
        let free_after = loop {
            let held = self.holds_any(&mut monitor, connection);
            let after = dropped.elapsed();
            if held == Some(false) {
                break after;
            }
            if held.is_some() && after > FREE_WITHIN {
                let id = self.runner.section_id(self.plan.number);
                let what = format!("connection {connection} holds a lock {after:.1?} after {id} was dropped");
                Message::Violation(Violation::new(Kind::Leak, what)).send();
                break after;
            }
        };
        Message::GivenUp(GivenUp { connection, free_after }).send();
    }

    /// Returns whether the session `connection` holds any lock, or `None` if the check on the `monitor` connection
    /// fails.
    fn holds_any(self, monitor: &mut Option<MysqlConnection>, connection: u64) -> Option<bool> {
        let mut conn = monitor.take().or_else(|| MysqlConnection::establish(self.url).ok())?;
        let held = held_locks::holds_any(&mut conn, connection, all_locks()).ok()?;
        *monitor = Some(conn);
        Some(held)
    }
}
