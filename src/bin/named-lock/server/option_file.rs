//! Reads the group `[client]` of a MySQL option file.

use std::{collections::HashMap, fs, path::Path};

use configparser::ini::Ini;

use super::text_file::TextFile;
use crate::failure::Failure;

/// Ends a cycle of `!include`.
const MAX_DEPTH: usize = 10;

/// The options that begin with `ssl`. Another one is misspelt, or asks for a check that this program can't make.
const TLS_OPTIONS: [&str; 6] = ["ssl", "ssl_mode", "ssl_ca", "ssl_cert", "ssl_key", "ssl_verify_server_cert"];

/// The options, with `_` for `-` in their names. A switch has no value.
#[derive(Default)]
pub struct ClientOptions(HashMap<String, Option<String>>);

impl ClientOptions {
    pub fn read(path: &Path) -> Result<Self, Failure> {
        let file = TextFile { kind: "option file", path };
        let mut ini = Ini::new();
        // `#` starts no comment between quotes, which the parser does not know.
        ini.set_inline_comment_symbols(Some(&[]));
        let mut groups = ini.read(expand(path, 0)?).map_err(|error| file.invalid(error))?;
        let client = groups.remove("client").ok_or_else(|| file.invalid("it has no group [client]"))?;
        if let Some(name) = client.keys().find(|name| name.starts_with("ssl") && !TLS_OPTIONS.contains(&name.as_str()))
        {
            return Err(file.invalid(format!("unknown TLS option `{name}`; known are {}", TLS_OPTIONS.join(", "))));
        }
        Ok(Self(client.into_iter().map(|(name, value)| (name, value.as_deref().map(unquote))).collect()))
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name)?.as_deref().filter(|value| !value.is_empty())
    }

    /// Returns MySQL's `ssl-mode`, or what MariaDB's switches amount to.
    pub fn ssl_mode(&self) -> Option<&str> {
        self.get("ssl_mode")
            .or(self.is_on("ssl_verify_server_cert").then_some("verify_identity"))
            .or(self.is_on("ssl").then_some("required"))
    }

    fn is_on(&self, name: &str) -> bool {
        let is_off = |value: &str| ["0", "off", "false"].contains(&&*value.to_lowercase());
        self.0.contains_key(name) && !self.get(name).is_some_and(is_off)
    }
}

/// Turns a file into plain INI: with the files that it includes, and with one spelling of each name, so that the last value wins.
fn expand(path: &Path, depth: usize) -> Result<String, Failure> {
    let file = TextFile { kind: "option file", path };
    if depth > MAX_DEPTH {
        return Err(file.invalid("it includes itself"));
    }
    let text = file.read()?;
    let (mut lines, mut group) = (Vec::new(), "");
    for line in text.lines().map(str::trim) {
        let included = match line.split_once(char::is_whitespace).map(|(word, rest)| (word, rest.trim())) {
            Some(("!include", path)) => vec![path.into()],
            Some(("!includedir", folder)) => {
                let entries = fs::read_dir(folder).map_err(|error| file.invalid(format!("{folder}: {error}")))?;
                let mut paths: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
                paths.retain(|path| path.extension().is_some_and(|extension| extension == "cnf"));
                paths.sort();
                paths
            }
            _ => {
                let line = without_comment(line);
                group = if line.starts_with('[') { line } else { group };
                let (name, value) = line.split_at(line.find('=').unwrap_or(line.len()));
                lines.push(format!("{}{value}", name.replace('-', "_").trim_start_matches("loose_")));
                continue;
            }
        };
        for path in included {
            lines.extend([expand(&path, depth + 1)?, group.to_owned()]);
        }
    }
    Ok(lines.join("\n"))
}

fn without_comment(line: &str) -> &str {
    let (mut quote, mut chars) = (None, line.char_indices());
    while let Some((index, c)) = chars.next() {
        match (quote, c) {
            (None, '#') => return &line[..index],
            (None, '"' | '\'') => quote = Some(c),
            (Some(_), '\\') => drop(chars.next()),
            (Some(open), _) if open == c => quote = None,
            _ => {}
        }
    }
    line
}

fn unquote(value: &str) -> String {
    let inner = ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote));
    let (mut text, mut chars) = (String::new(), inner.unwrap_or(value).chars().peekable());
    while let Some(c) = chars.next() {
        text.push(match chars.next_if(|next| c == '\\' && "btnrs\\\"'".contains(*next)) {
            Some('b') => '\u{8}',
            Some('t') => '\t',
            Some('n') => '\n',
            Some('r') => '\r',
            Some('s') => ' ',
            escaped => escaped.unwrap_or(c),
        });
    }
    text
}
