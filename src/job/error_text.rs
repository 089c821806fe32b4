//! Turns the error or panic of a closure into the text that the ledger stores.

use std::{
    any::Any,
    fmt::{Display, Write},
    panic::{AssertUnwindSafe, catch_unwind},
};

use super::redaction::hide_secrets;
use crate::excerpt::first_chars;

/// The maximum length of an error message in the ledger, in characters.
const ERROR_CHARS: usize = 1000;

/// Formats the closure's error for the ledger. Uses the alternate form (`{:#}`), in which `anyhow` and similar crates
/// include the causes.
///
/// The run must be recorded as failed even if the error's `Display` implementation fails or panics, so both cases
/// produce a placeholder text.
pub(super) fn error_text(error: &impl Display) -> String {
    let mut text = String::new();
    match catch_unwind(AssertUnwindSafe(|| write!(text, "{error:#}"))) {
        Ok(Ok(())) => {}
        Ok(Err(_)) => text.push_str(" (its text could not be formatted)"),
        Err(panic) => text.push_str(&format!(" (its text {})", panic_text(&*panic))),
    }
    text
}

/// Returns whether `text` quotes MySQL's error 1785, which refuses a transaction's write to a table such as MyISAM.
///
/// Diesel reports no error number, and MySQL forgets the number with the next statement, which the closure may have
/// sent. The server has this message only in English.
pub(super) fn is_refused_engine(text: &str) -> bool {
    text.contains("violates GTID consistency: Updates to non-transactional tables")
}

pub(super) fn panic_text(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().copied();
    let text = text.or_else(|| panic.downcast_ref().map(String::as_str));
    format!("panicked: {}", text.unwrap_or("with a payload that is not a string"))
}

/// Returns the error message to store in the ledger, without secrets and truncated to fit its column. An empty
/// message is replaced, because MariaDB may store an empty string as NULL, and NULL means that the run succeeded.
pub(super) fn storable_error(error: &str) -> String {
    // Hide the secrets first, because a URL that is cut before its `@` no longer shows that it has one.
    let error = hide_secrets(error);
    if error.is_empty() { "an error without a message" } else { first_chars(&error, ERROR_CHARS) }.to_owned()
}
