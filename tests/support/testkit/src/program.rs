//! Runs a program, and lets a test wait for its output and its exit.

use std::{
    fmt,
    io::Read,
    os::unix::process::ExitStatusExt,
    process::{Child, Command, Stdio},
    sync::{Arc, Mutex, PoisonError},
    thread::{self, JoinHandle},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};

use crate::common::{PATIENCE, wait_at_most, wait_until};

/// A running program. Dropping this value kills the program.
pub struct Program {
    process: Child,
    pub stdout: Output,
    pub stderr: Output,
}

impl Program {
    /// Starts `command` and captures its output. The program's standard input is an empty pipe, which stays open until
    /// [`close_input`](Self::close_input) is called or the `Program` is dropped.
    pub fn start(command: &mut Command) -> Self {
        let pipes = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut process = pipes.spawn().expect("a program that was built");
        let (stdout, stderr) = (process.stdout.take().expect("a pipe"), process.stderr.take().expect("a pipe"));
        Self::new(process, stdout, stderr)
    }

    pub fn new(process: Child, stdout: impl Read + Send + 'static, stderr: impl Read + Send + 'static) -> Self {
        Self { process, stdout: Output::of(stdout), stderr: Output::of(stderr) }
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process), signal).expect("a process that runs");
    }

    pub fn close_input(&mut self) {
        self.process.stdin = None;
    }

    /// Waits for the program to exit, and returns its status. If a signal ended it, the status is 128 plus the signal's
    /// number, as in a shell.
    #[track_caller]
    pub fn status(&mut self) -> i32 {
        self.status_within(PATIENCE)
    }

    /// Like [`status`](Self::status), for a program that needs more time.
    #[track_caller]
    pub fn status_within(&mut self, limit: Duration) -> i32 {
        let mut status = None;
        wait_at_most(limit, "the program to end", || {
            status = self.process.try_wait().expect("a child");
            status.is_some()
        });
        status.and_then(|status| status.code().or(status.signal().map(|signal| 128 + signal))).expect("an end")
    }
}

/// The exit status and the complete output of a program.
#[derive(Debug)]
pub struct Finished {
    pub status: i32,
    pub stdout: String,
    pub stderr: String,
}

impl Program {
    /// Closes the program's input, and waits for the program to exit. Also waits until the output pipes are closed. The
    /// program's child processes may keep those pipes open for longer.
    #[track_caller]
    pub fn finish(&mut self) -> Finished {
        self.close_input();
        let status = self.status();
        wait_until("the end of its output", || self.stdout.has_ended() && self.stderr.has_ended());
        Finished { status, stdout: self.stdout.to_string(), stderr: self.stderr.to_string() }
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

/// The text that a program has written to one stream so far.
pub struct Output {
    /// The output is stored as bytes, because a character may be split between two reads.
    bytes: Arc<Mutex<Vec<u8>>>,
    reader: JoinHandle<()>,
}

impl Output {
    /// Starts a thread that reads `source` to its end.
    fn of(mut source: impl Read + Send + 'static) -> Self {
        let bytes = Arc::new(Mutex::new(Vec::new()));
        let read = Arc::clone(&bytes);
        let reader = thread::spawn(move || {
            let mut buffer = [0; 1024];
            // Reading from a closed terminal returns an error instead of end-of-file, so both end the loop.
            while let Ok(count @ 1..) = source.read(&mut buffer) {
                read.lock().expect("no panic").extend_from_slice(&buffer[..count]);
            }
        });
        Self { bytes, reader }
    }

    fn has_ended(&self) -> bool {
        self.reader.is_finished()
    }

    #[track_caller]
    pub fn wait_for(&self, part: &str) {
        wait_until(&format!("{part:?}"), || self.to_string().contains(part));
    }
}

impl fmt::Display for Output {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from_utf8_lossy(&self.bytes.lock().unwrap_or_else(PoisonError::into_inner)))
    }
}
