//! Runs the current test program again as a child process, and exchanges messages with it.

use std::{
    env,
    ffi::OsStr,
    io::{BufRead, BufReader, Write},
    process::{ChildStdin, ChildStdout, Command, ExitStatus, Stdio},
};

/// The environment variable that holds the child's arguments. They can't go on the command line, because the test
/// harness would parse them.
const ARGUMENTS: &str = "TESTKIT_CHILD_ARGUMENTS";
const SEPARATOR: char = '\u{1f}';

/// Distinguishes the child's messages from the output of its test harness.
const MESSAGE_PREFIX: &str = "child: ";

/// The parent's handle for a child process. Dropping it kills the child.
pub struct Child {
    process: std::process::Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Child {
    /// Starts the child, which can read `arguments` by calling [`arguments()`]. If the program has a test harness,
    /// `harness` is the command line for that harness.
    pub fn start(arguments: &[&str], harness: &[&str]) -> Self {
        let mut process = Command::new(env::current_exe().expect("this program"))
            .args(harness.iter().map(OsStr::new))
            .env(ARGUMENTS, arguments.join(&SEPARATOR.to_string()))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("a process");
        let input = process.stdin.take().expect("its input");
        let output = BufReader::new(process.stdout.take().expect("its output"));
        Self { process, input, output }
    }

    /// Waits for the next message that the child sends with [`send_to_parent`]. Panics if the child ends first.
    #[track_caller]
    pub fn receive(&mut self) -> String {
        let mut line = String::new();
        loop {
            line.clear();
            assert_ne!(self.output.read_line(&mut line).expect("its output"), 0, "the process has ended");
            if let Some((_, message)) = line.split_once(MESSAGE_PREFIX) {
                return message.trim_end().to_owned();
            }
        }
    }

    /// Lets the child return from its call of [`wait_for_parent`].
    pub fn proceed(&mut self) {
        self.input.write_all(b"go\n").expect("its input");
    }

    pub fn id(&self) -> u32 {
        self.process.id()
    }

    pub fn wait(&mut self) -> ExitStatus {
        self.process.wait().expect("its end")
    }

    /// Kills the child with SIGKILL, and waits for it to end.
    pub fn kill(mut self) -> ExitStatus {
        self.process.kill().expect("a process that lives");
        self.wait()
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Returns the arguments of [`Child::start`] if this process is a child, and `None` otherwise. On Linux, the call also
/// arranges for the child to be killed when its parent ends.
pub fn arguments() -> Option<Vec<String>> {
    let arguments = env::var(ARGUMENTS).ok()?;
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL));
    Some(arguments.split(SEPARATOR).map(str::to_owned).collect())
}

/// Sends a message from the child to its parent, which reads it with [`Child::receive`].
pub fn send_to_parent(what: impl std::fmt::Display) {
    println!("{MESSAGE_PREFIX}{what}");
    std::io::stdout().flush().expect("its output");
}

/// Blocks the child until its parent calls [`Child::proceed`].
pub fn wait_for_parent() {
    std::io::stdin().read_line(&mut String::new()).expect("its input");
}
