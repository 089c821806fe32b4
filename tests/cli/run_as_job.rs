//! Tests `run --once-per` and `run --once-for`, and how `named-lock jobs` shows their runs.

use std::time::{Duration, SystemTime};

use diesel::{RunQueryDsl, connection::SimpleConnection, sql_query};
use serde_json::{Value, json};
use testkit::{
    common::{holder, is_mysql, kill},
    database::{Database, database},
    program::{Finished, Program},
};

use crate::fixture::*;

/// A job that has its own database, and is named after that database.
pub struct Job(pub Database);

impl Job {
    pub fn new() -> Self {
        let database = database();
        init(&database, &[]);
        Self(database)
    }

    pub fn start(&self, action: &str, arguments: &str) -> Program {
        let line = format!("exec named-lock {action} {} {arguments}", self.0.name);
        Program::start(shell(&line).env("DATABASE_URL", &self.0.url))
    }

    pub fn start_running(&self, options: &str) -> Program {
        let program = self.start("run", &format!("{options} -c 'echo ready; cat'"));
        program.stdout.wait_for("ready");
        program
    }

    /// Calls `named-lock run` for this job, asserts its exit status and standard output, and returns its standard
    /// error.
    #[track_caller]
    pub fn assert_run(&self, arguments: &str, status: i32, stdout: &str) -> String {
        let ran = self.start("run", arguments).finish();
        assert_eq!((ran.status, ran.stdout.trim()), (status, stdout), "{}", ran.stderr);
        ran.stderr
    }

    /// Calls a subcommand for this job, asserts that it succeeds without a message, and returns its standard output.
    #[track_caller]
    pub fn output_of(&self, action: &str, arguments: &str) -> String {
        let ended = self.start(action, arguments).finish();
        assert_eq!((ended.status, &*ended.stderr), (0, ""));
        ended.stdout
    }

    pub fn last_run(&self, keys: &[&str]) -> Value {
        let listed: Value = serde_json::from_str(&self.start("jobs", "--json").finish().stdout).unwrap();
        keys.iter().map(|key| listed["jobs"][0][key].clone()).collect()
    }

    /// Returns the period of the last run, as `jobs` shows it.
    pub fn period(&self) -> String {
        self.last_run(&["period"])[0].as_str().expect("a period").to_owned()
    }

    /// Pastes the command in `message` that calls `subcommand` into a shell.
    #[track_caller]
    pub fn follow_advice(&self, message: &str, subcommand: &str) -> Finished {
        let start = format!("named-lock {subcommand} ");
        let line = message.split('`').find(|code| code.starts_with(&start)).expect(message);
        Program::start(shell(line).env("DATABASE_URL", &self.0.url)).finish()
    }

    pub fn let_hours_pass(&self, hours: u32) {
        let columns = ["started_at", "counts_from", "ended_at", "succeeded_at"];
        let earlier = columns.map(|column| format!("{column} = {column} - INTERVAL {hours} HOUR")).join(", ");
        self.0.connect().batch_execute(&format!("UPDATE named_lock_ledger SET {earlier}")).unwrap();
    }
}

#[test]
fn a_job_runs_once_in_each_period() {
    let job = Job::new();
    // Move the start of the next period about 12 hours away, so that no period begins during the test.
    let hour = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs() / 3600;
    let daily = format!("--once-per 1d --offset {}h", (hour + 12) % 24);
    let mut running = job.start_running(&daily);
    for other in [&*daily, "", "-s"] {
        assert_eq!(job.assert_run(&format!("-n -q {other} echo ran"), 75, ""), "");
    }
    assert_eq!(running.finish().status, 0);
    assert_one_message(&job.assert_run(&format!("{daily} echo ran"), 75, ""), "has not run: not due before 20");
    job.let_hours_pass(24);
    job.assert_run(&format!("{daily} echo ran"), 0, "ran");
}

#[test]
fn a_key_runs_once_and_being_blocked_by_another_key_is_reported() {
    let job = Job::new();
    let mut first = job.start_running("--once-for v1");
    assert_eq!(job.assert_run("-n -E0 --once-for v1 echo ran", 0, ""), "");
    assert_one_message(&job.assert_run("-n -E0 --once-for v2 echo ran", 75, ""), "has not run for key \"v2\"");
    let mut waiting =
        ["v1", "v2"].map(|key| job.start("run", &format!("-E0 --once-for {key} printenv NAMED_LOCK_KEY")));
    assert_eq!(first.finish().status, 0);
    assert_eq!(waiting.each_mut().map(Program::status), [0; 2]);
    assert_eq!(waiting.map(|mut host| host.finish().stdout), ["", "v2\n"]);
}

