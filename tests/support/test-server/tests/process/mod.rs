//! Helpers that run the `test-server` program and send signals to processes.

use std::fmt::Display;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// A running `test-server` program, which owns a database server. Dropping this value kills the program.
pub struct ServerProgram(Child);

impl ServerProgram {
    pub fn command(environment: &[(&str, &str)]) -> Command {
        // Tests that run in the background or under nohup ignore some signals, and the program would ignore them too.
        // `--default-signal` restores the default handling.
        let mut command = Command::new("env");
        command.args(["--default-signal", env!("CARGO_BIN_EXE_test-server")]).envs(environment.iter().copied());
        command
    }

    pub fn start(environment: &[(&str, &str)]) -> ServerProgram {
        ServerProgram::spawn(ServerProgram::command(environment))
    }

    pub fn spawn(mut command: Command) -> ServerProgram {
        ServerProgram(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap())
    }

    pub fn pid(&self) -> u32 {
        self.0.id()
    }

    /// Waits until the program has started its server, and returns the server's process id and URL.
    pub fn server(&mut self) -> (u32, String) {
        let lines = BufReader::new(self.0.stdout.take().unwrap()).lines();
        let lines = lines.take(4).map(Result::unwrap).collect::<Vec<_>>();
        let pid = lines[3].strip_prefix("process ").unwrap().parse().unwrap();
        (pid, lines[1].clone())
    }

    pub fn signal(&self, name: &str) {
        signal(name, self.pid());
    }
}

impl Drop for ServerProgram {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Sends a signal to the process `to`. A negative number addresses a process group.
pub fn signal(name: &str, to: impl Display) {
    assert!(kill(name, to));
}

pub fn is_alive(pid: u32) -> bool {
    kill("0", pid)
}

fn kill(name: &str, to: impl Display) -> bool {
    let line = format!("kill -s {name} -- {to} 2>/dev/null");
    Command::new("/bin/sh").args(["-c", &line]).status().unwrap().success()
}

/// Polls `condition` until it is true, and panics if that takes longer than `limit`.
#[track_caller]
pub fn wait_until(limit: Duration, condition: impl Fn() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < limit, "not so after {limit:?}");
        sleep(Duration::from_millis(10));
    }
}
