//! Finds the files that an option file includes with a directive, such as `!include` or `?includedir`.

use std::{
    fs::{self, File},
    io::ErrorKind::PermissionDenied,
    path::{Path, PathBuf},
};

use super::{
    system,
    text_file::{NOT_UTF8, is_garbled},
};

/// The characters that begin a directive. Newer versions of MariaDB accept `?`, which works like `!` but skips the
/// files and directories that the user has no permission to read.
pub const MARKERS: [char; 2] = ['!', '?'];

/// Returns the files that `directive` names. As in the standard command-line clients, a missing file is skipped, but a
/// missing directory is an error. So is a missing file that other clients may find, because it could name the server.
pub fn included_files(directive: &str) -> Result<Vec<PathBuf>, String> {
    // A garbled path would be skipped as missing. A `#` may begin a comment, which `why_missed` reports.
    if directive.split('#').next().is_some_and(is_garbled) {
        return Err(format!("the directive {NOT_UTF8}"));
    }
    let skips_denied = directive.starts_with('?');
    let words = directive.strip_prefix(MARKERS).and_then(|rest| rest.trim_start().split_once(char::is_whitespace));
    let mut paths = match words.map(|(word, rest)| (word, rest.trim())) {
        Some(("include", name)) => {
            let path = expand_home(name);
            if is_missing(&path)
                && let Some(why) = why_missed(name)
            {
                return Err(format!("the included file is not found, because {why}"));
            }
            vec![path]
        }
        // The standard clients don't expand `~` in the name of a directory.
        Some(("includedir", folder)) => match fs::read_dir(folder) {
            Ok(entries) => {
                let paths = entries.flatten().map(|entry| entry.path());
                paths.filter(|path| path.extension().is_some_and(|extension| extension == "cnf")).collect()
            }
            Err(error) if skips_denied && error.kind() == PermissionDenied => Vec::new(),
            Err(error) => return Err(format!("{folder}: {error}")),
        },
        _ => Vec::new(),
    };
    paths.retain(|path| !(is_missing(path) || skips_denied && is_denied(path)));
    paths.sort();
    Ok(paths)
}

fn expand_home(name: &str) -> PathBuf {
    match (name.strip_prefix("~/"), system::home()) {
        (Some(rest), Some(home)) => format!("{home}/{rest}").into(),
        _ => name.into(),
    }
}

/// Returns the reason and the remedy if `name`, which this program did not find, may name a file for other clients.
fn why_missed(name: &str) -> Option<&'static str> {
    // MySQL 9.7 allows a comment after the name, whereas MariaDB takes the comment as part of the name.
    if name.split_once('#').is_some_and(|(before, _)| expand_home(before.trim_end()).is_file()) {
        return Some("the comment counts as part of its name; move the comment to a separate line");
    }
    match name.split_once('/') {
        Some(("~", _)) => system::home().is_none().then_some("HOME is not set; write the full path"),
        Some((first, _)) if first.starts_with('~') => Some("`~user` is not expanded; write the full path"),
        _ => None,
    }
}

fn is_missing(path: &Path) -> bool {
    matches!(path.try_exists(), Ok(false))
}

fn is_denied(path: &Path) -> bool {
    // Open only regular files, because opening and closing a named pipe would discard its content.
    let opened = fs::metadata(path).and_then(|found| found.is_file().then(|| File::open(path)).transpose());
    opened.is_err_and(|error| error.kind() == PermissionDenied)
}
