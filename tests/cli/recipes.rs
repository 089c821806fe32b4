//! Runs the command lines from the beginning of docs/cli.md, and those from docs/jobs.md.

use std::{fs, os::unix::fs::symlink};

use rustix::process::Signal;
use tempfile::TempDir;
use testkit::{
    common::*,
    database::{Database, database},
    program::Program,
};

use crate::fixture::*;

/// Finds the line of docs/cli.md that begins with `prefix`, and returns the rest of that line together with a temporary
/// folder. The folder replaces `/srv/shop` in the line. It contains a link named `program`, which points to the test
/// script `script`.
fn recipe(prefix: &str, program: &str, script: &str) -> (String, TempDir) {
    let line = include_str!("../../docs/cli.md").lines().find_map(|line| line.strip_prefix(prefix)).expect(prefix);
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

#[test]
fn the_crontab_line_runs_on_one_of_three_hosts_and_the_others_are_silent() {
    let (line, folder) = recipe("*/10 * * * * ", "report", "period");
    let database = database();
    assert_eq!(finish(tool_at(&database.url, &["init", "--apply"])).status, 0);
    fs::write(folder.path().join(".env"), format!("DATABASE_URL={}\n", database.url)).unwrap();
    let hosts = [(); 3].map(|()| start_as_service("PATH=/usr/bin:/bin SHELL=/bin/sh", &line).finish());
    assert!(hosts.iter().all(|host| host.status == 0 && host.stderr.is_empty()), "{hosts:?}");
    assert!(hosts[0].stdout.ends_with("T02:00:00Z\n"), "{hosts:?}");
    // A new period may begin during the test, so another host may run the job too. That host must not repeat the first
    // host's period.
    assert!(hosts[1..].iter().all(|host| host.stdout != hosts[0].stdout), "{hosts:?}");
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
