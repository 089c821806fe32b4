//! Names a section of the manual in a message.

use std::fmt;

/// A section of a page in the folder `docs`, such as `jobs.md#backfills`. The `Display` text tells a user where to find
/// that section.
#[derive(Debug, Clone, Copy)]
#[cfg_attr(feature = "cli", expect(clippy::exhaustive_structs, reason = "only the program can name this type"))]
pub struct Guide(pub &'static str);

impl fmt::Display for Guide {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "docs/{} in diesel-named-lock", self.0)
    }
}