#[test]
fn a_period_that_is_due_exits_with_75_despite_a_conflict_exit_code_while_the_holder_does_other_work() {
    let holders = [("--once-for monday", "held by connection"), ("", "held by connection"), ("-s", "was not free")];
    let calls = holders.map(|(other_work, message)| {
        let job = Job::new();
        let holder = job.start_running(other_work);
        let calls = ["-n -E0", "-w 0.1 -E9", "-n -E0 -q"]
            .map(|options| job.start("run", &format!("{options} --once-per 36500d echo ran")));
        (job, holder, calls, message)
    });
    for (_job, _holder, calls, message) in calls {
        let ended = calls.map(|mut call| call.finish());
        assert!(ended.iter().all(|call| call.status == 75 && call.stdout.is_empty()), "{ended:#?}");
        assert_one_message(&ended[0].stderr, message);
        assert_eq!(ended[2].stderr, "");
    }
}

#[test]
fn a_job_whose_name_is_used_by_a_shorter_schedule_exits_with_69() {
    let job = Job::new();
    job.assert_run("--once-per 1d true", 0, "");
    assert_one_message(&job.assert_run("-E0 --once-per 36500d echo ran", 69, ""), "give each schedule its own name");
}

#[test]
fn keys_with_their_own_locks_run_in_parallel() {
    let job = Job::new();
    let running = ["a", "b"].map(|key| job.start_running(&format!("-n --lock-per-key --once-for {key}")));
    job.assert_run("-n --lock-per-key --once-for a echo ran", 75, "");
    assert_eq!(running.map(|mut host| host.finish().status), [0; 2]);
}

#[test]
fn a_failure_is_retried_after_the_backoff_and_up_to_the_maximum() {
    for (once, skipped) in [("--once-per 36500d", 0), ("--once-for v1", 75)] {
        let job = Job::new();
        let line = format!("-E0 {once} --retry-backoff 1h --max-attempts 2 -c 'echo $NAMED_LOCK_ATTEMPT; exit 3'");
        assert_eq!(job.assert_run(&line, 3, "1"), "");
        job.assert_run(&line, skipped, "");
        job.let_hours_pass(1);
        job.assert_run(&line, 3, "2");
        job.let_hours_pass(100);
        assert_one_message(&job.assert_run(&line.replace("-E0", "--done-exit-code 0"), 75, ""), "given up");
        job.assert_run(&line, skipped, "");
    }
}

#[test]
fn a_success_after_the_lock_was_lost_announces_the_retry() {
    let job = Job::new();
    let mut lost = job.start_running("--once-per 1d --on-loss nothing");
    kill(holder(&job.0.name).unwrap());
    lost.close_input();
    assert_eq!(lost.status(), 76);
    let stderr = lost.finish().stderr;
    let advice = format!("`named-lock mark-done {} --period ", job.0.name);
    assert!(stderr.contains("the job may run again") && stderr.contains(&advice), "{stderr}");
    job.assert_run("--once-per 1d echo again", 0, "again");
}

