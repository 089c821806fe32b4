//! Follows the advice that the program's messages and the guides give for jobs and missing tables.

use diesel::connection::SimpleConnection;
use testkit::{manual::*, program::Program};

use crate::{fixture::*, run_as_job::Job};

const SPARE_TOKEN: &str = "docs/fencing.md#taking-a-spare-token";

/// Returns the guide's command line that takes a spare token for `lock`, and prints it.
fn spare_token_line(lock: &str) -> String {
    guides_code(SPARE_TOKEN, "named-lock run").replacen("NAME", lock, 1)
}

/// Runs `script` against the job's database, and returns the token that it prints.
#[track_caller]
fn printed_token(job: &Job, script: &str) -> u64 {
    let ran = Program::start(shell(script).env("DATABASE_URL", &job.0.url)).finish();
    ran.stdout.trim().parse().expect(&ran.stderr)
}

#[test]
fn the_advised_switch_to_calendar_dates_runs_nothing_twice_and_is_monitored() {
    for (period, format, unit, last_day, next_day) in [
        ("1month", "%Y-%m", "months", "2026-01-31", "2026-02-01"),
        ("3months", "%Y-Q%q", "quarters", "2026-03-31", "2026-04-01"),
        ("1year", "%Y", "years", "2026-12-31", "2027-01-01"),
    ] {
        let job = Job::new();
        let refusal = job.assert_run(&format!("--once-per {period} echo ran"), 64, "");
        assert_short(&refusal);
        assert_guide_says(
            &refusal,
            &[&format!("`{format}` for {unit}"), "a new name", "mark that key as done", "monitoring"],
        );
        job.assert_run("--once-per 30d echo ran", 0, "ran");
        job.let_hours_pass(48);
        let new_name = format!("{}:calendar", job.0.name);
        let call = |arguments: &[&str]| finish(tool_at(&job.0.url, arguments));
        let key_on = |day: &str| finish(shell(&format!("date -d {day} +{format}"))).stdout.trim().to_owned();
        let run_on = |day: &str, script: &str| call(&["run", "--once-for", &key_on(day), &new_name, "-c", script]);
        assert_eq!(call(&["mark-done", &new_name, "--once-for", &key_on("2026-01-01")]).status, 0);
        assert_eq!(run_on(last_day, "echo ran").stdout, "");
        job.let_hours_pass(48);
        assert_eq!(run_on(next_day, "echo ran").stdout, "ran\n");
        assert_eq!(call(&["jobs", &new_name, "--success-within", "1d"]).status, 0);
    }
}

#[test]
fn the_advised_limit_for_a_job_on_weekdays_raises_no_alarm_until_monday() {
    let job = Job::new();
    let limit = guides_code("docs/cli.md#calendar-dates", "--success-within");
    job.assert_run("--once-for friday true", 0, "");
    for (hours, status) in [(73, 0), (2, 2)] {
        job.let_hours_pass(hours);
        assert_eq!(job.start("jobs", &limit).status(), status);
    }
}

