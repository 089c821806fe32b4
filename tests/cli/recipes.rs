//! Runs the command lines and the script from docs/cli.md, and the command lines from docs/jobs.md.

use std::{
    collections::HashSet,
    fs,
    os::unix::fs::{PermissionsExt, symlink},
    time::SystemTime,
};

use diesel::connection::SimpleConnection;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use testkit::{
    common::*,
    database::{Database, database},
    program::{Finished, Program},
};

use crate::{
    descendants::{is_running, pid},
    fixture::*,
    same_instant::race,
};

const MANUAL: &str = include_str!("../../docs/cli.md");

/// The step that does the work in the backup script of docs/cli.md.
const DUMP_STEP: &str = r#"/srv/shop/dump | gzip >"$new""#;

/// Finds the line of docs/cli.md that begins with `prefix`, and returns the rest of that line together with a temporary
/// folder. The folder replaces `/srv/shop` in the line. It contains a link named `program`, which points to the test
/// script `script`.
fn recipe(prefix: &str, program: &str, script: &str) -> (String, TempDir) {
    let line = MANUAL.lines().find_map(|line| line.strip_prefix(prefix)).expect(prefix);
    let folder = tempfile::tempdir().unwrap();
    symlink(format!("{SCRIPTS}/{script}"), folder.path().join(program)).unwrap();
    let line = line.replace("/usr/local/bin/named-lock", env!("CARGO_BIN_EXE_named-lock"));
    (line.replace("/srv/shop", folder.path().to_str().unwrap()), folder)
}

/// Finds the line of docs/jobs.md that ends with `program`, and returns the text before `program`.
fn line_in_jobs_guide(program: &str) -> &'static str {
    include_str!("../../docs/jobs.md").lines().find_map(|line| line.strip_suffix(program)).expect(program)
}

/// Starts a command line as cron and systemd do: in its own session, without input, and with only the variables in
/// `environment`.
fn start_as_service(environment: &str, line: &str) -> Program {
    let start = format!("exec setsid env -i {environment} /bin/sh -c \"exec $0\" </dev/null");
    Program::start(shell(&start).arg(line))
}

#[track_caller]
fn wait_until_one_call_waits(database: &Database) {
    let (list, conn) = (process_list(), &mut database.connect());
    let waiters = format!("SELECT COUNT(*) AS number FROM {list} WHERE DB = DATABASE() AND STATE = 'User lock'");
    wait_until("a call to wait for its lock", || number(conn, &waiters) == Some(1));
}

/// Hosts on which the crontab line of docs/cli.md runs that page's backup script. The test scripts `dump` and `curl`
/// stand in for the real programs.
struct BackupHosts {
    line: String,
    /// How many hosts start the line together.
    count: usize,
    folder: TempDir,
    database: Database,
}

impl BackupHosts {
    fn new() -> Self {
        Self::with_step(DUMP_STEP)
    }

