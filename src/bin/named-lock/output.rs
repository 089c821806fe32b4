//! What is written, and to whom.

use std::{
    fmt::Display,
    io::{self, ErrorKind, Write},
};

use tokio::task::{JoinHandle, spawn_blocking};

use crate::{exit_status, failure::Failure};

/// Writes to standard output. That nobody reads it any more is no failure.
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

/// Writes one line to standard error, or nothing if that is closed.
pub fn print_stderr(text: impl Display) {
    let _ = writeln!(io::stderr(), "named-lock: {}", one_line(&text.to_string()));
}

/// Writes that line in a thread of its own, because a terminal that is stopped (Ctrl-S) must not stop the program.
pub fn spawn_print_stderr(text: String) -> JoinHandle<()> {
    spawn_blocking(move || print_stderr(text))
}

/// Text of a server, on one line and without what would confuse a terminal.
pub fn one_line(text: &str) -> String {
    let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
    escape_control_chars(&words)
}

/// Text of a server, as it is, but without what would confuse a terminal.
pub fn escape_control_chars(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { c.escape_default().to_string() } else { c.to_string() }).collect()
}

/// Whether it looks like the URL of a server, or like a part of one: then it is not repeated.
pub fn may_contain_password(text: &str) -> bool {
    text.contains("://") || text.contains('@')
}
