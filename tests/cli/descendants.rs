//! Tests that `named-lock run` does not let the command or its descendants keep working without the lock.
//!
//! A run has two processes besides the command. The *launcher* is the process that the user started. Its child, the
//! *supervisor*, holds the lock and runs the command.

use std::fs;

use rustix::process::{Pid, Signal, getpgid, getsid, kill_process, kill_process_group};
use testkit::{common::*, program::Program, proxy::Proxy};

use crate::{fixture::*, terminal::Terminal};

/// Waits until the program prints `label=PID;`, and returns that process ID.
#[track_caller]
pub fn pid(program: &Program, label: &str) -> Pid {
    let find = || {
        let output = program.stdout.to_string();
        output.split(&format!("{label}=")).skip(1).find_map(|rest| Pid::from_raw(rest.split_once(';')?.0.parse().ok()?))
    };
    wait_until(label, || find().is_some());
    find().unwrap()
}

fn state(pid: Pid) -> Option<char> {
    fs::read_to_string(format!("/proc/{pid}/stat")).ok()?.rsplit_once(") ")?.1.chars().next()
}

pub fn is_running(pid: Pid) -> bool {
    !matches!(state(pid), None | Some('Z' | 'X'))
}

/// Waits until all threads of the process are sleeping.
fn wait_until_asleep(pid: Pid) {
    wait_until("the process to sleep", || {
        let threads = fs::read_dir(format!("/proc/{pid}/task")).expect("a process that runs").flatten();
        let mut ids = threads.filter_map(|thread| Pid::from_raw(thread.file_name().to_str()?.parse().ok()?));
        ids.all(|id| state(id) == Some('S'))
    });
}

/// Returns `root` and all of its descendants, parents first.
pub fn tree(root: Pid) -> Vec<Pid> {
    let children = fs::read_to_string(format!("/proc/{root}/task/{root}/children")).unwrap_or_default();
    let children = children.split_whitespace().filter_map(|child| Pid::from_raw(child.parse().ok()?));
    [root].into_iter().chain(children.flat_map(tree)).collect()
}

/// Waits until each supervisor below `root` has finished starting its command. Call this once the command has printed
/// something.
///
/// On a busy machine, the command may get that far before its supervisor is scheduled again. The supervisor then can't
/// tell whether a signal to the process group has preceded the command's fork, so it forwards that signal too.
pub fn wait_until_started(root: Pid) {
    let name = |pid: &Pid| fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
    tree(root).into_iter().filter(|pid| name(pid) == "lock-supervisor\n").for_each(wait_until_asleep);
}

/// Waits until the supervisor has handled a signal that was sent to the launcher. The signal first wakes the launcher,
/// which then wakes the supervisor.
fn wait_until_handled(launcher: Pid, supervisor: Pid) {
    // Check each process twice, because one of its threads may wake another thread that we have already checked.
    [launcher, launcher, supervisor, supervisor].into_iter().for_each(wait_until_asleep);
}

/// Starts `named-lock run`, and waits until the script `./step` is running. Also returns the script's process ID.
fn start(name: &str, arguments: &[&str]) -> (Program, Pid) {
    let program = Program::start(&mut tool(&[&["run", name], arguments].concat()));
    let step = pid(&program, "step");
    (program, step)
}

#[track_caller]
pub fn assert_still_held(name: &str) {
    assert_eq!(finish(tool(&["run", "-w", "0.5", name, "true"])).status, 75);
}

fn await_ping(proxy: &Proxy) {
    proxy.partition();
    proxy.until_withheld();
    proxy.resume();
}

#[test]
fn processes_left_by_a_stopped_command_get_sigterm_and_end_before_the_release() {
    for (signal, script) in [
        (Signal::TERM, "./job"),
        (Signal::HUP, "./job"),
        (Signal::TERM, "trap 'exit 143' TERM; exec 3<&0; (./step <&3 &); for _ in $(seq 240); do sleep 1; done"),
        (Signal::TERM, "setsid ./job; :"),
    ] {
        let name = unique_name("tree");
        let (mut program, step) = start(&name, &["--grace", "1h", "-c", script]);
        program.signal(signal);
        program.stdout.wait_for("step cleans up");
        assert_still_held(&name);
        let ended = program.finish();
        assert_eq!(ended.status, 128 + signal.as_raw());
        assert!(!is_running(step) && !ended.stdout.contains("job continues"), "{ended:?}");
        assert_free(&name);
    }
}

