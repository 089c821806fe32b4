//! Tests `named-lock make-due`, which lets a job or a key run again.

use std::time::Duration;

use diesel::connection::SimpleConnection;
use diesel_named_lock::job::{JobError, SingletonJob};
use serde_json::json;
use testkit::manual::*;

use crate::{fixture::*, run_as_job::Job};

#[test]
fn a_success_is_refused_and_the_advised_repeat_runs_only_that_period_or_key_once_more() {
    let job = Job::new();
    let lines = ["--once-per 36500d", "--once-for a", "--once-for b --lock-per-key --per-database"];
    let run = |options: &str| job.start("run", &format!("{options} true")).status();
    assert_eq!(lines.map(run), [0, 0, 0]);
    for (options, statuses) in [("", [0, 75, 75]), ("--once-for a", [75, 0, 75]), ("--once-for b", [75, 75, 0])] {
        let refused = job.start("make-due", options).finish();
        assert_failure(&refused, 1, "has already succeeded");
        assert_short(&refused.stderr);
        assert_eq!(lines.map(run), [75, 75, 75]);
        assert!(job.follow_advice(&refused.stderr, "make-due").stdout.contains("is due again"));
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
fn the_advice_for_a_command_that_was_killed_or_has_failed_after_its_payment_pays_once() {
    for once in ["--once-for 7", "--once-per 36500d"] {
        for end in ["kill -9 $PPID", "kill -9 $$", "false"] {
            let job = Job::new();
            let pay =
                |then: &str| job.start("run", &format!("{once} --max-attempts 1 -c 'echo paid; {then}'")).finish();
            assert_eq!(pay(end).stdout, "paid\n");
            let error = pay("true").stderr;
            assert_one_message(&error, "its work may be done; check the data, then use `named-lock mark-done");
            assert_short(&error);
            assert_guide_says(&error, &["Check the data", "`mark_done`", "`make_due`"]);
            for _ in ["one operator", "a second operator"] {
                assert_eq!(job.follow_advice(&error, "mark-done").status, 0);
                assert_eq!(pay("true").stdout, "");
            }
            assert_failure(&job.follow_advice(&error, "make-due"), 1, "has already succeeded");
        }
    }
}

#[test]
fn advice_that_is_pasted_twice_runs_the_work_once_whatever_the_name_and_the_key() {
    let job = Job::new();
    for (start, key) in [("", "7"), ("-", "-it's $HOME"), ("a b|", "`x`\n|\\'\u{202e}ü1")] {
        let (name, key) = (format!("{start}{}", job.0.name), format!("--once-for={key}"));
        let call = |arguments: &[&str]| finish(tool_at(&job.0.url, arguments));
        let run = |command| call(&["run", &key, "--max-attempts=1", "--", &name, command]);
        assert_eq!(run("false").status, 1);
        let error = run("true").stderr;
        assert!(!error.contains("--repeat"), "{error}");
        // The message also quotes the name and the key, whose backticks would confuse `follow_advice`.
        let advice = error.rsplit_once("then use").expect(&error).1;
        for statuses in [[0, 0], [1, 75]] {
            assert_eq!([job.follow_advice(advice, "make-due").status, run("true").status], statuses, "{error}");
        }
    }
}

#[test]
fn jobs_shows_a_pending_repeat_until_it_has_run_or_is_cancelled() {
    let job = Job::new();
    let assert_pending = |is_pending: bool| {
        assert_eq!(job.last_run(&["repeat_pending"]), json!([is_pending]));
        assert_eq!(job.output_of("jobs", "").contains("succeeded (repeat pending)"), is_pending);
    };
    job.assert_run("--once-per 36500d true", 0, "");
    assert_pending(false);
    job.output_of("make-due", "--repeat");
    assert_pending(true);
    job.assert_run("--once-per 36500d echo again", 0, "again");
    assert_pending(false);

    job.output_of("make-due", "--repeat");
    let refused = job.start("make-due", "").finish();
    assert_failure(&refused, 1, "a repeat is pending");
    assert_eq!(job.follow_advice(&refused.stderr, "mark-done").status, 0);
    assert_pending(false);
    job.assert_run("--once-per 36500d echo again", 75, "");
}

#[test]
fn during_a_run_only_a_repeat_is_accepted_and_the_job_is_due_afterwards() {
    let job = Job::new();
    let mut running = job.start_running("--once-per 36500d");
    assert_failure(&job.start("make-due", "").finish(), 75, "try again when that run has ended");
    assert!(job.output_of("make-due", "--repeat").contains("once its current run has ended"));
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
fn a_job_with_only_keys_is_refused_without_a_key() {
    let job = Job::new();
    job.assert_run("--once-for a --max-attempts 1 false", 1, "");
    for options in ["", "--repeat"] {
        assert_failure(&job.start("make-due", options).finish(), 1, "add --once-for KEY");
    }
}

#[test]
fn without_a_key_the_message_says_that_the_keys_of_the_job_stay_as_they_are() {
    let job = Job::new();
    job.assert_run("--once-for a --max-attempts 1 false", 1, "");
    job.assert_run("--once-per 36500d false", 1, "");
    assert!(job.output_of("make-due", "").contains("add --once-for KEY"));
    job.assert_run("--once-per 36500d true", 0, "");
    assert_failure(&job.start("make-due", "").finish(), 1, "add --once-for KEY");
    job.assert_run("--once-for a --max-attempts 1 true", 75, "");
}

#[test]
fn the_message_says_by_when_a_period_must_be_called() {
    let job = Job::new();
    job.assert_run("--once-per 36500d false", 1, "");
    for result in ["is due again", "is unchanged: it was already due"] {
        let output = job.output_of("make-due", "");
        let parts = [result, "for period 1970-01-01T00:00:00Z", "call it before 2069-12-06T23:59:50Z"];
        assert!(parts.iter().all(|part| output.contains(part)), "{output}");
        // A reader who has missed that time can't know whether a timer has called the job, and must check the data.
        assert!(!output.contains("backfill"), "{output}");
    }
}

const DECADE: &str = "--once-per 3650d --max-attempts 1";

/// Lets an application's run of the current period fail after a commit.
fn fail_after_commit(job: &Job) {
    let singleton = SingletonJob::new(&job.0.name).unwrap().once_per(Duration::from_hours(3650 * 24));
    let failed = singleton.run_transaction(&mut job.0.connect(), |conn| -> Result<(), JobError> {
        Ok(conn.batch_execute("COMMIT").and(conn.batch_execute("DO missing()"))?)
    });
    std::assert_matches!(failed, Err(JobError::CommittedEarly { .. }));
}

#[test]
fn the_advice_for_a_given_up_period_repeats_that_period() {
    for is_partly_committed in [false, true] {
        let job = Job::new();
        match is_partly_committed {
            true => fail_after_commit(&job),
            false => drop(job.assert_run(&format!("{DECADE} false"), 1, "")),
        }
        let (error, period) = (job.assert_run(&format!("{DECADE} true"), 75, ""), job.period());
        assert_short(&error);
        assert!(job.follow_advice(&error, "make-due").stdout.contains(&format!("is due again for period {period};")));
        job.assert_run(&format!("{DECADE} printenv NAMED_LOCK_PERIOD"), 0, &period);
    }
}

#[test]
fn advice_that_is_followed_one_period_late_is_refused_and_points_to_a_backfill() {
    let job = Job::new();
    fail_after_commit(&job);
    job.let_hours_pass(3650 * 24);
    let alarm = job.start("jobs", "--success-within 1h").finish().stdout;
    assert_failure(&job.follow_advice(&alarm, "make-due"), 1, "is over");
    job.assert_run(&format!("{DECADE} echo ran"), 0, "ran");
    for subcommand in ["make-due", "mark-done"] {
        let refused = job.follow_advice(&alarm, subcommand);
        assert_failure(&refused, 1, "check the data, and run a backfill only if");
        assert_short(&refused.stderr);
        assert_guide_says(
            &refused.stderr,
            &["repairing a run", "Only if the data shows", "backfill", "--once-for", "NAMED_LOCK_PERIOD"],
        );
    }
    job.assert_run(&format!("{DECADE} echo ran"), 75, "");
}

#[test]
fn a_time_at_which_no_period_has_begun_is_refused() {
    let job = Job::new();
    job.assert_run("--once-per 36500d true", 0, "");
    for subcommand in ["make-due", "mark-done"] {
        let call = |start: &str| job.start(subcommand, &format!("--period {start}")).finish();
        assert_failure(&call("2027-01-01T00:00:00Z"), 1, "1970-01-01T00:00:00Z for the current one");
        assert_eq!([call("2027-01-01").status, call("1970-01-01T00:00:00Z --once-for a").status], [64; 2]);
    }
    job.assert_run("--once-per 36500d true", 75, "");
}

#[test]
fn a_job_with_an_interval_refuses_a_period_and_is_repeated_without_one() {
    let job = Job::new();
    let hourly = SingletonJob::new(&job.0.name).unwrap().at_most_every(Duration::from_hours(1));
    hourly.mark_done(&mut job.0.connect()).unwrap();
    assert_failure(&job.start("make-due", "--period 2027-01-08T00:00:00Z").finish(), 1, "leave out --period");
    let refused = job.start("make-due", "").finish();
    assert_failure(&refused, 1, "has already succeeded");
    assert!(job.follow_advice(&refused.stderr, "make-due").stdout.contains("is due again"));
}
