//! Tests that a command under `named-lock run` reacts to signals as it would without the wrapper. Also tests what
//! happens to the processes that the command leaves behind.

use std::fs;

use rustix::process::{Pid, Signal, kill_process, kill_process_group, test_kill_process};
use testkit::{common::*, program::Program};

use crate::{
    descendants::{assert_still_held, is_running, pid, wait_until_started},
    fixture::*,
    run_as_job::Job,
    terminal::Terminal,
};

/// Runs the shell command `line` twice. `$LOCK` is empty the first time, and expands to `named-lock run` the second
/// time. Calls `stop` on each process once it has printed "ready". Asserts that both processes end with `status` and
/// `stdout`.
#[track_caller]
fn assert_bare_and_wrapped(line: &str, stop: impl Fn(&Program), status: i32, stdout: &str) {
    let name = unique_name("same");
    let programs = [String::new(), format!("named-lock run {name}")].map(|lock| {
        let program = Program::start(shell(line).env("LOCK", lock));
        program.stdout.wait_for("ready\n");
        stop(&program);
        program
    });
    let ended = programs.map(|mut program| program.finish());
    assert!(ended.iter().all(|ended| ended.status == status && ended.stdout == stdout), "{line}: {ended:?}");
    assert_free(&name);
}

fn terminate(program: &Program) {
    program.signal(Signal::TERM);
}

#[test]
fn a_signal_reaches_only_the_worker_so_its_child_finishes_the_task() {
    for (signal, name) in [(Signal::TERM, "TERM"), (Signal::HUP, "HUP"), (Signal::INT, "INT"), (Signal::QUIT, "QUIT")] {
        let stop = |program: &Program| {
            program.signal(signal);
            program.stdout.wait_for("got");
        };
        assert_bare_and_wrapped("exec $LOCK ./worker", stop, 0, &format!("ready\ngot {name}\ntask finished\n"));
    }
}

#[test]
fn a_cleanup_trap_runs_to_completion_after_sigterm() {
    for line in [
        // timeout(1) signals its child first, and then its whole process group. The second signal could kill the
        // cleanup, so the argument 240 makes the script sleep until that signal has arrived.
        "exec timeout 1h $LOCK ./cleanup 240",
        "exec $LOCK timeout 1h ./cleanup 240",
        "exec $LOCK ${LOCK:+$LOCK.inner} ./cleanup",
        "exec $LOCK bash -c 'exec > >(tee /dev/null); . ./cleanup'",
    ] {
        assert_bare_and_wrapped(line, terminate, 3, "ready\ncleaned up\n");
    }
}

