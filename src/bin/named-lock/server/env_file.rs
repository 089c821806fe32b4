//! Reads `DATABASE_URL` from an application's `.env` file.

use std::path::Path;

use super::text_file::TextFile;
use crate::failure::Failure;

pub fn database_url(path: &Path) -> Result<String, Failure> {
    let file = TextFile { kind: "env file", path };
    let text = file.read()?;
    // Other variables may be in a syntax that only Docker or systemd accepts, so their errors are skipped.
    let variables = dotenvy::from_read_iter(text.as_bytes()).flatten();
    let mut urls = variables.filter(|(name, url)| name == "DATABASE_URL" && !url.is_empty()).map(|(_, url)| url);
    match urls.next() {
        // Diesel would use the first, and a shell the last.
        Some(url) if urls.any(|other| other != url) => Err(file.invalid("it sets DATABASE_URL twice; remove one")),
        Some(url) => Ok(url),
        None => Err(file.invalid("it has no valid line DATABASE_URL=…, or a quote before that line is not closed")),
    }
}
