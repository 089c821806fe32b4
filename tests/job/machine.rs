//! Simulates a machine with a child process, which runs a job when the test signals it.

use std::{thread, time::Duration};

use diesel::prelude::*;
use diesel_named_lock::job::{JobError, JobOutcome, SingletonJob};
use testkit::{
    backend::DbConnection,
    child::{self, Child},
};

use crate::database::*;

/// Starts a child process and waits until it has connected. After [`Child::proceed`], the child tries to run `job` with
/// an interval of one hour and a closure that sleeps for `work`.
pub fn start_machine(database: &Database, job: &SingletonJob, work: Duration) -> Child {
    start_machine_at(&database.url, job, work)
}

pub fn start_machine_at(url: &str, job: &SingletonJob, work: Duration) -> Child {
    let arguments = [url, job.name().as_str(), &work.as_millis().to_string()];
    let mut machine = Child::start(&arguments, &["--exact", "processes::a_single_machine_runs_its_job", "--nocapture"]);
    assert_eq!(machine.receive(), "ready");
    machine
}

/// Lets each machine try the job in turn, and returns the lines that they print. The first machine is expected to run
/// the job, so it prints two lines.
pub fn run_one_by_one(machines: &mut [Child]) -> Vec<String> {
    let mut output = Vec::new();
    for machine in machines {
        machine.proceed();
        output.push(machine.receive());
        if output.len() == 1 {
            output.push(machine.receive());
        }
    }
    output
}

/// If [`start_machine`] started this process, tries to run the job and prints the outcome. Otherwise returns `None`.
pub fn run_if_child_process() -> Option<()> {
    let arguments = child::arguments()?;
    let [url, name, work] = &arguments[..] else { panic!("three arguments: {arguments:?}") };
    let work = Duration::from_millis(work.parse().expect("a number"));
    let mut conn = DbConnection::establish(url).expect("a connection");
    let job = SingletonJob::new(name).expect("a valid name").at_most_every(HOUR);
    child::send_to_parent("ready");
    child::wait_for_parent();
    let outcome = job.run(&mut conn, |_| {
        child::send_to_parent("working");
        thread::sleep(work);
        Ok::<_, JobError>(())
    });
    let output = match outcome.expect("an outcome") {
        JobOutcome::Ran(()) => "ran",
        JobOutcome::Busy(_) => "busy",
        JobOutcome::NotDue { .. } => "not due",
    };
    child::send_to_parent(output);
    Some(())
}
