//! Tests `named-lock make-due`, which lets a job or a key run again.

use crate::{fixture::*, run_as_job::Job};

#[test]
fn only_the_period_or_the_given_key_runs_once_more() {
    let job = Job::new();
    let lines = ["--once-per 36500d", "--once-for a", "--once-for b --lock-per-key --per-database"];
    let run = |options: &str| job.start("run", &format!("{options} true")).status();
    assert_eq!(lines.map(run), [0, 0, 0]);
    for (options, statuses) in [("", [0, 75, 75]), ("--once-for a", [75, 0, 75]), ("--once-for b", [75, 75, 0])] {
        assert!(job.output_of("make-due", options).contains("is due again"));
        assert_eq!(lines.map(run), statuses, "{options}");
    }
    assert_eq!(lines.map(run), [75, 75, 75]);
}

#[test]
fn a_key_that_was_given_up_gets_new_attempts() {
    let job = Job::new();
    let line = "--once-for a --max-attempts 1 --retry-backoff 1d -c 'echo $NAMED_LOCK_ATTEMPT; false'";
    job.assert_run(line, 1, "1");
    job.assert_run(line, 75, "");
    job.output_of("make-due", "--once-for a");
    job.assert_run(line, 1, "1");
}

#[test]
fn a_run_in_progress_continues_and_the_job_is_due_afterwards() {
    let job = Job::new();
    let mut running = job.start_running("--once-per 36500d");
    assert!(job.output_of("make-due", "").contains("once its current run has ended"));
    running.close_input();
    assert_eq!(running.status(), 0);
    job.assert_run("--once-per 36500d echo again", 0, "again");
}

#[test]
fn a_job_or_key_that_has_never_run_is_reported_because_it_may_be_a_typo() {
    let job = Job::new();
    let assert_refused = |options| {
        let refused = job.start("make-due", options).finish();
        assert_eq!((refused.status, &*refused.stdout), (1, ""));
        assert_one_message(&refused.stderr, "has never run in this database");
    };
    assert_refused("");
    job.assert_run("--once-for a true", 0, "");
    assert_refused("--once-for b");
}

#[test]
fn without_a_key_the_message_says_that_the_keys_of_the_job_stay_as_they_are() {
    let job = Job::new();
    job.assert_run("--once-for a true", 0, "");
    assert!(job.output_of("make-due", "").contains("add --once-for KEY"));
    job.assert_run("--once-for a true", 75, "");
}