#[test]
fn a_command_that_exits_with_0_because_its_lock_was_lost_is_not_advised_as_done() {
    let job = Job::new();
    let mut lost =
        job.start("run", r#"--once-for 7 -c 'trap "exit 0" TERM; echo half; while sleep 0.1; do :; done; exit 0'"#);
    lost.stdout.wait_for("half");
    kill(holder(&job.0.name).unwrap());
    assert_eq!(lost.status(), 76);
    let stderr = lost.finish().stderr;
    assert!(stderr.contains("check the data, and only if its work is complete, use `named-lock mark-done"), "{stderr}");
}

#[test]
fn each_outcome_of_a_run_is_listed_with_host_and_exit_status() {
    let (job, keys) = (Job::new(), ["state", "exit_status", "failures"]);
    job.assert_run("--once-per 1d -c 'exit 3'", 3, "");
    let (host, listed) = (finish(shell("uname -n")).stdout, job.start("jobs", "").finish().stdout);
    assert!(listed.contains(host.trim()) && listed.contains("failed: exit status 3"), "{listed}");
    assert_eq!(job.last_run(&["host", "exit_status", "last_success"]), json!([host.trim(), 3, null]));

    job.assert_run("--once-per 1d --max-time 0.1 sleep 300", 124, "");
    assert_eq!(job.last_run(&keys), json!(["failed", 124, 2]));

    let mut lost = job.start_running("-q --once-per 1d");
    assert_eq!(job.last_run(&keys), json!(["running", null, 2]));
    kill(holder(&job.0.name).unwrap());
    assert_eq!(lost.status(), 76);
    let stderr = lost.finish().stderr;
    assert!(stderr.contains(&format!("`{}` was lost", job.0.name)) && !stderr.contains("manager"), "{stderr}");
    assert_eq!(job.last_run(&keys), json!(["abandoned", null, 3]));

    job.assert_run("--once-per 1d true", 0, "");
    assert_eq!(job.last_run(&keys), json!(["succeeded", 0, 0]));
}

#[test]
fn success_within_is_critical_if_the_job_has_no_recent_success() {
    let job = Job::new();
    let assert_check = |arguments: &str, status, word| {
        let checked = job.start("jobs", &format!("--success-within {arguments}")).finish();
        assert!(checked.status == status && checked.stdout.starts_with(word), "{checked:?}");
    };
    assert_check("26h", 2, "CRITICAL: ");
    job.assert_run("--once-per 1d true", 0, "");
    job.let_hours_pass(25);
    job.assert_run("--once-per 1d false", 1, "");
    assert_check("26h", 0, "OK: ");
    assert_check("24h", 2, "CRITICAL: ");
    assert_check("24h --url mysql://127.0.0.1:1", 3, "UNKNOWN: ");
    assert_check("soon", 3, "");
}

#[test]
fn wrong_options_of_a_job_are_refused_before_the_server_is_queried() {
    for options in [
        "--once-per 0",
        "--once-per 1d --offset 1d",
        "--once-per 1d --once-for a",
        "--once-per 1d --lock-per-key",
        "--once-per 1d --shared",
        "--once-for ''",
        "--once-for a --offset 1h",
        "--once-for a --max-attempts 0",
        "--retry-backoff 1m",
        "--done-exit-code 0",
        "--per-database",
        "--once-per 1d --per-database --fenced",
        "--once-per 1d --per-database -x",
        "--shared --offset 1h",
        "--shared --max-attempts 2",
        "--shared --lock-per-key",
    ] {
        let refused = finish(shell(&format!("named-lock run --url mysql://127.0.0.1:1 {options} x true")));
        assert_eq!(refused.status, 64, "{options}: {}", refused.stderr);
    }
}

#[test]
fn a_job_that_is_blocked_by_a_shared_holder_uses_no_attempt() {
    let (job, line) = (Job::new(), "--once-per 36500d --max-attempts 1 printenv NAMED_LOCK_ATTEMPT");
    let mut reader = job.start_running("-s");
    for wait in ["-n", "-w 0.1"] {
        job.assert_run(&format!("{wait} {line}"), 75, "");
    }
    reader.finish();
    job.assert_run(line, 0, "1");
    let _reader = job.start_running("-s");
    assert_eq!(job.assert_run(&format!("-n -E0 {line}"), 0, ""), "");
}

#[test]
fn done_exit_code_distinguishes_a_finished_job_from_a_failed_or_running_one() {
    for once in ["--once-for v2", "--once-per 36500d"] {
        let (job, line) = (Job::new(), format!("{once} -w 0.1 --retry-backoff 1h --done-exit-code 0 echo ran"));
        job.assert_run(&format!("{once} false"), 1, "");
        job.assert_run(&line, 75, "");
        let mut running = job.start_running(once);
        job.assert_run(&line, 75, "");
        running.finish();
        assert_eq!(job.assert_run(&line, 0, ""), "");
        job.assert_run(&format!("{once} -E0 --done-exit-code 9 echo ran"), 9, "");
    }
}

#[test]
fn a_job_runs_in_two_databases_at_once_if_its_lock_is_per_database() {
    let (job, staging, options) = (Job::new(), Job::new(), "-n --once-per 36500d --per-database");
    let mut running = job.start_running(options);
    job.assert_run(&format!("{options} echo ran"), 75, "");
    job.assert_run(&format!("{options} --url '{}' echo ran", staging.0.url), 0, "ran");
    assert_eq!(running.finish().status, 0);
}

#[test]
fn an_early_call_waits_for_its_period() {
    let job = Job::new();
    let boundary = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs() + 3;
    let script = format!("test $(date +%s) -ge {boundary} && echo $NAMED_LOCK_PERIOD");
    let period = humantime::format_rfc3339(SystemTime::UNIX_EPOCH + Duration::from_secs(boundary)).to_string();
    job.assert_run(&format!("-n --once-per 1d --offset {} -c '{script}'", boundary % 86_400), 0, &period);
}

#[test]
fn mysql_accepts_the_period_in_a_delete_only_without_its_final_z() {
    let job = Job::new();
    let printed = job.start("run", "--once-per 1d ./period").finish().stdout;
    let (with_z, mut conn) = (printed.trim(), job.0.connect());
    let without_z = with_z.strip_suffix('Z').expect("a time in UTC");
    conn.batch_execute("CREATE TABLE visits (at DATETIME)").unwrap();
    conn.batch_execute(&format!("INSERT INTO visits VALUES ('{without_z}' - INTERVAL 1 SECOND), ('{without_z}')"))
        .unwrap();
    let mut delete_before = |time| sql_query(format!("DELETE FROM visits WHERE at < '{time}'")).execute(&mut conn);
    if is_mysql() {
        delete_before(with_z).expect_err("an incorrect datetime value");
    }
    assert_eq!(delete_before(without_z), Ok(1));
}
