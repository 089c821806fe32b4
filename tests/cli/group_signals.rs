//! Tests that a signal reaches the command once, whether it was sent to `named-lock`, to its process group or to both.

use std::{fs, thread::sleep, time::Duration};

use rustix::process::{Pid, Signal, getsid, kill_process, kill_process_group};
use testkit::{common::*, program::Program};

use crate::{
    descendants::{is_running, pid, tree, wait_until_started},
    fixture::*,
    terminal::Terminal,
};

/// A run that leads its own process group, and whose command is or starts the script `./listener`.
struct Run {
    program: Program,
    launcher: Pid,
}

impl Run {
    /// `wrapper` is a program that starts `named-lock`. If there is one, the field `launcher` has its process id.
    fn start(wrapper: &str, arguments: &str) -> Self {
        let line = format!("echo \"launcher=$$;\"; exec setsid {wrapper} named-lock run $0 {arguments}");
        let program = Program::start(shell(&line).arg(unique_name("group")));
        let [launcher, _] = ["launcher", "command"].map(|label| pid(&program, label));
        wait_until_started(launcher);
        Self { program, launcher }
    }

    fn count(&self, report: &str) -> usize {
        self.program.stdout.to_string().matches(report).count()
    }

    /// Asserts that the command has received `signal` exactly `times` times. Any duplicate would arrive before the
    /// SIGVTALRM that this method sends through `launcher`.
    #[track_caller]
    fn assert_received(&self, launcher: Pid, signal: &str, times: usize) {
        let (report, markers) = (format!("command got {signal}"), self.count("got VTALRM"));
        wait_until(&report, || self.count(&report) >= times);
        kill_process(launcher, Signal::VTALARM).unwrap();
        wait_until("the marker", || self.count("got VTALRM") > markers);
        assert_eq!(self.count(&report), times, "{}", self.program.stdout);
    }
}

#[test]
fn a_signal_to_the_group_arrives_once_and_so_does_a_later_one_to_the_launcher() {
    // With `setsid`, the command leaves the group, and depends on `named-lock` for both signals.
    for command in ["./listener", "setsid ./listener", "named-lock run $0.inner ./listener"] {
        let run = Run::start("", command);
        for (signal, name) in
            [(Signal::TERM, "TERM"), (Signal::INT, "INT"), (Signal::HUP, "HUP"), (Signal::USR1, "USR1")]
        {
            kill_process_group(run.launcher, signal).unwrap();
            run.assert_received(run.launcher, name, 1);
            kill_process(run.launcher, signal).unwrap();
            run.assert_received(run.launcher, name, 2);
        }
    }
}

/// With `setsid`, the command is out of the terminal's reach, and depends on `named-lock` for the signal.
#[test]
fn ctrl_c_arrives_once() {
    for wrapper in ["env", "setsid"] {
        let (mut terminal, program) = Terminal::start(&tool(&["run", &unique_name("typed"), wrapper, "./listener"]));
        pid(&program, "command");
        let run = Run { program, launcher: terminal.foreground_group() };
        wait_until_started(run.launcher);
        for times in 1..=3 {
            terminal.type_in("\x03");
            run.assert_received(run.launcher, "INT", times);
        }
        terminal.type_in("\x04");
    }
}

/// Calls `send` at many different moments of a run's start, and asserts that the run ends with `status` each time.
/// `send` gets the run's terminal and its process group.
fn assert_stops_while_starting(status: i32, send: impl Fn(&mut Terminal, Pid)) {
    for delay in 0..25 {
        let mut command = tool(&["run", "--verbose", &unique_name("starting"), "sleep", "600"]);
        // Copying a large environment delays the command's fork by some milliseconds.
        command.envs((0..5000).map(|number| (format!("FILLER_{number}"), "")));
        let (mut terminal, mut program) = Terminal::start(&command);
        while !program.stdout.to_string().contains("executing") {
            sleep(Duration::from_micros(100));
        }
        let group = terminal.foreground_group();
        sleep(Duration::from_millis(delay));
        send(&mut terminal, group);
        assert_eq!(program.status(), status, "{}", program.stdout);
    }
}

#[test]
fn sigterm_to_the_group_stops_a_command_that_is_just_starting() {
    assert_stops_while_starting(128 + 15, |_, group| kill_process_group(group, Signal::TERM).unwrap());
}

#[test]
fn ctrl_c_stops_a_command_that_is_just_starting() {
    assert_stops_while_starting(128 + 2, |terminal, _| terminal.type_in("\x03"));
}

