//! Reads `DATABASE_URL` from an application's `.env` file.
//!
//! The syntax is that of dotenvy, the crate that Diesel uses. We have our own parser for two reasons. First, dotenvy
//! silently expands unset variables and `${NAME:-default}` to an empty string, so the URL could point to the wrong
//! server. Second, dotenvy loses the rest of a file after an unmatched quote.

use std::{collections::HashMap, env, path::Path};

use super::{print_warning, text_file::TextFile};
use crate::failure::Failure;

const REPEATED_VARIABLE: &str = "DATABASE_URL depends on a variable that is set more than once; using the last value, \
                                 but Diesel uses the first; set the variable only once";

/// The expanded value of a variable, or the reason why it can't be expanded. The error is reported only if
/// `DATABASE_URL` depends on the variable.
type Value = Result<String, String>;

/// Returns the URL, and the name of its file and line for use in messages.
pub fn database_url(path: &Path) -> Result<(String, String), Failure> {
    let file = TextFile { kind: "env file", path };
    let text = file.read()?;
    let mut urls = Vec::new();
    for (url, line) in Parser::new(&text, Repeated::LastWins).urls() {
        urls.push((url.map_err(|why| file.invalid(format!("DATABASE_URL {why}")))?, file.line(line)));
    }
    urls.dedup_by(|(url, _), (previous, _)| url == previous);
    let (url, source) = match urls.len() {
        0 => return Err(file.invalid("it has no valid line DATABASE_URL=…")),
        1 => urls.remove(0),
        // The file has conflicting URLs. Diesel would use the first URL, but a shell would use the last one, so refuse
        // to choose.
        _ => return Err(file.invalid("it sets DATABASE_URL twice; remove one")),
    };
    let urls_of_diesel = Parser::new(&text, Repeated::FirstWins).urls();
    if urls_of_diesel.first().is_none_or(|(other, _)| other.as_ref() != Ok(&url)) {
        print_warning(&source, REPEATED_VARIABLE);
    }
    Ok((url, source))
}

/// The rule for a variable that a file sets more than once.
#[derive(PartialEq)]
enum Repeated {
    /// The rule of dotenvy.
    FirstWins,
    /// The rule of a shell, and of this program.
    LastWins,
}

/// A parser for `.env` files. Its parsing methods return `None` on a syntax error.
struct Parser<'a> {
    rest: &'a str,
    variables: HashMap<&'a str, Value>,
    repeated: Repeated,
}

impl<'a> Parser<'a> {
    fn new(text: &'a str, repeated: Repeated) -> Self {
        Self { rest: text, variables: HashMap::new(), repeated }
    }

    /// Parses the whole file. Returns each value of `DATABASE_URL` that is not empty, with its line number.
    fn urls(mut self) -> Vec<(Value, usize)> {
        let (text, mut urls) = (self.rest, Vec::new());
        while !self.rest.is_empty() {
            let line = self.rest;
            match self.assignment() {
                Some((name, value)) => {
                    if name == "DATABASE_URL" && value.as_deref() != Ok("") {
                        let earlier_lines = text[..text.len() - line.len()].lines().count();
                        urls.push((value.clone(), earlier_lines + 1));
                    }
                    if self.repeated == Repeated::LastWins || !self.variables.contains_key(name) {
                        self.variables.insert(name, value);
                    }
                }
                // The line is a comment, or uses a syntax that only Docker or systemd accepts. Rewind to the start of
                // the line, so that exactly this line is skipped below.
                None => self.rest = line,
            }
            self.take_while(|c| c != '\n');
            self.eat("\n");
        }
        urls
    }

    fn assignment(&mut self) -> Option<(&'a str, Value)> {
        let words = self.take_while(|c| is_in_name(c) || is_blank(c) || c == '.');
        let (["export", name] | [name]) = words.split_whitespace().collect::<Vec<_>>()[..] else { return None };
        self.eat("=").then_some(())?;
        self.take_while(is_blank);
        let value = if self.rest.starts_with('#') { Ok(String::new()) } else { self.value(char::is_whitespace)? };
        self.take_while(is_blank);
        (self.rest.is_empty() || self.rest.starts_with(['\n', '#'])).then_some((name, value))
    }

