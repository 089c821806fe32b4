//! Writes to standard output and standard error, and makes text safe to print.

use std::{
    fmt::Display,
    io::{self, ErrorKind, Write},
};

use tokio::task::{JoinHandle, spawn_blocking};

use crate::{exit_status, failure::Failure};

/// Writes to standard output. A broken pipe is not an error, because it only means that the reader has stopped reading.
pub fn print(text: impl AsRef<[u8]>) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_ref()).and_then(|()| out.flush()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(Failure {
            status: exit_status::OUTPUT_FAILED,
            text: format!("can't write to standard output: {error}"),
        }),
        _ => Ok(()),
    }
}

/// Writes a message to standard error, as one line that begins with the program's name. Ignores write errors, such as a
/// closed stream.
pub fn print_stderr(text: impl Display) {
    let _ = writeln!(io::stderr(), "named-lock: {}", one_line(&text.to_string()));
}

/// Calls [`print_stderr`] on a separate thread, so that the program keeps running even if the user has paused the
/// terminal's output with Ctrl-S.
pub fn spawn_print_stderr(text: String) -> JoinHandle<()> {
    spawn_blocking(move || print_stderr(text))
}

/// Makes text from a server safe to print on one line. Replaces each run of whitespace with one space, and escapes the
/// remaining control characters.
pub fn one_line(text: &str) -> String {
    let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
    escape_control_chars(&words)
}

/// Escapes the control characters in text from a server, so that a terminal does not interpret them.
pub fn escape_control_chars(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { c.escape_default().to_string() } else { c.to_string() }).collect()
}

/// Returns whether `text` looks like a server's URL or a part of such a URL. Messages must not quote that kind of text,
/// because it may contain a password.
pub fn may_contain_password(text: &str) -> bool {
    text.contains("://") || text.contains('@')
}
