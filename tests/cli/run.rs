//! Tests the basic behaviour of `named-lock run`: exit statuses, waiting, signals and lost locks.

use std::{path::Path, process::Command};

use diesel::{connection::SimpleConnection, prelude::*};
use rustix::process::{Pid, Signal, kill_process};
use test_server::Server;

use testkit::{
    clusters::wait_until_waiting_on,
    common::{
        assert_free, assert_free_soon, get_lock, hold_elsewhere, holder, is_alive, kill, server, skip, unique_name,
        wait_until,
    },
    program::Program,
    proxy::Proxy,
};

use crate::{
    fixture::{
        assert_one_message, connect_to, container, finish, private_server, shell, tool, tool_at, wait_for_first_in_line,
    },
    terminal::Terminal,
};

/// A script that prints "ready" and sleeps. When a signal arrives, it prints the signal's name and exits with 7.
const REPORT_SIGNAL: &str = "
    for signal in INT TERM HUP QUIT; do trap \"kill \\$!; echo got $signal; exit 7\" $signal; done
    sleep 20 & echo ready; wait";

fn run(name: &str, arguments: &[&str]) -> Command {
    tool(&[&["run", "--name", name], arguments].concat())
}

fn start(name: &str, arguments: &[&str]) -> Program {
    Program::start(&mut run(name, arguments))
}

#[track_caller]
fn status(name: &str, arguments: &[&str]) -> i32 {
    start(name, arguments).status()
}

/// Runs `script` under the lock, and waits until the script prints "ready".
#[track_caller]
fn start_shell(name: &str, script: &str) -> Program {
    let program = start(name, &["--", "sh", "-c", script]);
    program.stdout.wait_for("ready\n");
    program
}

#[test]
fn exit_status_of_the_command_is_passed_on() {
    let name = unique_name("status");
    for expected in [0, 1, 75, 255] {
        assert_eq!(status(&name, &["--", "sh", "-c", &format!("exit {expected}")]), expected);
    }
    assert_eq!(status(&name, &["sh", "-c", "kill -KILL $$"]), 128 + 9);
    assert_free(&name);
}

#[test]
fn the_command_gets_its_arguments_and_standard_streams_unchanged() {
    let mut program = start(&unique_name("own"), &["printf", "<%s>", "a b", "--name", "-n", "$HOME", ""]);
    assert_eq!(program.status(), 0);
    program.stdout.wait_for("<a b><--name><-n><$HOME><>");
    assert_eq!(program.stderr.to_string(), "");

    let mut program = start(&unique_name("own"), &["cat"]);
    program.close_input();
    assert_eq!(program.status(), 0);
}

#[test]
fn a_command_that_cannot_be_started_exits_with_126_or_127_and_frees_the_lock() {
    let name = unique_name("unrunnable");
    assert_eq!(status(&name, &["no-such-command"]), 127);
    assert_eq!(status(&name, &["/etc/passwd"]), 126);
    assert_free(&name);
}

#[test]
fn a_wrong_command_line_is_refused_before_the_server_is_queried() {
    let nowhere = ["--url", "mysql://nobody@127.0.0.1:1/nowhere"];
    let refused = |name: &str, arguments: &[&str]| status(name, &[&nowhere, arguments].concat());
    assert_eq!(refused("", &["true"]), 64);
    assert_eq!(refused(&"x".repeat(65), &["true"]), 64);
    for wrong in ["", "ten", "-1", "5 parsecs", "inf", "NaN"] {
        assert_eq!(refused("n", &[&format!("-w{wrong}"), "true"]), 64, "{wrong:?}");
    }
    // Users of `GET_LOCK` may pass -1 to wait forever, so the error tells them what to do instead.
    let negative = finish(tool(&["run", "--name", "n", "-w", "-1", "true"]));
    assert!(negative.status == 64 && negative.stderr.contains("to wait for ever, leave it out"), "{negative:?}");
    let long = finish(tool(&["run", "--name", &"x".repeat(65), "true"]));
    assert!(long.status == 64 && long.stderr.contains("65 characters, more than 64: shorten it"), "{long:?}");
    assert_eq!(refused("n", &["--timeout", "1s", "--no-wait", "true"]), 64);
    assert_eq!(refused("n", &["--conflict-exit-code", "256", "true"]), 64);
    for wrong in ["--idle-limit=0.5", "--max-time=0", "--grace=-1"] {
        assert_eq!(refused("n", &[wrong, "true"]), 64, "{wrong}");
    }
    assert_eq!(refused("n", &[]), 64);
    assert_eq!(refused("n", &["true"]), 69, "no server");
}

