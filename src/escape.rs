//! Makes users' text safe to print in a message or a log line.

use std::fmt::{self, Write};

/// Displays text with its control characters escaped, so that it can't begin a new log line or send commands to a
/// terminal.
pub(crate) struct Escaped<'a>(pub(crate) &'a str);

impl fmt::Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.chars().try_for_each(|character| {
            // These are Unicode's separators of lines and paragraphs, and the characters that reorder the text around
            // them.
            let is_layout = matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
            if character.is_control() || is_layout {
                character.escape_default().fmt(f)
            } else {
                f.write_char(character)
            }
        })
    }
}