    /// Like `new`, but the backup script runs `step` instead of [`DUMP_STEP`].
    fn with_step(step: &str) -> Self {
        let (line, folder) = recipe("*/10 * * * * ", "dump", "dump");
        let database = database();
        init(&database, &[]);
        symlink(format!("{SCRIPTS}/curl"), folder.path().join("curl")).unwrap();
        fs::create_dir(folder.path().join("backups")).unwrap();
        fs::write(folder.path().join(".env"), format!("DATABASE_URL={}\n", database.url)).unwrap();
        // Move the start of the next period about 12 hours away, so that no period begins during the test.
        let hour = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs() / 3600;
        let line = line.replace("--offset 2h", &format!("--offset {}h", (hour + 12) % 24));
        let hosts =
            Self { line: line.replace(" report ", &format!(" {} ", database.name)), count: 3, folder, database };

        let script = MANUAL.split_once("```bash\n").and_then(|(_, rest)| rest.split_once("```")).expect("a script").0;
        assert!(script.contains(DUMP_STEP));
        let script = script.replace(DUMP_STEP, step);
        // Let a child process write the script. If this process opened the file, a child that another test is starting
        // could inherit the descriptor, and executing the script would fail with "Text file busy".
        let mut write = shell(r#"printf %s "$0" >report && chmod +x report"#);
        write.arg(script.replace("/srv/shop", hosts.folder.path().to_str().unwrap())).current_dir(&hosts.folder);
        assert_eq!(finish(write).status, 0);
        hosts
    }

    /// Changes the crontab line as docs/cli.md advises for certain days.
    fn use_date_as_key(&mut self) {
        let line = MANUAL.lines().find_map(|line| line.strip_prefix("*/10 2-23 * * 1-5 ")).expect("a line");
        let options = line.find("-n -E 0").unwrap()..line.find(" --max-time").unwrap();
        self.replace_options("-n -E 0", "--max-time", &line[options]);
    }

    /// Replaces the options from `first` up to, but not including, `next`.
    fn replace_options(&mut self, first: &str, next: &str, options: &str) {
        let range = self.line.find(first).expect(first)..self.line.find(next).expect(next);
        self.line.replace_range(range, &format!("{options} "));
    }

    /// Starts the crontab line on one host, as cron does. `variables` controls the test scripts.
    fn start(&self, variables: &str) -> Program {
        let folder = self.folder.path().display();
        let line = self.line.replace(r"\%", "%");
        let start = format!(r#"exec setsid env -i PATH={folder}:/usr/bin:/bin {variables} /bin/sh -c "$0" </dev/null"#);
        Program::start(shell(&start).arg(line).current_dir(&self.folder))
    }

    /// Starts the crontab line on all hosts together. Returns the sum of their exit statuses, and all of their output.
    fn call(&self, variables: &str) -> Finished {
        let mut hosts: Vec<_> = (0..self.count).map(|_| self.start(variables)).collect();
        let calls = hosts.iter_mut().map(Program::finish);
        let sum = calls.reduce(|sum, call| Finished {
            status: sum.status + call.status,
            stdout: sum.stdout + &call.stdout,
            stderr: sum.stderr + &call.stderr,
        });
        sum.expect("a host")
    }

    /// Asserts the exit status and the standard output of a [`call`](Self::call), and the contents of the backup
    /// afterwards. A message must accompany the status 75, and no other status.
    #[track_caller]
    fn assert_call(&self, variables: &str, status: i32, stdout: &str, backup: &str) {
        let call = self.call(variables);
        let mut unpack = shell("gunzip <backups/shop.sql.gz");
        unpack.current_dir(&self.folder);
        assert_eq!((call.status, &*call.stdout, &*finish(unpack).stdout), (status, stdout, backup), "{}", call.stderr);
        assert_eq!(call.stderr.is_empty(), status != 75, "{}", call.stderr);
        assert_eq!(fs::read_dir(self.folder.path().join("backups")).unwrap().count(), 1, "a temporary file is left");
    }

    fn let_minutes_pass(&self, minutes: u32) {
        let columns = ["started_at", "counts_from", "ended_at", "succeeded_at"];
        let earlier = columns.map(|column| format!("{column} = {column} - INTERVAL {minutes} MINUTE")).join(", ");
        self.database.connect().batch_execute(&format!("UPDATE named_lock_ledger SET {earlier}")).unwrap();
    }
}

#[test]
fn a_skipped_call_of_the_backup_script_keeps_the_backup_and_sends_no_ping() {
    let hosts = BackupHosts::new();
    hosts.assert_call("ROWS=first", 0, "ping\n", "first");
    hosts.assert_call("ROWS=second", 0, "", "first");
    let backup = fs::metadata(hosts.folder.path().join("backups/shop.sql.gz")).unwrap();
    assert_eq!(backup.permissions().mode() & 0o777, 0o600);
}

#[test]
fn a_failed_dump_in_the_backup_script_keeps_the_old_backup_and_is_retried() {
    let hosts = BackupHosts::new();
    hosts.assert_call("ROWS=old", 0, "ping\n", "old");
    hosts.let_minutes_pass(24 * 60);
    hosts.assert_call("ROWS=partial DUMP_STATUS=3", 3, "", "old");
    hosts.let_minutes_pass(10);
    hosts.assert_call("ROWS=new", 0, "ping\n", "new");
}

/// Starts the crontab line on one host, and kills its dump, which has forked a worker. Asserts that the run fails,
/// and that the worker does not outlive the run.
#[track_caller]
fn assert_killed_dump_leaves_no_worker(hosts: &BackupHosts) {
    let mut host = hosts.start("DUMP_FORKS=1");
    let worker = pid(&host, "worker");
    kill_process(pid(&host, "dump"), Signal::KILL).unwrap();
    assert_eq!((host.status(), kill_if_running(worker)), (128 + 9, false), "{}", host.stderr);
}

/// Returns whether the process was still running.
fn kill_if_running(process: Pid) -> bool {
    is_running(process) && kill_process(process, Signal::KILL).is_ok()
}

#[test]
fn the_worker_of_a_killed_step_in_the_backup_script_is_stopped_before_the_retry() {
    let mut hosts = BackupHosts::new();
    hosts.line += " 3>&1";
    hosts.assert_call("ROWS=old", 0, "ping\n", "old");
    hosts.let_minutes_pass(24 * 60);
    assert_killed_dump_leaves_no_worker(&hosts);
    hosts.assert_call("ROWS=early", 0, "", "old");
    hosts.let_minutes_pass(10);
    hosts.assert_call("ROWS=new", 0, "ping\n", "new");
}

#[test]
fn the_worker_of_a_killed_step_is_stopped_if_the_backup_script_also_has_the_guides_term_trap() {
    let step = MANUAL.split('`').find(|code| code.starts_with("trap ") && code.contains("./step")).expect("a trap");
    let mut hosts = BackupHosts::with_step(&step.replace("./step", "/srv/shop/dump"));
    hosts.line += " 3>&1";
    assert_killed_dump_leaves_no_worker(&hosts);
    assert_eq!(fs::read_dir(hosts.folder.path().join("backups")).unwrap().count(), 0, "a temporary file is left");
}

#[test]
fn a_killed_steps_worker_that_keeps_a_pipe_open_is_awaited_until_max_time() {
    let mut hosts = BackupHosts::with_step(r#"sh -c 'sleep 600 & kill -9 $$' | gzip >"$new""#);
    hosts.line = hosts.line.replace("--max-time 1h", "--max-time 1s");
    // The worker also keeps standard error open, so `finish` returns only if the worker was stopped.
    let ended = hosts.start("").finish();
    assert_eq!((ended.status, &*ended.stdout), (124, ""), "{}", ended.stderr);
}

#[test]
fn a_failed_ping_in_the_backup_script_does_not_repeat_the_backup() {
    let hosts = BackupHosts::new();
    hosts.assert_call("ROWS=first CURL_STATUS=22", 0, "ping\n", "first");
    hosts.let_minutes_pass(10);
    hosts.assert_call("ROWS=second", 0, "", "first");
}

#[test]
fn a_log_and_an_alert_in_the_crontab_line_are_unaffected_by_skipped_calls() {
    let mut hosts = BackupHosts::new();
    hosts.line += " >>log || echo alert";
    assert_eq!(hosts.call("DUMP_STATUS=3").stdout, "alert\n");
    assert_eq!(hosts.call("ROWS=early").stdout, "");
    hosts.let_minutes_pass(10);
    hosts.assert_call("ROWS=first", 0, "", "first");
    hosts.assert_call("ROWS=second", 0, "", "first");
    assert_eq!(fs::read_to_string(hosts.folder.path().join("log")).unwrap(), "ping\n");
}

#[test]
fn the_job_of_the_crontab_line_runs_again_after_make_due_if_it_was_given_up_or_has_succeeded() {
    let hosts = BackupHosts::new();
    for _ in 0..3 {
        assert_eq!(hosts.call("DUMP_STATUS=3").status, 3);
        hosts.let_minutes_pass(30);
    }
    assert_eq!(hosts.call("ROWS=given_up").stdout, "");
    for (rows, command) in [("first", &["make-due"][..]), ("second", &["make-due", "--repeat"])] {
        assert_eq!(finish(tool_at(&hosts.database.url, &[command, &[&hosts.database.name]].concat())).status, 0);
        hosts.assert_call(&format!("ROWS={rows}"), 0, "ping\n", rows);
        hosts.assert_call("ROWS=skipped", 0, "", rows);
    }
}

#[test]
fn the_line_that_makes_up_for_a_period_passes_that_period_to_the_command_once() {
    let (arguments, folder) = recipe("named-lock run --env-file ", "report", "period");
    let database = database();
    init(&database, &[]);
    fs::write(folder.path().join(".env"), format!("DATABASE_URL={}\n", database.url)).unwrap();
    let line = format!("named-lock run --env-file {arguments}").replace(" report ", &format!(" {} ", database.name));
    let period = "2027-01-01T02:00:00Z";

    let run = |line: &str| {
        let ended = finish(shell(line));
        (ended.status, ended.stdout)
    };
    assert_eq!(run(&line), (0, format!("{period}\n")));
    assert_eq!(run(&line), (75, String::new()));
}

#[test]
fn the_sql_that_uses_the_period_deletes_only_earlier_rows_in_a_session_with_a_local_time_zone() {
    let argument = MANUAL.lines().find_map(|line| line.strip_prefix("mysql shop -e ")).expect("the SQL");
    let sql = finish(shell(&format!("NAMED_LOCK_PERIOD=2027-01-01T02:00:00Z; echo {argument}"))).stdout;
    let database = database();
    let conn = &mut database.connect();
    conn.batch_execute(
        "CREATE TABLE carts (id BIGINT PRIMARY KEY, expires_at TIMESTAMP NULL);
         SET time_zone = '+05:00';
         INSERT INTO carts VALUES (1, '2027-01-01 06:59:59'), (2, '2027-01-01 07:00:00')",
    )
    .unwrap();
    let (_, without_time_zone) = sql.split_once(';').expect("two statements");
    for (sql, first_remaining) in [(without_time_zone, 1), (&sql, 2)] {
        conn.batch_execute(sql).unwrap();
        assert_eq!(number(conn, "SELECT MIN(id) AS number FROM carts"), Some(first_remaining), "{sql}");
    }
}

/// Returns two settings of `TZ` whose dates are a day apart. It is about noon in both time zones, so neither date
/// changes during a test.
fn today_and_tomorrow() -> [String; 2] {
    let hour = (SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs() / 3600 + 12) % 24;
    [format!("TZ=AAA+{hour}"), format!("TZ=AAA-{}", 24 - hour)]
}

#[test]
fn with_the_date_as_its_key_the_crontab_line_is_silent_on_a_host_that_calls_in_the_same_instant() {
    let mut hosts = BackupHosts::new();
    hosts.use_date_as_key();
    let [today, _] = today_and_tomorrow();
    let [winner, loser] = race(server(), &hosts.database.name, |url| {
        fs::write(hosts.folder.path().join(".env"), format!("DATABASE_URL={url}\n")).unwrap();
        hosts.start(&today)
    });
    winner.assert_ends(0, "ping\n");
    loser.assert_ends(0, "");
}

#[test]
fn with_the_date_as_its_key_a_day_that_is_given_up_is_reported_by_each_call_unless_it_is_quiet() {
    let mut hosts = BackupHosts::new();
    hosts.use_date_as_key();
    let [today, _] = today_and_tomorrow();
    for _ in 0..3 {
        assert_eq!(hosts.start(&format!("{today} DUMP_STATUS=3")).status(), 3);
        hosts.let_minutes_pass(30);
    }
    let reported = hosts.call(&today);
    assert_eq!((reported.status, reported.stderr.matches("given up").count()), (3 * 75, 3));
    hosts.line = hosts.line.replace(" -n ", " -n -q ");
    let quiet = hosts.call(&today);
    assert_eq!((quiet.status, &*quiet.stderr), (3 * 75, ""));
}

#[test]
fn with_the_date_as_its_key_the_crontab_line_runs_once_a_day_and_reports_skipping_a_failed_day() {
    let mut hosts = BackupHosts::new();
    hosts.use_date_as_key();
    // With several hosts, the statuses on the failed day would depend on timing.
    hosts.count = 1;
    let [today, tomorrow] = today_and_tomorrow();
    hosts.assert_call(&format!("{today} ROWS=first"), 0, "ping\n", "first");
    hosts.assert_call(&format!("{today} ROWS=second"), 0, "", "first");
    hosts.assert_call(&format!("{tomorrow} DUMP_STATUS=3"), 3, "", "first");
    hosts.assert_call(&format!("{tomorrow} ROWS=early"), 75, "", "first");
    hosts.let_minutes_pass(10);
    hosts.assert_call(&format!("{tomorrow} ROWS=next"), 0, "ping\n", "next");
}

#[test]
fn the_crontab_line_runs_on_one_of_three_hosts_and_the_others_are_silent() {
    let (line, folder) = recipe("*/10 * * * * ", "report", "period");
    let database = database();
    assert_eq!(finish(tool_at(&database.url, &["init", "--apply"])).status, 0);
    fs::write(folder.path().join(".env"), format!("DATABASE_URL={}\n", database.url)).unwrap();
    let hosts =
        [(); 3].map(|()| start_as_service("PATH=/usr/bin:/bin SHELL=/bin/sh", &line)).map(|mut host| host.finish());
    assert!(hosts.iter().all(|host| host.status == 0 && host.stderr.is_empty()), "{hosts:?}");
    assert_no_period_is_repeated(&hosts, "T02:00:00Z\n");
}

/// Asserts that at least one host has run the script `period`, and that each period's start ends with `suffix`. A new
/// period may begin during a test, so a second host may run the job too, but not for the same period.
#[track_caller]
fn assert_no_period_is_repeated(hosts: &[Finished], suffix: &str) {
    let periods: Vec<_> = hosts.iter().map(|host| &host.stdout).filter(|period| !period.is_empty()).collect();
    assert!(!periods.is_empty() && periods.iter().all(|period| period.ends_with(suffix)), "{hosts:?}");
    assert_eq!(HashSet::<_>::from_iter(&periods).len(), periods.len(), "{hosts:?}");
}

#[test]
fn each_of_two_schedules_runs_once_if_three_hosts_start_both_together() {
    let database = database();
    init(&database, &[]);
    let start = |program| {
        let line = format!("{} ./period", line_in_jobs_guide(program).replace("backup", &database.name));
        [(); 3].map(|()| Program::start(shell(&line).env("DATABASE_URL", &database.url)))
    };
    for hosts in ["./incremental", "./full"].map(start) {
        let hosts = hosts.map(|mut host| host.finish());
        assert!(hosts.iter().all(|host| host.status == 0 && host.stderr.is_empty()), "{hosts:?}");
        assert_no_period_is_repeated(&hosts, ":00:00Z\n");
    }
}

#[test]
fn holder_and_break_find_the_lock_of_the_crontab_line() {
    let (line, folder) = recipe("*/10 * * * * ", "report", "step");
    let server = private_server();
    let call = |arguments: &[&str]| finish(tool_at(server.url(), arguments));
    assert_eq!(call(&["init", "--apply"]).status, 0);
    fs::write(folder.path().join(".env"), format!("DATABASE_URL={}\n", server.url())).unwrap();
    let mut host = start_as_service("PATH=/usr/bin:/bin", &line);
    host.stdout.wait_for("step=");
    let (holder, broken) = (call(&["holder", "report"]), call(&["break", "report", "--yes"]));
    assert!(holder.stdout.contains("connection") && broken.status == 0, "{holder:?} {broken:?}");
    assert_eq!(host.status(), 76);
}

#[test]
fn the_systemd_unit_hands_over_to_another_host_when_it_is_stopped() {
    let (line, folder) = recipe("ExecStart=", "worker", "job");
    let socket = socket(server());
    fs::write(folder.path().join("my.cnf"), format!("[client]\nuser=root\nsocket={socket}\n")).unwrap();
    let start = || start_as_service("--ignore-signal=PIPE PATH=/usr/local/bin:/usr/bin:/bin", &line);
    let active = start();
    active.stdout.wait_for("step=");
    for mut host in [active, start()] {
        host.stdout.wait_for("step=");
        host.signal(Signal::TERM);
        assert_eq!(host.finish().status, 128 + 15);
    }
    assert_free("worker");
}

/// Like `nologin`, the shell `/bin/false` runs no command.
#[test]
fn a_worker_that_is_started_with_exec_gets_the_signal_even_if_the_account_has_no_shell() {
    let recipe = MANUAL.split('`').find(|code| code.contains("exec ./worker")).expect("the recipe");
    let line = format!("exec named-lock run {} {}", unique_name("exec"), recipe.replace("/srv", SCRIPTS));
    let mut program = Program::start(shell(&line).env("SHELL", "/bin/false"));
    program.stdout.wait_for("ready\n");
    program.signal(Signal::TERM);
    program.stdout.wait_for("got TERM\n");
    assert_eq!(program.finish().status, 0);
}

#[test]
fn the_entry_point_lets_its_command_clean_up_when_the_container_is_stopped() {
    let Some(mut container) = container() else { return skip("user namespaces") };
    let (line, _folder) = recipe("ENTRYPOINT ", "import", "job");
    container.args(["sh", "-c", r#"exec 3<&0; { read line <&3; kill 1; } & exec "$@""#, "sh"]);
    let mut program = Program::start(container.args(serde_json::from_str::<Vec<String>>(&line).unwrap()));
    program.stdout.wait_for("step=");
    assert!(holder("import").is_some());
    let stopped = program.finish();
    assert!(stopped.status == 128 + 15 && stopped.stdout.contains("step cleans up"), "{stopped:?}");
    assert_free("import");
}

#[test]
fn the_full_backup_waits_for_the_incremental_one_and_then_runs_with_the_variables_of_its_job() {
    let database = database();
    init(&database, &[]);
    let start = |program: &str| {
        let line = format!("{} -c 'echo attempt $NAMED_LOCK_ATTEMPT; cat'", line_in_jobs_guide(program));
        Program::start(shell(&line).env("DATABASE_URL", &database.url))
    };
    let incremental = start("./incremental");
    incremental.stdout.wait_for("attempt");
    let full = start("./full");
    wait_until_one_call_waits(&database);
    assert_eq!(full.stdout.to_string(), "");
    for mut backup in [incremental, full] {
        let ended = backup.finish();
        assert_eq!((ended.status, &*ended.stdout, &*ended.stderr), (0, "attempt 1\n", ""));
    }
}

#[test]
fn during_the_switch_to_per_database_a_key_waits_for_the_run_of_another_key_and_then_runs() {
    let database = database();
    init(&database, &[]);
    let start = |key: &str| {
        let line = format!("{} -c 'echo key $NAMED_LOCK_KEY; cat'", line_in_jobs_guide("./invoice"));
        Program::start(shell(&line).env("DATABASE_URL", &database.url).env("KEY", key))
    };
    let first = start("a");
    first.stdout.wait_for("key a");
    let second = start("b");
    wait_until_one_call_waits(&database);
    for (mut call, expected) in [(first, "key a\n"), (second, "key b\n")] {
        let ended = call.finish();
        assert_eq!((ended.status, &*ended.stdout, &*ended.stderr), (0, expected, ""));
    }
}

mod slow {
    use super::*;

    /// If each call waited until the backup ended, the waiting calls would use up the server's connections.
    #[test]
    fn a_call_during_a_long_backup_stops_waiting_and_exits_silently() {
        // Use a private server, because the recipe's lock has a fixed name that another test uses on the shared server.
        let server = private_server();
        let mut long_backup = connect_to(&server);
        assert_eq!(get_lock(&mut long_backup, "backup", 0), Some(1));
        let line = format!("{} echo ran", line_in_jobs_guide("./full"));
        let mut call = Program::start(shell(&line).env("DATABASE_URL", server.url()));
        call.status_within(2 * PATIENCE);
        let ended = call.finish();
        assert_eq!((ended.status, &*ended.stdout, &*ended.stderr), (0, "", ""));
    }

    #[test]
    fn after_losing_the_locks_a_nested_command_gets_a_long_grace_period_only_if_both_runs_allow_it() {
        let lose_both_locks = |outer_grace: &str| {
            let [outer, inner] = ["outer", "inner"].map(unique_name);
            // The command survives SIGTERM, and exits when its input is closed. The idle limit is long because a
            // shorter one would cap `--grace`.
            let script =
                "trap 'echo terminated' TERM; echo started; until read line; [ $? -le 128 ]; do :; done; echo finished";
            let run = "named-lock run --idle-limit 1h";
            let line = format!(r#"exec {run} {outer_grace} {outer} {run} --grace 30m {inner} bash -c "$0""#);
            let call = Program::start(shell(&line).arg(script));
            call.stdout.wait_for("started");
            [outer, inner].map(|name| holder(&name).expect("a holder")).into_iter().for_each(kill);
            call.stdout.wait_for("terminated");
            call
        };
        let (mut both, mut inner_only) = (lose_both_locks("--grace 30m"), lose_both_locks(""));
        assert_eq!(inner_only.status(), 76);
        assert!(!inner_only.finish().stdout.contains("finished"));
        let both = both.finish();
        assert!(both.status == 76 && both.stdout.contains("finished"), "{both:?}");
    }
}