#[test]
fn commands_with_the_same_lock_name_run_one_at_a_time() {
    let name = unique_name("turns");
    // `mkdir` fails if the folder exists, so a command fails if it overlaps with another one.
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join(unique_name("turns"));
    let folder = folder.to_str().expect("a plain path");
    let arguments = ["--timeout", "2m", "--", "sh", "-c", "mkdir $0 && sleep 0.1 && rmdir $0", folder];
    let mut programs = [(); 4].map(|()| start(&name, &arguments));
    assert_eq!(programs.each_mut().map(Program::status), [0; 4]);
    assert_free(&name);
}

#[test]
fn a_busy_lock_gives_the_conflict_exit_code_and_the_command_does_not_run() {
    let name = unique_name("busy");
    let elsewhere = hold_elsewhere(&name);
    let waits: [(&[&str], i32); 6] = [
        (&["-n"], 75),
        (&["-w", "0"], 75),
        (&["-w", "1"], 75),
        (&["-w", "0.3"], 75),
        (&["--timeout", "600ms"], 75),
        (&["--no-wait", "-E", "9"], 9),
    ];
    for (options, expected) in waits {
        let mut program = start(&name, &[options, &["echo", "ran"]].concat());
        assert_eq!(program.status(), expected, "{options:?}");
        assert_eq!(program.stdout.to_string(), "");
        program.stderr.wait_for(&format!("held by connection {}", elsewhere.id));
        assert_one_message(&program.stderr.to_string(), "was not free within");
        assert!(!program.stderr.to_string().contains("waiting for"), "chatty without a terminal: {}", program.stderr);
    }
}

#[test]
fn signals_are_forwarded_to_the_command_and_the_lock_is_released_after_it_exits() {
    for (signal, signal_name) in
        [(Signal::INT, "INT"), (Signal::TERM, "TERM"), (Signal::HUP, "HUP"), (Signal::QUIT, "QUIT")]
    {
        let name = unique_name("signal");
        let mut program = start_shell(&name, REPORT_SIGNAL);
        program.signal(signal);
        program.stdout.wait_for(&format!("got {signal_name}\n"));
        assert_eq!(program.status(), 7);
        assert_free(&name);
    }
}

#[test]
fn a_command_started_under_nohup_still_ignores_sighup() {
    let command = run(&unique_name("nohup"), &["--", "sh", "-c", "kill -HUP $PPID $$; exit 7"]);
    let mut nohup = Command::new("nohup");
    nohup.args(command.get_args().skip_while(|arg| *arg == "--default-signal")).env("DATABASE_URL", server().url());
    assert_eq!(Program::start(&mut nohup).status(), 7);
}

#[test]
fn the_command_ignores_sigpipe_only_if_env_is_part_of_the_command() {
    let (name, ignore) = (unique_name("sigpipe"), "env --ignore-signal=PIPE");
    let command = "sh -c 'kill -PIPE $$; exit 7'";
    assert_eq!(finish(shell(&format!("{ignore} named-lock run {name} {command}"))).status, 128 + 13);
    assert_eq!(finish(shell(&format!("named-lock run {name} {ignore} {command}"))).status, 7);
}

#[test]
fn a_nested_shared_run_waits_behind_an_exclusive_run_until_its_timeout() {
    let name = unique_name("nested");
    let mut outer = start(&name, &["--shared", "-c", &format!("echo ready; cat; named-lock run -s -w 1 {name} true")]);
    outer.stdout.wait_for("ready\n");
    assert_eq!(status(&name, &["--shared", "true"]), 0);
    let mut exclusive = start(&name, &["true"]);
    wait_for_first_in_line(&format!("{name}:shared#wait"));
    assert_eq!(outer.finish().status, 75);
    assert_eq!(exclusive.status(), 0);
}

