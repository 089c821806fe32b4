//! Writes to standard output and standard error, and makes text safe to print.

use std::{
    fmt::Display,
    io::{self, ErrorKind, Write},
};

use clap::error::{ContextKind, ContextValue};
use diesel_named_lock::cli_support::Escaped;
use tokio::task::{JoinHandle, spawn_blocking};

use crate::{exit_status, failure::Failure};

/// Writes to standard output, without escaping anything. A broken pipe is not an error, because it only means that the
/// reader has stopped reading.
pub fn print(text: impl AsRef<[u8]>) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_ref()).and_then(|()| out.flush()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(Failure::new(exit_status::OUTPUT_FAILED, format!("can't write to standard output: {error}")))
        }
        _ => Ok(()),
    }
}

/// Writes `text` to standard output as one escaped line.
pub fn print_line(text: &str) -> Result<(), Failure> {
    print(format!("{}\n", Escaped(text)))
}

/// Writes a message to standard error, as one escaped line that begins with the program's name. Ignores write errors,
/// such as a closed stream.
pub fn print_stderr(text: impl Display) {
    // Write the line in one piece, because many runs may share a log.
    let _ = io::stderr().write_all(format!("named-lock: {}\n", Escaped(&text.to_string())).as_bytes());
}

/// Writes clap's message about a wrong command line to standard error, with the arguments that it quotes escaped. The
/// message has no colours, because their escape sequences can't be told from those in an argument.
pub fn print_usage_error(mut error: clap::Error) {
    for kind in [ContextKind::InvalidArg, ContextKind::InvalidSubcommand, ContextKind::InvalidValue] {
        let Some(ContextValue::String(argument)) = error.get(kind) else { continue };
        let escaped = escape_control_chars(argument);
        if escaped != *argument {
            error.insert(kind, ContextValue::String(escaped));
            // clap has already formatted its tip, which may quote the argument too.
            error.remove(ContextKind::Suggested);
        }
    }
    // The message of a value's parser may also quote the argument.
    let lines: String = error.to_string().lines().map(|line| format!("{}\n", Escaped(line))).collect();
    let _ = io::stderr().write_all(lines.as_bytes());
}

/// Calls [`print_stderr`] on a separate thread, so that the program keeps running even if the user has paused the
/// terminal's output with Ctrl-S.
pub fn spawn_print_stderr(text: String) -> JoinHandle<()> {
    spawn_blocking(move || print_stderr(text))
}

/// Makes a text that may have several lines, such as a job's error, safe to print on one line. Joins the lines with a
/// space, and [escapes](escape_control_chars) the result.
pub fn one_line(text: &str) -> String {
    let lines: Vec<_> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    escape_control_chars(&lines.join(" "))
}

/// Makes `text` safe as a line for a monitoring system. Besides the [usual characters](escape_control_chars), this
/// escapes `|`, after which Nagios expects performance data.
pub fn monitoring_line(text: &str) -> String {
    escape_control_chars(text).replace('|', r"\u{7c}")
}

/// Escapes the control and direction characters in `text`, as the library does in its messages.
pub fn escape_control_chars(text: &str) -> String {
    Escaped(text).to_string()
}

/// Returns whether `text` looks like a server's URL or a part of such a URL. Messages must not quote that kind of text,
/// because it may contain a password.
pub fn may_contain_password(text: &str) -> bool {
    text.contains("://") || text.contains('@')
}