#[test]
fn after_the_lock_is_lost_descendants_get_sigterm_and_time_to_clean_up() {
    let name = unique_name("grace");
    let (mut program, _) = start(&name, &["-q", "-E", "0", "--grace", "1h", "--idle-limit", "1h", "./job"]);
    kill(holder(&name).unwrap());
    program.stdout.wait_for("step cleans up");
    let ended = program.finish();
    assert_eq!(ended.status, 76);
    assert!(ended.stderr.contains("THE LOCK IS LOST") && !ended.stderr.contains("manager"), "{ended:?}");
}

#[test]
fn after_the_lock_is_lost_processes_that_survive_sigterm_are_killed() {
    let runs = [
        &["--on-loss", "kill", "./job"][..],
        &["--grace", "0.1", "./job"],
        &["--grace", "0.1", "-c", "./step | cat"],
        &["--grace", "0.1", "-c", "trap '' TERM; ./job"],
    ];
    let runs = runs.map(|arguments| {
        let name = unique_name("stubborn");
        let started = start(&name, &[&["--idle-limit", "1h"], arguments].concat());
        kill(holder(&name).unwrap());
        started
    });
    for (mut program, step) in runs {
        assert_eq!(program.status(), 76);
        assert!(!is_running(step) && !program.finish().stdout.contains("job continues"));
    }
}

#[test]
fn the_children_of_a_crashed_command_are_stopped_before_the_release() {
    let name = unique_name("crash");
    let (mut program, _) = start(&name, &["--grace", "1h", "-c", "echo \"job=$$;\"; exec ./job"]);
    kill_process(pid(&program, "job"), Signal::KILL).unwrap();
    program.stdout.wait_for("step cleans up");
    assert_still_held(&name);
    assert_eq!(program.finish().status, 128 + 9);
}

#[test]
fn a_partitioned_host_kills_its_command_before_the_server_frees_the_lock() {
    let (name, proxy) = (unique_name("vanished"), Proxy::to(server()));
    // The command is killed before the server frees the lock, with a margin of one sixth of the idle limit. An idle
    // limit of 30 seconds makes that margin large enough for a busy machine.
    let (mut program, step) = start(&name, &["--url", proxy.url(), "--idle-limit", "30", "--grace", "1h", "./job"]);
    proxy.partition();
    assert_eq!(get_lock(&mut connect(), &name, 60), Some(1));
    assert!(!is_running(step), "the lock was free while the work ran");
    proxy.close();
    assert_eq!(program.status(), 76);
}

/// This test needs MySQL, because MariaDB does not show the variables of another session.
#[test]
fn the_idle_limit_is_a_minute_by_default() {
    if !is_mysql() {
        return skip("MySQL");
    }
    let name = unique_name("minute");
    let program = Program::start(&mut tool(&["run", &name, "-c", "echo ready; read line"]));
    program.stdout.wait_for("ready");
    let query = format!(
        "SELECT CAST(VARIABLE_VALUE AS SIGNED) AS number
         FROM performance_schema.variables_by_thread JOIN performance_schema.threads USING (THREAD_ID)
         WHERE VARIABLE_NAME = 'wait_timeout' AND PROCESSLIST_ID = {}",
        holder(&name).unwrap()
    );
    assert_eq!(number(&mut connect(), &query), Some(60));
}

#[test]
fn after_kill_9_of_the_launcher_pings_continue_and_a_lost_lock_still_stops_the_command() {
    let (name, proxy) = (unique_name("kill_9"), Proxy::to(server()));
    let (mut program, step) = start(&name, &["--url", proxy.url(), "--on-loss", "kill", "./job"]);
    program.signal(Signal::KILL);
    assert_eq!(program.status(), 128 + 9);
    await_ping(&proxy);
    assert!(is_running(step));
    kill(holder(&name).unwrap());
    wait_until("the work to be killed", || !is_running(step));
}

