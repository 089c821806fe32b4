//! Follows the advice that the program's messages and docs/cli.md give for jobs and missing tables.

use diesel::connection::SimpleConnection;
use testkit::common::{get_lock, release_lock};

use crate::{fixture::*, run_as_job::Job};

#[test]
fn the_advised_switch_to_calendar_months_runs_no_month_twice_and_is_monitored() {
    let job = Job::new();
    let warning = job.assert_run("--once-per 1month echo ran", 0, "ran");
    assert!(warning.contains("a new job name") && warning.contains("`true`"), "{warning}");
    job.let_hours_pass(48);
    let new_name = format!("{}:monthly", job.0.name);
    let call = |arguments: &[&str]| finish(tool_at(&job.0.url, arguments));
    assert_eq!(call(&["run", "--once-for", "2026-11", &new_name, "true"]).status, 0);
    assert_eq!(call(&["run", "--once-for", "2026-11", &new_name, "echo", "ran"]).stdout, "");
    job.let_hours_pass(48);
    assert_eq!(call(&["run", "--once-for", "2026-12", &new_name, "echo", "ran"]).stdout, "ran\n");
    assert_eq!(call(&["jobs", &new_name, "--success-within", "1d"]).status, 0);
}

#[test]
fn running_true_records_a_success_that_was_not_recorded() {
    for once in ["--once-for v1", "--once-per 36500d"] {
        let (job, options) = (Job::new(), format!("{once} --retry-backoff 1h --max-attempts 2"));
        let (mut running, mut conn) = (job.start_running(&options), job.0.connect());
        conn.batch_execute("RENAME TABLE named_lock_ledger TO moved").unwrap();
        let ended = running.finish();
        assert_eq!(ended.status, 76);
        assert_one_message(
            &ended.stderr,
            "with `true` as its command, with -n, and without -w, -E, -q, --retry-backoff and --max-attempts",
        );
        conn.batch_execute("RENAME TABLE moved TO named_lock_ledger").unwrap();
        let record = format!("{once} -n true");
        // A wait for the lock could last into the next period, and `-E 0` would hide that nothing was recorded.
        assert_eq!(get_lock(&mut conn, &job.0.name, 60), Some(1));
        assert_one_message(&job.assert_run(&record, 75, ""), "held by");
        release_lock(&mut conn, &job.0.name);
        job.assert_run(&record, 0, "");
        job.assert_run(&format!("{options} --done-exit-code 9 echo ran"), 9, "");
    }
}

#[test]
fn a_key_that_is_given_up_is_cleared_by_a_run_without_both_retry_options() {
    let job = Job::new();
    job.assert_run("--once-for v1 --retry-backoff 1h --max-attempts 1 false", 1, "");
    job.assert_run("--once-for v1 --retry-backoff 1h echo ran", 75, "");
    job.assert_run("--once-for v1 echo ran", 0, "ran");
    assert_eq!(job.start("jobs", "--success-within 1h").status(), 0);
}

#[test]
fn the_grants_that_the_messages_name_are_sufficient() {
    let job = Job::new();
    let name = job.0.name.as_str();
    for arguments in [&["run", "--once-for", "v1", name, "true"][..], &["run", "--fenced", name, "true"], &["jobs"]] {
        let call = |grant: &str| finish(tool_at(&job.0.url_with_grants(&[grant]), arguments));
        let refused = call("CREATE ON other");
        assert_eq!(refused.status, 69);
        let (_, rest) = refused.stderr.split_once("grant `").expect(&refused.stderr);
        assert_eq!(call(rest.split_once('`').unwrap().0).status, 0);
    }
}

#[test]
fn a_monitoring_account_is_advised_only_to_read() {
    let job = Job::new();
    job.assert_run("--once-for v1 true", 0, "");
    let arguments = ["jobs", &job.0.name, "--success-within", "1h"];
    let check = |grant: &str| finish(tool_at(&job.0.url_with_grants(&[grant]), &arguments));
    let refused = check("CREATE ON other");
    assert_eq!(refused.status, 3);
    assert!((refused.stdout + &refused.stderr).contains("grant `SELECT ON named_lock_ledger`"));
    assert_eq!(check("SELECT ON named_lock_ledger").status, 0);
}

#[test]
fn the_advice_for_a_dropped_table_keeps_the_tokens_rising() {
    for options in ["--fenced", "--fenced -x"] {
        let (job, line) = (Job::new(), format!("{options} printenv NAMED_LOCK_TOKEN"));
        job.assert_run(&line, 0, "1");
        let mut conn = job.0.connect();
        conn.batch_execute("DROP TABLE named_lock_fences").unwrap();
        let message = job.assert_run(&line, 69, "");
        let row = message.split_once("(here `").expect(&message).1.split_once('`').unwrap().0;
        assert_eq!(finish(tool_at(&job.0.url, &["init", "--apply"])).status, 0);
        conn.batch_execute(&format!("INSERT INTO named_lock_fences (name, token) VALUES ('{row}', 100)")).unwrap();
        job.assert_run(&line, 0, "101");
    }
}
