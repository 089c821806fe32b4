//! Runs a program on a pseudo-terminal.

use std::{
    fs::{self, File},
    io::{self, BufRead, BufReader, Write},
    os::fd::OwnedFd,
    process::{Child, Command},
};

use rustix::{
    process::Pid,
    pty::{OpenptFlags, grantpt, ioctl_tiocgptpeer, openpt, unlockpt},
    termios::{LocalModes, Winsize, tcgetattr, tcgetpgrp, tcsetwinsize},
};
use testkit::{common::wait_until, program::Program};

pub struct Terminal(File);

impl Terminal {
    /// Starts `command` with a new controlling terminal. Both its standard output and its standard error appear in the
    /// `stdout` of the returned `Program`.
    pub fn start(command: &Command) -> (Self, Program) {
        Self::start_sized(command, 24, 80)
    }

    pub fn start_sized(command: &Command, lines: u16, columns: u16) -> (Self, Program) {
        let (terminal, process) = Self::spawn(command, lines, columns);
        let screen = terminal.0.try_clone().expect("one more descriptor");
        (terminal, Program::new(process, screen, io::empty()))
    }

    /// Starts `command` with a new controlling terminal, and closes that terminal once it shows the line `line`.
    pub fn hang_up_after(line: &str, command: &Command) -> Program {
        let (terminal, process) = Self::spawn(command, 24, 80);
        assert!(BufReader::new(terminal.0).lines().map_while(Result::ok).any(|shown| shown == line));
        Program::new(process, io::empty(), io::empty())
    }

    fn spawn(command: &Command, lines: u16, columns: u16) -> (Self, Child) {
        let (ours, theirs) = pair().expect("a pseudo-terminal");
        let terminal = Self(ours);
        terminal.resize(lines, columns);
        let stream = || theirs.try_clone().expect("one more descriptor");
        let mut on_terminal = Command::new("setsid");
        on_terminal.arg("--ctty").arg(command.get_program()).args(command.get_args());
        on_terminal.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
        on_terminal.current_dir(command.get_current_dir().unwrap_or(".".as_ref()));
        on_terminal.stdin(stream()).stdout(stream()).stderr(stream());
        (terminal, on_terminal.spawn().expect("setsid, of util-linux"))
    }

    /// Returns the process group that receives the terminal's signals, such as the SIGINT of Ctrl-C.
    pub fn foreground_group(&self) -> Pid {
        tcgetpgrp(&self.0).expect("a terminal")
    }

    /// Waits until `named-lock` runs on this terminal. The programs that start it may still ignore Ctrl-C, which they
    /// inherit if the tests run in the background.
    pub fn wait_for_tool(&self) {
        let name = || fs::read_to_string(format!("/proc/{}/comm", tcgetpgrp(&self.0).ok()?)).ok();
        wait_until("the program to start", || name().as_deref() == Some("named-lock\n"));
    }

    /// Changes the size of the terminal. The program that runs on the terminal is notified of the change.
    pub fn resize(&self, lines: u16, columns: u16) {
        let size = Winsize { ws_row: lines, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
        tcsetwinsize(&self.0, size).expect("a terminal");
    }

    /// Returns whether the terminal displays the keys that are typed.
    pub fn echoes(&self) -> bool {
        tcgetattr(&self.0).expect("a terminal").local_modes.contains(LocalModes::ECHO)
    }

    pub fn type_in(&mut self, keys: &str) {
        self.0.write_all(keys.as_bytes()).expect("a terminal");
    }
}

fn pair() -> rustix::io::Result<(File, OwnedFd)> {
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let ours = openpt(flags)?;
    grantpt(&ours)?;
    unlockpt(&ours)?;
    let theirs = ioctl_tiocgptpeer(&ours, flags)?;
    Ok((ours.into(), theirs))
}
