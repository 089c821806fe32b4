//! Why the program ends without having done what was asked.

use std::fmt::Display;

use crate::{exit_status, output::complain};

#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub struct Failure {
    pub status: u8,
    pub text: String,
}

impl Failure {
    /// Prints the message, and returns the exit status.
    pub fn report(self) -> u8 {
        complain(self.text);
        self.status
    }

    pub fn usage(text: impl Display) -> Self {
        Self { status: exit_status::USAGE, text: text.to_string() }
    }

    pub fn unavailable(text: impl Display) -> Self {
        Self { status: exit_status::UNAVAILABLE, text: text.to_string() }
    }
}