#[test]
fn a_trap_waits_for_a_foreground_step_but_can_stop_a_background_one() {
    for (script, stdout) in [
        // The loop keeps the shell alive in case the signal arrives late.
        (
            r#"trap "exit 3" TERM; (echo ready; sleep 2; echo step); for _ in $(seq 240); do sleep 1; done"#,
            "ready\nstep\n",
        ),
        (r#"trap "kill \$!; wait; exit 3" TERM; (echo ready; exec sleep 240) & wait"#, "ready\n"),
    ] {
        assert_bare_and_wrapped(&format!("exec $LOCK sh -c '{script}'"), terminate, 3, stdout);
    }
}

#[test]
fn an_orphaned_worker_gets_sigterm_but_its_child_does_not() {
    let name = unique_name("orphan");
    let mut program = Program::start(&mut tool(&["run", &name, "--grace", "1h", "-c", "./worker; :"]));
    program.stdout.wait_for("ready");
    terminate(&program);
    program.stdout.wait_for("got TERM");
    assert_still_held(&name);
    assert_eq!(program.finish().stdout, "ready\ngot TERM\ntask finished\n");
}

#[test]
fn leftover_processes_are_killed_after_the_grace_period() {
    let script = "(trap '' TERM; echo ready; sleep 30; echo survived); :";
    let mut program = Program::start(&mut tool(&["run", &unique_name("left"), "--grace", "0.1", "-c", script]));
    program.stdout.wait_for("ready");
    terminate(&program);
    let ended = program.finish();
    assert_eq!((ended.status, &*ended.stdout), (128 + 15, "ready\n"));
    assert_eq!(ended.stderr.matches("sent SIGKILL").count(), 1, "{ended:?}");
}

/// Starts a job on its own terminal, and waits until `script` is ready. Also returns the run's process group.
fn start_job(job: &Job, script: &str) -> (Terminal, Program, Pid) {
    start_job_with(job, "env", script)
}

/// Like [`start_job`], but the program `wrapper` starts the script.
fn start_job_with(job: &Job, wrapper: &str, script: &str) -> (Terminal, Program, Pid) {
    let mut command =
        tool_at(&job.0.url, &["run", &job.0.name, "--once-per", "36500d", "--grace", "0.1", wrapper, "bash", "-c"]);
    let (terminal, program) =
        Terminal::start(command.arg(format!("{script}; echo ready; until read -t 0.05; do :; done")));
    program.stdout.wait_for("ready");
    let group = terminal.foreground_group();
    wait_until_started(group);
    (terminal, program, group)
}

#[test]
fn a_job_that_was_told_to_stop_is_retried_even_if_it_exits_with_0() {
    type Stop = fn(&mut Terminal, Pid);
    let stops: [(Stop, i32); 4] = [
        (|_, launcher| kill_process(launcher, Signal::TERM).unwrap(), 128 + 15),
        (|_, group| kill_process_group(group, Signal::TERM).unwrap(), 128 + 15),
        (|terminal, _| terminal.type_in("\x03"), 128 + 2),
        (|terminal, _| terminal.type_in("\x1c"), 128 + 3),
    ];
    let job = Job::new();
    for (stop, status) in stops {
        let (mut terminal, mut program, group) = start_job(&job, "trap 'exit 0' INT QUIT TERM");
        stop(&mut terminal, group);
        assert_eq!(program.status(), status, "{}", program.stdout);
        program.stdout.wait_for("counts as unfinished");
        assert_eq!(job.start("jobs", "--success-within 1d").status(), 2);
    }
    job.assert_run("--once-per 36500d printenv NAMED_LOCK_ATTEMPT", 0, "5");
}

/// A trap that ends the script with 0, but only after the time in which a signal could pass for a reload.
const SLOW_TRAP: &str = "trap 'sleep 2; exit 0' HUP INT QUIT";

#[test]
fn a_job_is_retried_after_a_signal_from_its_terminal_or_to_its_group_however_long_its_trap_takes() {
    type Stop = fn(&mut Terminal, Pid);
    let stops: [(Stop, i32); 4] = [
        (|terminal, _| terminal.type_in("\x03"), 128 + 2),
        (|terminal, _| terminal.type_in("\x1c"), 128 + 3),
        (|_, group| kill_process_group(group, Signal::HUP).unwrap(), 128 + 1),
        (|_, group| kill_process_group(group, Signal::QUIT).unwrap(), 128 + 3),
    ];
    // With `setsid`, the command leaves the process group, as it does under timeout(1).
    let runs = ["env", "setsid"].map(|wrapper| {
        stops.map(|(stop, status)| {
            let job = Job::new();
            let (mut terminal, program, group) = start_job_with(&job, wrapper, SLOW_TRAP);
            stop(&mut terminal, group);
            (job, terminal, program, status)
        })
    });
    for (job, _terminal, mut program, status) in runs.into_iter().flatten() {
        assert_eq!(program.status(), status, "{}", program.stdout);
        job.assert_run("--once-per 36500d printenv NAMED_LOCK_ATTEMPT", 0, "2");
    }
}

/// A logout ends the first program of a pipeline, so the job sees the end of its input, and exits with 0 too early.
#[test]
fn a_job_that_ignores_sighup_is_retried_after_a_logout_has_cut_its_input_short() {
    let job = Job::new();
    let run = r#"named-lock run $0 --once-for k nohup sh -c 'sleep 0.5; echo "command=$$;"; exec cat'"#;
    let line = format!(r#"echo "group=$$;"; trap : HUP; sleep 240 | {run}"#);
    let mut command = shell(r#"exec setsid bash -c "$1" "$0""#);
    let mut program = Program::start(command.args([&job.0.name, &line]).env("DATABASE_URL", &job.0.url));
    let [group, _] = ["group", "command"].map(|label| pid(&program, label));
    kill_process_group(group, Signal::HUP).unwrap();
    assert_eq!(program.status(), 128 + 1, "{}", program.stderr);
    job.assert_run("--once-for k printenv NAMED_LOCK_ATTEMPT", 0, "2");
}

/// The import has a step that resets HUP, as Node.js does. Under `nohup`, that step's death would pass as a success.
#[test]
fn the_guides_detached_job_stores_all_rows_despite_a_logout() {
    let (job, folder) = (Job::new(), tempfile::tempdir().unwrap());
    let guide = include_str!("../../docs/cli.md");
    let line = guide.lines().find(|line| line.ends_with("</dev/null >log 2>&1")).expect("the recipe");
    // The import stops after its first row until the file `go` exists. It gives up if the test has deleted its folder.
    let step = "read row; echo $row; while [ -e rows.gz -a ! -e go ]; do sleep 0.1; done; cat";
    let import = format!("#!/bin/sh\nzcat rows.gz | env --default-signal=HUP sh -c '{step}' | cat >stored\n");
    fs::write(folder.path().join("import.txt"), import).unwrap();
    // Like an interactive shell, this one passes the terminal's hangup on to its jobs.
    let login = format!(
        "trap 'trap - HUP; kill -HUP 0' HUP; seq 8 | gzip >rows.gz; install import.txt import\n{line}
        while [ -e rows.gz -a ! -s stored ]; do sleep 0.1; done; echo ready; sleep 240 & wait"
    );
    let mut command = shell(&login.replace(" import ./", &format!(" {} ./", job.0.name)));
    command.current_dir(&folder).env("DATABASE_URL", &job.0.url);
    assert_eq!(Terminal::hang_up_after("ready", &command).status(), 128 + 1);
    fs::write(folder.path().join("go"), "").unwrap();
    job.assert_run("--once-for v1 --done-exit-code 9 -w 1h echo ran", 9, "");
    assert_eq!(fs::read_to_string(folder.path().join("stored")).unwrap(), "1\n2\n3\n4\n5\n6\n7\n8\n");
}

/// The kernel sends SIGHUP only to the leader of the terminal's session. That is `named-lock` here, and under `ssh -t`.
#[test]
fn a_job_whose_terminal_hangs_up_is_retried_however_long_its_trap_takes() {
    let job = Job::new();
    let script = format!("{SLOW_TRAP}; echo ready; for _ in {{1..2400}}; do sleep 0.1; done");
    let command = tool_at(&job.0.url, &["run", &job.0.name, "--once-for", "k", "bash", "-c", &script]);
    assert_eq!(Terminal::hang_up_after("ready", &command).status(), 128 + 1);
    job.assert_run("--once-for k printenv NAMED_LOCK_ATTEMPT", 0, "2");
}

#[test]
fn a_job_that_continues_after_sighup_sigquit_or_sigusr1_to_the_program_alone_succeeds() {
    let runs = [Signal::HUP, Signal::QUIT].map(|signal| {
        let job = Job::new();
        let (terminal, program, launcher) = start_job(&job, &format!("trap : USR1; {SLOW_TRAP}"));
        [Signal::USR1, signal].into_iter().for_each(|signal| kill_process(launcher, signal).unwrap());
        (job, terminal, program)
    });
    for (job, _terminal, mut program) in runs {
        assert_eq!(program.status(), 0, "{}", program.stdout);
        job.assert_run("--once-per 36500d echo ran", 75, "");
    }
}

#[test]
fn sigurg_from_another_process_does_not_stop_a_job() {
    let job = Job::new();
    let script = r#"trap 'exit 0' VTALRM; echo "supervisor=$PPID;""#;
    let (_terminal, mut program, launcher) = start_job(&job, script);
    [launcher, pid(&program, "supervisor")].into_iter().for_each(|to| kill_process(to, Signal::URG).unwrap());
    // This signal takes the same route, so the job ends only after SIGURG has arrived.
    kill_process(launcher, Signal::VTALARM).unwrap();
    assert_eq!(program.status(), 0, "{}", program.stdout);
}

#[test]
fn the_worker_of_a_job_that_exits_with_0_after_ctrl_c_is_stopped() {
    let job = Job::new();
    let script = r#"trap '' HUP INT; sleep 60 & echo "worker=$!;"; trap 'exit 0' INT"#;
    let (mut terminal, mut program, _) = start_job(&job, script);
    let worker = pid(&program, "worker");
    terminal.type_in("\x03");
    assert_eq!((program.status(), is_running(worker)), (128 + 2, false));
}

#[test]
fn a_job_that_signals_its_own_process_group_succeeds() {
    for script in [
        r#"trap "exit" INT TERM; trap "kill 0" EXIT; sleep 1 & true"#,
        r#"trap "trap \"\" TERM; kill 0" EXIT"#,
        r#"trap "" INT; kill -INT 0"#,
        // A subshell repeats the signal, and is reaped while the launcher is suspended.
        r#"trap "" TERM; read -r _ _ _ _ launcher _ </proc/$$/stat
           kill 0; sleep 0.05; kill -STOP $launcher; (kill 0); kill -CONT $launcher"#,
    ] {
        let job = Job::new();
        let mut command = shell(&format!("setsid -w named-lock run --once-per 36500d $0 sh -c '{script}'"));
        command.arg(&job.0.name).env("DATABASE_URL", &job.0.url);
        let ended = finish(command);
        assert_eq!(ended.status, 0, "{script}: {ended:?}");
    }
}

#[test]
fn a_job_that_was_told_to_stop_is_unfinished_even_if_it_then_signals_its_own_group() {
    let job = Job::new();
    let (_terminal, mut program, group) = start_job(&job, r#"trap 'trap "" TERM; kill 0; exit 0' TERM"#);
    kill_process_group(group, Signal::TERM).unwrap();
    assert_eq!(program.status(), 128 + 15, "{}", program.stdout);
}

#[test]
fn a_signal_after_the_end_of_a_job_does_not_undo_its_success() {
    let job = Job::new();
    let mut program = job.start("run", r#"--once-for k -c 'setsid -f sleep 2; echo "job=$$;"'"#);
    let command = pid(&program, "job");
    wait_until("the command to be reaped", || test_kill_process(command).is_err());
    program.signal(Signal::TERM);
    assert_eq!(program.status(), 0);
}

#[test]
fn a_service_that_a_trap_starts_stays_alive_without_the_lock() {
    // The trap waits until the service has its own session, because `named-lock` gives an orphan only half a second to
    // become a daemon.
    let script = r#"trap 'setsid sleep 60 >&- 2>&- & echo "service=$!;"
                          while [ $(cut -d" " -f6 /proc/$!/stat) != $! ]; do sleep 0.01; done; exit 0' TERM
                    echo ready; for _ in $(seq 2400); do sleep 0.1; done"#;
    let name = unique_name("service");
    let mut program = Program::start(&mut tool(&["run", &name, "-c", script]));
    program.stdout.wait_for("ready");
    terminate(&program);
    let (service, ended) = (pid(&program, "service"), program.finish());
    assert!(ended.status == 0 && is_running(service), "{ended:?}");
    kill_process(service, Signal::KILL).unwrap();
    assert_one_message(&ended.stderr, &format!("process {service} is a daemon, and continues without the lock"));
    assert_free(&name);
}

#[test]
fn the_command_inherits_no_connection() {
    // A command may inherit connections that other tests have opened. Start both commands from the same shell, so that
    // they inherit the same ones.
    let listed = finish(shell(&format!("ls /dev/fd; named-lock run {} ls /dev/fd >&2", unique_name("fd"))));
    assert_eq!(listed.stderr, listed.stdout);
}

#[test]
fn sighup_used_for_a_reload_does_not_stop_background_processes_at_a_later_exit() {
    let script = "trap reloaded=yes HUP; echo ready; until [ $reloaded ]; do sleep 0.1; done; sleep 2; (sleep 2; echo service) &";
    let line = format!("exec $LOCK sh -c '{script}'");
    assert_bare_and_wrapped(&line, |program| program.signal(Signal::HUP), 0, "ready\nservice\n");
}

/// A shell runs its trap only after its foreground child has exited, so that child needs SIGTERM too.
#[test]
fn the_child_of_a_leftover_script_gets_sigterm_in_time_for_the_script_to_clean_up() {
    let script = r#"bash -c 'trap "echo cleaned up" TERM; (echo ready; exec sleep 240)'; :"#;
    // The cleanup gets half of the grace period. With `--grace 30`, that is enough time even on a busy machine.
    let mut program = Program::start(&mut tool(&["run", &unique_name("nested"), "--grace", "30", "-c", script]));
    program.stdout.wait_for("ready");
    terminate(&program);
    assert_eq!(program.finish().stdout, "ready\ncleaned up\n");
}
