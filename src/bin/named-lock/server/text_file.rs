//! Reads text files in the encodings and with the line endings that editors on different systems produce.

use std::{fmt::Display, fs, path::Path};

use encoding_rs::{UTF_8, WINDOWS_1252};

use crate::failure::Failure;

pub struct TextFile<'a> {
    /// The name for this kind of file in error messages, such as "password file".
    pub kind: &'static str,
    pub path: &'a Path,
}

impl TextFile<'_> {
    /// Reads and decodes the file. Removes any byte order mark, and converts all line endings to `\n`.
    pub fn read(&self) -> Result<String, Failure> {
        // If the user gave a URL instead of a path, don't quote it in the message, because it may contain a password.
        if self.path.to_string_lossy().contains("://") && !self.path.exists() {
            return Err(Failure::usage(format!(
                "the {} must be a path: give a URL in DATABASE_URL or --url",
                self.kind
            )));
        }
        let bytes = fs::read(self.path).map_err(|error| self.invalid(error))?;
        let encoding = if str::from_utf8(&bytes).is_ok() { UTF_8 } else { WINDOWS_1252 };
        // If the file begins with a byte order mark, `decode` follows that mark and ignores `encoding`.
        let (text, _, is_malformed) = encoding.decode(&bytes);
        if is_malformed || text.contains('\0') {
            return Err(self.invalid("its encoding is unknown; save it as UTF-8"));
        }
        Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
    }

    /// Names this file and the line `number`, for use in a message.
    pub fn line(&self, number: usize) -> String {
        format!("the {} {}: line {number}", self.kind, self.path.display())
    }

    /// Returns a usage error that names this file. `why` must not quote the file's content, which may include
    /// passwords.
    pub fn invalid(&self, why: impl Display) -> Failure {
        Failure::usage(format!("the {} {}: {why}", self.kind, self.path.display()))
    }
}