#[test]
fn a_signal_ends_the_wait() {
    let name = unique_name("impatient");
    let elsewhere = hold_elsewhere(&name);
    let (_, mut program) = Terminal::start(&run(&name, &["true"]));
    program.stdout.wait_for("waiting for");
    program.signal(Signal::TERM);
    assert_eq!(program.status(), 128 + 15);
    assert_eq!(holder(&name), Some(elsewhere.id));
}

/// The first process of a container receives only the signals for which it has installed a handler.
#[test]
fn a_signal_ends_the_wait_of_the_first_process_of_a_container() {
    let Some(mut container) = container() else { return skip("user namespaces") };
    let (server, program) = (private_server(), env!("CARGO_BIN_EXE_named-lock"));
    let mut holder = connect_to(&server);
    assert_eq!(get_lock(&mut holder, "busy", 0), Some(1));
    let script = format!("exec 3<&0; {{ read line <&3; kill -TERM 1; }} & exec {program} run --name busy true");
    let mut program = Program::start(container.args(["sh", "-c", &script]).env("DATABASE_URL", server.url()));
    wait_until_waiting_on(&server);
    program.close_input();
    assert_eq!(program.status(), 128 + 15);
}

#[test]
fn a_wait_with_a_timeout_ends_even_if_the_server_stops_responding() {
    let server = private_server();
    let (proxy, mut holder) = (Proxy::to(&server), connect_to(&server));
    assert_eq!(get_lock(&mut holder, "busy", 0), Some(1));
    let mut program = Program::start(&mut tool_at(proxy.url(), &["run", "--name", "busy", "-w", "15", "true"]));
    wait_until_waiting_on(&server);
    proxy.partition();
    let ended = program.finish();
    assert_eq!(ended.status, 69);
    assert_one_message(&ended.stderr, "the server does not respond");
}

#[test]
fn a_waiting_run_shows_the_holder_on_a_terminal() {
    let name = unique_name("shown");
    let elsewhere = hold_elsewhere(&name);
    let (_, mut program) = Terminal::start(&run(&name, &["echo", "my turn"]));
    program.stdout.wait_for(&format!("named-lock: waiting for `{name}` for "));
    program.stdout.wait_for(&format!("s or longer by connection {} (", elsewhere.id));
    wait_until("a longer time", || {
        let screen = program.stdout.to_string();
        screen.lines().any(|line| line.contains("held for ") && !line.contains("held for 0s"))
    });
    drop(elsewhere);
    assert_eq!(program.status(), 0);
    program.stdout.wait_for("my turn");
}

#[test]
fn a_lost_lock_terminates_the_command_and_exits_with_76() {
    let name = unique_name("lost");
    let mut program = start_shell(&name, REPORT_SIGNAL);
    kill(holder(&name).expect("a holder"));
    program.stdout.wait_for("got TERM\n");
    assert_eq!(program.status(), 76);
    program.stderr.wait_for("was lost");
}

/// Ctrl-S pauses the terminal's output, which blocks any process that writes to the terminal.
#[test]
fn a_lost_lock_terminates_the_command_even_if_terminal_output_is_paused() {
    let (name, folder) = (unique_name("lost_on_stopped"), tempfile::tempdir().expect("a folder"));
    let ended = folder.path().join("ended");
    // Discard the shell's stderr. Otherwise the shell would write a message about the killed `sleep` to the paused
    // terminal, and block.
    let script = "exec 2>/dev/null; trap 'touch \"$0\"; exit 0' TERM; echo ready; while :; do sleep 0.1; done";
    let command = run(&name, &["--", "sh", "-c", script, ended.to_str().expect("a plain path")]);
    let (mut terminal, mut program) = Terminal::start(&command);
    program.stdout.wait_for("ready");
    terminal.type_in("\x13");
    kill(holder(&name).expect("a holder"));
    wait_until("the command to end", || ended.exists());
    terminal.type_in("\x11");
    assert_eq!(program.status(), 76);
    program.stdout.wait_for("THE LOCK IS LOST");
}

