//! Keeps the passwords in the program's arguments out of the process list, which every user of the host can read.
//!
//! Safe Rust can't overwrite a process's arguments. So the program executes itself again, with `***` in place of each
//! password. It passes the real arguments in environment variables, which only the same user can read.

use std::{
    env,
    ffi::{OsStr, OsString},
    mem,
    os::unix::{
        ffi::{OsStrExt, OsStringExt},
        process::CommandExt,
    },
    process::Command,
};

use crate::failure::Failure;

/// The options whose value may contain a URL.
const URL_OPTIONS: [&str; 2] = ["--url", "--node"];

/// The prefix of the variables that hold the real arguments. The rest of a variable's name is the argument's index.
const VARIABLE_PREFIX: &str = "NAMED_LOCK_ARGUMENT_";

/// Returns the program's arguments, with their passwords.
pub fn real() -> Vec<OsString> {
    env::args_os().enumerate().map(|(index, shown)| env::var_os(variable(index)).unwrap_or(shown)).collect()
}

/// Replaces this process if its arguments show a password. Returns `Ok` if they show none.
pub fn hide_passwords() -> Result<(), Failure> {
    let (mut arguments, mut variables) = (Vec::from_iter(env::args_os()), Vec::new());
    for index in 1..arguments.len() {
        let is_url = |option: &str| {
            arguments[index - 1] == option || arguments[index].as_bytes().starts_with(format!("{option}=").as_bytes())
        };
        if URL_OPTIONS.into_iter().any(is_url)
            && let Some(masked) = mask(&arguments[index]).filter(|masked| *masked != arguments[index])
        {
            variables.push((variable(index), mem::replace(&mut arguments[index], masked)));
        }
    }
    if variables.is_empty() {
        return Ok(());
    }
    let error = this_program().arg0(&arguments[0]).args(&arguments[1..]).envs(variables).exec();
    Err(Failure::unavailable(format!(
        "can't restart to hide a password from ps(1): {error}; give the URL in an environment variable or a file"
    )))
}

/// Returns a command that executes this program, and has no arguments yet.
pub fn this_program() -> Command {
    Command::new(env::current_exe().unwrap_or_else(|_| env::args_os().next().unwrap_or_default().into()))
}

/// Returns the names of the variables that hold real arguments. The user's command must not inherit them.
pub fn variables() -> impl Iterator<Item = OsString> {
    env::vars_os().map(|(name, _)| name).filter(|name| name.as_bytes().starts_with(VARIABLE_PREFIX.as_bytes()))
}

fn variable(index: usize) -> String {
    format!("{VARIABLE_PREFIX}{index}")
}

/// Replaces the text from the start of the first password to the last `@`, because a password may contain an `@`, and
/// an argument may contain several URLs. Returns `None` if there is no password.
fn mask(argument: &OsStr) -> Option<OsString> {
    let bytes = argument.as_bytes();
    let end = bytes.iter().rposition(|byte| *byte == b'@')?;
    // The first colon ends the URL's scheme, and the second one ends the user name.
    let colon = (0..end).filter(|index| bytes[*index] == b':').nth(1)?;
    Some(OsString::from_vec([&bytes[..=colon], b"***", &bytes[end..]].concat()))
}
