//! Tests leaders in separate processes, which are killed with `SIGKILL` or suspended with `SIGSTOP`.

use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use testkit::{
    child::{self, Child},
    common::*,
};

use crate::fixture::*;

const CHILD_TEST: [&str; 3] =
    ["--exact", "processes::a_leader_that_is_killed_is_followed_by_another_process", "--nocapture"];

/// Runs a candidate in a child process. The child prints its connection id, and prints "leads" once it is elected.
/// After [`Child::proceed`], it prints the results of `is_leader` and `stepped_down`. Finally, it prints whether
/// `resign` succeeded.
fn child_main(arguments: &[String]) {
    let [url, name, limit] = arguments else { panic!("three arguments: {arguments:?}") };
    let limit = Duration::from_secs(limit.parse().expect("a number"));
    let leader =
        reporting_candidate(url, name, child::send_to_parent).idle_limit(limit).campaign(AMPLE_TIME).expect("to lead");
    child::send_to_parent("leads");
    child::wait_for_parent();
    child::send_to_parent(leader.is_leader());
    child::send_to_parent(leader.stepped_down(Duration::ZERO));
    child::send_to_parent(leader.resign().is_ok());
}

/// Starts a candidate in a child process, and returns the process and its connection id.
fn start(name: &str, limit: Duration) -> (Child, u64) {
    let mut candidate = Child::start(&[server().url(), name, &limit.as_secs().to_string()], &CHILD_TEST);
    let session = candidate.receive().parse().expect("a connection id");
    (candidate, session)
}

fn resign(mut leader: Child) {
    leader.proceed();
    assert_eq!([leader.receive(), leader.receive(), leader.receive()], ["true", "false", "true"]);
    assert!(leader.wait().success());
}

#[test]
fn a_leader_that_is_killed_is_followed_by_another_process() {
    if let Some(arguments) = child::arguments() {
        return child_main(&arguments);
    }
    let name = unique_name("process_killed");
    let (mut leader, _) = start(&name, LIMIT);
    assert_eq!(leader.receive(), "leads");
    for _ in 0..3 {
        let (mut next, session) = start(&name, LIMIT);
        wait_until_waiting(session);
        leader.kill();
        assert_eq!(next.receive(), "leads");
        leader = next;
    }
    resign(leader);
    assert_free(&name);
}

#[test]
fn a_suspended_leader_knows_that_it_was_deposed_as_soon_as_it_resumes() {
    let name = unique_name("process_stopped");
    let (mut stopped, _) = start(&name, SHORT_LIMIT);
    assert_eq!(stopped.receive(), "leads");
    let process = Pid::from_raw(stopped.id() as i32).expect("a process");
    kill_process(process, Signal::STOP).unwrap();
    let (mut next, _) = start(&name, LIMIT);
    assert_eq!(next.receive(), "leads");
    // Send the go-ahead while the process is still suspended, so that it checks its leadership as soon as it resumes.
    stopped.proceed();
    kill_process(process, Signal::CONT).unwrap();
    assert_eq!([stopped.receive(), stopped.receive(), stopped.receive()], ["false", "true", "false"]);
    assert!(stopped.wait().success());
    resign(next);
    assert_free(&name);
}
