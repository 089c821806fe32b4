//! Shortens text at a character boundary.

/// Returns the first `chars` characters of `text`, or all of it if it is shorter.
pub(crate) fn first_chars(text: &str, chars: usize) -> &str {
    text.char_indices().nth(chars).map_or(text, |(end, _)| &text[..end])
}

/// Returns the first `chars` characters of `text`, followed by `…` if anything was cut off.
pub fn excerpt(text: &str, chars: usize) -> String {
    let shown = first_chars(text, chars);
    format!("{shown}{}", if shown.len() < text.len() { "…" } else { "" })
}
