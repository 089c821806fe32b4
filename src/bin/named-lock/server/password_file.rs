//! The file of `--password-file`.

use std::{fs, path::Path};

use super::text_file::TextFile;
use crate::failure::Failure;

pub fn read(path: &Path) -> Result<String, Failure> {
    // The message must not repeat the argument, which may be the password itself.
    if let Err(error) = fs::metadata(path) {
        let text = format!("can't read the file given to --password-file, which must be a path: {error}");
        return Err(Failure::usage(text));
    }
    let text = TextFile { kind: "password file", path }.read()?;
    Ok(text.lines().next().unwrap_or_default().to_owned())
}

/// Returns the password that the file holds now. A pipe can't be read twice, and an empty file is being rewritten.
pub fn read_again(path: &Path) -> Option<String> {
    path.is_file().then(|| read(path).ok())?.filter(|password| !password.is_empty())
}
