//! Tests that a command under `named-lock run` reacts to signals as it would without the wrapper. Also tests what
//! happens to the processes that the command leaves behind.

use rustix::process::{Pid, Signal, getpgid, kill_process, kill_process_group, test_kill_process};
use testkit::{common::*, program::Program};

use crate::{
    descendants::{assert_still_held, is_running, pid},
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
    let mut command =
        tool_at(&job.0.url, &["run", &job.0.name, "--once-per", "36500d", "--grace", "0.1", "bash", "-c"]);
    let (terminal, program) =
        Terminal::start(command.arg(format!("{script}; echo \"job=$$;\"; until read -t 0.05; do :; done")));
    let group = getpgid(Some(pid(&program, "job"))).unwrap();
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

#[test]
fn a_job_that_continues_after_sighup_or_sigusr1_succeeds() {
    let job = Job::new();
    let (_terminal, mut program, launcher) = start_job(&job, "trap : USR1; trap 'sleep 2; exit 0' HUP");
    [Signal::USR1, Signal::HUP].into_iter().for_each(|signal| kill_process(launcher, signal).unwrap());
    assert_eq!(program.status(), 0, "{}", program.stdout);
    job.assert_run("--once-per 36500d echo ran", 75, "");
}

#[test]
fn a_job_that_continues_after_sigquit_or_ctrl_c_succeeds() {
    let jobs = [Job::new(), Job::new()];
    let mut runs = jobs.each_ref().map(|job| start_job(job, "trap 'sleep 2; exit 0' INT QUIT"));
    kill_process(runs[0].2, Signal::QUIT).unwrap();
    runs[1].0.type_in("\x03");
    assert_eq!(runs.each_mut().map(|(_, program, _)| program.status()), [0, 0]);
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
