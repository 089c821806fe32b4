//! Makes users' text safe to print in a message or a log line. The program `named-lock` uses the same rule.

use std::fmt::{self, Write};

/// Displays text with its control and direction characters escaped, so that it can't begin a new log line, send
/// commands to a terminal, or reorder the text around it. Escaping the result again changes nothing.
#[cfg_attr(feature = "cli", expect(clippy::exhaustive_structs, reason = "it is exported only for the program"))]
#[derive(Debug)]
pub struct Escaped<'a>(pub &'a str);

impl fmt::Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.chars().try_for_each(|character| {
            let is_line_separator = matches!(character, '\u{2028}' | '\u{2029}');
            // These are the characters with Unicode's property `Bidi_Control`.
            let is_direction =
                matches!(character, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
            if character.is_control() || is_line_separator || is_direction {
                character.escape_default().fmt(f)
            } else {
                f.write_char(character)
            }
        })
    }
}