#[test]
fn kill_9_of_the_process_group_stops_descendants_in_other_groups_before_the_release() {
    let script =
        "exec setsid named-lock run $0 --grace 1h -c \"echo 'group=$$;' supervisor=\\$PPID\\;; setsid ./step; :\"";
    let name = unique_name("group");
    let mut program = Program::start(shell(script).arg(&name));
    let [group, supervisor, _] = ["group", "supervisor", "step"].map(|label| pid(&program, label));
    wait_until("the supervisor to detach", || getsid(Some(supervisor)) == Ok(supervisor));
    kill_process_group(group, Signal::KILL).unwrap();
    program.stdout.wait_for("step cleans up");
    assert_still_held(&name);
    assert_eq!(program.finish().status, 128 + 9);
    assert_free_soon(&name);
}

#[test]
fn kill_9_of_the_supervisor_kills_the_command_but_no_unrelated_process() {
    let script = r#"sleep 240 & echo "other=$!;"; exec named-lock run $0 -c 'echo "supervisor=$PPID;"; ./job'"#;
    let mut program = Program::start(shell(script).arg(unique_name("supervisor")));
    let [other, supervisor, step] = ["other", "supervisor", "step"].map(|label| pid(&program, label));
    kill_process(supervisor, Signal::KILL).unwrap();
    assert_eq!(program.status(), 76);
    wait_until("the work to be killed", || !is_running(step));
    assert!(is_running(other));
    kill_process(other, Signal::KILL).unwrap();
}

#[test]
fn a_run_that_is_killed_while_it_waits_never_starts() {
    let name = unique_name("waiter");
    let _elsewhere = hold_elsewhere(&name);
    let mut program = Program::start(&mut tool(&["run", "--verbose", &name, "echo", "ran"]));
    program.stderr.wait_for("waiting for");
    program.signal(Signal::KILL);
    assert_eq!(program.finish().stdout, "");
}

#[test]
fn a_command_suspended_with_ctrl_z_keeps_its_lock_and_its_terminal() {
    let (name, proxy) = (unique_name("suspended"), Proxy::to(server()));
    let script = r#"set -m; named-lock run $0 -c 'echo "job=$$;"; read line </dev/tty; echo "got $line"'
                    echo "suspended with $?"; read line; fg"#;
    let (mut terminal, mut program) = Terminal::start(shell(script).arg(&name).env("DATABASE_URL", proxy.url()));
    let job = pid(&program, "job");
    terminal.type_in("\x1a");
    program.stdout.wait_for("suspended with 148");
    wait_until("the command to stop", || state(job) == Some('T'));
    await_ping(&proxy);
    assert_still_held(&name);
    terminal.type_in("\ninput\n");
    program.stdout.wait_for("got input");
    assert_eq!(program.status(), 0);
}

#[test]
fn ctrl_c_releases_the_lock_and_stops_the_calling_script() {
    let name = unique_name("ctrl_c");
    let script = r#"echo "shell=$$;"; named-lock run $0 sed s/ping/pong/; exit 0"#;
    let (mut terminal, mut program) = Terminal::start(shell(script).arg(&name));
    terminal.type_in("ping\n");
    program.stdout.wait_for("pong");
    // Wait until the shell is blocked on its child. Before that, Ctrl-C would kill the shell immediately.
    wait_until_asleep(pid(&program, "shell"));
    terminal.type_in("\x03");
    assert_eq!(program.status(), 128 + 2);
    assert_free(&name);
}

#[test]
fn ctrl_c_also_ends_background_jobs_that_ignore_sigint() {
    let script = r#"trap 'read line; exit 1' INT; echo "supervisor=$PPID;"; ./step & wait"#;
    let (mut terminal, mut program) =
        Terminal::start(&tool(&["run", &unique_name("background"), "--grace", "0", "-c", script]));
    let [supervisor, step] = ["supervisor", "step"].map(|label| pid(&program, label));
    let launcher = getpgid(Some(step)).unwrap();
    terminal.type_in("\x03");
    // The terminal echoes `^C` only after it has sent the signal.
    program.stdout.wait_for("^C");
    wait_until_handled(launcher, supervisor);
    terminal.type_in("\n");
    assert_eq!(program.status(), 1);
    assert!(!is_running(step));
}