#[test]
fn ctrl_c_stops_a_run_whose_supervisor_is_just_starting() {
    for delay in 0..25 {
        let mut command = tool(&["run", &unique_name("starting"), "sleep", "600"]);
        command.envs((0..5000).map(|number| (format!("FILLER_{number}"), "")));
        let (mut terminal, mut program) = Terminal::start(&command);
        terminal.wait_for_tool();
        sleep(Duration::from_millis(2 * delay));
        terminal.type_in("\x03");
        assert_eq!(program.status(), 128 + 2, "{}", program.stdout);
    }
}

/// timeout(1) signals its child first, and then its whole process group.
#[test]
fn the_signal_of_timeout_arrives_once() {
    let run = Run::start("timeout 1h", "./listener");
    let timeout = run.launcher;
    kill_process(timeout, Signal::ALARM).unwrap();
    run.assert_received(tree(timeout)[1], "TERM", 1);
}

/// By default, systemd signals every process of a unit. `kill $(pidof named-lock)` leaves the command out.
#[test]
fn a_signal_to_each_process_of_the_run_or_of_the_program_arrives_once() {
    let is_program = |pid: &Pid| fs::read_link(format!("/proc/{pid}/exe")).unwrap().ends_with("named-lock");
    for only_program in [false, true] {
        let run = Run::start("", "./listener");
        let targets = tree(run.launcher).into_iter().filter(|pid| !only_program || is_program(pid));
        let targets: Vec<_> = targets.map(|pid| pid.to_string()).collect();
        assert_eq!(finish(shell(&format!("kill {}", targets.join(" ")))).status, 0);
        run.assert_received(run.launcher, "TERM", 1);
    }
}

#[test]
fn a_worker_that_outlives_its_script_gets_the_groups_sigterm_once() {
    let mut run = Run::start("", "--grace 1h -c './listener; :'");
    kill_process_group(run.launcher, Signal::TERM).unwrap();
    run.program.stdout.wait_for("got TERM");
    run.program.stderr.wait_for(&format!("process {}", pid(&run.program, "command")));
    let ended = run.program.finish();
    assert_eq!((ended.status, ended.stdout.matches("got TERM").count()), (128 + 15, 1), "{ended:?}");
}

#[test]
fn a_worker_that_starts_after_the_groups_sigterm_gets_sigterm() {
    // `named-lock` can't tell which came first, because the supervisor is suspended until the worker is running.
    let script = r#"trap "./listener worker <&3 & exit 1" TERM; exec 3<&0; echo "command=$$; supervisor=$PPID;"
                    while :; do sleep 0.05; done"#;
    let run = Run::start("", &format!("--grace 4 -c '{script}'"));
    let supervisor = pid(&run.program, "supervisor");
    wait_until("the supervisor to detach", || getsid(Some(supervisor)) == Ok(supervisor));
    kill_process(supervisor, Signal::STOP).unwrap();
    kill_process_group(run.launcher, Signal::TERM).unwrap();
    let worker = pid(&run.program, "worker");
    kill_process(supervisor, Signal::CONT).unwrap();
    wait_until("the worker to be signalled", || run.count("worker got TERM") == 1 || !is_running(worker));
    assert_eq!(run.count("worker got TERM"), 1, "{}", run.program.stderr);
}

#[test]
fn each_signal_of_a_sender_that_never_sleeps_arrives() {
    let run = Run::start("", "./listener");
    let sender = format!("for _ in 1 2 3; do kill -USR1 {}; for _ in {{1..60000}}; do :; done; done", run.launcher);
    assert_eq!(finish(shell(&sender)).status, 0);
    run.assert_received(run.launcher, "USR1", 3);
}

#[test]
fn sigterm_is_forwarded_after_max_time_has_expired() {
    let run = Run::start("", "--max-time 2 --grace 1h ./listener");
    run.assert_received(run.launcher, "TERM", 1);
    kill_process(run.launcher, Signal::TERM).unwrap();
    run.assert_received(run.launcher, "TERM", 2);
}

/// The flood lasts until the run has ended, so the test fails if the run waits for the end of the flood.
#[test]
fn a_flood_of_signals_does_not_keep_the_run_from_ending() {
    let script = r#"trap "echo got WINCH" WINCH; echo "command=$$;"; for _ in $(seq 2400); do sleep 0.1; done"#;
    let mut run = Run::start("", &format!("-c '{script}'"));
    // The sender never sleeps, which makes `named-lock` wait the longest for each signal.
    let flood = "while [ $SECONDS -lt 120 ] && kill -WINCH $0; do :; done";
    let _sender = Program::start(shell(flood).arg(run.launcher.to_string()));
    wait_until("the flood to arrive", || run.count("got WINCH") >= 10);
    kill_process(run.launcher, Signal::TERM).unwrap();
    assert_eq!(run.program.status(), 128 + 15);
}
