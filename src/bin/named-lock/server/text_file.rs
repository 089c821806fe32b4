//! Reads text files as editors on any system save them.

use std::{fmt::Display, fs, path::Path};

use encoding_rs::{UTF_8, WINDOWS_1252};

use crate::failure::Failure;

pub struct TextFile<'a> {
    /// What messages call it, such as "password file".
    pub kind: &'static str,
    pub path: &'a Path,
}

impl TextFile<'_> {
    /// Returns the text without a byte order mark, and with `\n` between its lines.
    pub fn read(&self) -> Result<String, Failure> {
        // The message must not repeat a URL, which may contain a password.
        if self.path.to_string_lossy().contains("://") && !self.path.exists() {
            return Err(Failure::usage(format!(
                "the {} must be a path: give a URL in DATABASE_URL or --url",
                self.kind
            )));
        }
        let bytes = fs::read(self.path).map_err(|error| self.invalid(error))?;
        let encoding = if str::from_utf8(&bytes).is_ok() { UTF_8 } else { WINDOWS_1252 };
        // A byte order mark overrides the encoding.
        let (text, _, is_malformed) = encoding.decode(&bytes);
        if is_malformed || text.contains('\0') {
            return Err(self.invalid("its encoding is unknown; save it as UTF-8"));
        }
        Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
    }

    /// `why` must not quote the file, which may contain passwords.
    pub fn invalid(&self, why: impl Display) -> Failure {
        Failure::usage(format!("the {} {}: {why}", self.kind, self.path.display()))
    }
}