/// The script `su` imitates `su -c`. It starts `./step` in a new session. After a signal, `su` keeps running for a
/// while.
#[test]
fn a_step_in_another_session_is_stopped_before_the_release_after_a_signal_to_the_group() {
    let su = r#"trap 'trap "" TERM; read line; exit 1' INT TERM; exec 3<&0; echo "su=$$;"; setsid ./step <&3 & wait"#;
    let script = r#"echo "supervisor=$PPID;"; sh -c "$SU"; echo next"#;
    // The Ctrl-C case needs a short grace period, because `./step` is signalled only when that period expires. The
    // period begins after the command has waited for `su`. In the SIGTERM case, the command ends immediately, so the
    // grace period must be too long to expire.
    for (is_ctrl_c, grace) in [(true, "1"), (false, "1h")] {
        let name = unique_name("su");
        let mut command = tool(&["run", &name, "--grace", grace, "-c", script]);
        let (mut terminal, mut program) = Terminal::start(command.env("SU", su));
        let [supervisor, su, step] = ["supervisor", "su", "step"].map(|label| pid(&program, label));
        let launcher = getpgid(Some(su)).unwrap();
        if is_ctrl_c {
            terminal.type_in("\x03");
            program.stdout.wait_for("^C");
        } else {
            kill_process_group(launcher, Signal::TERM).unwrap();
        }
        wait_until_handled(launcher, supervisor);
        assert_still_held(&name);
        // The first line of input ends `su`, and the second ends the cleanup of `./step`.
        terminal.type_in("\n\n");
        let status = 128 + if is_ctrl_c { 2 } else { 15 };
        assert_eq!((program.status(), is_running(step)), (status, false), "{}", program.stdout);
    }
}

#[test]
fn usr1_usr2_alrm_and_winch_are_forwarded_to_the_command_but_not_to_its_children() {
    let script = r#"for s in USR1 USR2 ALRM WINCH; do trap "echo got $s" $s; done
                    ./step & while kill -0 $!; do sleep 0.05; done"#;
    let (mut program, step) = start(&unique_name("usr1"), &["-c", script]);
    for (signal, name) in
        [(Signal::USR1, "USR1"), (Signal::USR2, "USR2"), (Signal::ALARM, "ALRM"), (Signal::WINCH, "WINCH")]
    {
        program.signal(signal);
        program.stdout.wait_for(&format!("got {name}"));
    }
    assert!(is_running(step));
    program.signal(Signal::TERM);
    assert_eq!(program.status(), 128 + 15);
}

#[test]
fn a_background_process_keeps_running_after_the_command_succeeds() {
    let name = unique_name("daemon");
    let (mut program, step) = start(&name, &["--grace", "0", "-c", "./step & exit 0"]);
    assert_eq!(program.status(), 0);
    assert_free(&name);
    assert!(is_running(step));
    kill_process(step, Signal::KILL).unwrap();
}

#[test]
fn the_workers_of_a_failed_script_are_stopped_before_the_release() {
    let worker = "exec 3<&0; ./step <&3 & read line";
    let runs = [
        ("env", format!("{worker}; exit 3"), 3),
        ("setsid", format!("set -e; {worker}; false; wait"), 1),
        ("env", format!("sh -c '{worker}; kill -9 $$'; exit"), 128 + 9),
    ];
    let runs = runs.map(|(wrapper, script, status)| {
        let name = unique_name("failed");
        let (mut terminal, program) = Terminal::start(&tool(&["run", &name, wrapper, "sh", "-c", &script]));
        let step = pid(&program, "step");
        let next_holder = Program::start(&mut tool(&["run", &name, "test", "!", "-e", &format!("/proc/{step}")]));
        // The first line of input makes the script fail, and the second ends the cleanup of `./step`.
        terminal.type_in("\n\n");
        (terminal, program, next_holder, status)
    });
    for (_terminal, mut program, mut next_holder, status) in runs {
        program.stdout.wait_for("step cleans up");
        assert_eq!((program.status(), next_holder.status()), (status, 0), "{}", program.stdout);
    }
}