#[test]
fn on_loss_kill_kills_the_command_and_on_loss_nothing_lets_it_continue() {
    let name = unique_name("lost_and_killed");
    let mut killed = start(&name, &["--on-loss", "kill", "--", "sh", "-c", "trap '' TERM; echo ready; read line"]);
    killed.stdout.wait_for("ready\n");
    kill(holder(&name).expect("a holder"));
    assert_eq!(killed.status(), 76);
    killed.stderr.wait_for("the command ended with status 137");

    let name = unique_name("lost_and_let_be");
    let mut spared = start(&name, &["--on-loss", "nothing", "--", "sh", "-c", "echo ready; read line; echo went on"]);
    spared.stdout.wait_for("ready\n");
    kill(holder(&name).expect("a holder"));
    spared.stderr.wait_for("THE LOCK IS LOST");
    spared.close_input();
    assert_eq!(spared.status(), 76);
    spared.stdout.wait_for("went on\n");
}

#[test]
fn a_server_shutdown_is_reported_as_a_lost_lock_while_the_command_still_runs() {
    let server = Server::start(server().product()).expect("a server of its own");
    let script = ["--url", server.url(), "--on-loss", "nothing", "--", "sh", "-c", "echo ready; read line"];
    let mut program = start("gone", &script);
    program.stdout.wait_for("ready\n");
    drop(server);
    program.stderr.wait_for("THE LOCK IS LOST: the command continues, and may overlap with another run");
    program.close_input();
    assert_eq!(program.status(), 76);
}

#[test]
fn a_lock_lost_just_before_the_command_exits_still_gives_status_76() {
    let name = unique_name("lost_late");
    let mut program = start_shell(&name, "echo ready; read line; exit 0");
    kill(holder(&name).expect("a holder"));
    program.close_input();
    assert_eq!(program.status(), 76);
}

#[test]
fn the_session_outlives_the_server_s_idle_timeout() {
    let server = Server::start(server().product()).expect("a server of its own");
    let mut command = run("long", &["--url", server.url(), "sleep", "11"]);
    let mut conn = MysqlConnection::establish(server.url()).expect("a connection");
    // Ten seconds leave enough room for a ping that is late on a busy machine.
    conn.batch_execute("SET GLOBAL wait_timeout = 10").expect("an account of its own");
    let mut program = Program::start(&mut command);
    assert_eq!(program.status(), 0, "{}", program.stderr);

    // A `wait_timeout` of one second equals the usual interval between pings. On a busy machine, the session may time
    // out before its first ping, so retry until a run succeeds.
    conn.batch_execute("SET GLOBAL wait_timeout = 1").expect("an account of its own");
    wait_until("a session that lives", || status("short", &["--url", server.url(), "true"]) == 0);
}

#[test]
fn after_kill_9_the_lock_is_held_until_the_command_has_ended_too() {
    let name = unique_name("kill_9");
    let mut program = start_shell(&name, "echo ready; read line");
    program.signal(Signal::KILL);
    assert_eq!(program.status(), 128 + 9);
    assert_eq!(status(&name, &["--timeout", "300ms", "true"]), 75);
    program.close_input();
    assert_free_soon(&name);
}

#[test]
fn a_background_process_left_by_the_command_does_not_keep_the_session_open() {
    let name = unique_name("left_behind");
    let mut program = start(&name, &["--", "sh", "-c", "echo ready; read line; sleep 30 >/dev/null 2>&1 & echo $!"]);
    program.stdout.wait_for("ready\n");
    let session = holder(&name).expect("a holder");
    program.close_input();
    assert_eq!(program.status(), 0, "{}", program.stderr);
    wait_until("its session to be gone", || !is_alive(session));
    let left = || program.stdout.to_string().strip_circumfix("ready\n", '\n')?.parse().ok();
    wait_until("a process id", || left().is_some());
    let left: i32 = left().expect("a process id");
    kill_process(Pid::from_raw(left).expect("a process id"), Signal::KILL).expect("it is there");
}

#[test]
fn the_exit_of_the_command_is_noticed_even_if_sigchld_is_blocked() {
    let mut command = Command::new("env");
    command.args([
        "--block-signal=CHLD",
        env!("CARGO_BIN_EXE_named-lock"),
        "run",
        "--name",
        &unique_name("blocked"),
        "true",
    ]);
    let mut program = Program::start(command.env("DATABASE_URL", server().url()));
    assert_eq!(program.status(), 0, "{}", program.stderr);
}
