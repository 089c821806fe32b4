//! Tests `named-lock mark-done`, which records a success without running anything.

use std::time::Duration;

use diesel::connection::SimpleConnection;
use diesel_named_lock::job::{JobError, JobOutcome, SingletonJob};

use crate::{fixture::*, run_as_job::Job};

#[test]
fn a_period_or_key_that_is_given_up_counts_as_done_and_its_alarm_ends() {
    for (once, key) in [("--once-per 36500d", ""), ("--once-for a", "--once-for a")] {
        let (job, options) = (Job::new(), format!("{once} --retry-backoff 1d --max-attempts 1"));
        let monitoring = || job.start("jobs", "--success-within 1h").status();
        job.assert_run(&format!("{options} false"), 1, "");
        assert_eq!(monitoring(), 2);
        assert!(job.output_of("mark-done", key).contains("is marked as done"));
        assert_eq!(monitoring(), 0);
        job.assert_run(&format!("{options} --done-exit-code 9 echo ran"), 9, "");
    }
}

#[test]
fn after_a_failure_in_an_earlier_period_the_current_period_stays_due() {
    let job = Job::new();
    job.assert_run("--once-per 3650d false", 1, "");
    let current = job.period();
    job.let_hours_pass(3650 * 24);
    let failed = job.period();
    for result in ["marked as done", "unchanged: it was already done"] {
        let expected = format!("is {result} for period {failed}; the current period, {current}, is still due\n");
        let output = job.output_of("mark-done", "");
        assert!(output.ends_with(&expected), "{output}");
    }
    job.assert_run("--once-per 3650d echo ran", 0, "ran");
}

#[test]
fn after_a_success_in_an_earlier_period_the_current_period_is_marked() {
    let job = Job::new();
    job.assert_run("--once-per 3650d true", 0, "");
    let current = job.period();
    job.let_hours_pass(3650 * 24);
    assert!(job.output_of("mark-done", "").ends_with(&format!("is marked as done for period {current}\n")));
    job.assert_run("--once-per 3650d echo ran", 75, "");
}

#[test]
fn after_a_success_that_has_ended_in_the_current_period_that_period_is_marked_only_if_it_is_named() {
    let job = Job::new();
    job.assert_run("--once-per 3650d true", 0, "");
    let current = job.period();
    job.0.connect().batch_execute("UPDATE named_lock_ledger SET started_at = started_at - INTERVAL 3650 DAY").unwrap();
    let output = job.output_of("mark-done", "");
    assert!(output.contains("is unchanged") && output.contains(&format!("{current}, is still due")), "{output}");
    assert!(job.output_of("mark-done", &format!("--period {current}")).contains("is marked as done"));
    job.assert_run("--once-per 3650d echo ran", 75, "");
}

#[test]
fn after_a_success_of_an_applications_interval_nothing_changes() {
    let job = Job::new();
    let hourly = SingletonJob::new(&job.0.name).unwrap().at_most_every(Duration::from_hours(1));
    let run = || hourly.run(&mut job.0.connect(), |_| Ok::<_, JobError>(())).unwrap();
    assert_eq!(run(), JobOutcome::Ran(()));
    job.let_hours_pass(2);
    assert!(job.output_of("mark-done", "").contains("is unchanged: it was already done for the interval that began"));
    assert_eq!(run(), JobOutcome::Ran(()));
}

#[test]
fn a_job_that_has_never_run_needs_its_schedule_and_then_stays_done_after_a_backfill() {
    let job = Job::new();
    let refused = job.start("mark-done", "").finish();
    assert_failure(&refused, 1, "check its name with `jobs`");
    assert_failure(&refused, 1, "--once-per and --offset");
    let output = job.output_of("mark-done", "--once-per 36500d --offset 2h");
    assert!(output.contains("for period 1970-01-01T02:00:00Z") && output.contains("check the spelling"), "{output}");
    job.assert_run("--once-for backfill true", 0, "");
    job.assert_run("--once-per 36500d --offset 2h echo ran", 75, "");
}

#[test]
fn a_schedule_that_differs_from_the_recorded_one_is_refused_and_the_recorded_one_is_shown() {
    let job = Job::new();
    job.assert_run("--once-per 3650d --offset 90m false", 1, "");
    for wrong in ["--once-per 3650d", "--once-per 3650d --offset 1h", "--once-per 1d --offset 90m"] {
        let refused = job.start("mark-done", wrong).finish();
        assert_failure(&refused, 1, "`--once-per 3650d --offset 90m`");
        assert_failure(&refused, 1, "to skip a new schedule's current period, rename the job");
    }
    job.assert_run("--once-per 3650d --offset 90m -c 'echo ran; false'", 1, "ran");
    assert!(job.output_of("mark-done", "--once-per 3650d --offset 90m").contains("is marked as done"));
}

#[test]
fn nothing_is_recorded_while_a_run_is_in_progress() {
    let job = Job::new();
    let mut running = job.start("run", "--once-for a -c 'echo ready; cat; false'");
    running.stdout.wait_for("ready");
    assert_failure(&job.start("mark-done", "--once-for a").finish(), 75, "try again when that run has ended");
    assert_eq!(running.finish().status, 1);
    job.assert_run("--once-for a echo ran", 0, "ran");
}

#[test]
fn a_key_that_has_never_run_is_marked_with_a_reminder_to_check_its_spelling() {
    let job = Job::new();
    assert!(job.output_of("mark-done", "--once-for a").contains("check the spelling"));
    job.assert_run("--once-for a echo ran", 75, "");
}

#[test]
fn without_a_key_the_message_says_that_the_keys_of_the_job_stay_as_they_are() {
    let job = Job::new();
    job.assert_run("--once-for a false", 1, "");
    assert_failure(&job.start("mark-done", "").finish(), 1, "add --once-for KEY");
    job.assert_run("--once-per 1d false", 1, "");
    assert!(job.output_of("mark-done", "").contains("add --once-for KEY"));
    job.assert_run("--once-for a echo ran", 0, "ran");
}

#[test]
fn an_applications_partly_committed_run_is_shown_and_is_not_repeated_until_it_is_settled() {
    let job = Job::new();
    let singleton = SingletonJob::new(&job.0.name).unwrap().once_for("a");
    let failed = singleton.run_transaction(&mut job.0.connect(), |conn| -> Result<(), JobError> {
        Ok(conn.batch_execute("CREATE TABLE report (id INT PRIMARY KEY)").and(conn.batch_execute("DO missing()"))?)
    });
    std::assert_matches!(failed, Err(JobError::CommittedEarly { .. }));
    assert!(job.start("jobs", "").finish().stdout.contains("(given up, partly committed)"));
    assert!(job.start("jobs", "--json").finish().stdout.contains("\"committed_early\": true"));
    let error = job.assert_run("-E0 --once-for a echo ran", 75, "");
    assert_one_message(
        &error,
        &format!("` or, after undoing the work, `named-lock make-due {} --once-for=a`", job.0.name),
    );
    assert_eq!(job.follow_advice(&error, "mark-done").status, 0);
    job.assert_run("--once-for a --done-exit-code 9 echo ran", 9, "");
}
