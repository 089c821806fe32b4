//! Runs a planned section on a blocking connection, and reports the result to the parent process.

use std::{
    any::Any,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    thread,
    time::Instant,
};

use diesel::connection::{AnsiTransactionManager, TransactionManager};

use crate::{
    held_locks::check_held_locks,
    history::{Outcome, Report, SectionId},
    locking::{self, Conn, LockRequest, Locking, Locks, SectionMode, SectionResult, WorkError},
    message::Message,
    tables::{insert_event, read_counter, write_counter},
    violation::{Kind, Violation},
    workload::{End, Plan},
};

/// Runs the sections of one worker thread.
#[derive(Debug, Clone, Copy)]
pub struct SectionRunner<'l> {
    pub process: u8,
    pub life: u16,
    pub thread: u8,
    pub locking: Locking,
    /// The `NamedLockPool` that this thread uses for its sections, if it uses one.
    pub locks: Option<&'l Locks>,
}

/// The payload of a panic that the plan requires. It is thrown with `resume_unwind`, which prints nothing, unlike
/// `panic!`.
pub struct PlannedPanic;

impl SectionRunner<'_> {
    pub fn section_id(self, number: u32) -> SectionId {
        SectionId::new(self.process, self.life, self.thread, number)
    }

    /// Runs the section of `plan`, including its inner section. `connection` is the session id, if it is known.
    ///
    /// A panic is reported and then resumed, so that a panic in an inner section can unwind through the outer section.
    pub fn run_plan(self, mode: SectionMode<'_>, plan: &Plan, mut connection: Option<u64>) {
        let (begun, mut waited) = (Instant::now(), None);
        let via_lock_pool = matches!(mode, SectionMode::PoolClosure(_) | SectionMode::PoolGuard(..));
        let by_guard = matches!(mode, SectionMode::Guard(..) | SectionMode::PoolGuard(..));
        let mut work = |conn: &mut Conn| {
            waited.get_or_insert_with(|| begun.elapsed());
            if via_lock_pool {
                connection = check_held_locks(conn, &plan.subject.kinds(), self);
            }
            self.work(conn, plan, connection)
        };
        let (timeout, reentrant, transaction) = (plan.timeout, plan.reentrant, plan.transaction);
        let request = LockRequest { subject: plan.subject.clone(), timeout, reentrant, transaction };
        let section = || locking::section(self.locking, mode, &request, &mut work);
        let outcome = catch_unwind(AssertUnwindSafe(section));
        let waited = waited.unwrap_or_else(|| begun.elapsed());
        let panicked = SectionResult { outcome: Outcome::Panicked, alone: false };
        let SectionResult { outcome: reported, alone } = *outcome.as_ref().unwrap_or(&panicked);
        let (section, updates, nested_in_same_lock) =
            (self.section_id(plan.number), plan.subject.counters().len(), plan.nested_in_same_lock);
        let report = Report {
            section,
            connection,
            via_lock_pool,
            by_guard,
            updates,
            timeout,
            waited,
            outcome: reported,
            alone,
            nested_in_same_lock,
        };
        Message::Section(report).send();
        if let Err(panic) = outcome {
            resume_unwind(panic);
        }
    }

    /// Reads and then increments the counter of each lock that the section holds exclusively. Only the locks protect
    /// these updates.
    fn work(self, conn: &mut Conn, plan: &Plan, connection: Option<u64>) -> Result<(), WorkError> {
        let (shares, counters) = (plan.subject.shares(), plan.subject.counters());
        let section = self.section_id(plan.number).0;
        shares.iter().try_for_each(|share| insert_event(conn, section, *share, "enter"))?;
        if plan.leaves_open {
            AnsiTransactionManager::begin_transaction(&mut **conn)?;
        }
        let read = counters.iter().map(|name| read_counter(conn, name)).collect::<Result<Vec<_>, _>>()?;
        plan.delay.into_iter().for_each(thread::sleep);
        for (name, value) in counters.iter().zip(read) {
            write_counter(conn, name, section, value + 1)?;
        }
        // Run the inner section after the writes, because it may update the same counters.
        if let Some(inner) = &plan.inner {
            let (mode, connection) = match self.locks {
                Some(locks) if inner.own_connection => (SectionMode::PoolClosure(locks), None),
                _ => (SectionMode::Closure(conn), connection),
            };
            let run_plan = if plan.catches_inner_panic { Self::run_plan_catching_panic } else { Self::run_plan };
            run_plan(self, mode, inner, connection);
        }
        shares.iter().try_for_each(|share| insert_event(conn, section, *share, "leave"))?;
        match plan.end {
            End::Ok => Ok(()),
            End::Err => Err(WorkError::Planned),
            End::Panic => resume_unwind(Box::new(PlannedPanic)),
        }
    }

    pub fn run_plan_catching_panic(self, mode: SectionMode<'_>, plan: &Plan, connection: Option<u64>) {
        let result = catch_unwind(AssertUnwindSafe(|| self.run_plan(mode, plan, connection)));
        result.unwrap_or_else(|panic| self.report_unplanned_panic(plan, &*panic));
    }

    pub fn report_unplanned_panic(self, plan: &Plan, panic: &(dyn Any + Send)) {
        if !panic.is::<PlannedPanic>() {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string)).unwrap_or_default();
            let what = format!("{} panicked: {text}", self.section_id(plan.number));
            Message::Violation(Violation::new(Kind::Impossible, what)).send();
        }
    }
}
