//! Chooses the password for each new connection. The password may change while the program runs, both in the password
//! file and on the server.

use std::{
    collections::HashMap,
    fs,
    path::{Path, PathBuf},
};

use super::{
    ConnectError,
    challenge::Plugin,
    text_file::{NOT_UTF8, Setting, TextFile, is_garbled},
};
use crate::failure::Failure;

type Password = Option<String>;

/// Tracks which passwords the server has accepted and refused.
///
/// A server may block an account after a few consecutive failed logins. So during a series of failures, we normally
/// don't send a refused password again. The only exception is a refusal that may be due to the driver bug described in
/// the module `challenge`.
#[derive(Default)]
pub struct Passwords {
    /// The path given to `--password-file`.
    pub file: Option<PathBuf>,
    pub plugin: Plugin,
    /// The password of the last successful login. We fall back to this password if the password file has a new
    /// password that the server does not have yet.
    accepted: Password,
    /// The errors from the latest series of consecutive refused logins, grouped by password.
    refused: HashMap<Password, Vec<ConnectError>>,
    has_succeeded_since_refusal: bool,
}

impl Passwords {
    /// Returns the password to try next. If all available passwords are known to be wrong, returns the error of an
    /// earlier refusal instead. `initial` is the password that the program got at startup.
    pub fn next(&self, initial: Option<&str>) -> Result<Password, ConnectError> {
        // Reread the password file only if it is a regular file, because a pipe can't be read twice. Ignore an empty
        // password, which suggests that the file is being rewritten.
        let in_file = self.file.as_deref().filter(|file| file.is_file()).and_then(|file| read(file).ok());
        let in_file = in_file.map(|setting| setting.value).filter(|password| !password.is_empty());
        let newest = in_file.or_else(|| self.accepted.clone()).or_else(|| initial.map(str::to_owned));
        let limit = self.plugin.max_refusals(newest.as_deref());
        let Some(refusals) = self.refused.get(&newest) else { return Ok(newest) };
        // Try the old password before each retry of the new password, because a successful login resets the server's
        // count of consecutive failures.
        let old_refusals = self.refused.get(&self.accepted).map_or(0, Vec::len);
        if self.accepted.is_some() && old_refusals < limit && old_refusals <= refusals.len() {
            return Ok(self.accepted.clone());
        }
        if refusals.len() < limit { Ok(newest) } else { Err(refusals[0].clone()) }
    }

    /// Returns whether the next login will use a new password in place of a password that has worked before.
    pub fn is_next_new(&self) -> bool {
        self.accepted.is_some() && self.next(None).is_ok_and(|next| next != self.accepted)
    }

    pub fn accept(&mut self, password: Password) {
        self.refused.remove(&password);
        (self.accepted, self.has_succeeded_since_refusal) = (password, true);
    }

    pub fn refuse(&mut self, password: Password, error: ConnectError) {
        if self.has_succeeded_since_refusal {
            // The previous login succeeded, so this refusal may mean that the password on the server has changed. The
            // server may now accept a password that it refused earlier, so forget the earlier refusals.
            self.forget_refusals();
        }
        self.refused.entry(password).or_default().push(error);
    }

    pub fn forget_refusals(&mut self) {
        self.refused.clear();
        self.has_succeeded_since_refusal = false;
    }
}

/// Returns the first line of the file given to `--password-file`.
pub fn read(path: &Path) -> Result<Setting, Failure> {
    // Don't quote the path in this message, because the user may have passed the password itself by mistake.
    if let Err(error) = fs::metadata(path) {
        let text = format!("can't read the file given to --password-file, which must be a path: {error}");
        return Err(Failure::usage(text));
    }
    let file = TextFile { kind: "password file", path };
    let (value, source) = (file.read()?.lines().next().unwrap_or_default().to_owned(), file.line(1));
    if is_garbled(&value) {
        return Err(Failure::usage(format!("{source}: the password {NOT_UTF8}")));
    }
    Ok(Setting { value, source })
}

/// Tells the user where a refused password came from, and points out the mistakes that an editor does not show.
pub fn describe_refused(password: &str, source: &str) -> String {
    let mistake = match password {
        "" => ", and is empty",
        _ if password.trim() != password => ", and begins or ends with whitespace, which counts as part of it",
        _ => "",
    };
    format!("the password came from {source}{mistake}")
}
