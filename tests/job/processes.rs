//! Tests one job on several machines, each of which is simulated by a child process.

use std::time::Duration;

use diesel_named_lock::job::JobState;

use testkit::{child::Child, common::*};

use crate::{
    database::*,
    machine::{run_if_child_process, run_one_by_one, start_machine},
};

const WORK: Duration = Duration::from_millis(100);

/// This test is also the entry point of the child processes that [`start_machine`] starts.
#[test]
fn a_single_machine_runs_its_job() {
    if run_if_child_process().is_some() {
        return;
    }
    let (database, job) = (database_with_ledger(), job("alone"));
    let mut machine = start_machine(&database, &job, WORK);
    machine.proceed();
    assert_eq!([machine.receive(), machine.receive()], ["working", "ran"]);
}

#[test]
fn only_one_of_three_simultaneous_machines_runs_the_job() {
    let (database, job) = (database_with_ledger(), job("three"));
    let mut machines: Vec<_> = (0..3).map(|_| start_machine(&database, &job, WORK)).collect();
    machines.iter_mut().for_each(Child::proceed);
    let mut output: Vec<_> = machines.iter_mut().map(Child::receive).collect();
    output.sort();
    assert!(output[2] == "working" && output[..2].iter().all(|output| output != "working"), "{output:?}");
    wait_until("the job to end", || matches!(database.status(&job).state, JobState::Succeeded { .. }));
    assert_eq!(database.status(&job).runs, 1);
}

/// The calls don't overlap, so a lock without the ledger would let the job run three times.
#[test]
fn only_the_first_of_three_consecutive_machines_runs_the_job() {
    let (database, job) = (database_with_ledger(), job("in_turn"));
    let mut machines: Vec<_> = (0..3).map(|_| start_machine(&database, &job, Duration::ZERO)).collect();
    assert_eq!(run_one_by_one(&mut machines), ["working", "ran", "not due", "not due"]);
    assert_eq!(database.status(&job).runs, 1);
}

#[test]
fn a_run_whose_process_is_killed_shows_as_abandoned_and_is_due_at_once() {
    let (database, job) = (database_with_ledger(), job("killed"));
    let mut first = start_machine(&database, &job, NEVER);
    first.proceed();
    assert_eq!(first.receive(), "working");
    let mut other = start_machine(&database, &job, Duration::ZERO);
    assert_eq!(database.status(&job).state, JobState::Running);

    let process_id = first.id();
    first.kill();
    wait_until("the lock to be free", || holder(job.name().as_str()).is_none());
    let status = database.status(&job);
    assert_eq!((status.state, status.process_id), (JobState::Abandoned, process_id));

    other.proceed();
    assert_eq!([other.receive(), other.receive()], ["working", "ran"]);
    assert_eq!(database.status(&job).runs, 2);
}
