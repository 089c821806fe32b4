//! Tests that a command under `named-lock run` reacts to signals as it would without the wrapper. Also tests what
//! happens to the processes that the command leaves behind.

use rustix::process::{Signal, kill_process};
use testkit::{common::*, database::database, program::Program};

use crate::{
    descendants::{assert_still_held, is_running, pid},
    fixture::*,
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

#[test]
fn a_stopped_job_is_a_success_only_if_its_work_has_finished() {
    for (script, status, stdout, state) in [
        ("trap : EXIT TERM; (echo ready; sleep 1; echo step); echo done", 0, "ready\nstep\ndone\n", "succeeded"),
        // The trap calls `exit` instead of relying on an interrupted `wait`, because the signal may arrive before
        // `wait` has begun.
        ("trap 'echo done; exit 0' TERM; (echo ready; sleep 240) & wait", 128 + 15, "ready\ndone\n", "failed"),
    ] {
        let database = database();
        init(&database, &["--jobs"]);
        let arguments = ["run", &database.name, "--once-per", "100y", "-c", script];
        let mut program = Program::start(&mut tool_at(&database.url, &arguments));
        program.stdout.wait_for("ready");
        terminate(&program);
        let ended = program.finish();
        assert_eq!((ended.status, &*ended.stdout), (status, stdout), "{script}");
        assert!(finish(tool_at(&database.url, &["jobs"])).stdout.contains(state), "{script}");
    }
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

#[test]
fn a_background_step_outlives_a_script_that_fails() {
    let line = "exec $LOCK sh -ec 'echo ready; (sleep 2; echo step) & false; wait'";
    assert_bare_and_wrapped(line, |_| (), 1, "ready\nstep\n");
}
