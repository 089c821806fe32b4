//! Runs a worker's async sections, some of whose futures are dropped before they complete.

pub mod dropping;
mod pools;
mod runner;

use std::thread;

use diesel_named_lock::nonblocking::pool::NamedLockPool;
use tokio::runtime::Runtime;

use self::{
    pools::{Bb8, Deadpool},
    runner::TaskRunner,
};
use crate::{
    control::Control,
    runner::SectionRunner,
    worker::{HandOffReporter, Watchdog, WorkerOptions},
    workload::Planner,
};

pub struct Tasks {
    runtime: Runtime,
    bb8: NamedLockPool<Bb8>,
    deadpool: NamedLockPool<Deadpool>,
}

impl Tasks {
    pub fn new(options: &WorkerOptions) -> Self {
        let runtime = Runtime::new().expect("a runtime");
        let bb8 = runtime.block_on(pools::bb8(options));
        let deadpool = pools::deadpool(options);
        Self {
            bb8: NamedLockPool::builder(bb8).event_handler(Box::new(HandOffReporter)).build(),
            deadpool: NamedLockPool::builder(deadpool).event_handler(Box::new(HandOffReporter)).build(),
            runtime,
        }
    }

    /// Runs sections until the worker stops. Each future is polled and dropped on the calling thread.
    pub fn run_sections(&self, options: &WorkerOptions, thread: u8, control: &Control, watchdog: &Watchdog) {
        let WorkerOptions { process, life, locking, .. } = *options;
        let runner = SectionRunner { process, life, thread, locking, locks: None };
        let mut planner = Planner::new(options, thread);
        while control.wait_while_paused() {
            let (plan, task_plan) = (planner.next_plan(), planner.next_task_plan());
            watchdog.begin(thread, plan.number);
            let task = TaskRunner { runner, runtime: &self.runtime, url: &options.url, plan: &plan, task_plan };
            if task_plan.deadpool {
                task.run_plan(&self.deadpool);
            } else {
                task.run_plan(&self.bb8);
            }
            watchdog.end(thread);
            planner.pause().into_iter().for_each(thread::sleep);
        }
    }
}
