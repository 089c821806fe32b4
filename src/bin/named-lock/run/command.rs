//! Starts the command.
//!
//! On Linux, the kernel kills the command if the supervisor dies. The command's own process has to request that, and
//! safe Rust can't run code between fork(2) and exec(2). So the supervisor starts this program once more, as the
//! *starter*, which makes the request and then replaces itself with the command.

use std::{
    convert::Infallible,
    env,
    ffi::OsString,
    io::{self, ErrorKind},
    os::unix::process::CommandExt,
    process::{self, Command},
};

use rustix::{io::Errno, process::Pid};

use super::launcher::{LAUNCHER, die_with_parent, wait_until_detached};
use crate::{exit_status, failure::Failure, output::may_contain_password};

pub const SHELL: &str = "/bin/sh";

/// The starter's first argument, in place of the program's name. The supervisor's process id and the command follow.
const STARTER_NAME: &str = "lock-starter";

/// Environment variables for the command. A variable whose value is `None` is removed from the environment, so that the
/// command does not inherit a value from an enclosing `named-lock run`.
pub type Variables = Vec<(&'static str, Option<String>)>;

/// Starts the command's process. Call this on the main thread, because the kernel kills that process when the calling
/// thread ends.
pub fn start(words: &[OsString], variables: &Variables) -> Result<Pid, Failure> {
    // This path still works if an upgrade has replaced the program's file during the wait for the lock. It fails if
    // `/proc` is not mounted, in which case we do without the starter.
    let mut starter = Command::new("/proc/self/exe");
    starter.arg0(STARTER_NAME).arg(process::id().to_string()).args(words);
    match cfg!(target_os = "linux").then(|| spawn(&mut starter, variables)) {
        Some(Ok(pid)) => Ok(pid),
        _ => execute(words, |command| spawn(command, variables)),
    }
}

/// If this process is the starter, replaces it with the command, or exits if that fails. Otherwise does nothing.
pub fn exec_if_starter() {
    let mut arguments = env::args_os();
    if arguments.next().is_some_and(|name| name == STARTER_NAME)
        && let [supervisor, words @ ..] = &arguments.collect::<Vec<_>>()[..]
        && !words.is_empty()
    {
        let Err(failure) = die_with_parent(&supervisor.to_string_lossy()).and_then(|()| {
            wait_until_detached();
            execute::<Infallible>(words, |command| Err(command.exec()))
        });
        process::exit(failure.report().into());
    }
}

/// Returns the name of the command's program for use in messages, or "the command" if the name may contain a password.
pub fn name(words: &[OsString]) -> String {
    let name = words[0].to_string_lossy();
    if may_contain_password(&name) { "the command".to_owned() } else { name.into_owned() }
}

/// Passes the command to `start`, and converts an error to the exit status that a shell would use.
fn execute<T>(words: &[OsString], start: impl Fn(&mut Command) -> io::Result<T>) -> Result<T, Failure> {
    let started = match start(Command::new(&words[0]).args(&words[1..])) {
        // Like execvp(3), treat an executable file without a `#!` line as a shell script.
        Err(error) if Errno::from_io_error(&error) == Some(Errno::NOEXEC) => {
            start(Command::new(SHELL).args(["-c", r#"exec "$0" "$@""#]).args(words))
        }
        started => started,
    };
    started.map_err(|error| {
        let is_missing = error.kind() == ErrorKind::NotFound;
        let status = if is_missing { exit_status::NOT_FOUND } else { exit_status::NOT_EXECUTABLE };
        Failure { status, text: format!("{}: {error}", name(words)) }
    })
}

fn spawn(command: &mut Command, variables: &Variables) -> io::Result<Pid> {
    for (name, value) in variables {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
    command.env_remove(LAUNCHER).spawn().map(|child| Pid::from_child(&child))
}
