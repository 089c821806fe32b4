//! Does what a plan says, and tells the parent what came of it.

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

/// One thread of a worker.
#[derive(Debug, Clone, Copy)]
pub struct SectionRunner<'l> {
    pub process: u8,
    pub life: u16,
    pub thread: u8,
    pub locking: Locking,
    /// Where it queues for its sections, if it does.
    pub locks: Option<&'l Locks>,
}

/// What a work panics with that is to panic. Unlike `panic!`, this prints nothing.
pub struct PlannedPanic;

impl SectionRunner<'_> {
    pub fn section_id(self, number: u32) -> SectionId {
        SectionId::new(self.process, self.life, self.thread, number)
    }

    /// Runs a section and what is inside of it. `connection` is its session, if known.
    ///
    /// Panics on if the inner section was to panic: through the outer one.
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

    /// A read-modify-write of the counter of every lock that it has alone, with nothing but the locks to protect it.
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
        // Only now, for it may be over the same counters.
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

    /// Runs a section, and takes the panics that were to be.
    pub fn run_plan_catching_panic(self, mode: SectionMode<'_>, plan: &Plan, connection: Option<u64>) {
        let result = catch_unwind(AssertUnwindSafe(|| self.run_plan(mode, plan, connection)));
        result.unwrap_or_else(|panic| self.report_unplanned_panic(plan, &*panic));
    }

    /// No other panic than one that was to be.
    pub fn report_unplanned_panic(self, plan: &Plan, panic: &(dyn Any + Send)) {
        if !panic.is::<PlannedPanic>() {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string)).unwrap_or_default();
            let what = format!("{} panicked: {text}", self.section_id(plan.number));
            Message::Violation(Violation::new(Kind::Impossible, what)).send();
        }
    }
}
