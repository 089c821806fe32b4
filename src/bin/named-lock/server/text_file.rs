//! Reads the text files that the user passes: env files, option files and password files.

use std::{fmt::Display, fs::File, io::Read, path::Path};

use encoding_rs::UTF_8;

use crate::failure::Failure;

pub const MAX_MIB: usize = 1;
pub const MAX_BYTES: usize = MAX_MIB << 20;

/// The end of the message about a value that [`is_garbled`].
pub const NOT_UTF8: &str = "is not UTF-8; save the file as UTF-8";

/// Returns whether `text` comes from bytes that [`TextFile::read`] could not decode.
pub fn is_garbled(text: &str) -> bool {
    text.contains(char::REPLACEMENT_CHARACTER)
}

/// A value, and where the user has given it.
#[derive(Clone)]
pub struct Setting {
    pub value: String,
    /// The place for messages, such as a [line of a file](TextFile::line).
    pub source: String,
}

pub struct TextFile<'a> {
    /// The name for this kind of file in error messages, such as "password file".
    pub kind: &'static str,
    pub path: &'a Path,
}

impl TextFile<'_> {
    /// Reads and decodes the file. Removes any byte order mark, and converts all line endings to `\n`.
    ///
    /// Invalid bytes are not an error, because they may be in a comment. The caller must check the values that it uses
    /// with [`is_garbled`].
    pub fn read(&self) -> Result<String, Failure> {
        // If the user gave a URL instead of a path, don't quote it in the message, because it may contain a password.
        if self.path.to_string_lossy().contains("://") && !self.path.exists() {
            return Err(Failure::usage(format!(
                "the {} must be a path: give a URL in DATABASE_URL or --url",
                self.kind
            )));
        }
        let mut bytes = Vec::new();
        File::open(self.path)
            .and_then(|file| file.take(MAX_BYTES as u64 + 1).read_to_end(&mut bytes))
            .map_err(|error| self.invalid(error))?;
        if bytes.len() > MAX_BYTES {
            return Err(self.invalid(format!("it is larger than {MAX_MIB} MiB; check that this is the right file")));
        }
        // `decode` follows a byte order mark, so it also reads UTF-16.
        let (text, ..) = UTF_8.decode(&bytes);
        if text.contains('\0') {
            return Err(self.invalid("it contains a NUL character; save it as UTF-8"));
        }
        // A later line begins with a byte order mark if somebody has concatenated two files.
        Ok(text.replace("\r\n", "\n").replace('\r', "\n").replace("\n\u{feff}", "\n"))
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
