//! Finds out which signals were sent to the command's whole process group.
//!
//! A signal looks the same to its receiver whether it was sent to one process or to a group. So the supervisor keeps
//! a *witness*, which is an idle sibling of the command that reports each signal it receives. Nobody has a reason to
//! signal the witness alone, so a signal that reaches the witness has also reached the rest of its group.
//!
//! The witness is a shell, and not another process of this program. Otherwise `kill $(pidof named-lock)` would reach
//! the witness but not the command, and the command would never get that signal.

use std::{
    future::pending,
    io,
    os::{fd::OwnedFd, unix::net},
    process::{Child, Command, Stdio},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines},
    net::UnixStream,
    time::timeout,
};

use super::{command::SHELL, signals};

/// Prints the number of each signal that is among the script's arguments, and an empty line for each line of input. A
/// signal makes `read` fail, so the variable `t` distinguishes a signal from the end of the input. The script renames
/// its process, so that `killall sh` misses it.
const SCRIPT: &str = concat!(
    r#"for s; do trap "t=1; echo $s" $s; done; trap '' TSTP TTIN TTOU; printf signal-witness >/proc/self/comm; "#,
    r#"while t=; read -r s && echo || [ "$t" ]; do :; done"#
);

/// A witness that takes longer than this to respond is dismissed.
const RESPONSE_LIMIT: Duration = Duration::from_secs(5);

/// The witness of a run. It reports nothing if it could not be started, or once it has been dismissed.
pub struct Witness(Option<Shell>);

struct Shell {
    process: Child,
    lines: Lines<BufReader<UnixStream>>,
}

enum Request {
    Respond,
    Exit,
}

impl Witness {
    /// Starts the witness in this process's group. Only Linux has a witness, and only if `/bin/sh` exists.
    pub fn start() -> Self {
        Self(cfg!(target_os = "linux").then(Shell::start).and_then(Result::ok))
    }

    /// Waits until the witness reports a signal. This method is cancel safe.
    pub async fn next_signal(&mut self) -> Signal {
        if let Some(shell) = &mut self.0
            && let Ok(Some(signal)) = shell.read().await
        {
            return signal;
        }
        self.dismiss();
        pending().await
    }

    /// Returns all signals that the witness has received by now, and that it has not reported yet.
    pub async fn catch_up(&mut self) -> Vec<Signal> {
        self.collect(Request::Respond).await
    }

    /// Like [`Self::catch_up`], but also ends the witness.
    pub async fn finish(&mut self) -> Vec<Signal> {
        self.collect(Request::Exit).await
    }

    async fn collect(&mut self, request: Request) -> Vec<Signal> {
        let mut signals = Vec::new();
        if let Some(shell) = &mut self.0
            && !matches!(timeout(RESPONSE_LIMIT, shell.collect(request, &mut signals)).await, Ok(Ok(())))
        {
            self.dismiss();
        }
        signals
    }

    /// Kills and reaps the witness.
    fn dismiss(&mut self) {
        // If the witness has died, the supervisor may have reaped it already. Its id could then belong to another
        // process, so kill it only if it is still a running child.
        if let Some(Shell { mut process, .. }) = self.0.take()
            && let Ok(None) = process.try_wait()
        {
            let _ = process.kill().and_then(|()| process.wait());
        }
    }
}

impl Shell {
    fn start() -> io::Result<Self> {
        let (ours, theirs) = net::UnixStream::pair()?;
        ours.set_nonblocking(true)?;
        let (lines, theirs) = (BufReader::new(UnixStream::from_std(ours)?).lines(), OwnedFd::from(theirs));
        let numbers = signals::passed_on().map(|signal| signal.as_raw().to_string());
        let mut shell = Command::new(SHELL);
        shell.args(["-c", SCRIPT, "signal-witness"]).args(numbers).env_clear();
        Ok(Self { process: shell.stdin(theirs.try_clone()?).stdout(theirs).stderr(Stdio::null()).spawn()?, lines })
    }

    /// Collects the reports that precede the shell's response. The shell runs its pending traps before it responds or
    /// exits. Returns an error once it has exited.
    async fn collect(&mut self, request: Request, signals: &mut Vec<Signal>) -> io::Result<()> {
        // Resume the witness, in case its group has been suspended with SIGSTOP.
        kill_process(Pid::from_child(&self.process), Signal::CONT)?;
        match request {
            Request::Respond => self.lines.get_mut().write_all(b"\n").await?,
            Request::Exit => self.lines.get_mut().shutdown().await?,
        }
        while let Some(signal) = self.read().await? {
            signals.push(signal);
        }
        Ok(())
    }

    /// Reads one line, and returns `None` if that line is the response to [`Request::Respond`].
    async fn read(&mut self) -> io::Result<Option<Signal>> {
        let line = self.lines.next_line().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok(line.parse().ok().and_then(Signal::from_named_raw))
    }
}