    fn value(&mut self, is_end: fn(char) -> bool) -> Option<Value> {
        // A value may span lines only if it begins with a quote. An apostrophe inside a value, as in `Bob's`, must not
        // swallow the following lines.
        let mut may_span_lines = self.rest.starts_with(['"', '\'']);
        let (mut parts, mut quote) = (Vec::new(), None);
        while let Some(c) = self.next_if(|c| quote.is_some() || !is_end(c)) {
            match (quote, c) {
                (_, '\n') if !may_span_lines => return None,
                (None, '"' | '\'') => quote = Some(c),
                (Some(open), _) if open == c => (quote, may_span_lines) = (None, false),
                (None | Some('"'), '$') => parts.push(self.variable()?),
                (None | Some('"'), '\\') if self.eat("n") => parts.push(Ok("\n".into())),
                (None | Some('"'), '\\') => parts.push(Ok(self.next_if(|c| "\\'\"$ ".contains(c)).unwrap_or(c).into())),
                _ => parts.push(Ok(c.into())),
            }
        }
        quote.is_none().then(|| parts.into_iter().collect())
    }

    /// Parses and expands a variable reference, such as `$NAME` or `${NAME:-default}`. The `$` is already consumed.
    fn variable(&mut self) -> Option<Value> {
        if !self.eat("{") {
            let name = self.take_while(is_in_name);
            return Some(self.unbraced(name));
        }
        let name = self.take_while(|c| is_in_name(c) || c == '.');
        let is_empty_unset = self.eat(":");
        let mut value = self.look_up(name).filter(|value| !is_empty_unset || value.as_deref() != Ok(""));
        if self.eat("-") {
            value = value.or(Some(self.value(|c| c == '}')?));
        } else if self.eat("?") {
            self.take_while(|c| c != '}' && c != '\n');
        }
        self.eat("}").then(|| value.unwrap_or_else(|| unset(name)))
    }

    fn unbraced(&self, name: &str) -> Value {
        // dotenvy reads `$APP_test` as `${APP}_test`. Fall back to that reading if no variable has the full name.
        let (head, tail) = name.split_at(name.find('_').unwrap_or(name.len()));
        match self.look_up(name).or_else(|| Some(self.look_up(head)?.map(|value| value + tail))) {
            Some(value) => value,
            None if name.is_empty() => Ok("$".into()),
            None if name.chars().all(|c| c.is_ascii_uppercase() || c == '_') => unset(name),
            // Don't show the name in this message, because the `$` and the name may really be the end of a password.
            None => Err("has a `$` before a name that is not set; in a password, write it as %24".into()),
        }
    }

    fn look_up(&self, name: &str) -> Option<Value> {
        env::var(name).ok().map(Ok).or_else(|| self.variables.get(name).cloned())
    }

    fn eat(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).inspect(|rest| self.rest = rest).is_some()
    }

    fn next_if(&mut self, accept: impl Fn(char) -> bool) -> Option<char> {
        self.rest.chars().next().filter(|c| accept(*c)).inspect(|c| self.rest = &self.rest[c.len_utf8()..])
    }

    fn take_while(&mut self, accept: impl Fn(char) -> bool) -> &'a str {
        let (taken, rest) = self.rest.split_at(self.rest.find(|c| !accept(c)).unwrap_or(self.rest.len()));
        self.rest = rest;
        taken
    }
}

fn unset(name: &str) -> Value {
    Err(format!("needs the variable `{name}`, which is not set; set it in the environment or on an earlier line"))
}

fn is_in_name(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

fn is_blank(c: char) -> bool {
    c.is_whitespace() && c != '\n'
}
