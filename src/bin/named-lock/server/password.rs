//! Which password a new connection sends, although it may change while the program runs.

use std::{
    collections::HashMap,
    fs,
    path::{Path, PathBuf},
};

use super::{ConnectError, challenge::Plugin, text_file::TextFile};
use crate::failure::Failure;

type Password = Option<String>;

/// A server may block an account after a few failed logins in a row, so a password is repeated among them only if its
/// refusal may be the fault of the driver.
#[derive(Default)]
pub struct Passwords {
    pub file: Option<PathBuf>,
    pub plugin: Plugin,
    /// The password of the last successful login. It still works if the file was changed before the server.
    accepted: Password,
    /// The latest refusals in a row.
    refused: HashMap<Password, Vec<ConnectError>>,
    has_succeeded_since_refusal: bool,
}

impl Passwords {
    /// Returns the password to try, or the earlier error if each counts as wrong. `initial` is the one from the start.
    pub fn next(&self, initial: Option<&str>) -> Result<Password, ConnectError> {
        // A pipe can't be read twice, and an empty file is being rewritten.
        let in_file = self.file.as_deref().filter(|file| file.is_file()).and_then(|file| read(file).ok());
        let in_file = in_file.filter(|password| !password.is_empty());
        let newest = in_file.or_else(|| self.accepted.clone()).or_else(|| initial.map(str::to_owned));
        let limit = self.plugin.max_refusals(newest.as_deref());
        let Some(refusals) = self.refused.get(&newest) else { return Ok(newest) };
        // The old password goes before each retry of the new one, because a success ends the failures in a row.
        let old_refusals = self.refused.get(&self.accepted).map_or(0, Vec::len);
        if self.accepted.is_some() && old_refusals < limit && old_refusals <= refusals.len() {
            return Ok(self.accepted.clone());
        }
        if refusals.len() < limit { Ok(newest) } else { Err(refusals[0].clone()) }
    }

    /// Returns whether the next password replaces one that has worked.
    pub fn is_next_new(&self) -> bool {
        self.accepted.is_some() && self.next(None).is_ok_and(|next| next != self.accepted)
    }

    pub fn accept(&mut self, password: Password) {
        self.refused.remove(&password);
        (self.accepted, self.has_succeeded_since_refusal) = (password, true);
    }

    pub fn refuse(&mut self, password: Password, error: ConnectError) {
        if self.has_succeeded_since_refusal {
            // The server has changed, perhaps to a password that it refused before.
            self.forget_refusals();
        }
        self.refused.entry(password).or_default().push(error);
    }

    pub fn forget_refusals(&mut self) {
        self.refused.clear();
        self.has_succeeded_since_refusal = false;
    }
}

/// Reads the file of `--password-file`.
pub fn read(path: &Path) -> Result<String, Failure> {
    // The message must not repeat the argument, which may be the password itself.
    if let Err(error) = fs::metadata(path) {
        let text = format!("can't read the file given to --password-file, which must be a path: {error}");
        return Err(Failure::usage(text));
    }
    let text = TextFile { kind: "password file", path }.read()?;
    Ok(text.lines().next().unwrap_or_default().to_owned())
}