#[test]
fn an_alert_that_a_failed_script_sends_in_the_background_is_delivered_under_the_lock() {
    let name = unique_name("mailer");
    let script = "trap '(sleep 2; named-lock holder $0) &' EXIT; exit 3";
    let ended = finish(tool(&["run", &name, "--grace", "1h", "sh", "-c", script, &name]));
    assert_eq!((ended.status, &*ended.stderr), (3, ""));
    assert!(ended.stdout.starts_with("connection "), "{ended:?}");
}

#[test]
fn after_a_failure_a_worker_that_ignores_sigterm_is_killed_and_a_detached_daemon_is_spared() {
    // The command substitution ends only once the daemon has its own session.
    let script = r#"echo "daemon=$(setsid -f sh -c 'echo $$; exec sleep 240 >/dev/null');"
                    trap '' TERM; sleep 240 & echo "worker=$!;"; exit 3"#;
    let mut program = Program::start(&mut tool(&["run", &unique_name("deaf"), "--grace", "0.1", "-c", script]));
    let [daemon, worker] = ["daemon", "worker"].map(|label| pid(&program, label));
    let outcome = (program.status(), is_running(worker), is_running(daemon));
    kill_process(daemon, Signal::KILL).unwrap();
    assert_eq!(outcome, (3, false, true));
}

#[test]
fn the_command_and_its_step_die_if_the_launcher_and_the_supervisor_are_both_killed() {
    let script = r#"trap '' HUP TERM; echo "supervisor=$PPID; job=$$;"; ./job; sleep 240"#;
    let mut program = Program::start(&mut tool(&["run", &unique_name("both"), "-c", script]));
    let [supervisor, job, step] = ["supervisor", "job", "step"].map(|label| pid(&program, label));
    wait_until_asleep(supervisor);
    program.signal(Signal::KILL);
    assert_eq!(program.status(), 128 + 9);
    kill_process(supervisor, Signal::KILL).unwrap();
    wait_until("the command to die", || !is_running(job) && !is_running(step));
}

#[test]
fn run_reaps_orphans_as_the_first_process_of_a_container() {
    let Some(mut container) = container() else { return skip("user namespaces") };
    // The script creates two orphans, only one of which descends from the command. `kill` succeeds on a zombie, so the
    // loop for an orphan ends only once that orphan is reaped.
    let script = r#"sleep 240 & export OTHER=$!; exec named-lock run $0 -c '
        for orphan in $OTHER $(sleep 240 >/dev/null & echo $!); do while kill $orphan; do sleep 0.05; done; done'"#;
    container.args(["sh", "-c", script, &unique_name("init")]);
    assert_eq!(finish(container).status, 0);
}

#[test]
fn a_command_that_exceeds_max_time_is_stopped_with_its_descendants() {
    let name = unique_name("slow");
    let script = "trap '' TERM; sleep 300 | cat";
    let ended = finish(tool(&["run", "-q", &name, "--max-time", "0.3", "--grace", "0.1", "-c", script]));
    assert_eq!(ended.status, 124);
    assert_one_message(&ended.stderr, "was stopped after 300ms (--max-time)");
    assert_free(&name);
}

#[test]
fn without_proc_the_daemon_of_a_failed_command_does_not_keep_the_lock() {
    let Some(mut container) = container() else { return skip("user namespaces") };
    let script = "mount -t tmpfs none /proc; named-lock run $0 -c 'setsid -f sh -c \"sleep 20; echo ended\"; exit 3'";
    container.args(["sh", "-c", script, &unique_name("no_proc")]);
    let ended = finish(container);
    assert_eq!((ended.status, &*ended.stdout), (3, ""));
    assert_one_message(&ended.stderr, "/proc");
}
