//! Finds out which signals were sent to the command's process group, and kills the command if the supervisor dies.
//!
//! A signal looks the same to its receiver whether it was sent to one process or to a group. So the supervisor keeps
//! a *witness*, which is an idle sibling of the command that reports each signal it receives. Nobody has a reason to
//! signal the witness alone, so a signal that reaches the witness has also reached the rest of its group.
//!
//! The witness is a shell, and not another process of this program. Otherwise `kill $(pidof named-lock)` would reach
//! the witness but not the command, and the command would never get that signal.
//!
//! The witness also outlives `kill -9` of the launcher and the supervisor, and then kills the command's tree of
//! processes. The kernel's parent-death signal would miss the command's children. Safe Rust could also request that
//! signal only by starting this program a third time, which makes a short run about 15% slower.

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

/// The witness's program, whose arguments are the numbers of the signals to report.
const SCRIPT: &str = concat!(
    // Print the number of each signal. Such a signal also makes `read` fail, so `t` distinguishes it from the end of
    // the input.
    r#"for s; do trap "t=1; echo $s" $s; done; trap '' PIPE TSTP TTIN TTOU; "#,
    // Rename the process, so that `killall sh` misses it.
    "printf signal-witness >/proc/self/comm; ",
    // Execute the supervisor's requests. The input ends without an `exit` only if the supervisor has died.
    r#"while t=; read -r s && eval "$s" || [ "$t" ]; do :; done; "#,
    // Kill the command, whose id is `p`, and its descendants. Suspend each process first, so that it can't fork.
    "k() { kill -STOP $1; for f in /proc/$1/task/*/children; do c=; read -r c <$f; for x in $c; do k $x; done; done; ",
    r#"kill -KILL $1; }; [ "$p" ] && k $p"#,
);

/// A witness that takes longer than this to respond is dismissed.
const RESPONSE_LIMIT: Duration = Duration::from_secs(5);

/// The witness of a run. It reports nothing if it could not be started, or once it has been dismissed.
pub struct Witness(Option<Shell>);

struct Shell {
    process: Child,
    lines: Lines<BufReader<UnixStream>>,
}

impl Witness {
    /// Starts the witness in this process's group. Only Linux has a witness, and only if `/bin/sh` exists.
    pub fn start() -> Self {
        Self(cfg!(target_os = "linux").then(Shell::start).and_then(Result::ok))
    }

    /// Returns the witness's process id, or `None` if there is no witness.
    pub fn pid(&self) -> Option<Pid> {
        self.0.as_ref().map(|shell| Pid::from_child(&shell.process))
    }

    /// Tells the witness which process to kill if the supervisor dies before [`Self::finish`]. If the supervisor dies
    /// between starting the command and this call, the command survives.
    pub async fn guard(&mut self, command: Pid) {
        if let Some(shell) = &mut self.0 {
            // The write fails only if the witness has died, which the next read notices.
            let _ = shell.lines.get_mut().write_all(format!("p={command}\n").as_bytes()).await;
        }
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
        self.collect("echo\n").await
    }

    /// Like [`Self::catch_up`], but also ends the witness.
    pub async fn finish(&mut self) -> Vec<Signal> {
        self.collect("exit\n").await
    }

    async fn collect(&mut self, request: &str) -> Vec<Signal> {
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

    /// Sends `request`, and collects the reports that precede the shell's response. The shell runs its pending traps
    /// before it responds or exits. Returns an error once it has exited.
    async fn collect(&mut self, request: &str, signals: &mut Vec<Signal>) -> io::Result<()> {
        // Resume the witness, in case its group has been suspended with SIGSTOP.
        kill_process(Pid::from_child(&self.process), Signal::CONT)?;
        self.lines.get_mut().write_all(request.as_bytes()).await?;
        while let Some(signal) = self.read().await? {
            signals.push(signal);
        }
        Ok(())
    }

    /// Reads one line, and returns `None` if that line is the response to `echo`.
    async fn read(&mut self) -> io::Result<Option<Signal>> {
        let line = self.lines.next_line().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok(line.parse().ok().and_then(Signal::from_named_raw))
    }
}
