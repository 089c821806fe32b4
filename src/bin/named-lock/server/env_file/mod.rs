//! Reads `DATABASE_URL` from an application's `.env` file.
//!
//! The syntax is that of dotenvy, the crate that Diesel uses. We have our own parser for two reasons. First, dotenvy
//! silently expands unset variables and `${NAME:-default}` to an empty string, so the URL could point to the wrong
//! server. Second, dotenvy loses the rest of a file after an unmatched quote.

mod invalid_line;
mod parser;

use std::path::Path;

use self::parser::{Parser, Repeated};
use super::text_file::{Setting, TextFile};
use crate::failure::Failure;

const REPEATED_VARIABLE: &str = "DATABASE_URL depends on a variable that is set more than once; a shell would use the \
                                 last value, and Diesel the first; set the variable only once";

/// Returns the URL, with its file and line.
pub fn database_url(path: &Path) -> Result<Setting, Failure> {
    let file = TextFile { kind: "env file", path };
    let text = file.read()?;
    let mut urls = Vec::new();
    for (url, line) in Parser::new(&text, Repeated::LastWins).urls().map_err(|why| file.invalid(why))? {
        urls.push((url.map_err(|why| file.invalid(format!("DATABASE_URL {why}")))?, file.line(line)));
    }
    urls.dedup_by(|(url, _), (previous, _)| url == previous);
    let (url, source) = match urls.len() {
        0 => return Err(file.invalid("it has no line DATABASE_URL=…")),
        1 => urls.remove(0),
        // The file has conflicting URLs. Diesel would use the first URL, but a shell would use the last one, so refuse
        // to choose.
        _ => return Err(file.invalid("it sets DATABASE_URL twice; remove one")),
    };
    let urls_of_diesel = Parser::new(&text, Repeated::FirstWins).urls().unwrap_or_default();
    if urls_of_diesel.first().is_none_or(|(other, _)| other.as_ref() != Ok(&url)) {
        return Err(Failure::usage(format!("{source}: {REPEATED_VARIABLE}")));
    }
    Ok(Setting { value: url, source })
}
