//! Tests how `jobs` and `holder` report the keys of a job, also in a large ledger.

use diesel::connection::SimpleConnection;
use serde_json::Value;
use testkit::{common::holder, database::database};

use crate::{fixture::*, run_as_job::Job};

#[track_caller]
fn assert_check(job: &Job, status: i32, text: &str) {
    let checked = job.start("jobs", "--success-within 26h").finish();
    assert!(checked.status == status && checked.stdout.contains(text), "{checked:?}");
}

#[test]
fn a_key_that_keeps_failing_is_critical_while_other_keys_succeed() {
    let job = Job::new();
    for _ in 0..2 {
        job.assert_run("--once-for acme false", 1, "");
    }
    job.assert_run("--once-for other true", 0, "");
    assert_check(&job, 2, "key \"acme\" has no recent success");
    job.assert_run("--once-for acme true", 0, "");
    assert_check(&job, 0, "OK: ");
}

#[test]
fn a_key_that_failed_once_is_critical_when_it_has_not_been_retried_within_the_limit() {
    let job = Job::new();
    job.assert_run("--once-for acme false", 1, "");
    job.let_hours_pass(25);
    job.assert_run("--once-for other true", 0, "");
    assert_check(&job, 0, "OK: ");
    job.let_hours_pass(2);
    assert_check(&job, 2, "key \"acme\"");
}

#[test]
fn the_table_of_a_job_with_many_keys_leaves_out_those_that_succeeded_and_the_json_has_all() {
    let job = Job::new();
    job.assert_run("--once-per 1d true", 0, "");
    job.0.add_succeeded_keys("");
    job.assert_run("--once-for acme false", 1, "");

    let table = job.start("jobs", "").finish().stdout;
    let lines: Vec<_> = table.lines().collect();
    assert_eq!(lines.len(), 4, "{table}");
    assert!(lines[1].ends_with("succeeded") && lines[2].contains("acme") && lines[3].contains("--json"), "{table}");

    let json = job.start("jobs", "--json").finish().stdout;
    let parsed: Value = serde_json::from_str(&json).unwrap();
    assert_eq!(json, format!("{parsed:#}\n"));
    let keys = Vec::from_iter(parsed["jobs"].as_array().unwrap().iter().filter_map(|entry| entry["key"].as_str()));
    assert_eq!(keys, Vec::from_iter((0..2500).map(|key| format!("{key:04}")).chain(["acme".to_owned()])));
    assert_eq!(finish(tool_at(&job.0.url, &["jobs"])).stdout.lines().count(), 2503);
    assert_eq!(finish(tool_at(&job.0.url, &["jobs", "other", "--json"])).stdout, "{\n  \"jobs\": []\n}\n");
}

#[test]
fn holder_reports_a_run_that_has_the_lock_of_its_key() {
    for options in ["--lock-per-key", "--lock-per-key --per-database"] {
        let job = Job::new();
        let mut running = job.start_running(&format!("--once-for acme {options}"));
        let found = job.start("holder", "").finish();
        assert!(found.status == 0 && found.stdout.starts_with("key \"acme\""), "{found:?}");
        let lock = found.stdout.split("lock `").nth(1).and_then(|rest| rest.split('`').next()).unwrap();
        assert!(found.stdout.contains(&format!("connection {} ", holder(lock).unwrap())), "{found:?}");

        let refused = job.start("break", "--yes").finish();
        assert!(refused.status == 1 && refused.stdout.contains(lock), "{refused:?}");
        assert_eq!(finish(tool_at(&job.0.url, &["break", lock, "--yes"])).status, 0);
        assert_eq!(running.status(), 76);
        let found = job.start("holder", "").finish();
        assert!(found.status == 1 && found.stdout.contains("is free"), "{found:?}");
    }
}

#[test]
fn holder_needs_no_ledger_no_privilege_on_it_and_no_database() {
    let (job, without_ledger) = (Job::new(), database());
    let without_database = job.0.url.replace(&job.0.name, "");
    for url in [&without_ledger.url, &job.0.url_with_grants(&["SELECT ON named_lock_fences"]), &without_database] {
        let found = finish(tool_at(url, &["holder", &job.0.name]));
        assert_eq!((found.status, &*found.stderr), (1, ""));
    }
}

#[test]
fn holder_and_break_report_a_free_lock_while_the_ledger_is_locked() {
    let job = Job::new();
    let mut backup = job.0.connect();
    backup.batch_execute("LOCK TABLES named_lock_ledger WRITE").unwrap();
    for mut program in [job.start("holder", ""), job.start("break", "--yes")] {
        let found = program.finish();
        assert!(found.status == 1 && found.stdout.contains("is free"), "{found:?}");
        assert_one_message(&found.stderr, "Lock wait timeout");
    }
}