#[test]
fn the_advice_for_a_success_that_was_not_recorded_keeps_the_job_from_running_again() {
    for once in ["--once-for v1", r#"--once-for="-it's \$HOME""#, "--once-per 36500d"] {
        let (job, options) = (Job::new(), format!("{once} --retry-backoff 1h --max-attempts 2"));
        let (mut running, mut conn) = (job.start_running(&options), job.0.connect());
        conn.batch_execute("RENAME TABLE named_lock_ledger TO moved").unwrap();
        let ended = running.finish();
        assert_eq!(ended.status, 76);
        assert_one_message(&ended.stderr, "the job may run again");
        assert_short(&ended.stderr);
        conn.batch_execute("RENAME TABLE moved TO named_lock_ledger").unwrap();
        let is_recorded = || job.start("jobs", "").finish().stdout.contains("succeeded");
        assert!(!is_recorded());
        assert_eq!(job.follow_advice(&ended.stderr, "mark-done").status, 0);
        assert!(is_recorded());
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
fn the_advice_for_a_dropped_table_keeps_the_tokens_of_all_locks_rising_and_a_job_due() {
    let job = Job::new();
    let locks = [("", "İzmir"), ("-x", "Report")].map(|(option, name)| format!("{option} {}:{name}", job.0.name));
    let call = |line: &str| Program::start(shell(line).env("DATABASE_URL", &job.0.url)).finish();
    let run = |lock, key| call(&format!("named-lock run --fenced --once-for {key} {lock} printenv NAMED_LOCK_TOKEN"));
    assert_eq!(locks.each_ref().map(|lock| run(lock, "v1").stdout), ["1\n"; 2]);
    let mut conn = job.0.connect();
    conn.batch_execute("DROP TABLE named_lock_fences").unwrap();
    let refused = run(&locks[0], "v2");
    assert_eq!((refused.status, &*refused.stdout), (69, ""));
    assert_short(&refused.stderr);
    assert_guide_says(&refused.stderr, &["up.sql", "every lock", "spare token", "UPDATE named_lock_fences"]);
    assert_guide_says(&SPARE_TOKEN, &["no job options"]);
    conn.batch_execute(include_str!("../../migrations/00000000000001-namedlock_create_named_lock_fences/up.sql"))
        .unwrap();
    for lock in &locks {
        assert_eq!(call(&spare_token_line(lock)).status, 0);
    }
    conn.batch_execute(&guides_code(&refused.stderr, "UPDATE")).unwrap();
    assert_eq!(locks.each_ref().map(|lock| run(lock, "v2").stdout), ["1000002\n"; 2]);
}

#[test]
fn the_guides_script_takes_a_spare_token_for_a_key_and_leaves_the_key_due() {
    let job = Job::new();
    let (_, rest) = include_str!("../../docs/fencing.md").split_once("```sh\n").unwrap();
    let (script, _) = rest.split_once("```").unwrap();
    // The unique part comes last, because only the start of the text appears in the lock's name.
    let [key, forgotten] = ["7 %s/ö€", "8"].map(|key| format!("'{key}:{}'", job.0.name));
    assert_eq!(printed_token(&job, &script.replace("shop:invoices", "İz:Mir").replace("2026-11-24", &key)), 1);
    job.0.connect().batch_execute(&guides_code("docs/fencing.md#repairing-the-table-of-tokens", "UPDATE")).unwrap();
    let line =
        |key| format!("named-lock run --fenced --lock-per-key --once-for {key} İz:Mir printenv NAMED_LOCK_TOKEN");
    assert_eq!([key, forgotten].map(|key| printed_token(&job, &line(key))), [1_000_002, 1]);
}

#[test]
fn the_advice_for_a_renamed_lock_continues_its_tokens_and_changes_no_other_lock() {
    let job = Job::new();
    let token = |lock: &str| printed_token(&job, &spare_token_line(lock));
    for (option, suffix) in [("", "a"), ("-x", "b")] {
        let [old, new] = ["Old", "New"].map(|name| format!("{option} {}:{name}{suffix}", job.0.name));
        assert_eq!([token(&old), token(&old), token(&new)], [1, 2, 1]);
        let raise = guides_code("docs/fencing.md#when-a-lock-gets-a-new-name", "UPDATE");
        let row = format!("{}:new{suffix}", job.0.name);
        job.0.connect().batch_execute(&raise.replace("OLD_TOKEN", "2").replace("NEW_ROW", &row)).unwrap();
        assert_eq!([token(&new), token(&old)], [4, 3]);
    }
}

#[test]
fn the_alarm_for_a_date_that_was_given_up_ends_after_make_due_and_a_run_for_that_date() {
    let job = Job::new();
    let monitoring = || job.start("jobs", "--success-within 26h").status();
    let line = |date: &str, command: &str| format!("--once-for {date} --retry-backoff 5m --max-attempts 1 {command}");
    job.assert_run(&line("2027-01-01", "false"), 1, "");
    job.assert_run(&line("2027-01-02", "true"), 0, "");
    assert_eq!(monitoring(), 2);
    assert_eq!(job.start("make-due", "--once-for 2027-01-01").status(), 0);
    assert_eq!(monitoring(), 2);
    job.assert_run(&line("2027-01-01", "printenv NAMED_LOCK_KEY"), 0, "2027-01-01");
    assert_eq!(monitoring(), 0);
}

#[test]
fn the_guides_line_for_a_migration_starts_the_service_only_after_a_repair_of_a_failed_script() {
    let job = Job::new();
    let line = include_str!("../../docs/cli.md").lines().find(|line| line.ends_with("./migrate && ./start")).unwrap();
    let line = line.replace("migration", &job.0.name).replace("./start", "echo started");
    let start = |script: &str| {
        Program::start(shell(&line.replace("./migrate", script)).env("DATABASE_URL", &job.0.url)).finish()
    };
    assert_eq!(start("-c 'echo half; false'").stdout, "half\n");
    let refused = start("echo migrated");
    assert_eq!((refused.status, &*refused.stdout), (75, ""));
    assert_eq!(job.follow_advice(&refused.stderr, "make-due").status, 0);
    assert_eq!([(); 2].map(|()| start("echo migrated").stdout), ["migrated\nstarted\n", "started\n"]);
}
