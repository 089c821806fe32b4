//! Reads `DATABASE_URL` from an application's `.env` file.
//!
//! The syntax is that of dotenvy, the crate that Diesel uses. We have our own parser for two reasons. First, dotenvy
//! silently expands unset variables and `${NAME:-default}` to an empty string, so the URL could point to the wrong
//! server. Second, dotenvy loses the rest of a file after an unmatched quote.
//!
//! If an application that uses dotenvy would reach another server or database, its locks would not exclude ours. We
//! can't know how the application reads the file, so we refuse such a file.

mod invalid_line;
mod parser;

use std::{env, fmt, path::Path};

use self::parser::{Dialect, Parser};
use super::{
    Address,
    option_file::ClientOptions,
    text_file::{Setting, TextFile},
};
use crate::failure::Failure;

/// Returns the URL, with its file and line.
pub fn database_url(path: &Path) -> Result<Setting, Failure> {
    let file = TextFile { kind: "env file", path };
    let text = file.read()?;
    let mut urls = Vec::new();
    for (url, line) in Parser::new(&text, Dialect::Shell).urls().map_err(|why| file.invalid(why))? {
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
    if let Some(why) = disagreement_with_dotenvy(&text, &url) {
        return Err(Failure::usage(format!("{source}: {why}")));
    }
    Ok(Setting { value: url, source })
}

/// Returns the reason to refuse the file `text`, if dotenvy would get a usable URL that leads elsewhere than `url`.
fn disagreement_with_dotenvy(text: &str, url: &str) -> Option<String> {
    let (other_url, cause) = match env::var("DATABASE_URL").ok().filter(|url| !url.is_empty()) {
        Some(url) => (
            url,
            "it prefers the environment's DATABASE_URL; to use the file, put `env -u DATABASE_URL` before `named-lock`",
        ),
        None => (
            Parser::new(text, Dialect::Dotenvy).urls().ok()?.into_iter().next()?.0.ok()?,
            "it expands the URL's variables differently; set each variable only once, and write it as ${NAME}, without \
             a default",
        ),
    };
    let (ours, theirs) = (Destination::of(url.to_owned())?, Destination::of(other_url)?);
    // If only our reading has a database, the application can't be working with dotenvy's reading.
    let is_usable = theirs.database.is_some() || ours.database.is_none();
    (is_usable && ours != theirs)
        .then(|| format!("DATABASE_URL leads to {ours}, but Diesel's dotenvy would use {theirs}, because {cause}"))
}

/// The server and the database to which a URL leads.
#[derive(PartialEq)]
struct Destination {
    server: String,
    database: Option<String>,
}

impl Destination {
    /// Returns `None` if `url` is not valid.
    fn of(url: String) -> Option<Self> {
        let url = Setting { value: url, source: String::new() };
        let address = Address::new(Some(&url), &ClientOptions::default()).ok()?;
        Some(Self { server: address.display_name.replace("localhost:", "127.0.0.1:"), database: address.database() })
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.server)?;
        self.database.iter().try_for_each(|database| write!(f, "/{database}"))
    }
}
