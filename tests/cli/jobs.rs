//! Tests `named-lock jobs`, which lists the recorded runs of jobs.

use std::{
    assert_matches,
    time::{Duration, UNIX_EPOCH},
};

use diesel::connection::SimpleConnection;
use diesel_named_lock::job::{JobError, JobOutcome, SingletonJob};
use testkit::{
    common::{id, is_mysql, skip, unique_name},
    database::database,
};

use crate::fixture::*;

#[test]
fn the_last_run_of_each_job_and_key_is_listed() {
    let database = database();
    init(&database, &["--jobs"]);
    assert_eq!(finish(tool_at(&database.url, &["jobs"])).stdout, "no job has run\n");

    let mut conn = database.connect();
    let own = id(&mut conn);
    let report = SingletonJob::new("shop:report").unwrap().once_for("2026-11-26");
    assert_matches!(report.run(&mut conn, |_| Ok::<_, JobError>(())), Ok(JobOutcome::Ran(())));
    let import = SingletonJob::new("shop:import").unwrap().once_for("today");
    let failed: Result<JobOutcome<()>, JobError> =
        import.run(&mut conn, |_| Err(diesel::result::Error::NotFound.into()));
    failed.expect_err("the error of the work");

    let listed = finish(tool_at(&database.url, &["jobs"]));
    assert_eq!((listed.status, &*listed.stderr), (0, ""));
    let lines: Vec<&str> = listed.stdout.lines().collect();
    assert!(lines[0].starts_with("JOB "), "{}", listed.stdout);
    let contains_all = |line: &str, words: &[&str]| words.iter().all(|word| line.contains(word));
    let place = format!("process {} on ", std::process::id());
    let connection = format!(", connection {own} ");
    for (line, words) in lines[1..].iter().zip([
        ["shop:import", "failed: Record not found"],
        ["today", "failed: Record not found"],
        ["shop:report", "succeeded"],
        ["2026-11-26", "succeeded"],
    ]) {
        assert!(contains_all(line, &words) && contains_all(line, &[&place, &connection]), "{}", listed.stdout);
    }
    assert_eq!(lines.len(), 5);
}

#[test]
fn a_start_time_that_was_manually_set_before_1970_is_listed() {
    let database = database();
    init(&database, &["--jobs"]);
    let mut conn = database.connect();
    let report = SingletonJob::new(unique_name("report")).unwrap().once_for("2026-11-26");
    assert_matches!(report.run(&mut conn, |_| Ok::<_, JobError>(())), Ok(JobOutcome::Ran(())));
    conn.batch_execute("UPDATE named_lock_ledger SET started_at = '1000-01-01'").unwrap();
    let listed = finish(tool_at(&database.url, &["jobs"]));
    assert_eq!((listed.status, &*listed.stderr), (0, ""));
    assert!(listed.stdout.contains("before 1970"), "{}", listed.stdout);
}

#[test]
fn without_the_ledger_table_the_error_says_how_to_create_it() {
    let database = database();
    let refused = finish(tool_at(&database.url, &["jobs"]));
    assert_eq!((refused.status, &*refused.stdout), (69, ""));
    assert_one_message(&refused.stderr, "run `named-lock init --apply`");
}

#[test]
fn a_given_up_period_or_key_is_listed_and_is_critical_despite_a_recent_success() {
    for (once, alarm) in
        [("--once-per=36500d", "period 1970-01-01T00:00:00Z was given up"), ("--once-for=b", "key \"b\" was given up")]
    {
        let database = database();
        init(&database, &["--jobs"]);
        let tool = |action, arguments: &[&str]| {
            finish(tool_at(&database.url, &[&[action, &*database.name], arguments].concat()))
        };
        assert_eq!(tool("run", &[once, "true"]).status, 0);
        database.connect().batch_execute("UPDATE named_lock_ledger SET waived_run = runs").unwrap();
        assert_eq!(tool("run", &[once, "--max-attempts=1", "false"]).status, 1);
        assert_eq!(tool("run", &["--once-for=c", "true"]).status, 0);

        let checked = tool("jobs", &["--success-within=1d"]);
        assert!(
            checked.status == 2 && checked.stdout.contains("last succeeded") && checked.stdout.contains(alarm),
            "{checked:?}"
        );
        assert_eq!(tool("jobs", &[]).stdout.matches("failed: exit status 1 (given up)").count(), 1);
        for (option, text) in
            [(&[][..], " 1970-01-01T00:00:00Z "), (&["--json"], "\"period\": \"1970-01-01T00:00:00Z\"")]
        {
            assert_eq!(tool("jobs", option).stdout.contains(text), alarm.starts_with("period"));
        }
        assert_eq!(tool("jobs", &["--json"]).stdout.matches("\"given_up\": true").count(), 1);

        assert_eq!(tool("run", &[once, "true"]).status, 0);
        assert_eq!(tool("jobs", &["--success-within=1d"]).status, 0);
    }
}

#[test]
fn a_daily_run_is_not_skipped_or_repeated_because_of_keyed_runs_a_later_offset_or_per_database() {
    let database = database();
    init(&database, &["--jobs"]);
    let run = format!("named-lock run -n {}", database.name);
    // The options in `daily` make the current period begin an hour ago. The options in `later` make the next period
    // begin in an hour.
    let now = UNIX_EPOCH.elapsed().unwrap().as_secs();
    let [daily, later] = [now - 3600, now + 3600].map(|start| format!("--once-per 1d --offset {}s", start % 86_400));
    let tomorrow = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(now + 25 * 3600)).to_string();
    for (arguments, status, message) in [
        ("--once-for a true", 0, ""),
        (&format!("-- {run} --per-database {daily} true"), 0, ""),
        ("--once-for b false", 1, ""),
        (&format!("{daily} true"), 75, "not due"),
        (&format!("{later} true"), 75, &tomorrow),
    ] {
        let mut command = shell(&format!("{run} {arguments}"));
        command.env("DATABASE_URL", &database.url);
        let ran = finish(command);
        assert!(ran.status == status && ran.stderr.contains(message), "{arguments}: {ran:?}");
    }
}

#[test]
fn jobs_run_and_are_listed_in_the_oracle_mode_of_mariadb() {
    if is_mysql() {
        return skip("MariaDB");
    }
    let server = private_server();
    assert_eq!(finish(tool_at(server.url(), &["init", "--apply"])).status, 0);
    connect_to(&server).batch_execute("SET GLOBAL sql_mode = ORACLE").unwrap();
    let ran = finish(tool_at(server.url(), &["run", "--once-per", "36500d", "x", "true"]));
    assert_eq!(ran.status, 0, "{}", ran.stderr);
    let listed = finish(tool_at(server.url(), &["jobs"]));
    assert!(listed.stdout.contains("succeeded"), "{listed:?}");
}
