//! Starts the command.

use std::{
    ffi::OsString,
    io::ErrorKind,
    process::{Child, Command},
};

use rustix::{io::Errno, process::Pid};

use super::launcher::{LAUNCHER, spawn_and_detach};
use crate::{arguments, exit_status, failure::Failure, output::may_contain_password};

pub const SHELL: &str = "/bin/sh";

/// The variable from which a run learns that the command of another run has started it.
pub const NESTED: &str = "NAMED_LOCK_NESTED";

/// Environment variables for the command. A variable whose value is `None` is removed from the environment, so that the
/// command does not inherit a value from an enclosing `named-lock run`.
pub type Variables = Vec<(&'static str, Option<String>)>;

pub fn start(words: &[OsString], variables: &Variables) -> Result<Pid, Failure> {
    let spawned = spawn_and_detach(|| match spawn(Command::new(&words[0]).args(&words[1..]), variables) {
        // Like execvp(3), treat an executable file without a `#!` line as a shell script.
        Err(error) if Errno::from_io_error(&error) == Some(Errno::NOEXEC) => {
            spawn(Command::new(SHELL).args(["-c", r#"exec "$0" "$@""#]).args(words), variables)
        }
        spawned => spawned,
    });
    spawned.map(|child| Pid::from_child(&child)).map_err(|error| {
        let is_missing = error.kind() == ErrorKind::NotFound;
        let status = if is_missing { exit_status::NOT_FOUND } else { exit_status::NOT_EXECUTABLE };
        Failure::new(status, format!("{}: {error}", name(words)))
    })
}

/// Returns the name of the command's program for use in messages, or "the command" if the name may contain a password.
pub fn name(words: &[OsString]) -> String {
    let name = words[0].to_string_lossy();
    if may_contain_password(&name) { "the command".to_owned() } else { name.into_owned() }
}

fn spawn(command: &mut Command, variables: &Variables) -> std::io::Result<Child> {
    for (name, value) in variables {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
    for name in arguments::variables().chain([LAUNCHER.into()]) {
        command.env_remove(name);
    }
    command.env(NESTED, "1").spawn()
}
